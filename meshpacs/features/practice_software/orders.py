"""Makes, changes and cancels the worklist entries of orders, whatever their format.

The name of an entry's file follows from the sender and its order numbers. So a message that is
repeated after a crash writes the same entry again. Callers apply a sender's orders one at a time.
"""

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen, field, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.dicom.scp.worklist_entries import Entry, Identifiers, InvalidValue, save_ordered
from meshpacs.features.practice_software.studies import studies_with
from meshpacs.node.patients.patients import may_be
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.entry_files import remove_entry
from meshpacs.node.worklist.practice_store import OrderNumbers, PlacedOrder, Source, name_for


class Order(Frozen):
    """One examination that practice software asks for. Missing identifiers are made up."""

    source: Source
    numbers: OrderNumbers
    entry: Entry
    study_uid: str = ""
    procedure_id: str = ""
    step_id: str = ""
    details: dict[str, str] = field(default_factory=dict)
    """Values of the request that a result repeats."""


async def known_orders(
    node: NodeService,
    source: Source,
    numbers: OrderNumbers,
    patient: StudyPatient | None,
    received_s: float | None = None,
) -> list[PlacedOrder]:
    """The orders that a message is about.

    `received_s` is the message's arrival time, if it has waited before being applied.

    Raises:
        LocalFault: one is of another patient, or a later message has changed it.
    """
    found = [o for o in await node.practice_store.orders_with(numbers) if o.source == source]
    found = [each for each in found if each.numbers.of_appointment == numbers.of_appointment]
    for each in found:
        if patient and not may_be(each.patient.patient_id, patient.patient_id):
            fault = LocalFault(
                "The order with this number is for another patient.", "Use a new order number."
            )
            raise InvalidValue("patient_id", fault)
        if received_s is not None and each.received_s > received_s:
            raise LocalFault("A later message has changed this order.", "Dismiss this one.")
    return found


async def place_order(
    node: NodeService, order: Order, received_s: float | None = None
) -> PlacedOrder:
    """Make the entry of an order, or change it, durably.

    Raises:
        InvalidValue: a value is missing, invalid, or that of another patient.
        LocalFault: the worklist is full, or as `known_orders`.
    """
    store, entry, numbers, study_uid = node.practice_store, order.entry, order.numbers, ""
    name = name_for(order.source, numbers)
    known = await known_orders(node, order.source, numbers, entry.patient, received_s)
    if len(known) > 1:
        raise LocalFault(
            "The order has several examinations, and the message does not say which one it means.",
            "Cancel the order, and place a new one.",
        )
    for old in known:
        name, study_uid, had = old.name, old.study_uid, old.numbers
        entry = replace(entry, accession=entry.accession or old.accession)
        numbers = OrderNumbers(
            numbers.placer or had.placer,
            numbers.filler or had.filler,
            numbers.step or had.step,
            had.of_appointment,
        )
    if order.study_uid != study_uid:  # the images must not join another patient's study
        for study in await studies_with(node, STUDY_INSTANCE_UID, order.study_uid):
            if not node.decisions.is_same(patient_in(study.record), entry.patient):
                fault = LocalFault("Another patient has this Study Instance UID.")
                raise InvalidValue("study_uid", fault)
    await node.restrictions.resolver.note_ordered(entry.patient.patient_id)
    identifiers = Identifiers(
        order.study_uid or study_uid, order.step_id, order.procedure_id, numbers.placer,
        numbers.filler,
    )  # fmt: skip
    entry, study_uid = await trio.to_thread.run_sync(
        save_ordered, node.context.home, name, entry, identifiers
    )
    placed = PlacedOrder(
        name, order.source, numbers, entry.patient, entry.accession, study_uid, entry.date,
        entry.description, order.details, received_s or store.now_s(),
    )  # fmt: skip
    await store.save_order(placed)
    return placed


async def cancel_order(
    node: NodeService,
    source: Source,
    numbers: OrderNumbers,
    patient: StudyPatient | None = None,
    received_s: float | None = None,
) -> None:
    """Remove the entries of an order durably, if they are still there.

    Raises:
        LocalFault: there is no such order, or as `known_orders`.
    """
    home, store = node.context.home, node.practice_store
    known = await known_orders(node, source, numbers, patient, received_s)
    if not known:
        raise LocalFault("This sender has placed no order with this number.")
    for each in known:
        if not each.cancelled:
            file = home.scheduled / f"{each.name}.json"
            await trio.to_thread.run_sync(remove_entry, home, file, each.accession)
            at_s = received_s or store.now_s()
            await store.save_order(replace(each, cancelled=True, received_s=at_s))
