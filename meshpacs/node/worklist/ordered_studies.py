"""`OrderedStudies`: says whether this clinic has ordered, scheduled or performed a study."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

import trio

from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Record, stripped_text
from meshpacs.node.core.context import NodeContext
from meshpacs.node.patients.person import SEX, patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.entry_files import entry_files
from meshpacs.node.worklist.performed_steps import PerformedSteps
from meshpacs.node.worklist.placed_orders import PlacedOrder
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query.order import ACCESSION
from meshpacs.query.reported_images import NO_IMAGES
from meshpacs.query.same_person import Ids, compare


class OrderedStudy(NamedTuple):
    study_uid: str
    accession: str
    patient: StudyPatient
    sex: str = ""

    @classmethod
    def of(cls, record: Record) -> "OrderedStudy":
        uid = stripped_text(record, STUDY_INSTANCE_UID)
        accession = stripped_text(record, ACCESSION)
        return cls(uid, accession, patient_in(record), stripped_text(record, SEX))


class OrderedStudies(Component):
    _context: NodeContext
    _practice: PracticeStore
    _performed: PerformedSteps

    async def _of_other_programs(self) -> list[OrderedStudy]:
        read = self._context.hooks.in_worklist_folder
        return [OrderedStudy.of(record) for record in await read()] if read else []

    async def numbers(self) -> list[tuple[str, str, str]]:
        """The Study Instance UID, accession number and Patient ID of each order and step."""
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        others = await self._of_other_programs()
        return [
            *await self._practice.orders.numbers(),
            *((uid, "", "") for uid in await self._performed.study_uids()),
            *((entry.study_uid, entry.accession, entry.patient.number) for entry in entries),
            *((order.study_uid, order.accession, order.patient.number) for order in others),
        ]

    async def in_worklist(self) -> list[OrderedStudy]:
        """The studies of all worklist entries."""
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        others = await self._of_other_programs()
        own = (
            OrderedStudy(entry.study_uid, entry.accession, entry.patient, entry.sex)
            for entry in entries
        )
        return [*own, *others]

    async def all(self) -> list[OrderedStudy]:
        """The studies of all worklist entries and orders."""
        return await self.in_worklist() + _not_cancelled(await self._practice.orders.standing())

    async def with_ids(self, numbers: Collection[str]) -> list[OrderedStudy]:
        """The studies of the worklist entries and orders that have one of these Patient IDs."""
        entries = [entry for entry in await self.in_worklist() if entry.patient.number in numbers]
        return entries + _not_cancelled(await self._practice.orders.of_patients(*numbers))

    async def ordered_for(self, number: str) -> list[tuple[float, StudyPatient]]:
        """The last change and the patient of each order, entry and step with this Patient ID.

        The worklist files of other programs have the time 0.
        """
        others = await self._of_other_programs()
        orders = await self._practice.orders.of_patients(number)
        entries = await trio.to_thread.run_sync(entry_files, self._context.home)
        steps = await self._performed.with_patient_id(number)
        return [
            *((order.received_s, order.patient) for order in orders if not order.cancelled),
            *(
                (entry.changed_s, entry.patient)
                for entry in entries
                if entry.patient.number == number
            ),
            *((step.changed_s, step.patient) for step in steps if not step.wrong_entry),
            *((0, other.patient) for other in others if other.patient.number == number),
        ]

    async def includes(self, instance: Record) -> bool:
        """Whether an order has the instance's study, or its accession number and its patient.

        Accession numbers and Patient IDs alone say nothing, as other clinics use the same ones.
        Nor does the step in which a workstation has made a report or a measurement.
        """
        uid, accession, patient, _ = OrderedStudy.of(instance)
        steps = await self._performed.of_studies([uid])
        if any(step.modality not in NO_IMAGES for step in steps):
            return True
        placed = await self._practice.orders.for_study(uid, accession)
        orders = _not_cancelled(placed) + await self.in_worklist()
        return any(
            order.study_uid == uid
            or (
                accession
                and (order.accession, order.patient.number) == (accession, patient.number)
                and not compare(order.patient, patient, Ids.LINKED).is_other
            )
            for order in orders
        )


def _not_cancelled(orders: Iterable[PlacedOrder]) -> list[OrderedStudy]:
    return [
        OrderedStudy(order.study_uid, order.accession, order.patient)
        for order in orders
        if not order.cancelled
    ]
