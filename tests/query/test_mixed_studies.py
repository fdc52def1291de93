"""The rule for a study with two people."""

import pytest

from meshpacs.query.mixed_studies import (
    Decision,
    SelectedPatient,
    are_one_patient,
    is_mixed,
    patient_of,
    patients_in_rows,
    to_values,
    wanted_description,
)
from meshpacs.query.query import Row
from meshpacs.query.same_person import Demographics, contradicts
from tests.patient_pairs import each_pair


def patient(name, number="7", born="19700214"):
    return Demographics(name, born, number)


ANNA, IDA, BABY = map(patient, ("Muster^Anna", "Muster^Ida", "Muster^Baby"))


@each_pair
def test_staff_overrule_the_verdict_on_each_pair_of_the_manual(pair):
    both = pair.one, pair.other
    assert is_mixed(both) == pair.are_strangers
    assert not is_mixed(both, lambda *_: Decision.LINKED)
    assert is_mixed(both, lambda *_: Decision.REJECTED) == (pair.one != pair.other)


@pytest.mark.parametrize(
    "given",
    [
        "Eva/Ewa", "Kai/Kay", "Zoe/Joe", "Max/Maximilian", "Eva Maria/Ewa", "Наталья/Наталия",
        "Ана/Анна", "Νίκος/Νίκας",
    ],
)  # fmt: skip
def test_a_variant_of_the_given_name_is_one_person_only_within_a_study(given):
    one, other = (patient(f"Nowak^{name}") for name in given.split("/"))
    assert not is_mixed([one, other])
    assert not is_mixed([other, one])
    assert contradicts(one, other)
    assert is_mixed([one, other], lambda *_: Decision.REJECTED)
    for number in ("8", ""):
        assert is_mixed([one, other._replace(number=number)])
    for born in ("19700215", ""):
        assert is_mixed([one, other._replace(birth_date=born)])


@pytest.mark.parametrize(
    "names",
    [
        "Lang^Eva/Roth^Ewa", "Lang^Jo/Lang^Johanna", "Lang^Eva/Lang^Ida", "Lang^Joel/Lang^Jon",
        "Lang^Kai Tim/Lang^Kay Tom", "Lang^Baby Tim/Lang^Baby Tom", "Lang^Gem1/Lang^Gem2",
        "山田^健一郎/山田^健二郎", "やまだ^はるか/やまだ^はるな", "ﾔﾏﾀﾞ^ﾊﾙｶ/ﾔﾏﾀﾞ^ﾊﾙﾅ",
        "김^민준/김^민중", "Yamada^Ken=山田^健/Yamada^Ren=山田^蓮",
    ],
)  # fmt: skip
def test_other_near_names_are_two_people(names):
    assert is_mixed(map(patient, names.split("/")))


def test_a_missing_value_or_a_placeholder_neither_joins_twins_nor_makes_any():
    assert is_mixed([ANNA, IDA._replace(birth_date="")])
    assert is_mixed([ANNA, IDA._replace(number="")])
    assert is_mixed([BABY, ANNA, IDA])
    assert not is_mixed(
        [ANNA, ANNA._replace(number=""), *map(patient, ("Trauma^Alpha", "Trauma^Bravo", ""))]
    )


@pytest.mark.parametrize(
    "name", ["Muster^Baby", "Muster^Baby A", "Doe^John", "Muster^A", "Muster", ""]
)
def test_two_ids_need_a_real_full_name(name):
    assert is_mixed([patient(name, "7"), patient(name, "8")])


def test_two_ids_need_a_real_birth_date_but_not_in_each_instance():
    elsewhere = ANNA._replace(number="8")
    assert is_mixed(each._replace(birth_date="19000101") for each in (ANNA, elsewhere))
    assert not is_mixed([ANNA, elsewhere, elsewhere._replace(birth_date="")])
    assert is_mixed([ANNA, elsewhere, IDA._replace(number="8")])


def test_a_name_that_fits_two_people_is_sent_with_neither():
    everybody = ANNA, IDA, BABY
    for each in everybody:
        assert [e for e in everybody if SelectedPatient({each}).has(e, everybody)] == [each]
    assert SelectedPatient({ANNA}).has(BABY, ())


@pytest.mark.parametrize(
    ("other", "is_one"),
    [
        (patient("Muster^Anna", "8"), True),
        (patient("Klee^Anna", "8"), True),
        (patient("Klee^Anna", "8", "19710214"), False),
        (patient("Muster^Ida", "8"), False),
    ],
)
def test_two_owners_may_name_one_person_before_and_after_a_marriage(other, is_one):
    assert are_one_patient(ANNA, other) is is_one


def test_a_row_carries_the_patients_of_its_study():
    assert patients_in_rows([Row({}, (), patients=to_values([ANNA, IDA]))]) == {ANNA, IDA}


def test_a_study_is_described_by_each_name_of_its_patient_and_by_no_strangers():
    record = {0x0010_0010: ("Qastel^Irma",), 0x0010_0020: ("7",), 0x0010_0030: ("19700214",)}
    others = Demographics("Quastel^Irma", "19700214"), Demographics("Roth^Karl", "19400101", "7")

    def described(name):
        patients = patient_of(record), *others
        return wanted_description(record, patients, lambda r: r[0x0010_0010] == (name,))

    assert described("Qastel^Irma") is record
    assert described("Quastel^Irma") == record | {0x0010_0010: ("Quastel^Irma",)}
    assert described("Roth^Karl") is None
