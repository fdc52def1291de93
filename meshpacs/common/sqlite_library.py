"""Checks that the SQLite with which Python was built can run meshpacs."""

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
