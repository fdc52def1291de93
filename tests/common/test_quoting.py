"""A hint can be pasted into the shells of the system."""

from types import SimpleNamespace

import pytest

from meshpacs.common import quoting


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
