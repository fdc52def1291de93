"""Maps the warnings, notes and codes of an order to worklist attributes, as in IHE RAD TF-2, B.

An empty field gives no attribute, so that a change keeps the former value. `""` gives an empty one.
A text that is too long for its attribute goes into a comment, too.

Alerts and allergies of over 64 characters become several values. A code without a coding system
gets `L` (local). DICOM cannot escape `^`, `=`, a backslash or a line end in a name, so they become
spaces.
"""

import re
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import takewhile
from typing import Any

from meshpacs.dicom.scp.worklist_values import LONGEST
from meshpacs.features.practice_software.hl7 import codec, fields
from meshpacs.features.practice_software.hl7.codec import Message, Place, Segment
from meshpacs.features.practice_software.hl7.fields import at, first_of, name_in
from meshpacs.features.practice_software.model.examinations import plain_text, side_in

PRIORITIES = {
    "S": "STAT", "STAT": "STAT", **dict.fromkeys(("A", "ASAP", "P", "C", "URGENT"), "HIGH"),
    "T": "MEDIUM", "R": "ROUTINE", "ROUTINE": "ROUTINE",
}  # fmt: skip
"""By the priorities of HL7 table 0485."""

AMBULATORY = {
    "A1": "walking aid", "A2": "wheelchair or stretcher", "A3": "comatose", "A4": "disoriented",
    "A5": "impaired vision", "A6": "impaired hearing", "A7": "impaired speech",
    "A8": "needs an interpreter", "B1": "oxygen", "B2": "tubes or catheters", "B3": "amputee",
    "B4": "mastectomy", "B5": "paraplegic",
}  # fmt: skip
"""The special needs of HL7 table 0009. B6 is a pregnancy."""

MEASURES = {
    "PatientWeight": (("body weight", "29463-7", "3141-9"), {"kg": 1, "g": 0.001, "lb": 0.4536}),
    "PatientSize": (("body height", "8302-2"), {"m": 1, "cm": 0.01, "in": 0.0254}),
}
"""The names and LOINC codes in OBX-3, and the factor for each unit."""

PREGNANCY_TESTS = "82810-3", "11449-6", "pregnancy status", "pregnant", "pregnant?"
PREGNANT = "77386006", "la15173-0", "pregnant", "y", "yes", "ja"
"""The codes and names in OBX-3, and those in OBX-5 that affirm a pregnancy."""

PROTOCOLS = "ScheduledProtocolCodeSequence"

Attributes = dict[str, object]


def order_attributes(message: Message, order: Message, part: Message) -> Attributes:
    """The attributes of the patient, the visit and the procedure.

    `order` has the segments from an ORC on, and `part` those from one of its OBR on.
    """
    obr = part.first("OBR")
    orc = order.first("ORC")
    timing = part.first("TQ1") or order.first("TQ1")
    priority = first_of(at(timing, 9), at(orc, 7, 6), at(obr, 27, 6), at(obr, 5)).text.upper()
    reason = "; ".join(_texts(obr, 31) or _texts(orc, 16))
    state = "; ".join(_texts(obr, 12))
    alerts = plain_text("; ".join(obr.repetitions(13)))
    if len(state) > LONGEST["LO"]:
        alerts = f"{alerts}; {state}".lstrip("; ")
    diagnoses = ("; ".join(_texts(dg1, 3) or _texts(dg1, 4)) for dg1 in part.all("DG1"))
    before_request = Message(list(takewhile(lambda segment: segment.name != "OBR", order.segments)))
    notes = {nte.sequence: nte for nte in (*before_request.all("NTE"), *part.all("NTE"))}
    found = patient_attributes(message) | {
        "RequestedProcedurePriority": PRIORITIES.get(re.sub(r"^T[SMHDWL]\d+$", "T", priority)),
        "MedicalAlerts": _lines([alerts], obr.at(13)),
        "PatientState": plain_text(state),
        "ReasonForTheRequestedProcedure": plain_text(reason),
        "ReasonForRequestedProcedureCodeSequence": _codes(obr, 31),
        "RequestedProcedureCodeSequence": _codes(obr, 44) or _codes(obr, 4),
        "PatientTransportArrangements": plain_text(obr.text(30))[: LONGEST["LO"]],
        "RequestingPhysician": first_of(name_in(obr, 16), name_in(orc, 12)).text[: LONGEST["PN"]],
        "RequestedProcedureComments": notes_in(notes.values()),
        "ImagingServiceRequestComments": _comment(
            [reason if len(reason) > LONGEST["LO"] else "", *diagnoses], obr.at(31)
        ),
    }
    deleted = {"MedicalAlerts": 13, "PatientState": 12, "ReasonForTheRequestedProcedure": 31}
    found |= _observations(part.all("OBX"))
    return {
        **{keyword: "" for keyword, field in deleted.items() if obr.is_null(field)},
        **{keyword: value for keyword, value in found.items() if value or value == ()},
    }


def step_attributes(obr: Segment, ipc: Segment, described: str) -> Attributes:
    """The protocol of a step, and what its description has no room for."""
    site = obr.text(15, 4, 2) or obr.text(15, 4)
    further = [site, *(text for field in (45, 46, 47) for text in _texts(obr, field))]
    further = [
        text
        for text in further
        if text.casefold() != side_in(text) and not fields.side_code(text, "")
    ]
    may_be_cut = len(described) > LONGEST["LO"] - len(", bilateral")
    found = {
        PROTOCOLS: _codes(ipc, 6) or _codes(obr, 4, start=4),
        "ScheduledStationName": plain_text(ipc.text(7))[: LONGEST["SH"]],
        "CommentsOnTheScheduledProcedureStep": _comment(
            [described if may_be_cut else "", *further], obr.at(4)
        ),
    }
    return {keyword: value for keyword, value in found.items() if value}


