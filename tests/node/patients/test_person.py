"""Which patients under another ID are offered as priors, and what staff are told about them."""

import pytest

from meshpacs.node.patients.person import SEX, Person, record_of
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
def test_without_a_real_birth_date_nobody_is_offered(name, born):
    assert Person(study("Meier^Daniela", "7", born)).relation(study(name, born=born)) == "other"
