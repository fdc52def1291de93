"""Fuzzy matching of names, with keys that members of all releases match literally."""

import pytest

from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.dataset.attributes import PATIENT_NAME, Level
from meshpacs.query.fuzzy_names import fuzzy_query
from meshpacs.query.matching import matches
from meshpacs.query.parser import parse_query
from meshpacs.query.query import Query

NAMES = ("Müller^Eva", "Mueller-Lüdenscheid^Bela", "Obermüller^Eva", "Yamada^Tarou=山田^太郎")


@pytest.mark.parametrize(
    ("key", "found"),
    [
        ("Müller", [0, 1]),
        ("eva mueller", [0]),
        ("Müller, E", [0]),
        ("Lüden", [1]),
        ("Eva", [0, 2]),
        ("*ller^Eva", [0, 2]),
        ("Ober*va", [2]),
        ("山田", [3]),
        ("Tarou\\Bela", [1, 3]),
        ("*", [0, 1, 2, 3]),
        ("ller", []),
    ],
)
def test_each_word_begins_a_part_of_the_name_and_literal_matches_stay(key, found):
    query, selects = fuzzy_query(parse_query([f"PatientName={key}", "StudyID"], Level.STUDY))
    records = [{PATIENT_NAME: (name,)} for name in NAMES]
    assert [
        n for n, each in enumerate(records) if matches(query, each, query.rules) and selects(each)
    ] == found


def test_a_query_that_would_exceed_the_limits_stays_literal():
    query = Query(Level.STUDY, ((PATIENT_NAME, ("a",) * MAX_VALUES_PER_KEY),))
    wider, selects = fuzzy_query(query)
    assert (wider, selects({})) == (query, True)
