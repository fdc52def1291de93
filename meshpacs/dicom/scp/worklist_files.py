"""Reads the entries of a worklist from one file (PS3.4 annex K).

`*.wl` files are DICOM data sets, `*.json` files have one entry or a list. Users and practice
systems write them, so values are fitted to their VRs (`worklist_values.py`), and identifiers that
the standard requires are made up if they are missing. A wrong entry does not affect the others.

A missing StudyInstanceUID, RequestedProcedureID or ScheduledProcedureStepID gets a stable value
from PatientID and AccessionNumber, or from the file name. A value that can mean only one thing,
such as `71,5`, is repaired, and other invalid numbers and codes are left out. Names and identifiers
never change.
"""

import json
import re
import unicodedata
import uuid
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path
from string import hexdigits
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_IDENTIFIER_DEPTH, MAX_WORKLIST_FILE_BYTES
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.text_files import guess_text
from meshpacs.dataset.attributes import (
    CHARACTER_SET,
    PATIENT_ID,
    Element,
    Record,
    Value,
    first_text,
)
from meshpacs.dataset.character_sets import default_codec
from meshpacs.dataset.encoding import KNOWN, UNDIVIDED, read_data_set
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.dataset.uids import EXPLICIT_LITTLE, LITTLE_ENDIAN_SYNTAXES
from meshpacs.dicom.protocol.identifiers import SCHEDULED_STEPS
from meshpacs.dicom.scp.worklist_values import FORMS, fitted, formed
from meshpacs.node.patients.person import patient_in
from meshpacs.node.worklist.mpps_status import Order, ScheduledStep

DICTIONARY_CACHE = 4_096
"""Tags that are remembered from the data dictionary. The entries of a worklist use about 100."""

PERSON_NAME_GROUPS = ("Alphabetic", "Ideographic", "Phonetic")
"""The component groups of a person name in DICOM JSON (PS3.18 F.2.2)."""

ACCESSION_NUMBER = 0x0008_0050
STUDY_UID = 0x0020_000D
PROCEDURE_ID = 0x0040_1001
STEP_ID = 0x0040_0009

MODALITY = 0x0008_0060
START_DATE = 0x0040_0002
START_TIME = 0x0040_0003

MADE_UP = uuid.UUID("6c1f1d2e-3c1b-4c56-9d5f-6f1b0a3c7e42")
"""Namespace of the identifiers that are made up (RFC 9562, 5.5)."""

_COMPOSABLE = re.compile("[^\uf900-\ufaff\U0002f800-\U0002fa1f]+")
"""Matches text that may be normalized: everything except variant ideographs.

Unicode's normalization would replace those in names.
"""

_NULLS = re.compile("\0+")
_CONTROLS = re.compile(r"[\0-\x1f\x7f]+")


class Step(Frozen):
    """One scheduled procedure step, with its patient, service request and procedure."""

    file: Path
    record: Record
    """The attributes. Their Scheduled Procedure Step Sequence has this step alone."""
    changed_s: float = 0.0
    """When the file was written."""

    @property
    def item(self) -> Record:
        """The attributes of the step itself."""
        (item,) = self.record[SCHEDULED_STEPS]
        assert not isinstance(item, str), "a sequence has items"
        return item

    @property
    def scheduled(self) -> ScheduledStep:
        """The identifiers by which performed steps are matched to this step."""
        record = self.record
        item = self.item
        order = first_text(record, STUDY_UID), first_text(record, ACCESSION_NUMBER)
        day = first_text(item, START_DATE)
        time = first_text(item, START_TIME)
        return ScheduledStep(
            replace(patient_in(record), study_uid=""),
            Order(*order, first_text(item, STEP_ID)),
            first_text(item, MODALITY),
            f"{day.replace('.', '')}{time:0<6}" if day else "",
            self.changed_s,
        )


def read_steps(file: Path, charset: str) -> tuple[tuple[Step, ...], tuple[str, ...]]:
    """Read the scheduled steps of a file, and the faults of its entries.

    Each fault names its attribute. `charset` is used if the file declares none.

    Raises:
        OSError: it cannot be read.
        LocalFault, MalformedIdentifier: none of it is usable.
    """
    status = file.stat()
    if status.st_size > MAX_WORKLIST_FILE_BYTES:
        raise LocalFault(f"It has more than {MAX_WORKLIST_FILE_BYTES} bytes.")
    data = file.read_bytes()
    codec = default_codec(charset)
    is_json = file.suffix.lower() == ".json"
    entries = _read_json(data, codec) if is_json else [_read_dicom(data, codec)]
    steps: list[Step] = []
    faults: list[str] = []
    for number, entry in enumerate(entries):
        own: list[str] = []
        try:
            record = fitted(json_record(entry) if is_json else entry, dictionary_entry, own)
            steps += (Step(file, r, status.st_mtime) for r in _split(record, file, number))
        except LocalFault as fault:
            own = [fault.what]
        if own:
            place = f"Entry {number + 1}: " if len(entries) > 1 else ""
            faults.append(place + " ".join(dict.fromkeys(own)))
    return tuple(steps), tuple(faults)


def _read_dicom(data: bytes, codec: str) -> Record:
    preface = file_meta_of(data)
    if preface.transfer_syntax not in LITTLE_ENDIAN_SYNTAXES:
        raise LocalFault("It is neither Explicit nor Implicit VR Little Endian.")
    explicit = preface.transfer_syntax == EXPLICIT_LITTLE
    body = data[preface.offset :]
    return read_data_set(body, explicit=explicit, default=codec, known=vr_of).record


