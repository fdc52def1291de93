"""The manual's pairs of patients, which drive the tests of the comparison and of its callers."""

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from meshpacs.query.same_person import Demographics

MANUAL = Path(__file__).parents[1] / "docs" / "patient-matching.md"


class Pair(NamedTuple):
    one: Demographics
    other: Demographics
    verdict: str
    reason: str
    prior: str

    @property
    def are_strangers(self) -> bool:
        """Whether a study with both patients is mixed."""
        if self.one.number != self.other.number:
            return self.reason != "only the ID or its issuer differs"
        return self.verdict == "other" or self.reason == "another given name"


def keywords(patient: Demographics) -> dict[str, str]:
    """A patient's attributes, without the issuer."""
    return {
        "PatientID": patient.number,
        "PatientName": patient.patient_name,
        "PatientBirthDate": patient.birth_date,
    }


def _patient(cell: str) -> Demographics:
    number, name, born = ("" if each == "-" else each for each in cell.split(", "))
    return Demographics(name, born, number, "NORTH")


def _pairs() -> Iterator[Pair]:
    table = MANUAL.read_text(encoding="utf-8").split("| patient | compared with |")[1]
    above = ""
    for line in table.split("\n\n")[0].splitlines()[2:]:
        one, other, *rest = (cell.strip() for cell in line.split("|")[1:-1])
        above = one or above
        yield Pair(_patient(above), _patient(other), *rest)


PAIRS = tuple(_pairs())

each_pair = pytest.mark.parametrize("pair", PAIRS, ids=lambda pair: pair.reason)
