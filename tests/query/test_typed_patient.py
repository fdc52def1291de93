"""Names, birth dates and sexes are read as people type them, and never guessed."""

from datetime import date

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.query.typed_patient import read_birth_date, read_name, read_sex

TODAY = date(2026, 12, 1)


@pytest.mark.parametrize(
    ("typed", "name"),
    [
        ("Muster^Eva", "Muster^Eva"),
        ("Muster, Eva", "Muster^Eva"),
        (" von der  Heide ,Eva Maria ", "von der Heide^Eva Maria"),
        ("Muster", "Muster"),
        ("Van Gogh^", "Van Gogh"),
        ("Yamada^Tarou=山田^太郎", "Yamada^Tarou=山田^太郎"),
    ],
)
def test_a_name_is_typed_with_comma_or_caret(typed: str, name: str) -> None:
    assert read_name(typed) == name


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("Eva Muster", "family name"),
        ("Muster Eva,", "family name"),
        (" ", "empty"),
        ("^", "empty"),
        ("A" * 65, "too long"),
        ("A=B=C=D", "too long"),
        ("Muster\\Maier", "forbids"),
        ("Muster\x1b^Eva", "forbids"),
    ],
)
def test_other_names_are_refused_with_the_reason(typed: str, problem: str) -> None:
    with pytest.raises(LocalFault, match=problem):
        read_name(typed)


@pytest.mark.parametrize("typed", ["1964-02-29", "29.2.1964", "19640229", " 29/02/1964 "])
def test_a_birth_date_has_the_usual_forms(typed: str) -> None:
    assert read_birth_date(typed, TODAY) == "19640229"
    assert read_birth_date(" ", TODAY) == ""


@pytest.mark.parametrize(
    ("typed", "problem"),
    [
        ("1965-02-29", "not a birth date"),
        ("2027-01-01", "in the future"),
        ("yesterday", "not a birth date"),
        ("3/4/1964", "several days"),
        ("3.4.20", "several days"),
    ],
)
def test_an_impossible_or_unclear_birth_date_is_refused(typed: str, problem: str) -> None:
    with pytest.raises(LocalFault, match=problem):
        read_birth_date(typed, TODAY)


def test_sexes_are_those_of_dicom() -> None:
    assert [read_sex(typed) for typed in ("f", "Male", "O", "")] == ["F", "M", "O", ""]
    with pytest.raises(LocalFault, match="not a DICOM value for sex"):
        read_sex("X")
