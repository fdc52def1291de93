"""Turns the files of a new home into those of earlier releases."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

from meshpacs.common.disk import write_secret
from meshpacs.node.core.home import Home
from meshpacs.upgrades.settings import RETIRED_COMMENTS

INDEX_OF_0_2_0 = """
DELETE FROM facts WHERE name = 'format';
DROP TRIGGER terms_pending; DROP TRIGGER own_added; DROP TRIGGER joint_added;
DROP TABLE sort_keys; DROP TABLE study_terms; DROP TABLE received_studies; DROP TABLE joint_studies;
DROP TABLE added_series; DROP TABLE key_objects; DROP TABLE deletions;
"""

NOTES_OF_0_3_0 = """
DROP TABLE IF EXISTS notes;
CREATE TABLE notes (number INTEGER PRIMARY KEY, digest BLOB NOT NULL UNIQUE, signed BLOB,
    by_founder INTEGER, learnt_s INTEGER, counted_s INTEGER, over INTEGER);
"""


def run_sql(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path)) as con:
        con.executescript(f"PRAGMA synchronous = OFF; {script}")


def write_json(path: Path, document: object) -> None:
    path.parent.mkdir(exist_ok=True)
    write_secret(path, json.dumps(document).encode())


def mark_as_old(home: Home) -> None:
    home.write_mesh_file(home.facts() | {"format": "2"})


def add_retired_option(home: Home, key: str, value: str) -> None:
    """A setting as 0.9.0 wrote it."""
    table, name = key.split(".")
    text = home.config.read_text(encoding="utf-8")
    option = f"[{table}]\n{RETIRED_COMMENTS[key]}{name} = {value}\n"
    home.config.write_text(text.replace(f"[{table}]\n", option), encoding="utf-8")


def write_former_files(home: Home) -> None:
    """The decisions of 0.3.0."""

    def entry(number: str) -> dict[str, object]:
        return {"patient": {"number": number, "issuer": ""}, "by": "eva", "at_us": 5}

    restrictions = {
        "patients": [entry("1")], "opened": [], "lifted": [entry("4")["patient"]],
        "borrowed": [{"study_uid": "1.9", "until_s": 2**32}], "searched": ["1"],
    }  # fmt: skip
    write_json(home.restrictions_file, restrictions)
    write_json(home.opt_outs_file, {"patients": [entry("2")]})
    for name, uid in (("unreleased", "1.3"), ("released", "1.4")):
        table = f"CREATE TABLE {name} (key INTEGER PRIMARY KEY, study_uid TEXT NOT NULL);"
        run_sql(home.unreleased, f"{table} INSERT INTO {name} VALUES (1, '{uid}')")


INDEX_OF_0_10_0 = """
CREATE TEMP TABLE rows AS SELECT study, names, birth_date, record FROM patient_alternatives;
DROP TABLE patient_alternatives;
CREATE TABLE patient_alternatives (
    study INTEGER NOT NULL, names TEXT NOT NULL, birth_date, record BLOB NOT NULL,
    PRIMARY KEY (study, record)
) WITHOUT ROWID;
INSERT INTO patient_alternatives SELECT * FROM rows;
UPDATE facts SET value = 4 WHERE name = 'format';
"""
