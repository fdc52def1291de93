"""`SharedIds`: finds the Patient IDs of a search that different people among its matches have."""

from collections.abc import Callable, Iterable

from meshpacs.dataset.attributes import PATIENT_ID, stripped_text
from meshpacs.node.patients.person import Person, are_one_person, patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.query.merge import Match
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query


class SharedIds:
    """Keeps one match of each patient, so that a result can be added page by page."""

    def __init__(self, queries: Iterable[Query], person_of: Callable[[Match], Person]) -> None:
        """Only the Patient IDs that `queries` give without a wildcard are compared."""
        self._person_of = person_of
        self._patients: dict[str, dict[StudyPatient, Match]] = {
            number: {} for query in queries for number in exact_values(query, PATIENT_ID)
        }

    def add(self, matches: Iterable[Match]) -> None:
        for match in matches:
            patients = self._patients.get(stripped_text(match.record, PATIENT_ID))
            if patients is not None:
                patients.setdefault(patient_in(match.record), match)

    def numbers(self) -> list[str]:
        """The Patient IDs whose matches are not certainly of one person."""
        return sorted(
            number
            for number, patients in self._patients.items()
            if len(patients) > 1 and not are_one_person(map(self._person_of, patients.values()))
        )
