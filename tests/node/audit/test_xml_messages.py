"""Each event's message has the form of PS3.15 A.5.1, and what its table in A.5.3 demands."""

import re
from base64 import b64decode
from xml.etree import ElementTree as ET

import pytest

from meshpacs.common.acting_user import NOBODY, ActingUser
from meshpacs.common.patient_id import PatientId
from meshpacs.node.audit.messages import Entry, Event, audit_message
from meshpacs.node.audit.xml_messages import xml_message

# ruff: noqa: E501
CODE = "csd-code codeSystemName originalText", ""
SCHEMA = {
    "AuditMessage": ("", "EventIdentification (ActiveParticipant )+AuditSourceIdentification (ParticipantObjectIdentification )*"),
    "EventIdentification": ("EventActionCode EventDateTime EventOutcomeIndicator", "EventID (EventTypeCode )*(EventOutcomeDescription )?"),
    "ActiveParticipant": ("UserID UserIsRequestor", "(RoleIDCode )*(MediaIdentifier )?"),
    "MediaIdentifier": ("", "MediaType "),
    "AuditSourceIdentification": ("AuditSourceID", "(AuditSourceTypeCode )*"),
    "AuditSourceTypeCode": ("csd-code", ""),
    "ParticipantObjectIdentification": ("ParticipantObjectID", "ParticipantObjectIDTypeCode ParticipantObject(Name|Query) (ParticipantObjectDetail )*"),
    "ParticipantObjectDetail": ("type value", ""),
    "EventID": CODE, "EventTypeCode": CODE, "RoleIDCode": CODE, "MediaType": CODE, "ParticipantObjectIDTypeCode": CODE,
    "EventOutcomeDescription": ("", ""), "ParticipantObjectName": ("", ""), "ParticipantObjectQuery": ("", ""),
}  # fmt: skip
"""Mandatory attributes, and the order of children."""

STUDY, PATIENT = ("2", "3", "110180"), ("1", "1", "2")
TABLES = {
    "110101": ("R", {}, [("2", "13", "12")]),
    "110103": ("CRUD", {}, [STUDY, PATIENT]),
    "110104": ("CRU", {"110153": [1], "110152": [1]}, [STUDY, PATIENT]),
    "110105": ("D", {}, [STUDY, PATIENT]),
    "110106": ("R", {"110153": [1, 2], "110154": [1]}, [PATIENT]),
    "110107": ("C", {"110152": [1, 2], "110155": [1]}, [PATIENT]),
    "110109": ("CRUD", {}, [PATIENT]),
    "110111": ("CRUD", {}, [PATIENT]),
    "110112": ("E", {"110153": [1], "110152": [1]}, [("2", "3", "10")]),
    "110113": ("E", {}, []),
    "110114": ("E", {}, []),
}
"""Action codes, the numbers of participants by role, and objects by type, role and type of ID."""


def xml(event, user=NOBODY, clinic="", study_uid="", patient=None, detail=""):
    entry = Entry(event, 10**15, user, clinic, study_uid, None, detail, failed=False)
    message = audit_message(entry, "Klinik Süd", patient)
    message["EventIdentification"]["EventActionCode"] = "U"  # as release 0.2.0 wrote for changes
    return ET.fromstring(xml_message(message))


@pytest.mark.parametrize("event", Event)
@pytest.mark.parametrize(
    "known",
    [(), (ActingUser("<Eva>\0", "2001:db8::7"), "Nord", "1.2", PatientId("7", "N"), "a & b\x1b")],
    ids=["nothing known", "all known"],
)
def test_a_message_has_all_that_is_mandatory(event, known):
    root = xml(event, *known)
    for element in root.iter():
        attributes, children = SCHEMA[element.tag]
        assert set(attributes.split()) <= element.attrib.keys()
        assert re.fullmatch(children, "".join(f"{child.tag} " for child in element))
    code = root.find(".//EventID").get("csd-code")
    actions, roles, objects = TABLES[code]
    assert root[0].get("EventActionCode") in actions
    assert (root.find(".//EventTypeCode") is not None) == (code in ("110113", "110114"))
    assert len(root.findall("ActiveParticipant[@UserIsRequestor='true']")) == 1
    for role, counts in roles.items():
        found = root.findall(f"ActiveParticipant/RoleIDCode[@csd-code='{role}']/..")
        assert len(found) in counts
        if role in ("110154", "110155"):
            assert found[0].get("UserIsRequestor") == "false"
            assert found[0].find("MediaIdentifier") is not None
    named = root.findall("ParticipantObjectIdentification")
    kinds = [
        (
            e.get("ParticipantObjectTypeCode"),
            e.get("ParticipantObjectTypeCodeRole"),
            e[0].get("csd-code"),
        )
        for e in named
    ]
    assert all(kinds.count(each) == 1 for each in objects)
    if code == "110101":
        assert named[0].findtext("ParticipantObjectName") == "Security Audit Log"
    elif code == "110112":
        assert b64decode(named[0].findtext("ParticipantObjectQuery"))
    elif code == "110113":
        assert (kinds[0][0], named[0][-1].get("type")) == ("2", "Alert Description")
    elif code == "110114":
        assert root[1].get("NetworkAccessPointTypeCode") == ("2" if known else "1")


@pytest.mark.parametrize(
    ("study_uid", "detail", "kind"),
    [
        ("1.2", "emergency: stroke", "110127"),
        ("1.2", "legal hold ended", "110135"),
        ("", "user eva removed", "110137"),
        ("", "setting name = 1", "110131"),
    ],
)
def test_a_security_alert_says_what_has_changed(study_uid, detail, kind):
    root = xml(Event.CHANGED, study_uid=study_uid, detail=detail)
    assert root.find(".//EventTypeCode").get("csd-code") == kind
    assert b64decode(root.find(".//ParticipantObjectDetail").get("value")).decode() == detail
