"""A hint can be pasted into the shells of the system."""

import ast
import re
from types import SimpleNamespace

import pytest

from meshpacs.common import quoting
from tests.web.page.message_templates import modules, place, placeholders


@pytest.mark.parametrize(
    ("word", "quoted"),
    [
        (r"C:\Süd\home", r"C:\Süd\home"),
        (r"\\nas\share", r"\\nas\share"),
        (r"C:\My Home", r'"C:\My Home"'),
        ("D:\\My Home\\", r'"D:\My Home\\"'),
        (r"\\nas\d$\north", r'"\\nas\d$\north"'),
        ("O'Neil & Co; 5%", '"O\'Neil & Co; 5%"'),
        ("PatientName=DOE^J*", '"PatientName=DOE^J*"'),
        ("", '""'),
    ],
)
def test_cmd_and_powershell_read_the_same_word(word: str, quoted: str) -> None:
    assert quoting.quote_for_windows(word) == quoted


@pytest.mark.parametrize(
    ("word", "quoted"),
    [
        ("$(calc)", '"?(calc)"'),
        ('a"&calc', '"a?&calc"'),
        ("a”;calc", '"a?;calc"'),
        ("%PATH%", '"?PATH%"'),
        ("a`\nb", '"a??b"'),
    ],
)
def test_a_word_never_becomes_a_command(word: str, quoted: str) -> None:
    assert quoting.quote_for_windows(word) == quoted


@pytest.mark.parametrize(("platform", "line"), [("linux", "up 'a b'"), ("win32", 'up "a b"')])
def test_quotes_are_those_of_the_system(
    monkeypatch: pytest.MonkeyPatch, platform: str, line: str
) -> None:
    monkeypatch.setattr(quoting, "sys", SimpleNamespace(platform=platform))
    assert quoting.join(["up", "a b"]) == line


COMMAND = re.compile(
    r"(?:^|`|: |  )(?:meshpacs (?!at |local |{|collection {)|chmod |chown |sudo )[^`\n]*"
)

NEED_NO_QUOTES = re.compile(
    r"uid|^(study|series|source|target|node|old|other|ids|host|port|mtu|listen|address|command|shown)$"
    r"|\['node'\]|\['id'\]|^short\(|^(used|similar)\[0\]$"
)
"""Placeholders for UIDs, ids, numbers, checked addresses, and the program's own words."""


def unquoted_words(module):
    """The values in a module's suggested commands that have not passed the quoting function."""

    def is_quoted(node, scope):
        if isinstance(node, ast.Name):
            values = module.assigned.get((scope, node.id), [])
            return bool(values) and all(is_quoted(value, scope) for value in values)
        return bool(re.search(r"\b(quote|(quoting|shlex)\.join)\(", ast.unparse(node)))

    for node in ast.walk(module.tree):
        if isinstance(node, ast.JoinedStr):
            values = {f"v{at}": part.value for at, part in enumerate(node.values)}
            text = "".join(v if isinstance(v, str) else f"{{{k}}}" for k, v in values.items())
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            values, text = {}, node.value
        else:
            continue
        for command in COMMAND.findall(text):
            for name in placeholders(command):
                keywords = (k for call in module.calls for k in call.keywords if k.arg == name)
                given = [k.value for k in keywords if k.scope is node.scope]
                given = [values[name]] if values else given
                word = ast.unparse(values[name]) if values else name
                if not NEED_NO_QUOTES.search(word) and not any(
                    is_quoted(value, node.scope) for value in given
                ):
                    yield f"{place(node)} {word}"


@pytest.mark.journey
def test_each_name_in_a_suggested_command_is_quoted_by_the_shared_function():
    assert [word for module in modules().values() for word in unquoted_words(module)] == []