def patient_attributes(message: Message) -> Attributes:
    """The attributes that are the same for all orders or appointments of a message."""
    pv1 = message.first("PV1")
    pid = message.first("PID")
    states = [value.text(15).upper() for value in pv1.each_repetition(15) if value.text(15)]
    after_pid = message.segments[message.segments.index(pid) + 1 :] if pid else ()
    notes = Message(list(takewhile(lambda segment: segment.name in ("PD1", "NTE"), after_pid))).all(
        "NTE"
    )
    found: Attributes = {
        "PregnancyStatus": 3 if "B6" in states else None,
        "SpecialNeeds": ", ".join(AMBULATORY[state] for state in states if state in AMBULATORY),
        "Allergies": allergies_in(message, "AL1"),
        "PatientComments": notes_in(notes),
        "AdmissionID": plain_text(pv1.text(19) or pid.text(18))[: LONGEST["LO"]],
        "CurrentPatientLocation": plain_text(" ".join(pv1.text(3, n) for n in (1, 2, 3)))[
            : LONGEST["LO"]
        ],
    }
    given = {keyword: value for keyword, value in found.items() if value}
    is_restated = states or pv1.is_null(15)
    return (
        dict[str, object].fromkeys(("PregnancyStatus", "SpecialNeeds") if is_restated else (), ())
        | given
    )


def allergies_in(message: Message, name: str) -> list[str]:
    """The allergies in a message's AL1, which lists all, or in its IAM, which adds to them."""
    listed = (
        segment for segment in message.all(name) if name == "AL1" or segment.text(6).upper() != "D"
    )
    found = (
        filter(None, (", ".join(_texts(allergy, 3)), ", ".join(_texts(allergy, 5))))
        for allergy in listed
    )
    return _lines(map(": ".join, found), Place(name, 3))


def with_protocols(step: Mapping[str, Any], other: Mapping[str, Any]) -> Attributes:
    """The attributes of a step, with the protocols of a further request for it."""
    codes = [
        *step.get(PROTOCOLS, ()),
        *(code for code in other.get(PROTOCOLS, ()) if code not in step.get(PROTOCOLS, ())),
    ]
    return {**other, **step} | ({PROTOCOLS: codes} if codes else {})


def notes_in(notes: Iterable[Segment]) -> str:
    """The text of NTE segments."""
    return _comment((line for note in notes for line in note.repetitions(3)), Place("NTE", 3))


def _observations(observed: Iterable[Segment]) -> Attributes:
    """Weight and height, and as text all other observations, such as the answers to questions."""
    found: Attributes = {}
    lines = []
    for obx in observed:
        if fields.is_study_uid(obx) or obx.text(2) in ("ED", "RP"):
            continue
        names = {obx.text(3), obx.text(3, 2).casefold()}
        unit = obx.text(6).lower().strip("[]").partition("_")[0]  # UCUM writes [lb_av]
        keyword = next((key for key, (known, _) in MEASURES.items() if names & set(known)), "")
        with suppress(KeyError, ValueError):
            found[keyword] = (
                f"{MEASURES[keyword][1][unit] * float(obx.text(5).replace(',', '.')):.4g}"
            )
            continue
        if names & set(PREGNANCY_TESTS) and {
            obx.text(5).casefold(),
            obx.text(5, 2).casefold(),
        } & set(PREGNANT):
            found["PregnancyStatus"] = 3
        values = ", ".join(fields.observed_values(obx))
        lines.append(f"{obx.text(3, 2) or obx.text(3)}: {values}".strip(": "))
    return found | {"AdditionalPatientHistory": _comment(lines, Place("OBX", 5))}


def _texts(segment: Segment, field: int) -> list[str]:
    """The text of each repetition of a coded field, or else its code."""
    found = (value.text(field, 2) or value.text(field) for value in segment.each_repetition(field))
    return list(filter(None, found))


def _codes(segment: Segment, field: int, start: int = 1) -> list[dict[str, str]]:
    """A code sequence. A code without a coding system is local; a text alone is no code."""
    found = []
    for repetition in segment.each_repetition(field):
        code, text, system = (plain_text(repetition.text(field, start + n)) for n in range(3))
        if code and (text or system):
            keyword = "CodeValue" if len(code) <= LONGEST["SH"] else "LongCodeValue"
            scheme = system[: LONGEST["SH"]] or "L"
            found.append(
                {keyword: code, "CodingSchemeDesignator": scheme, "CodeMeaning": text or code}
            )
    return found


def _lines(texts: Iterable[str], place: Place) -> list[str]:
    """Texts as the values of an attribute that may have many, each within its limit."""
    lines = _comment(map(plain_text, texts), place).splitlines()
    return [
        part
        for line in lines
        for part in textwrap.wrap(line, LONGEST["LO"], break_on_hyphens=False)
    ]


def _comment(lines: Iterable[str], place: Place) -> str:
    if len(text := "\r\n".join(_given(lines))) > LONGEST["LT"]:
        raise codec.too_much_text(place)
    return text


def _given(texts: Iterable[str]) -> Iterator[str]:
    return (line.strip() for text in texts for line in text.splitlines() if line.strip())
