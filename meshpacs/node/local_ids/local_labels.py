"""`LocalLabels`: decides which studies an AE with `local_ids` gets under which local Patient ID.

A study gets a label if staff have confirmed that its patient is one of this clinic's, and it lacks
the local ID that the patient has last used. Labels are worked out for each request from the present
links and studies. Nothing is stored, so they follow each undo, correction, merge and erasure.
With `priors.matching`, a matching prior gets a label, too.
"""

from collections.abc import Collection
from math import inf
from typing import NamedTuple

from meshpacs.common.clock import wall_us
from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, Record
from meshpacs.dataset.dates import DAY_US
from meshpacs.node.core.context import NodeContext
from meshpacs.node.local_ids.local_matches import LocalMatches, Matched
from meshpacs.node.local_ids.local_patients import LocalPatients, as_unsent, for_studies
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import (
    PERSON_TAGS,
    Person,
    patient_id_in,
    patient_in,
    record_of,
    study_uid_of,
)
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.readers.patient_naming import PatientNaming
from meshpacs.node.worklist.ordered_studies import OrderedStudies
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query.merge import Match
from meshpacs.query.mixed_studies import are_one_patient, patient_of
from meshpacs.query.order import moment_of
from meshpacs.query.query import NamedPatient, Query
from meshpacs.query.same_person import Demographics, Ids, Reason, compare, contradicts
from meshpacs.transcoding.relabelling import Label


class PriorIds(NamedTuple):
    """What a query needs to find a local patient's confirmed and matching priors."""

    ids: tuple[PatientId, ...]
    """The local ID, and those that are linked with it or match it."""
    named: tuple[NamedPatient, ...]
    """The spellings by which separate practices are asked."""
    without_id: tuple[StudyPatient, ...]
    """The confirmed priors that only their Study Instance UID finds."""
    is_secret: bool = False
    """Whether only this archive may be asked by these IDs."""

    def by_uid(self, query: Query) -> list[Query]:
        """The query, if any, that asks the same about the priors `without_id`."""
        asked = as_unsent(query) if self.is_secret else query
        return for_studies(replace(asked, named=self.named), self.without_id)


class _LastUse(NamedTuple):
    """When a patient has last used one of their local IDs."""

    patient: StudyPatient
    ordered_s: float
    """The time of the newest order or performed step, or minus infinity."""
    examined: str
    """The date and time of the newest study."""


def start_of_today_s() -> int:
    """The time of a label that nobody has decided on. It keeps the bytes equal for a day."""
    return wall_us() // DAY_US * DAY_US // SECOND


def _is_somebody_else(patient: StudyPatient, person: Person) -> bool:
    """Whether a patient with a person's local ID is another person. A placeholder is nobody."""
    patient = replace(patient, issuer=person.patient.issuer)
    if person.has(Match(record_of(patient), ())):
        return False
    reason = compare(patient, person.patient, Ids.LINKED)
    return person.rejects(patient) or reason not in (Reason.PLACEHOLDER, Reason.UNCONFIRMED)


