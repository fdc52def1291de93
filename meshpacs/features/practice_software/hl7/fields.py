"""Reads the fields that all kinds of messages share: sender, patient, times and identifiers."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import replace
from meshpacs.dicom.scp.worklist_entries import InvalidValue
from meshpacs.features.practice_software.hl7.codec import (
    Code,
    Message,
    Place,
    Refusal,
    Segment,
    dicom_name,
)
from meshpacs.features.practice_software.model.examinations import side_in
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.placed_orders import OrderNumbers
from meshpacs.node.worklist.practice_file import Source
from meshpacs.node.worklist.refused_messages import RefusedMessage

MAX_CHARACTERS = 200
"""Characters of an identifier or name that are read. Longer ones are too long for DICOM anyway."""

MAX_IDS = 20
"""IDs or names of one patient that are read."""

OF_PID = {"patient_id": 3, "issuer": 3, "patient_name": 5, "birth_date": 7, "sex": 8}
"""The field of PID for each field of a worklist entry."""

RECORD_NUMBERS = ("MR", "MRN", "PI")
OTHER_NUMBERS = (
    "AN", "BR", "CZ", "DL", "EI", "EN", "GI", "GN", "HC", "JHN", "MA", "MB", "MC", "MI", "NH", "NI",
    "NII", "PEN", "PPN", "SN", "SS", "SSN", "TAX", "VN", "WC", "WCN",
)  # fmt: skip
"""Types of identifiers (HL7 table 0203): of a patient's record, and of accounts and cards."""

CODES = ("CE", "CWE", "CNE")
"""The data types of coded values."""

STUDY_CODES = ("113014", "110180")
"""DICOM's codes for a study and for its UID, in OBX-3."""

_SIDES = {
    **dict.fromkeys(("L", "LT", "7771000", "G-A101"), "left"),
    **dict.fromkeys(("R", "RT", "24028007", "G-A100"), "right"),
    **dict.fromkeys(("B", "BIL", "50", "51440002", "G-A102"), "bilateral"),
}
"""The codes of HL7 table 0495, of HCPCS and CPT, and of SNOMED."""

_UID = re.compile(r"(?=.{,64}$)[0-9]+(\.[0-9]+)+")
_MOMENT = re.compile(r"(\d{8}(?:\d\d){0,3})(?:\.\d+)?([+-]\d{4}|Z)?", re.ASCII)


NOT_FOR_IMAGING = "The message is not about imaging."
ONLY_NEWS = "The message needs no action."
"""What an acknowledgement says if its message has had no effect."""


class Arrival(NamedTuple):
    """How a message comes to be applied."""

    received_s: float | None = None
    """Its arrival time, if it has waited."""
    study_uid: str = ""
    """The study that staff have chosen for its report."""
    name: str = ""
    """The name under which it has waited."""
    only: tuple[str, ...] = ()
    """The digests of the orders that are left to apply; empty for all."""
    data: bytes = b""
    """The message as it was sent."""


class Found(NamedTuple):
    """A value, and where it is or should have been."""

    text: str
    place: Place


def at(segment: Segment, field: int, component: int = 1) -> Found:
    return Found(segment.text(field, component)[:MAX_CHARACTERS], segment.at(field))


def first_of(*found: Found) -> Found:
    """The first value that is not empty, or else the first."""
    return next((value for value in found if value.text), found[0])


def missing(place: Place) -> Refusal:
    code = Code.REQUIRED_FIELD_MISSING if place.field else Code.SEGMENT_SEQUENCE_ERROR
    return Refusal(place, code, LocalFault("It is required, but missing."))


def unsupported(found: Found, known: str, code: Code = Code.TABLE_VALUE_NOT_FOUND) -> Refusal:
    fault = LocalFault("{value!r} is not supported.", "Send one of these: {known}.").format(
        value=found.text, known=known
    )
    return Refusal(found.place, code, fault)


def too_many(place: Place, most: int) -> Refusal:
    fault = LocalFault("A message may have at most {n} of these.", "Send several messages.").format(
        n=most
    )
    return Refusal(place, Code.SEGMENT_SEQUENCE_ERROR, fault)


@contextmanager
def located(
    place: Place, code: Code, of_entry: Mapping[str, Place] | None = None
) -> Iterator[None]:
    """Turn a `LocalFault` into a `Refusal` at `place`, or at the source of an entry's field."""
    try:
        yield
    except Refusal:
        raise
    except InvalidValue as fault:
        place = (of_entry or {}).get(fault.field, place)
        raise Refusal(place, Code.DATA_TYPE_ERROR, fault) from fault
    except LocalFault as fault:
        raise Refusal(place, code, fault) from fault


def event_of(message: Message) -> Found:
    return first_of(at(message.first("MSH"), 9, 2), at(message.first("EVN"), 1))


def kind_of(message: Message) -> str:
    return f"{at(message.first('MSH'), 9).text}^{event_of(message).text}".strip("^")


def department_of(obr: Segment) -> str:
    """The code in OBR-24, the Diagnostic Service Section ID."""
    return at(obr, 24).text.upper()


