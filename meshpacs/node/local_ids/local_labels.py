"""`LocalLabels`: decides which studies an AE with `local_ids` gets under which local Patient ID.

A study gets a label if staff have confirmed that its patient is one of this clinic's, and that
patient has one local ID. Labels are worked out for each request from the present links and
studies. Nothing is stored, so they follow each undo, correction, merge and erasure.
"""

from collections.abc import Collection
from typing import NamedTuple

from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import Record
from meshpacs.node.local_ids.local_patients import LocalPatients
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import Person, record_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query.merge import Match
from meshpacs.query.mixed_studies import is_mixed, patient_of
from meshpacs.query.query import NamedPatient
from meshpacs.query.same_person import Demographics
from meshpacs.transcoding.relabelling import Label


class ConfirmedIds(NamedTuple):
    """What a query needs to find a local patient's confirmed priors."""

    ids: tuple[PatientId, ...]
    """The local ID, and those that are linked with it."""
    named: tuple[NamedPatient, ...]
    """The spellings by which separate practices are asked."""


class LocalLabels(Component):
    _patients: Patients
    _local_patients: LocalPatients
    _naming: PatientNaming
    _practice: PracticeStore

    async def confirmed_ids(self, number: str) -> ConfirmedIds | None:
        """The IDs of the local patient with this one; None if no priors are to be sought.

        As for the timeline, other clinics are not asked about a patient who is restricted, or
        lacks a required consent.
        """
        people = [each for each in await self._local_patients.with_id(number) if each.linked]
        ids = tuple(dict.fromkeys(each for person in people for each in person.numbers))
        if not ids or await self._naming.kept_inside(ids):
            return None
        people = await self._patients.with_all_names(people)
        named = await self._patients.name([each for person in people for each in person.described])
        return ConfirmedIds(ids, named)

    async def of_match(self, match: Match) -> Label | None:
        """The label for a patient or study with `PERSON_TAGS`; None if it keeps its own values."""
        person = self._patients.person(match)
        if (
            not person.linked
            or not person.patient.number
            or self._patients.is_mixed(match.patients)
        ):
            return None
        if await self._is_local(person.patient.patient_id):
            return None
        if (local := await self._local_patient(person)) is None:
            return None
        linked_us = max(
            (link.at_us for link, _ in self._patients.decisions.links_of(local)), default=0
        )
        local = replace(local, birth_date=local.birth_date or person.patient.birth_date)
        return Label(
            stored=record_of(person.patient), local=record_of(local), at_s=linked_us // SECOND
        )

    async def of_study(self, study_uid: str) -> list[Label]:
        """The labels for a study: at most one, unless it has several clinics' IDs of one person."""
        if not self._patients.decisions.all():
            return []
        people = await self._patients.people_in(study_uid)
        labels = [await self.of_match(each.study) for each in people]
        return [each for each in labels if each is not None]

    async def at_owners(self, local: Demographics, owners: Collection[NodeId]) -> Record | None:
        """A local patient as these clinics know them, if exactly one confirmed match says so.

        The issuer is left out, as it is in most of a clinic's own files.
        """
        issuers = {self._patients.issuers().get(each) for each in owners}
        found = {
            replace(each, issuer="")
            for person in await self._local_patients.with_id(local.number)
            if not is_mixed((patient_of(person.study.record), local))
            for each in person.described[1:]
            if each.issuer in issuers and each.issuer != self._patients.own_issuer
        }
        return record_of(found.pop()) if len(found) == 1 else None

    async def _local_patient(self, person: Person) -> StudyPatient | None:
        """Another clinic's patient as this clinic knows them, if they have exactly one local ID."""
        surviving = set[str]()
        for each in person.numbers[1:]:
            if await self._is_local(each):
                *_, last = each, *self._patients.decisions.survivors(each)
                surviving.add(last.number)
        if len(surviving) != 1:
            return None
        people = await self._local_patients.with_id(*surviving)
        return next((each.patient for each in people if each.has(person.study)), None)

    async def _is_local(self, patient_id: PatientId) -> bool:
        """Whether an ID has this clinic's issuer, or is in an order of its practice software."""
        if patient_id.issuer == self._patients.own_issuer:
            return True
        orders = await self._practice.orders_of(patient_id.number)
        return bool(patient_id.issuer) and any(
            each.patient.patient_id == patient_id for each in orders
        )
