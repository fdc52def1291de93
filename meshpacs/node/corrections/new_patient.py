"""`NewPatient`: completes a correction that gives studies to another patient or Patient ID.

Staff type the name and birth date, since only these reveal a mistyped ID. The issuer and the sex
follow from the patient whom they fit.
"""

from collections.abc import Collection, Iterable, Mapping

from meshpacs.archive.index.stored_corrections import replaces_person
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    Record,
    stripped_text,
)
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.default_issuer import is_default_issuer
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.patients import Patients
from meshpacs.node.patients.person import SEX, patient_id_in, study_uid_of
from meshpacs.query.merge import Match
from meshpacs.query.order import moment_of
from meshpacs.query.same_person import Ids, compare_records


def corrected(record: Record, values: Mapping[int, str]) -> Record:
    """A record with the values of a correction."""
    return {**record, **{tag: (text,) for tag, text in values.items()}}


class NewPatient(Component):
    """`rows` are the studies to correct, once for each of their patients."""

    _context: NodeContext
    _patients: Patients
    _ownership: Ownership

    async def with_issuer(
        self, rows: Collection[Match], values: Mapping[int, str]
    ) -> Mapping[int, str]:
        """The values, with this clinic's issuer if they describe its own patient with that ID."""
        own_id = await self.own_alternative(rows, values)
        if own_id is None:
            return values
        known = await self._patients.studies_with_own_id(own_id.number)
        known = known or await self._scheduled(own_id)
        if all(_same_person(known, corrected(row.record, values)) for row in rows):
            return {**values, ISSUER_OF_PATIENT_ID: own_id.issuer}
        return values

    async def own_alternative(
        self, rows: Collection[Match], values: Mapping[int, str]
    ) -> PatientId | None:
        """This clinic's ID that staff may mean, if a new ID would keep a study's other issuer.

        A founder who corrects another clinic's study means that clinic's ID.
        """
        own_id = PatientId(values.get(PATIENT_ID, ""), self._patients.own_issuer)
        if not (own_id.number and own_id.issuer) or ISSUER_OF_PATIENT_ID in values:
            return None
        ids = [patient_id_in(row.record) for row in rows]
        is_new = all(patient_id.number != own_id.number for patient_id in ids)
        issuers = {patient_id.issuer for patient_id in ids} - {"", own_id.issuer}
        if not (is_new and issuers) or await self._may_be_local(issuers, own_id):
            return None
        uids = list(map(study_uid_of, rows))
        are_ours = await self._context.executor.read(lambda: all(map(self._ownership.owns, uids)))
        return own_id if are_ours else None

    async def _may_be_local(self, issuers: set[str], own_id: PatientId) -> bool:
        """Whether a RIS may write these issuers, while this clinic still has its default one."""
        return (
            is_default_issuer(own_id.issuer, self._context.node)
            and issuers.isdisjoint(self._patients.issuers().values())
            and not await self._patients.studies_with_own_id(own_id.number)
        )

    async def sex(
        self, rows: Collection[Match], values: Mapping[int, str], others: Collection[Match]
    ) -> str:
        """The sex of the patient whom the studies are given to; empty if it is unknown.

        `others` are the other studies with the resulting Patient IDs. The newest one counts.
        """
        newest_first = sorted(others, key=lambda study: moment_of(study.record), reverse=True)
        for row in rows:
            after = corrected(row.record, values)
            new_id = patient_id_in(after)
            if new_id == patient_id_in(row.record) and not replaces_person(row.record, after):
                continue
            known = [study for study in newest_first if patient_id_in(study.record) == new_id]
            known += await self._scheduled(new_id)
            for patient in _same_person(known, after):
                if sex := stripped_text(patient, SEX):
                    return sex
        return ""

    async def _scheduled(self, patient_id: PatientId) -> list[Match]:
        entries = await self._patients.scheduled()
        return [entry for entry in entries if patient_id_in(entry.record) == patient_id]


def _same_person(known: Iterable[Match], patient: Record) -> list[Record]:
    """The records of those studies or worklist entries with a patient's ID that are theirs."""
    records = (match.record for match in known)
    return [record for record in records if compare_records(record, patient, Ids.LINKED).is_same]
