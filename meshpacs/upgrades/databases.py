"""Reads and changes an SQLite file of a home without creating it or setting it aside."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from meshpacs.common.disk import FULL_FLUSH, IndexDamaged, disk_fault, sqlite_uri


def select(path: Path, statement: str) -> list[Any]:
    """The first column of a statement's rows; empty if the file is missing or damaged."""
    # A writer would copy a killed node's log into the file, which is for the file's owner to do.
    mode = "ro" if Path(f"{path}-wal").exists() else "rw"
    if path.exists():
        with _unless_damaged(path), closing(_connect(path, mode)) as con:
            return [row[0] for row in con.execute(statement)]
    return []


def tables(path: Path) -> list[str]:
    return select(path, "SELECT name FROM sqlite_schema WHERE type = 'table'")


def change(path: Path, work: str | Callable[[sqlite3.Connection], None]) -> None:
    """Run a script or a function in one durable transaction. A damaged file stays as it is."""
    begin = f"{FULL_FLUSH}; PRAGMA synchronous = FULL; PRAGMA secure_delete = ON; BEGIN IMMEDIATE;"
    with _unless_damaged(path), closing(_connect(path, "rw")) as con:
        if isinstance(work, str):
            con.executescript(begin + work)
        else:
            con.executescript(begin)
            work(con)
        con.execute("COMMIT")


def _connect(path: Path, mode: str) -> sqlite3.Connection:
    return sqlite3.connect(sqlite_uri(path, f"mode={mode}"), uri=True, isolation_level=None)


@contextmanager
def _unless_damaged(path: Path) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        if not isinstance(fault := disk_fault(error, path), IndexDamaged):
            raise fault from error
