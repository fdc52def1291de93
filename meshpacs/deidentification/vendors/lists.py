"""Reads `lists.toml`, which says which of the vendors' values stay, and in which form."""

import re
import tomllib
from collections.abc import Iterator
from functools import cache
from itertools import product
from pathlib import Path
from typing import NamedTuple


class Rule(NamedTuple):
    """A row of the lists."""

    vr: str
    most_values: int
    form: str
    purposes: frozenset[str]
    name: str
    """What the review calls the value."""
    unit: str = ""
    """That of a number and its bound; empty for counts, flags and ratios."""


class Block(NamedTuple):
    """The rules of a private creator, by the last byte of the tag."""

    creator: str
    rules: dict[int, Rule]


class Lists(NamedTuple):
    """The tables of the file."""

    patterns: dict[str, re.Pattern[str]]
    terms: dict[str, frozenset[str]]
    private: dict[tuple[int, str], dict[int, Rule]]
    """By group and creator, which is in capitals."""
    csa: dict[str, Rule]
    ascconv: dict[str, Rule]
    ge_protocol: dict[str, Rule]


@cache
def lists() -> Lists:
    """The lists, which are read once."""
    file = tomllib.loads(Path(__file__).with_name("lists.toml").read_text("ascii"))
    return Lists(
        {name: re.compile(text, re.ASCII) for name, text in file["patterns"].items()},
        {name: frozenset(text.split()) for name, text in file["terms"].items()},
        {
            (int(name[:4], 16), creator): {
                int(key, 16): _rule(row, f"({name[:4]},xx{key})") for key, row in rows.items()
            }
            for name, rows in file["private"].items()
            for creator in name[5:].upper().split("|")
        },
        *(
            {key: _rule(row, key) for keys, row in file[table].items() for key in _expanded(keys)}
            for table in ("csa", "ascconv", "ge_protocol")
        ),
    )


def block_of(group: int, creator: str) -> Block | None:
    """The rules of a creator, if it is listed. Case is ignored, as Philips has used both."""
    rules = lists().private.get((group, creator.upper()))
    return Block(creator, rules) if rules and creator.isascii() else None


def _rule(row: str, name: str) -> Rule:
    vr, count, form, *purposes = row.split()
    form, _, unit = form.partition("_") if form[0].isdigit() else (form, "", "")
    return Rule(vr, int(count), form, frozenset(purposes), name, unit)


def _expanded(keys: str) -> Iterator[str]:
    """The keys that `a{b,c}` stands for: `ab` and `ac`."""
    return map("".join, product(*(part.split(",") for part in re.split("[{}]", keys))))
