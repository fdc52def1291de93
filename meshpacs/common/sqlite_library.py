"""Checks that Python's SQLite can run meshpacs, and has it check a database for damage."""

import sqlite3
from contextlib import closing
from functools import cache

from meshpacs.common.errors import LocalFault

OLDEST = 3, 37
"""The first version with STRICT tables. RHEL 9 and its kin have 3.34."""

EXTENSIONS = {"JSON": "SELECT json('1')", "FTS5": "CREATE VIRTUAL TABLE test USING fts5(text)"}
"""The parts that a build may lack, each with a statement that needs it."""

HOW = (
    "Install meshpacs with a Python that has its own SQLite, such as that of conda-forge, or run "
    "the container. See `meshpacs help install`."
)

FALSE_ALARM = "NULL value in patient_alternatives.names"
"""What SQLite 3.40 reports for each row of that table in an index of release 0.10.0.

It misreads a WITHOUT ROWID table whose last column is not the last that it stores, so a key's
columns must come first. A backup and a restore read such an index before its upgrade.
"""


def check_database(con: sqlite3.Connection) -> None:
    """Read a whole database. Raises `sqlite3.DatabaseError` if it is damaged."""
    for (finding,) in con.execute(f"PRAGMA quick_check({2**31 - 1})").fetchall():
        if finding not in ("ok", FALSE_ALARM):
            damage = sqlite3.DatabaseError(finding)
            damage.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
            raise damage


@cache
def check_sqlite() -> None:
    """Raise `LocalFault` if SQLite is too old, or lacks an extension."""
    if sqlite3.sqlite_version_info < OLDEST:
        raise LocalFault(
            "This Python has SQLite {version}, but meshpacs needs {oldest} or newer.", HOW
        ).format(version=sqlite3.sqlite_version, oldest=".".join(map(str, OLDEST)))
    with closing(sqlite3.connect(":memory:")) as con:
        for name, statement in EXTENSIONS.items():
            try:
                con.execute(statement)
            except sqlite3.OperationalError as error:
                raise LocalFault(
                    "This Python has SQLite {version} without {name}, which meshpacs needs.", HOW
                ).format(version=sqlite3.sqlite_version, name=name) from error
