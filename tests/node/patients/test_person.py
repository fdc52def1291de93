"""Which patients under another ID are offered as priors, and what staff are told about them."""

import pytest

from meshpacs.node.patients.person import SEX, Person, are_one_person, record_of
from meshpacs.query.merge import Match
from meshpacs.query.same_person import Demographics


def study(name, number="8", born="19700214", sex=""):
    return Match(record_of(Demographics(name, born, number, "NORTH")) | {SEX: (sex,)}, ())


@pytest.mark.parametrize(
    ("name", "sex", "relation", "differences", "may_be_twin"),
    [
        ("MEIER^DANIELA", "F", "possible", "", False),
        ("Meyer^Daniela", "F", "possible", "family_name", False),
        ("Daniela^Meyer", "", "possible", "family_name name_order", False),
        ("Meier^Daniela Maria", "F", "possible", "given_name", False),
        ("Meier^Daniel", "M", "possible", "given_name sex", True),
        ("Roth^Daniela", "O", "similar", "family_name", False),
        ("Meier^Ida", "", "similar", "given_name", True),
        ("Meier^Otto", "M", "other", "given_name sex", True),
        ("Roth^Ida", "F", "other", "family_name given_name", False),
    ],
)
def test_near_names_are_offered_with_their_differences(
    name, sex, relation, differences, may_be_twin
):
    person, other = Person(study("Meier^Daniela", "7", sex="F")), study(name, sex=sex)
    found = person.comparison(other)
    assert (person.relation(other), " ".join(found.differences), found.may_be_twin) == (
        relation,
        differences,
        may_be_twin,
    )


@pytest.mark.parametrize("born", ["19000101", "00000000", ""])
@pytest.mark.parametrize("name", ["Meier^Daniela", "Meyer^Daniela", "Roth^Daniela"])
def test_without_a_real_birth_date_only_the_full_name_is_offered(name, born):
    relation = Person(study("Meier^Daniela", "7", born)).relation(study(name, born=born))
    assert relation == ("similar" if name == "Meier^Daniela" else "other")


@pytest.mark.parametrize(
    ("name", "sex", "is_one"),
    [("Meier^Daniel", "M", False), ("Meier^Daniel", "F", True), ("Meier^Daniel", "", True),
     ("Meier^Daniela", "M", True)],
)  # fmt: skip
def test_nearly_one_given_name_is_a_twins_if_the_sexes_differ(name, sex, is_one):
    people = Person(study("Meier^Daniela", sex="F")), Person(study(name, sex=sex))
    assert people[0].relation(people[1].study) == ("same" if is_one else "possible")
    assert are_one_person(people) == is_one


def test_a_spelling_without_a_sex_does_not_join_twins():
    described = ("Meier^Danila", ""), ("Meier^Daniel", "M"), ("Meier^Daniela", "F")
    assert not are_one_person(Person(study(name, sex=sex)) for name, sex in described)
