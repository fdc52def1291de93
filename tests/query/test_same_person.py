"""The comparison of two patients."""

import pytest

from meshpacs.dataset.attributes import tag_of
from meshpacs.query.same_person import (
    Demographics,
    Ids,
    Reason,
    alike_names,
    compare,
    compare_records,
    may_have_wrong_birth_date,
)
from tests.patient_pairs import PAIRS, each_pair, keywords

EVA = Demographics("Müller^Eva", "19700214", "4711", "NORTH")


@each_pair
def test_each_pair_of_the_manual_has_its_verdict_and_reason(pair):
    reason = compare(pair.one, pair.other)
    assert (reason.verdict.value, reason.text) == (pair.verdict, pair.reason)
    assert reason.is_probable == (pair.prior == "certain")
    assert reason.is_id_confirmed == (reason.is_probable or reason is Reason.GIVEN_NAME)
    assert reason.is_identified == (reason.is_same and reason is not Reason.INCOMPLETE)
    records = ({tag_of(k): (v,) for k, v in keywords(e).items()} for e in (pair.other, pair.one))
    assert compare_records(*records, Ids.ONE_ISSUER) is reason


def test_the_manual_has_a_pair_for_each_reason_at_one_issuer():
    assert {compare(e.one, e.other) for e in PAIRS} == {*Reason} - {Reason.UNKNOWN_ISSUER}


@each_pair
def test_another_id_or_issuer_is_at_best_doubtful_unless_it_is_linked(pair):
    linked = compare(pair.one, pair.other._replace(number=pair.one.number))
    for other in (pair.other._replace(number="9"), pair.other._replace(issuer="SOUTH")):
        assert not compare(pair.one, other).is_id_confirmed
        assert compare(pair.one, other, Ids.LINKED) is linked


@pytest.mark.parametrize(
    ("name", "born", "reason"),
    [
        ("Müller^Eva", "1970-02-14", Reason.EQUAL),
        ("Müller^Eva", "00000000", Reason.NAMESAKE),
        ("Roth^Eva", "19700214", Reason.UNKNOWN_ISSUER),
        ("", "19700214", Reason.UNKNOWN_ISSUER),
        ("Fremd^Karl", "19400101", Reason.STRANGER),
    ],
)
def test_without_an_issuer_both_name_and_birth_date_must_agree(name, born, reason):
    assert compare(EVA, Demographics(name, born, "4711")) is reason


def test_an_unidentified_patient_whose_issuer_was_dropped_stays_consistent():
    unknown = EVA._replace(patient_name="Unknown^Male", birth_date="19000101")
    assert compare(unknown, unknown._replace(issuer="")) is Reason.UNIDENTIFIED


@pytest.mark.parametrize("name", ["Мюллер^Ева", "Müller^Baby of Eva", "Roth^Zwilling 1"])
def test_the_birth_date_decides_if_the_names_cannot_be_compared(name):
    others = (EVA._replace(patient_name=name, birth_date=e) for e in ("19700214", "", "20240301"))
    reasons = [compare(EVA, each) for each in others]
    assert reasons == [Reason.PARTIAL_NAME, Reason.CONTRADICTED, Reason.STRANGER]


def test_the_study_stands_in_for_a_missing_id():
    one = EVA._replace(number="", study_uid="1.2")
    assert compare(one, one).is_same
    assert compare(one, one._replace(study_uid="1.3")) is Reason.NAMESAKE


@pytest.mark.parametrize(
    "name",
    ["MULLER^EVA^^", "Eva^Müller", "Müller, Eva", "Müller-Roth^Eva", "MÃ¼ller^Eva", "M?ller^Eva",
     "M\ufffdller^Eva", "Müller^E", "Müller", "MüllerEva", "Müller^Eva^^Dr.", "^^",
     "Mülelr^Eva"],
)  # fmt: skip
def test_a_spelling_never_makes_two_people(name):
    assert compare(EVA, EVA._replace(patient_name=name)).is_probable
    for born in ("", "19000101", "19400101"):
        assert not compare(EVA, EVA._replace(patient_name=name, birth_date=born)).is_other


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("Roth^Baby Boy", "Roth^Baby Girl"),
        ("Roth^Zwilling 1", "Roth^Zwilling 2"),
        ("Roth^Anna Maria", "Roth^Anna Lena"),
        ("Roth^Baby A", "Roth^Baby B"),
        ("Roth^Baby Anna", "Roth^Baby Hanna"),
        ("Roth^Tim", "Roth^Tom"),
        ("Schneider Eva", "Schneider Ida"),
        ("Roth^R", "Roth^Ida"),
        ("王^小", "王^小明"),
        ("शर्मा^रीना", "शर्मा^रानी"),
        ("Trauma^Alpha", "Trauma^Bravo"),
    ],
)
def test_twins_are_doubtful(one, other):
    twins = (EVA._replace(patient_name=name) for name in (one, other))
    assert compare(*twins) is Reason.GIVEN_NAME


@pytest.mark.parametrize(
    "names", ["Katrin Kathrin", "Stefan Stephan", "Mohammed Muhammad", "Michael Micheal"]
)
def test_a_near_given_name_is_a_typing_error_only_if_all_else_agrees(names):
    one, other = (EVA._replace(patient_name=f"Vogt^{name}") for name in names.split())
    assert compare(one, other).is_probable
    assert not compare(one, other).is_probable_and_no_twin
    married = other.patient_name.replace("Vogt", "Klee")
    for change in (
        {"birth_date": ""},
        {"birth_date": "19710214"},
        {"issuer": "SOUTH"},
        {"patient_name": married},
    ):
        assert not compare(one, other._replace(**change)).is_probable


@pytest.mark.parametrize(
    ("one", "other", "alike"),
    [
        ("Meier^Eva", "Eva Meyer", 2),
        ("Meier^Eva", "Roth-Meier^Evva", 2),
        ("Meier^Eva", "Roth^Eva", 1),
        ("von Meier^Eva", "von Roth^Ida", 0),
        ("Meier^Baby", "Roth^Baby", 0),
        ("Unknown^Female", "Unknown^Female", 0),
    ],
)
def test_names_are_alike_only_by_real_words_and_with_one_birth_date(one, other, alike):
    one, other = (EVA._replace(patient_name=name) for name in (one, other))
    assert alike_names(one, other) == alike_names(other, one) == alike
    assert alike_names(one, other._replace(birth_date="19700215")) == 0


@pytest.mark.parametrize(
    ("name", "born", "is_offered"),
    [("Müller^Eva", "", True), ("MUELLER^EVA MARIA", "19000101", True),
     ("Müller^Eva", "19790209", True), ("Müller^Eva", "19070209", True),
     ("Müller^Eva", "19700902", True), ("Müller^Eva", "1970.02.10", True),
     ("Müller^Eva", "19700209", False), ("Müller^Eva", "19710309", False),
     ("Müller^Eva", "19710209", True), ("Müller^Ida", "", False), ("Müller^E.", "", False)],
)  # fmt: skip
def test_a_full_name_is_offered_if_its_birth_date_is_unknown_or_near(name, born, is_offered):
    pair = Demographics("Müller^Eva", "19700209"), Demographics(name, born)
    assert may_have_wrong_birth_date(*pair) == may_have_wrong_birth_date(*pair[::-1]) == is_offered
