"""`CREATE ... IF NOT EXISTS` silently ignores a second definition of a name, and a changed one."""

import json
import os
import re
import sqlite3
import subprocess
import sys
from collections import Counter
from typing import NamedTuple

import pytest

from meshpacs.upgrades import indexes, practice_software
from testbed.nodes import NotHere
from tests import schemas
from tests.releases import COMMITS, PREVIOUS_RELEASE, unpack

CREATE = re.compile(r"CREATE (?:UNIQUE |VIRTUAL )?(\w+) IF NOT EXISTS (\w+)")


class Definition(NamedTuple):
    kind: str
    name: str
    statement: str


def definitions(script):
    statement = ""
    for part in re.sub("--.*", "", script).split(";"):
        statement += f"{part};"
        if sqlite3.complete_statement(statement):
            if created := CREATE.search(statement):
                yield Definition(*created.groups(), " ".join(statement.split()))
            statement = ""


def triggers_and_indexes(scripts):
    found = (each for script in scripts for each in definitions(script))
    return {each for each in found if each.kind in ("TRIGGER", "INDEX")}


def repeated_names(found):
    return [name for name, count in Counter(each.name for each in found).items() if count > 1]


def table_of(definition):
    return re.search(r" ON (\w+)", definition.statement)[1]


@pytest.fixture(scope="module")
def present():
    return schemas.scripts()


def test_no_script_defines_a_name_twice(present):
    assert [name for script in present for name in repeated_names(definitions(script))] == []


def test_triggers_and_indexes_have_unique_names_since_scripts_share_databases(present):
    found = triggers_and_indexes(present)
    assert {"lost_study_ended", "final_reports", "pending_notes"} <= {each.name for each in found}
    assert repeated_names(found) == ["studies_state"]  # of two features, each with its own file


@pytest.mark.expensive
@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(each, marks=() if each == PREVIOUS_RELEASE else pytest.mark.release)
        for each in COMMITS.values()
    ],
)
def test_an_updated_home_has_the_triggers_and_indexes_of_a_new_one(tmp_path, present, commit):
    try:
        unpack(commit, tmp_path, "meshpacs")
    except NotHere as missing:
        pytest.skip(str(missing))
    environment = os.environ | {"PYTHONPATH": str(tmp_path)}
    printed = subprocess.check_output([sys.executable, "-P", schemas.__file__], env=environment)
    released = triggers_and_indexes(json.loads(printed))
    scripts = *present, *indexes.BEFORE_0_7_0, *indexes.BEFORE_0_10_0
    scripts += indexes.DROP_CHANGED_TRIGGERS, practice_software.MOVE_ORDERS
    dropped = set(re.findall(r"DROP \w+ (?:IF EXISTS )?(\w+)", "\n".join(scripts)))
    kept = {each for each in released if not {each.name, table_of(each)} & dropped}
    assert kept
    assert kept - triggers_and_indexes(present) == set()