def departments_in(message: Message) -> tuple[str, ...]:
    codes = map(department_of, message.all("OBR")[: limits.MAX_HL7_GROUPS])
    return tuple(sorted(set(codes) - {""}))


def as_waiting(message: Message, name: str, own_issuer: str, received_s: float) -> RefusedMessage:
    """The record under which a message is kept, as yet without a reason."""
    named = (*message.all("PID"), *message.all("MRG"))[: 2 * limits.MAX_HL7_GROUPS]
    found = dict.fromkeys(patient_of(segment, own_issuer) for segment in named)
    study_uid = ""
    with suppress(Refusal):
        study_uid = study_in(message).text
    return RefusedMessage(
        name=name,
        source=source_of(message.first("MSH")),
        kind=kind_of(message),
        reason="",
        received_s=received_s,
        patients=tuple(patient for patient in found if patient.number or patient.patient_name),
        study_uid=study_uid,
        departments=departments_in(message),
    )


def source_of(header: Segment) -> Source:
    return Source("hl7", *(first_of(at(header, n), at(header, n, 2)).text for n in (3, 4)))


def patient_of(segment: Segment, own_issuer: str, *, as_before: bool = False) -> StudyPatient:
    """The patient of a PID, or the former one of an MRG.

    Of several IDs, the one of this clinic's issuer counts, then a record number, then one without
    a type. The numbers of accounts and cards come last. `as_before` chooses as 0.4.0 did.
    """
    is_pid = segment.name == "PID"
    ids = []
    for field in (3, 2) if is_pid else (1, 4):
        for identifier in islice(segment.each_repetition(field), MAX_IDS):
            number, name, universal, kind = (
                identifier.text(field, *part)[:MAX_CHARACTERS]
                for part in ((1, 1), (4, 1), (4, 2), (5, 1))
            )
            issuer = name or universal
            is_foreign = not (issuer and issuer == own_issuer)
            rank = (
                kind.upper() in OTHER_NUMBERS,
                is_foreign,
                kind.upper() not in RECORD_NUMBERS,
                bool(kind),
            )
            if as_before:
                rank = False, is_foreign, kind not in ("MR", "PI"), bool(kind)
            ids += [(rank, number, issuer)] if number else []
    _, number, issuer = min(ids, key=lambda candidate: candidate[0], default=((), "", ""))
    born = at(segment, 7).text if is_pid else ""
    if re.fullmatch(r"\d{4}(\d\d(00)?)?", born):  # DICOM has no date without a day
        born = ""
    name = name_in(segment, 5 if is_pid else 7, start=1).text
    return StudyPatient(number, issuer, name, born[:8] if _MOMENT.fullmatch(born) else born)


def patients_of(segment: Segment, own_issuer: str) -> list[StudyPatient]:
    """The patient of a PID or MRG, and then with the ID that 0.4.0 chose, if that is another."""
    found = (patient_of(segment, own_issuer, as_before=as_before) for as_before in (False, True))
    return list(dict.fromkeys(found))


def patient_values(pid: Segment, patient: StudyPatient) -> dict[str, Found]:
    """The patient of a PID, by the fields of a worklist entry."""
    if not patient.number:
        raise missing(pid.at(3 if pid else 0))
    sex = {"F": "F", "W": "F", "M": "M", "O": "O", "A": "O", "D": "O", "X": "O"}
    # The last `^` keeps a family name of two words from being read as a typed name.
    texts = (
        patient.number, patient.issuer, patient.patient_name and f"{patient.patient_name}^",
        patient.birth_date, sex.get(pid.text(8).upper(), ""),
    )  # fmt: skip
    return {
        name: Found(text, pid.at(OF_PID[name])) for name, text in zip(OF_PID, texts, strict=True)
    }


def name_in(segment: Segment, field: int, start: int = 2) -> Found:
    """A DICOM name from five components of a field. In a doctor's name (XCN) they follow an ID.

    Of a patient's names the legal one is used, as a maiden name or an alias may come first.
    """
    legal = (n for n in range(1, MAX_IDS + 1) if segment.text(field, 7, repetition=n) == "L")
    chosen = next(legal, 1) if start == 1 else 1
    parts = (segment.text(field, start + n, repetition=chosen) for n in range(5))
    name = dicom_name(part[:MAX_CHARACTERS] for part in parts)
    return Found(name, segment.at(field))


def moment_of(found: Found, header: Segment) -> datetime | None:
    """A time stamp in local time. One without a zone has that of MSH-7 (HL7 2.5.1, 2.15.9.7).

    Raises `Refusal` if the field is neither a time nor empty.
    """
    if not found.text:
        return None
    if parts := _MOMENT.fullmatch(found.text):
        with suppress(ValueError, OverflowError, OSError):
            has_time = len(parts[1]) > 8
            moment = _parse_moment(parts[1], parts[2] if has_time else None)
            if has_time and not moment.tzinfo:
                moment = _in_senders_zone(moment, header)
            return moment.astimezone()
    fault = LocalFault("{text!r} is not a date and time.", "Write it like 202701310930.").format(
        text=found.text
    )
    raise Refusal(found.place, Code.DATA_TYPE_ERROR, fault)