class LocalLabels(Component):
    _context: NodeContext
    _patients: Patients
    _local_patients: LocalPatients
    _matches: LocalMatches
    _naming: PatientNaming
    _practice: PracticeStore
    _orders: OrderedStudies
    _ownership: Ownership

    async def prior_ids(self, number: str, matched: Matched) -> PriorIds | None:
        """The IDs of the local patient with this one; None if no priors are to be sought.

        As for the timeline, other clinics are not asked about a patient who is restricted, or
        lacks a required consent: their own ID would tell them that the patient is treated here.
        """
        has_links = self._patients.links.has_links(number)
        with_id = await self._local_patients.with_id(number) if has_links else []
        people = [person for person in with_id if person.linked]
        matches = {
            prior.patient_id: person
            for (prior, _), person in matched.items()
            if person.patient.number == number
        }
        people += matches.values()
        ids = tuple(dict.fromkeys(patient_id for person in people for patient_id in person.numbers))
        if not ids:
            return None
        without_id = tuple(patient for person in people for patient in person.without_id)
        if await self._naming.kept_inside(ids):
            own = filter(lambda patient: self._ownership.owns(patient.study_uid), without_id)
            return PriorIds(ids, (), await self._context.executor.read(tuple, own), is_secret=True)
        people = await self._patients.with_all_names(people)
        named = await self._patients.name(
            [patient for person in people for patient in person.described]
        )
        return PriorIds((*ids, *matches), named, without_id)

    async def own_studies(self, ids: Collection[PatientId]) -> dict[str, PatientId]:
        """The studies here with these IDs that this clinic owns, each with its ID.

        Of a secret patient's priors, a workstation gets only these: its retrieval of a copy would
        ask that study's owner.
        """
        key = PATIENT_ID, tuple(sorted({patient_id.number for patient_id in ids}))
        query = Query(Level.STUDY, (key,), tuple(sorted({*PERSON_TAGS, STUDY_INSTANCE_UID})))
        found = await self._patients.search(query, local_only=True)

        def read() -> dict[str, PatientId]:
            return {
                study_uid_of(study): patient_id_in(study.record)
                for study in found.matches
                if patient_id_in(study.record) in ids
                and self._context.node in self._ownership.known_owners(study_uid_of(study))
            }

        return await self._context.executor.read(read)

    async def of_match(self, match: Match, matched: Matched) -> Label | None:
        """The label for a patient or study with `PERSON_TAGS`; None if it keeps its own values."""
        person = self._patients.person(match)
        if not (person.patient.number or person.linked) or self._patients.is_mixed(match.patients):
            return None
        if namesake := matched.get((person.patient, study_uid_of(match))):
            return await self._of_matching(person.patient, namesake)
        if not person.linked:
            return await self._of_other_version(person)
        if (local := await self._local_patient(person)) is None:
            return None
        if local.number == person.patient.number and await self.is_local(person.patient.patient_id):
            return None
        linked_us = max((link.at_us for link, _ in self._patients.links.links_of(local)), default=0)
        local = replace(local, birth_date=local.birth_date or person.patient.birth_date)
        return Label(
            stored=record_of(person.patient), local=record_of(local), at_s=linked_us // SECOND
        )

    async def _of_other_version(self, person: Person) -> Label | None:
        """The label for a co-owned study, if staff have confirmed the other owner's patient."""
        study = person.study
        if not study.versions or await self.is_local(person.patient.patient_id):
            return None
        for values in study.versions:
            if are_one_patient(patient_of(study.record), patient_of(values)):
                label = await self.of_match(Match(study.record | values, ()), {})
                if label and not person.rejects(patient_in(label.local)):
                    return replace(label, stored=record_of(person.patient))
        return None

    async def _of_matching(self, prior: StudyPatient, person: Person) -> Label | None:
        """The label for a local patient's matching prior, unless somebody else has their ID."""
        local = await self._local_patient(person)
        if local is None or await self._last_use(local.number, person) is None:
            return None
        return Label(
            stored=record_of(prior),
            local=record_of(local),
            at_s=start_of_today_s(),
            is_matching=True,
        )

    async def of_study(self, study_uid: str, *, local_only: bool = False) -> list[Label]:
        """The labels for a study: at most one, unless it has several clinics' IDs of one person."""
        if not (self._patients.links.all() or self._patients.is_matching_on()):
            return []
        people_in = self._patients.people_here_in if local_only else self._patients.people_in
        studies = [person.study for person in await people_in(study_uid)]
        matched = await self._matches.among(studies, local_only=local_only)
        labels = [await self.of_match(study, matched) for study in studies]
        if not (local_only or any(labels)) and await self._may_have_other_version(study_uid):
            people = await self._patients.people_in(study_uid, everywhere=True)
            labels = [await self.of_match(person.study, {}) for person in people]
        return [await self._for_files(label) for label in labels if label is not None]

    async def _may_have_other_version(self, study_uid: str) -> bool:
        """Whether a study that is here has several owners, and this clinic is none of them."""
        context = self._context
        origins = await context.executor.read(context.archive.origins_of, study_uid, context.node)
        return len(origins) > 1 and context.node not in origins

    async def _for_files(self, label: Label) -> Label:
        """A label that omits the issuer if the patient's own files do. Searches always show it."""
        person = self._patients.person(Match(label.local, ()))
        return replace(label, omits_issuer=not await self._local_patients.states_issuer(person))

    async def at_owners(self, local: Demographics, owners: Collection[NodeId]) -> Record | None:
        """A local patient as these clinics know them, if exactly one confirmed match says so.

        The issuer is left out, as it is in most of a clinic's own files.
        """
        issuers = {self._patients.issuers().get(owner) for owner in owners}
        found = {
            replace(patient, issuer="")
            for person in await self._local_patients.with_id(local.number)
            if not contradicts(patient_of(person.study.record), local)
            for patient in person.described[1:]
            if patient.issuer in issuers and patient.issuer != self._patients.own_issuer
        }
        return record_of(found.pop()) if len(found) == 1 else None

    async def _local_patient(self, person: Person) -> StudyPatient | None:
        """A person under the local ID of their newest order or step, or else their newest study."""
        surviving = set[str]()
        for patient_id in person.numbers:
            if patient_id.number and await self.is_local(patient_id):
                *_, last = patient_id, *self._patients.links.survivors(patient_id)
                surviving.add(last.number)
        if surviving == {person.patient.number} and await self.is_local(person.numbers[0]):
            return person.patient
        uses = [await self._last_use(number, person) for number in sorted(surviving)]
        newest = max(
            filter(None, uses), key=lambda use: (use.ordered_s, use.examined), default=None
        )
        return newest.patient if newest else None

    async def _last_use(self, number: str, person: Person) -> _LastUse | None:
        """None if a person does not have this local ID, or somebody else has it, too."""
        people = await self._local_patients.with_id(number)
        local = next((known for known in people if known.has(person.study)), None)
        if local is None:
            return None
        orders = await self._orders.ordered_for(number)
        issuers = local.patient.issuer, self._patients.own_issuer
        users = [known.patient for known in people if known.patient.issuer in issuers]
        users += (patient for _, patient in orders)
        if any(_is_somebody_else(patient, local) for patient in users):
            return None
        ordered_s = max((at_s for at_s, _ in orders), default=-inf)
        return _LastUse(local.patient, ordered_s, moment_of(local.study.record))

    async def is_local(self, patient_id: PatientId) -> bool:
        """Whether an ID has this clinic's issuer, or is in an order of its practice software."""
        if patient_id.issuer == self._patients.own_issuer:
            return True
        orders = await self._practice.orders.of_patients(patient_id.number)
        return bool(patient_id.issuer) and any(
            order.patient.patient_id == patient_id for order in orders
        )
