"""A patient is named by a whole name and one birth date."""

from datetime import date

import pytest

from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.dataset.person_names import NameKey
from meshpacs.query.naming import (
    BIRTH_DATE,
    is_abbreviated,
    is_covered,
    is_distinct,
    is_for_upkeep,
    named_in,
    placeholder_in,
    whole_names,
)
from meshpacs.query.parser import parse_query
from meshpacs.query.query import NamedPatient, Query, QueryPurpose, beyond_limits
from meshpacs.query.typed_search import read_search


@pytest.mark.parametrize(
    ("named", "stored", "covered"),
    [
        ("anna MUELLER", "Müller^Anna^^Dr.", True),
        ("Müller^Anna", "Müller-Lüdenscheidt^Anna Maria", True),
        ("Müller^Anna^Maria", "Muller^Anna", True),
        ("O’Neil Sean", "O'Neil^Seán", True),
        ("Ali Ali", "Ali^Ali", True),
        ("山田太郎", "Yamada^Tarou=山田^太郎", True),
        ("홍길동", "홍^길동", True),
        ("山田", "山田^太郎", False),
        ("王伟", "王^伟明", False),
        ("Anna Maria", "Müller^Anna Maria", False),
        ("Müller^A", "Müller^Anna", False),
        ("Müller^Anna*", "Müller^Anna", False),
        ("Müller^Eva", "Müller^Anna", False),
        ("Müller Müller", "Müller^Anna", False),
        ("Unknown Unknown", "Unknown", False),
        ("Unknown Unknown", "Unknown^Unknown", False),
        ("Zwirn Baby", "Zwirn^Baby", True),
        ("Zwirn Baby", "Zwirn^Baby A", False),
        ("Zwirn Baby A", "Zwirn^Baby A", True),
        ("Zwirn Baby A", "Zwirn^Baby B", False),
        ("Zwirn Baby A", "Zwirn^Baby", False),
        ("Nguyen Thi", "Nguyen^Thi Lan", False),
        ("Nguyen Thi", "Nguyen^Thi^Lan", False),
        ("Nguyen Thi", "Nguyen Thi Lan", False),
        ("Nguyễn Lan", "Nguyen^Thi Lan", True),
        ("Karl von", "von der Heide^Karl", False),
        ("Tom Male", "Male^Tom Peter", True),
        ("Morrison Van", "Morrison^Van", True),
        ("Müller Anna a b c d e f g h i", "Müller^Anna", False),
    ],
)
def test_a_name_covers_its_spellings_and_no_other_person(named, stored, covered):
    assert is_covered(stored, whole_names(named)) == covered


@pytest.mark.parametrize(
    ("name", "born", "count"),
    [
        ("Meier^Anna", "19700214", 1),
        ("Meier^Anna", "19700214-19700214", 1),
        ("Meier^Anna", "19700214-", 0),
        ("Meier^Anna", "19700101-19701231", 0),
        ("Meier^Anna", "", 0),
        ("Meier^Ann?", "19700214", 0),
        ("Meier", "19700214", 0),
        ("Meier^Anna", "19000101", 0),
        ("Meier^Anna", "19000102", 1),
        ("Unknown^Unknown", "19700214", 0),
        ("UNBEKANNT^männlich", "19700214", 0),
        ("Trauma^Alpha 17", "19700214", 0),
        ("Doe^Jane", "19700214", 0),
        ("N.^N.", "19700214", 0),
        ("Baby^Boy", "19700214", 0),
        ("Test^Patient", "19700214", 0),
        ("Notfall17^Eins", "19700214", 0),
        ("ZZTest^Anna", "19700214", 0),
        ("Mustermann^Max", "19700214", 0),
        ("Mustermann^Anna", "19700214", 1),
        ("Test^Anna", "19700101", 1),
        ("Doe^Anna", "19700214", 1),
        ("Mulumba^Patient", "19700214", 1),
        ("Notfall Anna Meier", "19700214", 1),
    ],
)
def test_keys_name_a_patient_only_if_they_are_exact(name, born, count):
    query = parse_query([f"PatientName={name}", f"PatientBirthDate={born}"], Level.STUDY)
    assert len(named_in(query)) == count


