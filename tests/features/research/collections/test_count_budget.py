"""An asker pays once for each query of a month, and never more than the budget."""

import sqlite3
from contextlib import closing

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.research.collections.count_budget import CountBudget, StoredCount, query_key
from meshpacs.features.research.collections.state import SCHEMA
from meshpacs.query.text import parse_text

SPELLINGS = [
    ("lung cyst", "CYST AND (lung)", 'lung ("cyst" lung)', "-(-lung OR -cyst)"),
    ("lung OR cyst", "cyst OR (lung OR cyst)"),
    ("lung -cyst", "NOT cyst lung"),
    ('"lung cyst"', "lung-cyst"),
    ('"cyst lung"',),
    ("SliceThickness:..2", "00180050:[* TO 2.0]"),
    ("SliceThickness:2", "slicethickness:2..2"),
    ("PatientAge:40..59", "PatientAge:040Y..059Y"),
    ("StudyDate:2020", "StudyDate:2020..2020"),
]


def test_spellings_of_one_query_share_a_key_and_other_queries_do_not():
    keys = [{query_key(parse_text(text)) for text in same} for same in SPELLINGS]
    assert [len(each) for each in keys] == [1] * len(set().union(*keys))


def test_a_budget_is_for_one_asker_and_month_also_if_the_clock_jumps():
    def spend(text, patients, asker=b"lab", month="2027-01", epsilon=500):
        count = StoredCount(epsilon, patients, 12, b"\0")
        return CountBudget(asker, month, 1200, epsilon).spend(parse_text(text), count, con).patients

    with closing(sqlite3.connect(":memory:")) as con:
        con.executescript(SCHEMA)
        assert [spend("lung", 20), spend("lung", 21), spend("cyst", 22)] == [20, 20, 22]
        assert [spend("lung", 23, b"other"), spend("lung", 24, month="2035-01")] == [23, 24]
        with pytest.raises(LocalFault, match="budget"):
            spend("tear", 25)
        assert [spend("tear", 26, epsilon=200), spend("lung", 27, epsilon=10)] == [26, 20]
