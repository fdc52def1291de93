"""The table `sort_keys`, with which any page of a sorted list is read as fast as the first."""

import sqlite3
from collections.abc import Iterator, Sequence

from meshpacs.archive.index.instance_header import unpack
from meshpacs.dataset.attributes import Record
from meshpacs.query.order import COLUMNS, sort_key
from meshpacs.query.query import Order


def write_sort_keys(con: sqlite3.Connection, study: int, record: Record) -> None:
    """Write the keys of a new or changed study."""
    keys = (sort_key(record, column) for column in COLUMNS)
    con.execute("INSERT OR REPLACE INTO sort_keys VALUES (?, ?, ?, ?, ?, ?)", (study, *keys))


def add_missing_sort_keys(con: sqlite3.Connection) -> None:
    """Write the keys of the studies that a release before 0.3.0 has stored."""
    counts = "SELECT (SELECT count(*) FROM studies) > (SELECT count(*) FROM sort_keys)"
    if not con.execute(counts).fetchone()[0]:
        return
    con.execute("BEGIN IMMEDIATE")
    for study, packed in con.execute(
        "SELECT study, record FROM studies WHERE study NOT IN (SELECT study FROM sort_keys)"
    ):
        write_sort_keys(con, study, unpack(packed))
    con.execute("COMMIT")


def sorted_studies(
    con: sqlite3.Connection,
    order: Order,
    conditions: Sequence[tuple[str, tuple[object, ...]]],
    *,
    selective: bool,
) -> Iterator[tuple[str, str, int]]:
    """Sort key, UID and row of each study after `order.after` that fulfils the conditions.

    The conditions refer to the tables `t` (studies) and `k` (sort keys). If they are `selective`,
    the studies are found first, and then sorted. Otherwise they are read in the order of the index.
    """
    assert order.column in COLUMNS
    # The plus rules out the index, and CROSS JOIN fixes the order of the tables (sqlite.org, "The
    # SQLite Query Optimizer Overview", 2 and 7).
    key = f"+k.{order.column}" if selective else f"k.{order.column}"
    tables = "studies t CROSS JOIN sort_keys k" if selective else "sort_keys k CROSS JOIN studies t"
    direction, later = ("DESC", "<") if order.descending else ("ASC", ">")
    if order.after is not None:
        after = f"{key} {later}= ? AND ({key}, t.study_uid) {later} (?, ?)"
        conditions = [*conditions, (after, (order.after[0], *order.after))]
    return con.execute(
        f"SELECT {key}, t.study_uid, study FROM {tables} USING (study)"  # noqa: S608
        f" WHERE {' AND '.join(text for text, _ in conditions) or 1}"
        f" ORDER BY {key} {direction}, t.study_uid {direction}",
        [value for _, bound in conditions for value in bound],
    )