@pytest.mark.parametrize(
    ("text", "days"),
    [
        ("Meier, Anna 14.2.1970", ["19700214"]),
        ("14.02.70 Anna Meier", ["19700214"]),
        ("Meier Anna 03/04/1970", ["19700403", "19700304"]),
        ("Meier Anna", []),
        ("Meier 4711 14.2.1970", []),
    ],
)
def test_a_typed_search_names_its_patient(text, days):
    for query in read_search(text, (), date(2026, 1, 1)).queries:
        assert [each.birth_date for each in named_in(query)] == days


def test_a_query_names_a_limited_number_of_patients():
    named = (NamedPatient("Meier^Anna", "19700214"),) * 128
    assert not beyond_limits(Query(Level.STUDY, named=named))
    assert beyond_limits(Query(Level.STUDY, named=named * 2))


@pytest.mark.parametrize(
    ("text", "stored", "is_found"),
    [
        ("Meier Anna Katharina 1970-02-14", "Meier^Anna", True),
        ("Meier-Lüdenscheidt Anna 1970-02-14", "Meier^Anna", True),
        ("Frau Anna Meier, geb. 14.02.1970", "Meier^Anna", True),
        ("Anna Meier (*14.2.1970)", "Meier^Anna", True),
        ("Dr. Karl Heide 14.2.1970", "von der Heide^Karl-Heinz", True),
        ("OBrien Sean 14.2.1970", "O'Brien^Sean", True),
        ("Meier Eva 14.2.1970", "Meier^Anna", False),
        ("Meier Anna 15.2.1970", "Meier^Anna", False),
        ("Meier Anna 4711 14.2.1970", "Meier^Anna", False),
    ],
)
def test_a_typed_search_finds_the_patient_whom_it_names(text, stored, is_found):
    search = read_search(text, (), date(2026, 1, 1))
    query = search.queries[0]
    assert any(NameKey(each).matches(stored) for each in dict(query.keys)[PATIENT_NAME])
    assert search.has({PATIENT_NAME: (stored,), BIRTH_DATE: ("19700214",)}) == is_found
    assert not is_found or is_covered(stored, whole_names(query.named[0].name))


def test_an_initial_is_no_given_name_but_a_character_can_be():
    names = "Meier^A.", "Иванов^И", "Meier^Anna^K", "Li^Li", "王^伟", "Quastel-Brink"
    assert [*filter(is_abbreviated, names)] == ["Meier^A.", "Иванов^И", "Quastel-Brink"]


def test_newborns_without_given_names_are_distinct_only_by_a_further_word():
    names = "Huber^Babygirl", "Huber^Zwilling Junge", "Huber^Baby A", "Male^Tom", "Joseph Baby"
    assert [each for each in names if not is_distinct(NamedPatient(each, "20260101"))] == [
        *names[:2]
    ]


@pytest.mark.parametrize("name", ["Joseph Baby", "Tom Male", "Tran Thi", "Le Thi"])
def test_a_name_with_a_common_word_names_its_patient_in_full(name):
    (query,) = read_search(f"{name} 1982-02-03", (), date(2026, 1, 1)).queries
    assert [is_abbreviated(each.name) for each in named_in(query)] == [False]
    assert is_covered(name.replace(" ", "^"), whole_names(name))
    assert placeholder_in(query) is None


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("Unknown Unknown", "name"),
        ("John Doe 1982-02-03", "name"),
        ("Meier Anna 1900-01-01", "birth_date"),
        ("Meier Anna", None),
    ],
)
def test_a_search_knows_which_of_its_values_is_a_placeholder(text, value):
    assert placeholder_in(read_search(text, (), date(2026, 1, 1)).queries[0]) == value


def test_a_query_for_upkeep_asks_only_who_holds_a_study() -> None:
    upkeep = Query(Level.STUDY, ((STUDY_INSTANCE_UID, ("1.2",)),), purpose=QueryPurpose.ADMIN)
    assert is_for_upkeep(upkeep)
    assert not is_for_upkeep(Query(Level.STUDY, upkeep.keys))
    assert not is_for_upkeep(replace(upkeep, level=Level.SERIES))
    assert not is_for_upkeep(replace(upkeep, keys=((PATIENT_NAME, ("M*",)), *upkeep.keys)))
    assert not is_for_upkeep(replace(upkeep, text="knee"))


def test_a_twin_is_covered_only_by_its_whole_name():
    stored = "Diaz^Baby Girl A Maria"
    assert is_covered(stored, whole_names(stored))
    assert not is_covered(stored, whole_names("Diaz^Baby Girl Maria"))
