"""Makes, changes and cancels the worklist entries of orders, whatever their format.

The name of an entry's file follows from the sender and its order numbers. So a message that is
repeated after a crash writes the same entry again. Callers apply a sender's orders one at a time.

An order that arrives after its patient was merged into another keeps the Patient ID that it names.

An entry lists the priors under both the sender's and the clinic's issuer, if their Patient ID, name
and birth date are equal.
"""

import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import may_be
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, field, replace, updated
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.dicom.scp.worklist_entries import Entry, Identifiers, InvalidValue, save_ordered
from meshpacs.features.practice_software.model import examinations
from meshpacs.features.practice_software.model.examinations import Intent
from meshpacs.features.practice_software.patient_changes import changed_since
from meshpacs.features.practice_software.studies import studies_with
from meshpacs.node.core.hooks import StudyRequest
from meshpacs.node.patients.person import patient_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService
from meshpacs.node.worklist.entry_files import remove_entry
from meshpacs.node.worklist.placed_orders import OrderNumbers, PlacedOrder
from meshpacs.node.worklist.practice_file import Source, name_for

NO_SUCH_ORDER = phrase("This sender has placed no order with this number.")


class Mention(Frozen):
    """The examinations that a message is about, as its sender names them."""

    source: Source
    numbers: OrderNumbers
    patient: StudyPatient | None
    intent: Intent = Intent.CHANGE
    sent_s: float = 0
    received_s: float | None = None
    """The message's arrival time, if it has waited before being applied."""


class Order(Frozen):
    """One examination that practice software asks for. Missing identifiers are made up."""

    mention: Mention
    entry: Entry
    identifiers: Identifiers = field(default_factory=Identifiers)
    details: dict[str, str] = field(default_factory=dict)
    """Values of the request that a result repeats."""


async def related_orders(
    node: NodeService, source: Source, numbers: OrderNumbers
) -> list[PlacedOrder]:
    """A sender's examinations with these order numbers, including cancelled ones."""
    return [
        order
        for order in await node.practice_store.orders.with_numbers(numbers)
        if (order.source, order.numbers.of_appointment) == (source, numbers.of_appointment)
    ]


async def known_orders(node: NodeService, mention: Mention) -> list[PlacedOrder]:
    """The examinations that a message is about.

    Raises:
        LocalFault: its order is of another patient, or a later message has changed one.
    """
    numbers = mention.numbers
    patient = mention.patient
    received_s = mention.received_s
    related = await related_orders(node, mention.source, numbers)
    if patient and not all([await _is_for(node, order, patient) for order in related]):
        fault = LocalFault(
            "The order with this number is for another patient.",
            "Check the patient and the number.",
        )
        raise InvalidValue("patient_id", fault)
    found = examinations.meant(numbers, related, mention.intent)
    for order in found:
        if order.sent_s and mention.sent_s and order.sent_s != mention.sent_s:
            is_outdated = order.sent_s > mention.sent_s
        else:
            is_outdated = received_s is not None and order.received_s > received_s
        if is_outdated:
            raise LocalFault("A later message has changed this order.", "Dismiss this one.")
    return found


async def _is_for(node: NodeService, order: PlacedOrder, patient: StudyPatient) -> bool:
    """Whether an order has a patient's ID, or the former one because a merge has overtaken it."""
    return may_be(order.patient.patient_id, patient.patient_id) or (
        patient.number
        in await node.practice_store.changes.later_ids(order.source, order.patient.number)
    )


async def place_order(node: NodeService, order: Order) -> PlacedOrder:
    """Make the entry of an order, or change it, durably.

    Raises:
        InvalidValue: a value is missing, invalid, or that of another patient.
        LocalFault: the worklist is full, or as `known_orders`.
    """
    store = node.practice_store
    entry = order.entry
    mention = order.mention
    study_uid = ""
    numbers = mention.numbers
    name = name_for(mention.source, mention.numbers)
    details = order.details
    if mention.received_s is not None:
        entry = await changed_since(node, mention.source, entry, mention.received_s)
    while name in {other.name for other in await store.orders.with_numbers(numbers)}:
        name = name_for(name)  # a changed examination keeps the name of its first values
    if len(known := await known_orders(node, mention)) > 1:
        raise LocalFault(
            "The order has several examinations, and the message does not say which one it means.",
            "Cancel the order, and place a new one.",
        )
    for old in known:
        name = old.name
        study_uid = old.study_uid
        numbers = updated(old.numbers, numbers)
        entry = replace(entry, accession=entry.accession or old.accession)
        details = old.details | {key: text for key, text in details.items() if text}
    sent_uid = mention.numbers.study_uid
    if any(other.numbers.study_uid == sent_uid for other in known):
        # The stored order has a UID of its own if other images have taken the sender's.
        sent_uid = study_uid
    if sent_uid != study_uid:  # the images must not join another patient's study
        for study in await studies_with(node, STUDY_INSTANCE_UID, sent_uid):
            if not node.decisions.is_same(patient_in(study.record), entry.patient):
                fault = LocalFault("Another patient has this Study Instance UID.")
                raise InvalidValue("study_uid", fault)
    await node.restrictions.resolver.note_ordered(entry.patient.patient_id)
    identifiers = replace(
        order.identifiers,
        study_uid=sent_uid or study_uid,
        placer=numbers.placer,
        filler=numbers.filler,
    )
    entry, study_uid = await trio.to_thread.run_sync(
        save_ordered, node.context.home, name, entry, identifiers
    )
    placed = PlacedOrder(
        name, mention.source, numbers, entry.patient, entry.accession, study_uid, entry.date,
        entry.description, details, mention.received_s or store.now_s(), sent_s=mention.sent_s,
    )  # fmt: skip
    # Told first, so that a message which is repeated after a crash is still new.
    if not known and mention.intent is Intent.NEW and mention.received_s is None:
        # A further procedure with a UID of its own leaves the study of the first one alone.
        is_further = sent_uid and await store.orders.for_study(study_uid, entry.accession)
        accession = "" if is_further else entry.accession
        request = StudyRequest(study_uid, accession, entry.patient.number)
        await node.context.events.ordered.tell(request)
    await store.orders.save(placed)
    return placed


async def cancel_order(node: NodeService, mention: Mention) -> None:
    """Remove the entries of an order durably, if they are still there.

    Raises:
        LocalFault: there is no such order, or as `known_orders`.
    """
    store = node.practice_store
    known = await known_orders(node, mention)
    if not known:
        raise LocalFault(NO_SUCH_ORDER)
    for order in known:
        if not order.cancelled:
            file = node.context.home.scheduled / f"{order.name}.json"
            await trio.to_thread.run_sync(remove_entry, node.context.home, file, order.accession)
        at_s = mention.received_s or store.now_s()  # an earlier message may still come
        await store.orders.save(
            replace(order, cancelled=True, received_s=at_s, sent_s=mention.sent_s)
        )
