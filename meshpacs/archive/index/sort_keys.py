"""The table `sort_keys`, with which any page of a sorted list is read as fast as the first."""

import heapq
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence

from meshpacs.dataset.attributes import Record
from meshpacs.query.order import (
    AGE,
    COLUMNS,
    DESCRIPTION,
    REFERRER,
    backwards,
    comes_after,
    position_of,
    sort_key,
)
from meshpacs.query.query import Order

SortedStudy = tuple[str, str, int]
"""A study's sort key, UID and row."""

_DIRECTIONS = {True: ("DESC", "<"), False: ("ASC", ">")}
"""For a descending and an ascending order: its SQL, and the comparison of later values."""

_HAS_SEVERAL = " OR ".join(
    f"substr(record, nullif(instr(record, x'ce{tag:08x}'), 0) + 5, 1) > x'91'"
    for tag in (DESCRIPTION, REFERRER)
)
"""SQL: in a study's MessagePack, one of these tags is followed by an array of several values."""

SEVERAL_INDEX = f"CREATE INDEX IF NOT EXISTS several_texts ON studies (study) WHERE {_HAS_SEVERAL};"

WITH_SEVERAL = f"SELECT study FROM studies INDEXED BY several_texts WHERE {_HAS_SEVERAL}"  # noqa: S608
"""SQL: the studies whose sort keys lack a value of their description or referrer."""


def write_sort_keys(con: sqlite3.Connection, study: int, record: Record) -> None:
    """Write the keys of a new or changed study."""
    keys = (sort_key(record, column) for column in COLUMNS)
    con.execute("INSERT OR REPLACE INTO sort_keys VALUES (?, ?, ?, ?, ?, ?)", (study, *keys))


def sorted_studies(
    con: sqlite3.Connection,
    order: Order,
    conditions: Sequence[tuple[str, tuple[object, ...]]],
    *,
    selective: bool,
) -> Iterator[SortedStudy]:
    """Sort key, UID and row of each study after `order.after` that fulfils the conditions.

    The conditions refer to the tables `t` (studies) and `k` (sort keys). If they are `selective`,
    the studies are found first, and then sorted. Otherwise they are read in the order of the index.
    """
    assert order.column in (*COLUMNS, AGE)
    is_age = order.column == AGE
    # The plus rules out the index, and CROSS JOIN fixes the order of the tables (sqlite.org, "The
    # SQLite Query Optimizer Overview", 2 and 7).
    key = f"{'+' if selective else ''}k.{'date' if is_age else order.column}"
    tables = "studies t CROSS JOIN sort_keys k" if selective else "sort_keys k CROSS JOIN studies t"
    keys, later = _DIRECTIONS[order.descending != is_age]
    uids, later_uid = _DIRECTIONS[order.descending]
    if order.after is not None:
        last = backwards(order.after[0]) if is_age else order.after[0]
        after = f"{key} {later}= ? AND ({key} != ? OR t.study_uid {later_uid} ?)"
        conditions = [(after, (last, last, order.after[1])), *conditions]
    return con.execute(
        f"SELECT {key}, t.study_uid, study FROM {tables} USING (study)"  # noqa: S608
        f" WHERE {' AND '.join(text for text, _ in conditions) or 1}"
        f" ORDER BY {key} {keys}, t.study_uid {uids}",
        [value for _, bound in conditions for value in bound],
    )


def with_records(
    found: Iterable[SortedStudy], order: Order, records: Mapping[int, Record]
) -> Iterator[SortedStudy]:
    """Merge `sorted_studies` with some rows that are sorted by other records than their own."""
    others = (
        (backwards(key) if order.column == AGE else key, uid, study)
        for key, uid, study in found
        if study not in records
    )
    moved = [
        (*position, study)
        for study, record in records.items()
        if comes_after(position := position_of(record, order), order.after, order)
    ]
    return heapq.merge(others, sorted(moved, reverse=order.descending), reverse=order.descending)
