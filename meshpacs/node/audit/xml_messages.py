"""An entry of the audit log as the XML message of PS3.15 A.5, for a syslog server.

The log records who has done what. The schema (A.5.1) and each event's table (A.5.3) require further
fields, which are derived from the event. So entries of earlier releases are complete, too.
"""

import ipaddress
import socket
from base64 import b64encode
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote
from xml.etree.ElementTree import Element, SubElement, tostring

from meshpacs.common.patient_id import PatientId
from meshpacs.node.audit.messages import (
    EMERGENCY,
    NOT_ALLOWED,
    OTHER,
    PATIENT,
    PREFETCHED_FROM,
    SIGNED_OUT,
    STUDY,
    Event,
    access_view,
)
from meshpacs.node.audit.views import AccessView

SOURCE = "110153"
DESTINATION = "110152"
DESTINATION_MEDIA = "110154"
SOURCE_MEDIA = "110155"
LOGIN = "110122"
OVERRIDE = "110127"
SOFTWARE = "110131"
OBJECT = "110135"
USER = "110137"
LOGOUT = "110123"
RESTRICTED = "110132"
URI_MEDIA = "110037"
SEARCH = "10"

MEANINGS = {
    SOURCE: "Source Role ID", DESTINATION: "Destination Role ID",
    DESTINATION_MEDIA: "Destination Media", SOURCE_MEDIA: "Source Media", URI_MEDIA: "URI",
    LOGIN: "Login", OVERRIDE: "Emergency Override Started", SOFTWARE: "Software Configuration",
    LOGOUT: "Logout", RESTRICTED: "Use of Restricted Function",
    OBJECT: "Object Security Attributes Changed", USER: "User Security Attributes Changed",
    STUDY: "Study Instance UID", PATIENT: "Patient Number", SEARCH: "Search Criteria", OTHER: "URI",
}  # fmt: skip
"""Codes of DCM (PS3.16 CID 401 to 405), and the short ones of RFC 3881."""

ROLES = {
    Event.SENT: (DESTINATION, SOURCE, ""),
    Event.PREFETCHED: (DESTINATION, DESTINATION, ""),
    Event.EXPORTED: (SOURCE, SOURCE, DESTINATION_MEDIA),
    Event.IMPORTED: (DESTINATION, DESTINATION, SOURCE_MEDIA),
    Event.QUERIED: (SOURCE, DESTINATION, ""),
}
"""The roles of the user, the node and the media, for the events that have any."""

OF_STUDY = (Event.OPENED, Event.SENT, Event.PREFETCHED, Event.DELETED)
OF_PATIENT = (*OF_STUDY, Event.EXPORTED, Event.IMPORTED, Event.PERFORMED, Event.CONSULTED)
"""The events that must name a study, and a patient."""

UNKNOWN = "UNKNOWN"
"""Stands for a mandatory ID that the node lacks, such as that of an absent study's patient."""

_EVENTS: Mapping[str, Event] = {
    event.value[0]: event for event in Event if event is not Event.PREFETCHED
}


def xml_message(message: Mapping[str, Any]) -> bytes:
    """The XML of a line of the audit log."""
    stored = message["EventIdentification"]
    entry = access_view(message)
    event = _EVENTS[stored["EventID"]["csd-code"]]
    root = Element("AuditMessage")
    if event is Event.SENT and stored["EventActionCode"] == Event.PREFETCHED.value[2]:
        event = Event.PREFETCHED
    identification = _child(
        root,
        "EventIdentification",
        EventActionCode=event.value[2],
        EventDateTime=stored["EventDateTime"],
        EventOutcomeIndicator=stored["EventOutcomeIndicator"],
    )
    _child(identification, "EventID", **stored["EventID"])
    if kind := _event_type(event, entry):
        _code(identification, "EventTypeCode", kind)
    if entry.detail:
        _child(identification, "EventOutcomeDescription").text = _printable(entry.detail)
    _add_participants(root, event, entry)
    source = _child(root, "AuditSourceIdentification", AuditSourceID=entry.record_of)
    _child(source, "AuditSourceTypeCode", **{"csd-code": "4"})  # an application server
    _add_objects(root, event, entry)
    return str(tostring(root, "unicode")).encode()


