"""Applies ADT messages: they update worklist entries, and only propose changes of studies."""

from collections.abc import Iterable
from datetime import UTC, datetime

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.dicom.scp.worklist_entries import Identifiers, checked_value
from meshpacs.features.practice_software import patient_changes, proposals
from meshpacs.features.practice_software.hl7 import fields, order_attributes
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place, Refusal
from meshpacs.features.practice_software.patient_changes import PatientChange
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.service import NodeService

UPDATES = "A01", "A04", "A05", "A08", "A28", "A31", "A60"
MERGES = "A18", "A30", "A34", "A36", "A39", "A40"
NEW_IDS = "A46", "A47"
MOVES = "A43", "A44", "A45"
"""Trigger events. The last ones move an ID, an account or a visit to another patient."""

EVENTS = tuple(f"A{number:02}" for number in range(1, 63) if number != 19)
"""All trigger events but the query. The others, such as transfers, need no action."""

DEFINITELY_PREGNANT = 3
"""A value of Pregnancy Status (0010,21C0)."""

OUTDATED = "A later message has changed this patient, whose data stays as it is."


async def apply_patients(node: NodeService, message: Message, arrival: fields.Arrival) -> str:
    """Apply the change of each patient in a message. Raises `Refusal`.

    Returns why the message needs no action; "" if it may have had an effect.
    """
    event = fields.event_of(message)
    if event.text in MOVES:
        for mrg in message.all("MRG"):
            if await _is_any_known(node, fields.patients_of(mrg, node.patients.own_issuer)):
                moved = LocalFault(
                    "A visit or an ID of a patient of this clinic was moved to another patient.",
                    "Check the studies and worklist entries of both. Then dismiss this message.",
                )
                raise Refusal(event.place, Code.UNSUPPORTED_EVENT_CODE, moved)
    if event.text not in (*UPDATES, *MERGES, *NEW_IDS):
        return fields.ONLY_NEWS
    is_update = event.text in UPDATES
    changes = await _read_changes(node, message, is_update=is_update)
    sent_s = fields.sent_s(message.first("MSH"), arrival.received_s or node.practice_store.now_s())
    changes = [replace(change, sent_s=sent_s) for change in changes]
    if not changes:
        return fields.ONLY_NEWS

    if not is_update:  # all new IDs are checked before the first is applied
        for change in changes:
            if fault := await _conflict(node, change):
                raise Refusal(message.first("PID").at(3), Code.DUPLICATE_KEY_IDENTIFIER, fault)
    applied = [await _apply(node, change, is_update=is_update) for change in changes]
    return "" if any(applied) else OUTDATED


async def _is_any_known(node: NodeService, patients: Iterable[StudyPatient]) -> bool:
    return any([await patient_changes.is_known(node, patient.number) for patient in patients])


async def _read_changes(
    node: NodeService, message: Message, *, is_update: bool
) -> list[PatientChange]:
    """The changes of all patients of a message. Raises `Refusal` if one of them is faulty.

    A faulty update of a patient whom this clinic does not know is skipped: it needs no staff.
    """
    own_issuer = node.patients.own_issuer
    if not (groups := message.groups("PID")):
        raise fields.missing(Place("PID"))
    changes = []
    refusals = []
    for group in groups:
        try:
            changes += _changes(message, group, own_issuer)
        except Refusal as refusal:
            refusals.append((refusal, fields.patients_of(group.first("PID"), own_issuer)))
    for refused, patients in refusals:
        if await _is_any_known(node, patients) or not is_update:
            raise refused
    return changes


async def _apply(node: NodeService, change: PatientChange, *, is_update: bool) -> bool:
    """Propose a change for the studies, and update the worklist. False: no value is applied."""
    store = node.practice_store
    old_id = change.old.number
    is_outdated = is_update and not await store.repeated.note_update(
        change.source, old_id, change.sent_s
    )
    if is_outdated:
        change = replace(change, values={})  # only its warnings still count
    new_id = change.patient(change.old).number
    if new_id != old_id:
        await store.changes.note_new_id(change.source, old_id, new_id, change.sent_s)
        # A later message may have arrived first, and have replaced the new ID in its turn.
        if later := await store.changes.later_ids(change.source, new_id, change.sent_s):
            change = replace(change, values=change.values | {"patient_id": later[-1]})
    complete = await patient_changes.with_survivor(node, change)
    if change.values:
        await proposals.propose(node, complete)
    await patient_changes.update_worklist(node, complete)
    return bool(change.values)


async def _conflict(node: NodeService, change: PatientChange) -> LocalFault | None:
    """Why a new Patient ID could give one person's entries to another; None if it cannot."""
    store = node.practice_store
    old = change.old.number
    new = change.patient(change.old).number
    if (
        await store.changes.was_given(old, change.sent_s)
        and old
        not in await store.changes.later_ids(change.source, new, change.sent_s)  # not undone
        and await patient_changes.is_known(node, old)
    ):
        return LocalFault(
            "A later message has given the former Patient ID to another patient.",
            "Check the studies and worklist entries of both. Then dismiss this message.",
        )
    if await proposals.contradicts_merge(node, change):
        return LocalFault(
            "An earlier message has merged the former Patient ID into another patient.",
            "If that was wrong, dismiss or unlink it, and try again; if no images have come yet, "
            "cancel its orders and order again. Otherwise dismiss this one.",
        )
    if not change.is_merge and await patient_changes.takes_used_id(node, change):
        return LocalFault(
            "An order for another patient has the new Patient ID.",
            "If both are one person, merge them in the practice software.",
        )
    return None


def _changes(message: Message, group: Message, own_issuer: str) -> list[PatientChange]:
    """The change of one patient, also under the ID that 0.4.0 chose, if that is another."""
    pid = group.first("PID")
    event = fields.event_of(message).text
    values = {}
    source = fields.source_of(message.first("MSH"))
    now = datetime.now(UTC).astimezone()
    sent = fields.patient_values(pid, fields.patient_of(pid, own_issuer))
    for name, (text, place) in sent.items():
        if text or pid.is_null(place.field):
            with fields.located(place, Code.DATA_TYPE_ERROR):
                values[name] = checked_value(name, text, now)
    old, *former = fields.patients_of(pid if event in UPDATES else group.first("MRG"), own_issuer)
    if not old.number:
        raise fields.missing(group.first("MRG").at(1))
    is_pregnant = order_attributes.patient_attributes(group).get("PregnancyStatus")
    allergies = [
        allergy for name in ("AL1", "IAM") for allergy in order_attributes.allergies_in(group, name)
    ]
    warnings = Identifiers(
        attributes={"PregnancyStatus": DEFINITELY_PREGNANT} if is_pregnant else {},
        allergies=allergies,
    )
    changes = [
        PatientChange(source, patient, values, event in MERGES, warnings)
        for patient in (old, *former)
    ]
    if event in UPDATES and former:  # only a merge or a new ID changes the ID of an entry
        changes[1] = replace(
            changes[1],
            values={k: v for k, v in values.items() if k not in ("patient_id", "issuer")},
        )
    return changes
