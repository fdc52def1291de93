"""The syntax of text queries."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.query.text import (
    AllOf,
    AnyOf,
    Not,
    Term,
    attribute_name,
    moment_in,
    number_in,
    parse_text,
    terms_of,
)

DATE, MODALITY, PRIVATE = 0x0008_0020, 0x0008_0060, 0x0009_1001


def word(text: str, tag: int | None = None) -> Term:
    return Term(tag, (text.lower(),), typed=text)


@pytest.mark.parametrize(
    ("text", "query"),
    [
        ("a AND b - c", AllOf((word("a"), word("b"), word("c")))),
        ("a b OR c", AllOf((word("a"), AnyOf((word("b"), word("c")))))),
        ("-(a or) NOT b", AllOf((Not(AllOf((word("a"), word("or")))), Not(word("b"))))),
        ("„Linke Lunge“*", Term(None, ("linke", "lunge"), is_prefix=True, typed="Linke Lunge")),
        ("X-ray", Term(None, ("x", "ray"), typed="X-ray")),
        ("12:30", Term(None, ("12", "30"), typed="12:30")),
        ("modality:(CT OR MR)", AnyOf((word("CT", MODALITY), word("MR", MODALITY)))),
        ("(0009,1001): GE", word("GE", PRIVATE)),
        ("00091001:-5..", Term(PRIVATE, low="-5")),
        ("StudyDate:[* TO 2024-02]", Term(DATE, high="2024-02")),
        ("StudyDate:20*", Term(DATE, ("20",), is_prefix=True, typed="20")),
    ],
)
def test_a_text_is_parsed(text: str, query: object) -> None:
    assert parse_text(text) == query


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "character 1. A word is missing"),
        ("secret OR", "character 10. A word is missing"),
        ("secret ___", "character 8. A word is missing"),
        ('secret "b', "character 8. Close the quotes"),
        ("(secret", "Close the parenthesis"),
        ("secret)", "not opened"),
        ("*secret", "allowed only at the end"),
        ("secret:1", "No attribute has this name"),
        ("Modalty:secret", "Did you mean Modality"),
        ("ContentSequence:secret", "within this sequence"),
        ("1..2", "needs an attribute"),
        ("StudyDate:31.1.2020", "Write a date as"),
        ("StudyDate:18..24", "Write a date as"),
        ("Rows:[1 2]", "Write a range as"),
        ("Rows:1..secret", "Write a range as"),
        ("PatientID:1..2", "has text"),
        ("(" * 20, "fewer parentheses"),
        ("a " * 33, "more than 32 terms"),
        ("a" * 1025, "more than 1024 characters"),
    ],
)
def test_an_error_names_its_place_and_remedy_but_not_the_text(text: str, said: str) -> None:
    with pytest.raises(LocalFault, match=said) as raised:
        parse_text(text)
    assert "secret" not in str(raised.value)


def test_terms_are_listed_with_or_without_the_negated_ones() -> None:
    query = parse_text("a -(b OR c)")
    assert [*terms_of(query)] == [word("a"), word("b"), word("c")]
    assert [*terms_of(query, negated=False)] == [word("a")]


def test_numbers_and_dates_are_read_as_people_write_them() -> None:
    assert [*map(number_in, ("1,5", "018M", "-2e1", "x"))] == [1.5, 1.5, -20, None]
    assert [*map(moment_in, ("2020-01", "08:30", "1.5"))] == ["202001", "0830", None]


def test_an_attribute_is_named_as_a_query_would_name_it() -> None:
    assert (attribute_name(DATE), attribute_name(PRIVATE)) == ("StudyDate", "00091001")