def _event_type(event: Event, entry: AccessView) -> str:
    if event is Event.SIGNED_IN:
        return LOGOUT if entry.detail == SIGNED_OUT else LOGIN
    if event is not Event.CHANGED:
        return ""
    if entry.detail.startswith(NOT_ALLOWED):
        return RESTRICTED
    if entry.detail.startswith(EMERGENCY):
        return OVERRIDE
    if entry.study_uid or entry.patient_id:
        return OBJECT
    return USER if entry.detail.startswith(("user ", "token ")) else SOFTWARE


def _add_participants(root: Element, event: Event, entry: AccessView) -> None:
    of_user, of_node, of_media = ROLES.get(event, ("", "", ""))
    host = socket.gethostname()
    address = entry.address or (host if event is Event.SIGNED_IN else "")
    user = _participant(root, entry.user, of_user, address, requestor=True)
    if entry.clinic:
        user.set("AlternativeUserID", _printable(entry.clinic))
    if entry.user != entry.record_of or of_user != of_node:
        _participant(root, entry.record_of, of_node, host)
    if event is Event.PREFETCHED:
        _participant(root, entry.detail.removeprefix(PREFETCHED_FROM), SOURCE, "")
    if event is Event.EXPORTED and entry.clinic:
        _participant(root, entry.clinic, DESTINATION, "")
    if of_media:  # a download, an upload or a folder; the log does not have its name
        media = _participant(root, _uri(entry, event.value[1].lower()), of_media, entry.address)
        _code(_child(media, "MediaIdentifier"), "MediaType", URI_MEDIA)


def _participant(
    root: Element, name: str, role: str, address: str, *, requestor: bool = False
) -> Element:
    element = _child(root, "ActiveParticipant", UserID=name, UserIsRequestor=str(requestor).lower())
    if address:
        element.set("NetworkAccessPointID", _printable(address))
        element.set("NetworkAccessPointTypeCode", "2" if _is_ip_address(address) else "1")
    if role:
        _code(element, "RoleIDCode", role)
    return element


def _add_objects(root: Element, event: Event, entry: AccessView) -> None:
    subject = None
    if event is Event.ASKED:
        _object(root, OTHER, _uri(entry, "audit-log"), "13", "Security Audit Log")
    elif event is Event.QUERIED:
        _object(root, SEARCH, _uri(entry, "count"), "3", query=entry.detail or UNKNOWN)
    elif event is Event.CHANGED and not entry.study_uid:
        subject = _object(root, OTHER, _uri(entry, "node"), "13", entry.record_of)
    if study_uid := entry.study_uid or (UNKNOWN if event in OF_STUDY else ""):
        subject = _object(root, STUDY, study_uid, "3", study_uid)
    if event is Event.CHANGED and subject is not None:
        description = b64encode(entry.detail.encode()).decode()
        _child(subject, "ParticipantObjectDetail", type="Alert Description", value=description)
    if entry.patient_id or event in OF_PATIENT:
        patient = PatientId(entry.patient_id or UNKNOWN, entry.issuer)
        _object(root, PATIENT, str(patient), "1")  # the log has no names


def _object(
    root: Element, kind: str, identifier: str, role: str, name: str = "", query: str = ""
) -> Element:
    element = _child(
        root,
        "ParticipantObjectIdentification",
        ParticipantObjectID=identifier,
        ParticipantObjectTypeCode="1" if kind == PATIENT else "2",
        ParticipantObjectTypeCodeRole=role,
    )
    _code(element, "ParticipantObjectIDTypeCode", kind)
    if query:
        _child(element, "ParticipantObjectQuery").text = b64encode(query.encode()).decode()
    else:
        _child(element, "ParticipantObjectName").text = _printable(name)
    return element


def _uri(entry: AccessView, part: str) -> str:
    return f"urn:meshpacs:{quote(entry.record_of)}:{part}"


def _is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def _code(parent: Element, name: str, code: str) -> None:
    system = "DCM" if code.startswith("110") else "RFC-3881"
    _child(parent, name, **{"csd-code": code}, codeSystemName=system, originalText=MEANINGS[code])


def _child(parent: Element, name: str, /, **attributes: str) -> Element:
    return SubElement(parent, name, {key: _printable(text) for key, text in attributes.items()})


def _printable(text: str) -> str:
    """Make a text safe for XML, which forbids the control characters that user names may have."""
    return "".join(letter if letter.isprintable() else " " for letter in text)