def _split(record: Record, file: Path, number: int) -> Iterator[Record]:
    """A record for each step of an entry."""
    items = [item for item in record.get(SCHEDULED_STEPS, ()) if not isinstance(item, str)]
    if not items:
        raise LocalFault("It has no Scheduled Procedure Step Sequence (0040,0100).")
    made_up = _identifiers(record, f"{file.name} {number}")
    common = {tag: value for tag, value in record.items() if tag != CHARACTER_SET}
    for tag in (STUDY_UID, PROCEDURE_ID):
        if not first_text(record, tag):
            common[tag] = (made_up[tag],)
    for place, item in enumerate(items, 1):
        if not first_text(item, STEP_ID):
            item[STEP_ID] = (f"{first_text(common, PROCEDURE_ID)[:13]}.{place}",)
        yield common | {SCHEDULED_STEPS: (item,)}


def _identifiers(record: Record, place: str) -> dict[int, str]:
    """Make up identifiers for an entry that lacks them (PS3.4 table K.6-1 has them as type 1).

    They must not change while the entry exists. So they are derived from the accession number and
    the patient, or from the entry's place.
    """
    accession = first_text(record, ACCESSION_NUMBER)
    source = f"{accession or place} {first_text(record, PATIENT_ID)}"
    number = uuid.uuid5(MADE_UP, source).int
    return {
        STUDY_UID: f"2.25.{number}",  # PS3.5 B.2
        PROCEDURE_ID: accession[:16] or str(number % 10**10),
    }


def _read_json(data: bytes, codec: str) -> list[Any]:
    """The entries: in the DICOM JSON model (PS3.18 annex F), or with keywords and plain values."""
    guess = guess_text(data, "It", legacy=codec)
    if not guess.is_valid:
        raise LocalFault(f"It is not JSON: its text is neither in Unicode nor in {codec}.")
    try:
        tree = json.loads(guess.text)
    except (ValueError, RecursionError) as error:
        raise LocalFault(f"It is not JSON: {error}.") from error
    return tree if isinstance(tree, list) else [tree]


def json_record(tree: Any, path: str = "", depth: int = 0) -> Record:
    """The attributes of one JSON object; `path` names it in errors.

    Raises:
        LocalFault: it is malformed; the error names the attribute.
    """
    if not isinstance(tree, dict):
        raise LocalFault(f"{path or 'It'} is not an object with attributes.")
    if depth > MAX_IDENTIFIER_DEPTH:
        raise LocalFault(f"{path} is nested deeper than {MAX_IDENTIFIER_DEPTH}.")
    record: Record = {}
    for name, value in tree.items():
        tag = tag_of(name)
        inner_path = f"{path}.{name}" if path else str(name)
        if tag is None:
            raise LocalFault(
                f"{inner_path} is neither a keyword of PS3.6 nor a tag of eight hexadecimal digits."
            )
        known = dictionary_entry(tag)
        if known is not None:
            record[tag] = _json_value(value, known.vr, inner_path, depth)
    return record


def _json_value(value: Any, vr: str, path: str, depth: int) -> Value:
    if isinstance(value, dict) and ("vr" in value or "Value" in value):
        value = value.get("Value", [])
    items = value if isinstance(value, list) else [value]
    if vr == "SQ":
        return tuple(json_record(item, path, depth + 1) for item in items)
    texts = [text for item in items if (text := _cleaned(vr, _json_text(item, path)))]
    return tuple(_read_moment(vr, text, path) if vr in ("DA", "TM") else text for text in texts)


def _cleaned(vr: str, text: str) -> str:
    """Remove the artefacts of databases and Macs that devices cannot read from a text.

    Control characters become spaces. Accents are joined to their letters, because only Unicode has
    separate ones.
    """
    text = _COMPOSABLE.sub(lambda found: unicodedata.normalize("NFC", found[0]), text)
    unreadable = _NULLS if vr in UNDIVIDED else _CONTROLS
    return unreadable.sub(" ", text).strip()


def _read_moment(vr: str, text: str, path: str) -> str:
    """A date or time as DICOM writes it: 2026-01-31 as 20260131, 9:30 as 0930."""
    if not (found := formed(vr, text)):
        # The value is not repeated, because this is logged and may be a date of birth.
        raise LocalFault(f"{path} is not a valid {FORMS[vr]}.")
    return found


def _json_text(item: Any, path: str) -> str:
    if item is None:
        return ""
    if isinstance(item, dict) and item.keys() <= set(PERSON_NAME_GROUPS):
        return "=".join(str(item.get(group, "")) for group in PERSON_NAME_GROUPS).rstrip("=")
    if isinstance(item, bool) or not isinstance(item, str | int | float):
        raise LocalFault(f"{path} has a value that is neither text nor a number.")
    return str(item)


# ---------------------------------------------------------------- The data dictionary (PS3.6)


@lru_cache(maxsize=DICTIONARY_CACHE)
def dictionary_entry(tag: int) -> Element | None:
    """An attribute of the standard, if it is text, numbers or a sequence; the first of its VRs."""
    # Imported here to save 20 MB and 0.1 s in nodes that have no worklist.
    from pydicom.datadict import get_entry

    try:
        vr, multiplicity, _, _, keyword = get_entry(tag)
    except KeyError:
        return None
    vr = vr.split(" or ")[0]
    if vr != "SQ" and vr not in KNOWN:
        return None
    return Element(keyword, tag, vr, many=multiplicity != "1")


def vr_of(tag: int) -> str:
    """The VR of a tag; empty if `dictionary_entry` does not know it."""
    known = dictionary_entry(tag)
    return known.vr if known else ""


def tag_of(name: str) -> int | None:
    """The tag of a keyword, or of eight hexadecimal digits."""
    from pydicom.datadict import tag_for_keyword

    # `int` alone would also accept signs and underscores.
    if len(name) == 8 and set(name) <= set(hexdigits):
        return int(name, 16)
    return tag_for_keyword(name)
