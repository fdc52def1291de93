"""No table has a shape that a supported SQLite takes for damaged."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import meshpacs
from meshpacs.common.sqlite_library import check_database

SAMPLES = {"INTEGER": 1, "INT": 1, "REAL": 1.5, "TEXT": "a"}


def table_definitions():
    """The name and the statement of each table in the source."""
    package = Path(meshpacs.__file__).parent
    for path in sorted([*package.rglob("*.py"), *package.rglob("*.sql")]):
        text = re.sub(r'--.*|"\n +f?"', "", path.read_text(encoding="utf-8"))
        for found in re.finditer(r"CREATE TABLE (?:IF NOT EXISTS )?\S+\s*(\([^;\"]*)", text):
            yield path.name, found[1]


def test_each_table_passes_sqlites_checks_with_rows_in_it():
    definitions = list(table_definitions())
    assert len(definitions) > 160
    for file, definition in definitions:
        with closing(sqlite3.connect(":memory:")) as con:
            con.execute("PRAGMA ignore_check_constraints = ON")
            con.execute(f"CREATE TABLE t {definition}")
            columns = con.execute("SELECT type, pk FROM pragma_table_info('t')").fetchall()
            values = [SAMPLES.get(kind, b"a") for kind, _ in columns]
            con.execute(f"INSERT INTO t VALUES ({', '.join('?' * len(values))})", values)
            for check in ("quick_check", "integrity_check"):
                assert con.execute(f"PRAGMA {check}").fetchall() == [("ok",)], (file, definition)
        if "WITHOUT ROWID" in definition:  # fails also where SQLite is not 3.40
            assert columns[-1][1] in (0, len(columns)), f"the key must come first: {definition}"


def test_a_false_alarm_hides_no_damage():
    with closing(sqlite3.connect(":memory:")) as con:
        con.executescript("""
            CREATE TABLE a (value); INSERT INTO a VALUES (NULL);
            CREATE TABLE patient_alternatives (
                study, names NOT NULL, birth_date, record, PRIMARY KEY (study, record)
            ) WITHOUT ROWID;
            INSERT INTO patient_alternatives VALUES (1, 'a', 1, x'00'), (2, 'b', 1, x'00');
        """)
        check_database(con)
        con.executescript("""
            PRAGMA writable_schema = ON;
            UPDATE sqlite_schema SET sql = 'CREATE TABLE a (value NOT NULL)' WHERE name = 'a';
            PRAGMA writable_schema = RESET;
        """)
        with pytest.raises(sqlite3.DatabaseError, match=r"NULL value in a\.value"):
            check_database(con)
