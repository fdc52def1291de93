"""Edits the text of `config.toml` with tomlkit, and keeps each comment beside its subject.

It is imported late: most commands, and most starts of a node, change no setting.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import tomlkit
from tomlkit.items import Array, InlineTable, Table

from meshpacs.common.ids import NodeId
from meshpacs.node.core import config_file
from meshpacs.node.core.config import SETTINGS, Setting, Value

_STRING = r'"""[\s\S]*?"""|' + r"'''[\s\S]*?'''|" + r'"(?:[^"\\]|\\.)*"|' + r"'[^']*'"
_COMMENT = re.compile(rf"{_STRING}|(#.*)")
"""Finds the comments between the lines of a list, which tomlkit drops with the list."""


def with_settings(text: str, values: Mapping[str, Value], clinics: Mapping[NodeId, str]) -> str:
    """A TOML text with these values set, by key. The names of `clinics` stand beside their ids."""
    document = tomlkit.parse(text.removesuffix("\n") + "\n")
    for key, value in values.items():
        setting = SETTINGS[config_file.field_of(key, "")]
        table = document.setdefault(setting.table, tomlkit.table()) if setting.table else document
        if isinstance(table, dict):  # otherwise the check of the file names the mistake
            _set(table, setting, value, config_file.names_comment(value, clinics))
    return document.as_string()


def without_setting(text: str, table: str, name: str) -> str:
    """A TOML text without a key that it has."""
    document: Any = tomlkit.parse(text)
    del document[table][name]
    return tomlkit.dumps(document)


def _set(table: Any, setting: Setting, value: Value, names: str) -> None:
    old = table.get(setting.name)
    above = config_file.setting_comments(setting, value) if old is None else []
    if isinstance(old, Array):
        above = [comment for comment in _COMMENT.findall(old.as_string()) if comment]
    new = tomlkit.value(config_file.toml_value(value))
    with _above_last_comments(table):
        table[setting.name] = new
    line = (table if isinstance(table, InlineTable) else new).trivia
    if (line.comment_ws + line.comment).startswith(config_file.NAMES_COMMENT):
        line.comment_ws = line.comment = ""
    if names:
        above += filter(None, [line.comment])
        line.comment_ws, line.comment = "", names
    line.indent = "".join(f"{comment}\n" for comment in above) + line.indent


@contextmanager
def _above_last_comments(table: Any) -> Iterator[None]:
    """Keep new keys above the comments at the end of a table, which are about the next one."""
    body = table.value.body if isinstance(table, Table) else []
    last = []
    while body and body[-1][0] is None:
        last.append(body.pop())
    yield
    body.extend(reversed(last))
