"""`AccessionNumbers`: keeps an accession number with its order when a study changes its patient.

A study that goes to another person loses a number that belongs to an order or worklist entry of the
former patient. It gets that of the order which staff choose, or none: the new patient's only open
order may be for another examination. Any other number stays, such as a CD's.
"""

from collections.abc import Collection, Mapping

import trio

from meshpacs.archive.index.stored_corrections import replaces_person
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import stripped_text
from meshpacs.node.core.home import Home
from meshpacs.node.corrections.new_patient import corrected
from meshpacs.node.corrections.views import OrderView
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.ordered_studies import OrderedStudies
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query.merge import Match
from meshpacs.query.order import ACCESSION
from meshpacs.query.same_person import Ids, compare


class AccessionNumbers(Component):
    """`rows` are the studies to correct, once for each of their patients."""

    _home: Home
    _practice: PracticeStore
    _orders: OrderedStudies
    _decisions: NodeDecisions

    async def choices(
        self, rows: Collection[Match], values: Mapping[int, str]
    ) -> tuple[OrderView, ...]:
        """The orders that staff may choose for a study that changes its patient, newest first.

        Raises:
            LocalFault: the values have an accession number that is none of them.
        """
        chosen = values.get(ACCESSION)
        if len(set(map(study_uid_of, rows))) > 1:
            if chosen:
                raise LocalFault("An order can be chosen for one study only.", "Name the study.")
            return ()
        found: dict[str, OrderView] = {}
        for row in rows:
            after = corrected(row.record, values)
            if chosen or replaces_person(row.record, after):
                found |= await self._of_patient(patient_in(after))
        if chosen and chosen not in found:
            raise LocalFault(
                "This patient has no order with the accession number {number}.",
                "Check the number, or leave it out.",
            ).format(number=chosen)
        newest_first = sorted(found.values(), key=lambda order: order.date, reverse=True)
        return () if chosen else tuple(newest_first)

    async def replacement(
        self, study_uid: str, rows: Collection[Match], values: Mapping[int, str]
    ) -> dict[int, str]:
        """The value that removes a former patient's number from a study, if it has one.

        In a study of two patients, the number of the one who stays replaces it.
        """
        numbers = set()
        leaving = set()
        for record in (row.record for row in rows if study_uid_of(row) == study_uid):
            number = stripped_text(record, ACCESSION)
            after = corrected(record, values)
            numbers.add(number)
            if (
                number
                and replaces_person(record, after)
                and await self._is_left(number, former=patient_in(record), new=patient_in(after))
            ):
                leaving.add(number)
        return {ACCESSION: max(numbers - leaving, default="")} if leaving else {}

    async def _is_left(self, number: str, *, former: StudyPatient, new: StudyPatient) -> bool:
        """Whether a number belongs to an order of the former patient, even a cancelled one."""
        placed = await self._practice.orders.for_study("", number)
        patients = [order.patient for order in placed]
        patients += (e.patient for e in await self._orders.in_worklist() if e.accession == number)
        is_same = self._decisions.is_same
        return not any(self._is_for(patient, new) for patient in patients) and any(
            is_same(patient, former)
            or (
                patient.number == former.number
                and not compare(patient, former, Ids.LINKED).is_other
            )
            for patient in patients
        )

    async def _of_patient(self, patient: StudyPatient) -> dict[str, OrderView]:
        """A patient's orders and worklist entries, by accession number."""
        numbers = {patient.number, *(alias.number for alias in self._decisions.known_as(patient))}
        entries = await trio.to_thread.run_sync(entry_files, self._home)
        details = {entry.accession: (entry.date, "") for entry in entries}
        for placed in await self._practice.orders.of_patients(*numbers):
            details[placed.accession] = placed.date, placed.description
        return {
            order.accession: OrderView(order.accession, *details.get(order.accession, ("", "")))
            for order in await self._orders.with_ids(numbers)
            if order.accession and self._is_for(order.patient, patient)
        }

    def _is_for(self, ordered: StudyPatient, patient: StudyPatient) -> bool:
        """Whether an order is a patient's. Many modalities drop its issuer."""
        if ordered.number == patient.number:
            return compare(ordered, patient, Ids.LINKED).is_probable_and_no_twin
        return self._decisions.is_same(ordered, patient)
