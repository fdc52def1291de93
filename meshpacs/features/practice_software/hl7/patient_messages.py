"""Applies ADT messages: they update worklist entries, and only propose changes of studies."""

from datetime import UTC, datetime

from meshpacs.dicom.scp.worklist_entries import checked_value
from meshpacs.features.practice_software import patient_changes
from meshpacs.features.practice_software.hl7 import fields
from meshpacs.features.practice_software.hl7.codec import Code, Message, Place
from meshpacs.node.service import NodeService

UPDATES, MERGE, NEW_ID = ("A08", "A31"), "A40", "A47"


async def apply_patients(node: NodeService, message: Message, _received_s: float | None) -> None:
    """Apply the change of each patient in a message. Raises `Refusal`."""
    event, own_issuer = fields.event_of(message).text, node.patients.own_issuer
    source, now = fields.source_of(message.first("MSH")), datetime.now(UTC).astimezone()
    changes = []
    for group in message.groups("PID"):
        pid, values = group.first("PID"), {}
        for name, (text, place) in fields.patient_values(pid, own_issuer).items():
            if text or pid.is_null(place.field):
                with fields.located(place, Code.DATA_TYPE_ERROR):
                    values[name] = checked_value(name, text, now)
        old = fields.patient_of(pid if event in UPDATES else group.first("MRG"), own_issuer)
        if not old.number:
            raise fields.missing(group.first("MRG").at(1))
        changes.append(patient_changes.PatientChange(source, old, values, is_merge=event == MERGE))
    if not changes:
        raise fields.missing(Place("PID"))
    for change in changes:
        await patient_changes.update_worklist(node, change)
        await patient_changes.propose(node, change)
