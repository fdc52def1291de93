"""The DICOM audit messages (PS3.15 A.5) of the audit log, as JSON; xml_messages.py has XML."""

from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum
from typing import Any

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.ids import Micros, NodeId, short
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen
from meshpacs.node.audit.views import AccessView

# Types of ParticipantObjectID (PS3.15 A.5.1.2.4)
STUDY = "110180"
PATIENT = "2"
OTHER = "12"

PREFETCH = "prefetch"
"""The user name and the detail of the audit entry that a holder writes for a prefetch."""

NAMED = "named the patient"
"""The detail of the audit entry for a grant to a clinic that has named the patient."""

PREFETCHED_FROM = "prefetch from "
"""Begins the detail of the audit entry at the prefetching clinic. The holder's name follows."""

SIGNED_OUT = "signed out"
"""The detail of a sign-out."""

NOT_ALLOWED = "not allowed: "
"""The prefix of the detail of a request that a role forbids."""

# Further details, or their beginnings, by which `kinds.py` names an entry
EMERGENCY = "emergency: "
RESTRICTED_HERE = "restricted to this clinic"
RESTRICTED_ELSEWHERE = "restricted to another clinic"
RESTRICTION_LIFTED = "not restricted to this clinic any more"
ERASURE_SIGNED = "erasure signed: "
UPLOADED = "uploaded in the web page"
SIGNED = "signed a report"


def listing_of(owner: NodeId) -> str:
    """The prefix of the detail in entries that count how many of an owner's studies were listed."""
    return f"listed studies of {short(owner)}"


class Event(Enum):
    """An audit event: code and meaning in DCM (PS3.16 CID 400), action code (PS3.15 A.5.1)."""

    OPENED = ("110103", "DICOM Instances Accessed", "R")
    SENT = ("110104", "DICOM Instances Transferred", "R")
    """Sent to another clinic."""
    PREFETCHED = ("110104", "DICOM Instances Transferred", "C")
    """Received from another clinic before any user has asked for it."""
    EXPORTED = ("110106", "Export", "R")
    IMPORTED = ("110107", "Import", "C")
    """A user has uploaded images, attached a document or a photo, or signed a report."""
    DELETED = ("110105", "DICOM Study Deleted", "D")
    SIGNED_IN = ("110114", "User Authentication", "E")
    CHANGED = ("110113", "Security Alert", "E")
    """Users, tokens, AEs or other settings were changed."""
    PERFORMED = ("110111", "Procedure Record", "U")
    """A modality has begun or ended a procedure step."""
    CONSULTED = ("110109", "Order Record", "U")
    """A question between two clinics was sent, or has changed its state."""
    QUERIED = ("110112", "Query", "E")
    """A clinic has named a patient, listed studies, or counted a cohort."""
    ASKED = ("110101", "Audit Log Used", "R")
    """Another clinic has asked who has opened a study, or the audit log was exported."""

    @property
    def meaning(self) -> str:
        return self.value[1]


class Entry(Frozen):
    """The content of one audit message."""

    event: Event
    at_us: Micros
    user: ActingUser
    clinic: str
    study_uid: str
    patient: PatientId | None
    """The patient. It is set only if the study is no longer in the archive."""
    detail: str
    failed: bool


def audit_message(entry: Entry, source: str, patient: PatientId | None) -> dict[str, Any]:
    """One audit message, with the names of its XML schema (PS3.15 A.5.1)."""
    code, meaning, action = entry.event.value
    at = datetime.fromtimestamp(entry.at_us / 1e6, UTC).isoformat()
    participant: dict[str, Any] = {"UserID": entry.user.name or source, "UserIsRequestor": True}
    if entry.clinic:
        participant["AlternativeUserID"] = entry.clinic
    if entry.user.address:
        participant |= {"NetworkAccessPointID": entry.user.address}
    objects = {
        STUDY: entry.study_uid,
        PATIENT: "" if patient is None else str(patient),
        OTHER: entry.detail,
    }
    return {
        "EventIdentification": {
            "EventID": {"csd-code": code, "codeSystemName": "DCM", "originalText": meaning},
            "EventActionCode": action,
            "EventDateTime": at,
            "EventOutcomeIndicator": "8" if entry.failed else "0",
        },
        "ActiveParticipant": [participant],
        "AuditSourceIdentification": {"AuditSourceID": source},
        "ParticipantObjectIdentification": [
            {"ParticipantObjectID": text, "ParticipantObjectIDTypeCode": kind}
            for kind, text in objects.items()
            if text
        ],
    }


def access_view(message: Mapping[str, Any]) -> AccessView:
    """Convert an audit message to the form that is shown to users."""
    event = message["EventIdentification"]
    (user, *_) = message["ActiveParticipant"]
    objects = {
        item["ParticipantObjectIDTypeCode"]: item["ParticipantObjectID"]
        for item in message["ParticipantObjectIdentification"]
    }
    patient_id, _, issuer = objects.get(PATIENT, "").partition("^^^")
    return AccessView(
        at_us=int(datetime.fromisoformat(event["EventDateTime"]).timestamp() * 1_000_000),
        event=event["EventID"]["originalText"],
        user=user["UserID"],
        clinic=user.get("AlternativeUserID", ""),
        address=user.get("NetworkAccessPointID", ""),
        study_uid=objects.get(STUDY, ""),
        patient_id=patient_id,
        issuer=issuer,
        detail=objects.get(OTHER, ""),
        failed=event["EventOutcomeIndicator"] != "0",
        record_of=message["AuditSourceIdentification"]["AuditSourceID"],
    )
