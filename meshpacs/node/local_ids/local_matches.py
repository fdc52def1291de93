"""`LocalMatches`: finds the matching priors that a workstation's request is about.

To rule out namesakes, it searches the mesh by birth date: once for a C-FIND by ID, and again when
such a prior is retrieved. A C-STORE asks no other clinic.
"""

from collections.abc import Iterable, Mapping, Sequence

from meshpacs.common.limits import MAX_NAMED_PATIENTS, MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.patients.matching_priors import are_namesakes, can_match, matching_priors
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import Person, patient_in, study_uid_of
from meshpacs.node.patients.timeline import with_birth_dates_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.query.merge import Match

Matched = Mapping[tuple[StudyPatient, str], Person]
"""The local patient of each matching prior, by the prior's patient and Study Instance UID.

The UID is empty for a row of the level PATIENT.
"""

AT_ONCE = min(MAX_NAMED_PATIENTS, MAX_VALUES_PER_KEY)
"""Patients in one query."""


class LocalMatches(Component):
    """Without `priors.matching`, it searches nothing and finds nothing."""

    _patients: Patients
    _local_patients: LocalPatients
    _naming: PatientNaming

    async def of_ids(self, numbers: Iterable[str]) -> Matched:
        """The matches of the patients with these local IDs, who are named to separate practices."""
        if not self._patients.is_matching_on():
            return {}
        people = await self._people_with(numbers)
        for person in people:
            await self._patients.name([person.patient])
        return await self._find(people, local_only=False)

    async def among(self, found: Iterable[Match], *, local_only: bool = False) -> Matched:
        """The matches of the local namesakes of these results. No further patient is named."""
        if not self._patients.is_matching_on():
            return {}
        distinct = {patient_in(match.record): match for match in found}
        people = [
            self._patients.person(match)
            for patient, match in distinct.items()
            if patient.issuer != self._patients.own_issuer and can_match(patient)
        ]
        unconfirmed = [person for person in people if not self._has_own_id(person)]
        numbers: set[str] = set()
        for at in range(0, len(unconfirmed), AT_ONCE):
            numbers |= await self._ids_of_namesakes(unconfirmed[at : at + AT_ONCE])
        return await self._find(await self._people_with(sorted(numbers)), local_only=local_only)

    def _has_own_id(self, person: Person) -> bool:
        return any(number.issuer == self._patients.own_issuer for number in person.numbers)

    async def _ids_of_namesakes(self, people: Sequence[Person]) -> set[str]:
        """The Patient IDs that other issuers have given to these people's namesakes here."""
        studies = await self._patients.known_with_birth_dates(
            {p.patient.birth_date for p in people}
        )
        here = {patient_in(match.record) for match in (*studies, *await self._patients.scheduled())}
        sought = [person.patient for person in people]
        return {
            patient.number
            for patient in here
            for other in sought
            if patient.number and patient.issuer != other.issuer and are_namesakes(patient, other)
        }

    async def _people_with(self, numbers: Iterable[str]) -> list[Person]:
        """The newest patient with each local ID, if other clinics may be asked about them."""
        people = []
        for number in numbers:
            person = next(iter(await self._local_patients.with_id(number)), None)
            if person is None or not can_match(person.patient):
                continue
            if not await self._naming.kept_inside(person.numbers):
                people.append(person)
        return people

    async def _find(self, people: Sequence[Person], *, local_only: bool) -> Matched:
        patients = self._patients
        matched = {}
        for at in range(0, len(people), AT_ONCE):
            batch = people[at : at + AT_ONCE]
            found = await with_birth_dates_of(patients, batch, local_only=local_only)
            scheduled = await patients.scheduled()
            for person in batch:
                for prior in matching_priors(patients, person, found=found, scheduled=scheduled):
                    for uid in (study_uid_of(prior), ""):
                        matched[patient_in(prior.record), uid] = person
        return matched