def _parse_moment(digits: str, offset: str | None) -> datetime:
    return datetime.fromisoformat(f"{digits[:8]}T{digits[8:]:0<6}{offset or ''}")


def _in_senders_zone(moment: datetime, header: Segment) -> datetime:
    """A time with the offset of MSH-7, unless the clocks change between the two.

    A sender with the node's offset is taken to be in the node's zone. The time stays without an
    offset, and so is local, if that zone then has another one, or if MSH-7 gives none.
    """
    parts = _MOMENT.fullmatch(header.text(7))
    if not (parts and parts[2]):
        return moment
    try:
        sent = _parse_moment(parts[1], parts[2])
    except ValueError:
        return moment
    with_offset = moment.replace(tzinfo=sent.tzinfo)
    return moment if _is_local(sent) and not _is_local(with_offset) else with_offset


def _is_local(moment: datetime) -> bool:
    return moment.utcoffset() == moment.astimezone().utcoffset()


def sent_s(header: Segment, received_s: float) -> float:
    """When a message was sent, but not after its arrival: its sender's clock may be wrong."""
    with suppress(Refusal):
        if len(header.text(7)) > 8 and (sent := moment_of(at(header, 7), header)):
            return min(sent.timestamp(), received_s)
    return received_s


def numbers_in(
    orc: Segment, obr: Segment, ipc: Segment, accession_field: str
) -> tuple[OrderNumbers, Place]:
    """The examination of an order or report, and the place of its accession number."""
    field = int(accession_field.removeprefix("OBR-"))
    placer, filler = (first_of(at(orc, n), at(obr, n)) for n in (2, 3))
    accession = {2: placer, 3: filler}.get(field) or at(obr, field)
    accession = first_of(at(ipc, 1), accession) if ipc else accession
    step = " ".join(step_ids(obr, ipc, accession_field)).strip()
    service = first_of(at(obr, 4), at(obr, 4, 2)).text
    numbers = OrderNumbers(
        placer.text, filler.text, step, accession=accession.text, service=service
    )
    return replace(numbers, side=side_of(obr)), accession.place


def step_ids(obr: Segment, ipc: Segment, accession_field: str) -> tuple[str, str]:
    """The Requested Procedure ID and the Scheduled Procedure Step ID."""
    procedure, step = ("" if accession_field == f"OBR-{n}" else at(obr, n).text for n in (19, 20))
    return at(ipc, 2).text or procedure, at(ipc, 4).text or step


def side_of(obr: Segment) -> str:
    """The side that is to be examined: by a code, or else by the description."""
    return coded_side(obr) or described_side(obr)


def coded_side(obr: Segment) -> str:
    """A code's text wins, as local codes differ: `L^Lumbar` is no side."""
    found = [(obr.text(15, n, 1), obr.text(15, n, 2)) for n in (5, 4)]
    found += (
        (code.text(n), code.text(n, 2)) for n in (46, 47, 45) for code in obr.each_repetition(n)
    )
    return side_in(" ".join(side_code(code, text) or text or code for code, text in found))


def side_code(code: str, text: str) -> str:
    """The side that a code stands for; empty if it is none."""
    is_local = len(code) < 3 and text and text.upper() not in _SIDES and not side_in(text)
    return "" if is_local else _SIDES.get(code.upper(), "")


def described_side(obr: Segment) -> str:
    return side_in(f"{obr.text(4, 2) or obr.text(4)} {obr.text(44, 2)}")


def study_in(group: Message, ipc: Segment | None = None) -> Found:
    """The Study Instance UID of an order or report, if any. Raises `Refusal` if it is invalid."""
    observed = (at(obx, 5) for obx in group.all("OBX") if is_study_uid(obx))
    found = first_of(at(group.first("ZDS"), 1), at(ipc or group.first("IPC"), 3), *observed)
    if found.text and not _UID.fullmatch(found.text):
        fault = LocalFault("This is not a Study Instance UID.")
        raise Refusal(found.place, Code.DATA_TYPE_ERROR, fault)
    return found


def observed_values(obx: Segment) -> list[str]:
    """The values of an observation as text, with their codes, or their unit, range and flag."""
    values = obx.repetitions(5) or [""]
    if obx.text(2) in CODES:
        coded = ((value.text(5), value.text(5, 2)) for value in obx.each_repetition(5))
        return [
            f"{text} ({code})" if code and text else text or code for code, text in coded
        ] or values
    if obx.text(2) not in ("NM", "SN"):
        return values
    remarks = ", ".join(filter(None, (at(obx, 8).text, at(obx, 7).text)))
    rest = f" {at(obx, 6).text}".rstrip() + (remarks and f" ({remarks})")
    return [value.replace("^", "") + rest for value in values]


def is_study_uid(obx: Segment) -> bool:
    return obx.text(3) in STUDY_CODES or obx.text(3, 2).casefold() == "study instance uid"
