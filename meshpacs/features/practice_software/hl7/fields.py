"""Reads the fields that all kinds of messages share: sender, patient, times and identifiers."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import NamedTuple

from meshpacs.common.errors import LocalFault
from meshpacs.dicom.scp.worklist_entries import InvalidValue
from meshpacs.features.practice_software.hl7.codec import (
    Code,
    Message,
    Place,
    Refusal,
    Segment,
    dicom_name,
)
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.practice_store import OrderNumbers, Source

MOST_CHARACTERS = 200
"""Characters of an identifier or name that are read. Longer ones are too long for DICOM anyway."""

MOST_IDS = 20
"""IDs or names of one patient that are read."""

OF_PID = {"patient_id": 3, "issuer": 3, "patient_name": 5, "birth_date": 7, "sex": 8}
"""The field of PID for each field of a worklist entry."""

STUDY_CODES = ("113014", "110180")
"""DICOM's codes for a study and for its UID, in OBX-3."""

_UID = re.compile(r"(?=.{,64}$)[0-9]+(\.[0-9]+)+")
_MOMENT = re.compile(r"(\d{8}(?:\d\d){0,3})(?:\.\d+)?([+-]\d{4}|Z)?", re.ASCII)


class Found(NamedTuple):
    """A value, and where it is or should have been."""

    text: str
    place: Place


def at(segment: Segment, field: int, component: int = 1) -> Found:
    return Found(segment.text(field, component)[:MOST_CHARACTERS], segment.at(field))


def first_of(*found: Found) -> Found:
    """The first value that is not empty, or else the first."""
    return next((each for each in found if each.text), found[0])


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


def source_of(header: Segment) -> Source:
    return Source("hl7", *(first_of(at(header, n), at(header, n, 2)).text for n in (3, 4)))


def patient_of(segment: Segment, own_issuer: str) -> StudyPatient:
    """The patient of a PID, or the former one of an MRG.

    Of several IDs, the one of this clinic's issuer counts, then a medical record number or
    internal ID (HL7 table 0203), then one without a type, then the first.
    """
    is_pid = segment.name == "PID"
    ids = []
    for field in (3, 2) if is_pid else (1, 4):
        for n in range(1, MOST_IDS + 1):
            number, name, universal, kind = (
                segment.text(field, *part, repetition=n)[:MOST_CHARACTERS]
                for part in ((1, 1), (4, 1), (4, 2), (5, 1))
            )
            issuer = name or universal
            rank = not (issuer and issuer == own_issuer), kind not in ("MR", "PI"), bool(kind)
            ids += [(rank, number, issuer)] if number else []
    _, number, issuer = min(ids, key=lambda each: each[0], default=((), "", ""))
    born = at(segment, 7).text if is_pid else ""
    if re.fullmatch(r"\d{4}(\d\d(00)?)?", born):  # DICOM has no date without a day
        born = ""
    name = name_in(segment, 5 if is_pid else 7, start=1).text
    return StudyPatient(number, issuer, name, born[:8] if _MOMENT.fullmatch(born) else born)


def patient_values(pid: Segment, own_issuer: str) -> dict[str, Found]:
    """The patient, by the fields of a worklist entry."""
    patient = patient_of(pid, own_issuer)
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
    legal = (n for n in range(1, MOST_IDS + 1) if segment.text(field, 7, repetition=n) == "L")
    chosen = next(legal, 1) if start == 1 else 1
    parts = (segment.text(field, start + n, repetition=chosen) for n in range(5))
    name = dicom_name(each[:MOST_CHARACTERS] for each in parts)
    return Found(name, segment.at(field))


def moment_of(found: Found) -> datetime | None:
    """A time stamp in local time. Raises `Refusal` if the field is neither a time nor empty."""
    if not found.text:
        return None
    if parts := _MOMENT.fullmatch(found.text):
        digits = parts[1].ljust(14, "0")
        with suppress(ValueError, OverflowError, OSError):
            zone = parts[2] if parts[2] and len(parts[1]) > 8 else ""
            return datetime.fromisoformat(f"{digits[:8]}T{digits[8:]}{zone}").astimezone()
    fault = LocalFault("{text!r} is not a date and time.", "Write it like 202701310930.").format(
        text=found.text
    )
    raise Refusal(found.place, Code.DATA_TYPE_ERROR, fault)


def numbers_in(orc: Segment, obr: Segment) -> OrderNumbers:
    placer, filler = (first_of(at(orc, n), at(obr, n)).text for n in (2, 3))
    return OrderNumbers(placer, filler)


def study_in(group: Message, ipc: Segment | None = None) -> Found:
    """The Study Instance UID of an order or report, if any. Raises `Refusal` if it is invalid."""
    observed = (at(obx, 5) for obx in group.all("OBX") if is_study_uid(obx))
    found = first_of(at(group.first("ZDS"), 1), at(ipc or group.first("IPC"), 3), *observed)
    if found.text and not _UID.fullmatch(found.text):
        fault = LocalFault("This is not a Study Instance UID.")
        raise Refusal(found.place, Code.DATA_TYPE_ERROR, fault)
    return found


def is_study_uid(obx: Segment) -> bool:
    return obx.text(3) in STUDY_CODES or obx.text(3, 2).casefold() == "study instance uid"
