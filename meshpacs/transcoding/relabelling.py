"""Gives another clinic's instance the patient's local values, and takes that back.

Relabelling is a correction that only one receiver gets. The replaced values travel with the
instance, in the Original Attributes Sequence, so restoring them needs no record at the node.

Workstations copy that sequence into whatever they derive from an image, even into a new study or
for another patient. So the item's Modifying System has a digest of the study and the local Patient
ID, and one of the instance, which say what the item still applies to.
"""

from enum import Enum, auto
from hashlib import sha256

from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import (
    CHARACTER_SET,
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    SOP_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Record,
    stripped_text,
    tag_of,
)
from meshpacs.dataset.byte_stream import FileWindow
from meshpacs.dataset.header_scanner import HeaderScanner
from meshpacs.transcoding import corrections
from meshpacs.transcoding.corrections import (
    MODIFIED_ATTRIBUTES,
    MODIFYING_SYSTEM,
    ORIGINAL_ATTRIBUTES,
    Elements,
    Modification,
)

OTHER_PATIENT_IDS = tag_of("OtherPatientIDsSequence")
TYPE_OF_PATIENT_ID = 0x0010_0022
SOURCE_OF_PREVIOUS_VALUES = 0x0400_0564

PATIENT_TAGS = PATIENT_NAME, PATIENT_ID, ISSUER_OF_PATIENT_ID, tag_of("PatientBirthDate")

ISSUER_QUALIFIERS = 0x0010_0024
"""The sequence with the issuer's universal ID, which must not stay beside another issuer."""

CHANGED_TAGS = frozenset({*PATIENT_TAGS, ISSUER_QUALIFIERS, OTHER_PATIENT_IDS, ORIGINAL_ATTRIBUTES})

_OPTIONAL = ISSUER_OF_PATIENT_ID, ISSUER_QUALIFIERS, OTHER_PATIENT_IDS, ORIGINAL_ATTRIBUTES
"""The changed elements that are left out if they are empty."""


class Label(Frozen, kw_only=True):
    """The local values for the instances of another clinic's patient."""

    stored: Record
    """The patient as the study has them, with the issuer that its files may only imply."""
    local: Record
    """The patient as searches show this clinic's own studies."""
    omits_issuer: bool = False
    """Whether the files of those studies only imply their issuer."""
    at_s: int
    """When staff have confirmed the match, in Unix time. So each retrieval sends the same bytes."""
    is_matching: bool = False
    """Whether nobody has confirmed the match. `at_s` is then the day's start."""
    adds_issuer: bool = False
    """Whether instances keep their values, and only get the issuer if they lack one."""


class Kinship(Enum):
    """How a received instance is related to one that was relabelled."""

    NONE = auto()
    SAME = auto()
    DERIVED = auto()
    """It is a new instance in the same study and under the same local ID."""


def relabelled(data: bytes, syntax: str, header: Record, label: Label, codec: str) -> bytes:
    """A data set with the local values of its patient. `header` has its UIDs and patient.

    Raises:
        Refused: the data set is malformed.
    """
    issuer = stripped_text(label.stored, ISSUER_OF_PATIENT_ID)
    if label.adds_issuer:
        if stripped_text(header, ISSUER_OF_PATIENT_ID) or not stripped_text(header, PATIENT_ID):
            return data
        label = replace(label, local=header | {ISSUER_OF_PATIENT_ID: (issuer,)})
    old = corrections.elements_in_utf_8(data, syntax, CHANGED_TAGS, codec)
    stored_id = {
        PATIENT_ID: (b"LO", stripped_text(label.stored, PATIENT_ID).encode()),
        ISSUER_OF_PATIENT_ID: (b"LO", issuer.encode()),
        TYPE_OF_PATIENT_ID: (b"CS", b"TEXT"),
    }
    new = _patient_elements(label.local)
    if label.omits_issuer:
        new[ISSUER_OF_PATIENT_ID] = b"LO", b""
    new[OTHER_PATIENT_IDS] = (
        b"SQ",
        _value(old, OTHER_PATIENT_IDS) + corrections.write_item(stored_id),
    )
    system = f"{_study_mark(header | label.local)} {_digest(header, SOP_INSTANCE_UID)}"
    modification = Modification(at_s=label.at_s, source=issuer, system=system, reason="COERCE")
    # An upload may add an issuer, which `restored` must replace, too.
    new = corrections.recorded(new, old, modification, always={ISSUER_OF_PATIENT_ID})
    return _applied(data, syntax, new, codec)


def kinship(window: FileWindow, syntax: str, header: Record) -> Kinship:
    """Whether a data set with this header has the item that `relabelled` has added.

    Raises:
        Refused: its Original Attributes Sequence is malformed.
    """
    if (item := _added_item(window, syntax, header)) is None:
        return Kinship.NONE
    is_same = stripped_text(item, MODIFYING_SYSTEM).endswith(_digest(header, SOP_INSTANCE_UID))
    return Kinship.SAME if is_same else Kinship.DERIVED


def original_issuer(window: FileWindow, syntax: str, header: Record) -> str:
    """The issuer that a relabelled data set had, even if its file only implied it."""
    return stripped_text(_added_item(window, syntax, header) or {}, SOURCE_OF_PREVIOUS_VALUES)


def _added_item(window: FileWindow, syntax: str, header: Record) -> Record | None:
    found = HeaderScanner(window, "latin_1").run(
        {ORIGINAL_ATTRIBUTES: {MODIFYING_SYSTEM: "LO", SOURCE_OF_PREVIOUS_VALUES: "LO"}}, syntax
    )
    items = (item for item in found.get(ORIGINAL_ATTRIBUTES, ()) if not isinstance(item, str))
    for item in items:
        if stripped_text(item, MODIFYING_SYSTEM).rpartition(" ")[0] == _study_mark(header):
            return item
    return None


def restored(data: bytes, syntax: str, codec: str, *, header: Record, issuer: str = "") -> bytes:
    """A relabelled data set with its original values, and without the item that had them.

    If those values have no Issuer of Patient ID, it gets `issuer`.
    """
    found = corrections.elements_in_utf_8(data, syntax, {ORIGINAL_ATTRIBUTES}, codec)
    new = {CHARACTER_SET: found[CHARACTER_SET]}
    other_items = b""
    for item in corrections.read_items(_value(found, ORIGINAL_ATTRIBUTES)):
        if _value(item, MODIFYING_SYSTEM).startswith(_study_mark(header).encode()):
            for original in corrections.read_items(_value(item, MODIFIED_ATTRIBUTES)):
                new |= {tag: original[tag] for tag in original.keys() & CHANGED_TAGS}
        else:
            other_items += corrections.write_item(item)
    new[ORIGINAL_ATTRIBUTES] = b"SQ", other_items
    if issuer and not _value(new, ISSUER_OF_PATIENT_ID).strip():
        new |= corrections.read_elements(corrections.text_values({ISSUER_OF_PATIENT_ID: issuer}))
    return _applied(data, syntax, new, codec)


def with_patient(data: bytes, syntax: str, codec: str, *, patient: Record) -> bytes:
    """A data set with this patient, whose ID is then no longer among its other Patient IDs."""
    found = corrections.elements_in_utf_8(data, syntax, {OTHER_PATIENT_IDS}, codec)
    new = _patient_elements(patient)
    items = corrections.read_items(_value(found, OTHER_PATIENT_IDS))
    others = (item for item in items if _value(item, PATIENT_ID) != _value(new, PATIENT_ID))
    new[OTHER_PATIENT_IDS] = b"SQ", b"".join(map(corrections.write_item, others))
    return _applied(data, syntax, new, codec)


def _patient_elements(patient: Record) -> Elements:
    values = corrections.text_values({tag: stripped_text(patient, tag) for tag in PATIENT_TAGS})
    return corrections.read_elements(values) | {ISSUER_QUALIFIERS: (b"SQ", b"")}


def _applied(data: bytes, syntax: str, new: Elements, codec: str) -> bytes:
    removed = [tag for tag in _OPTIONAL if tag in new and not _value(new, tag)]
    correction = corrections.write_elements(new)
    return bytes(corrections.corrected(data, syntax, correction, codec, removed))


def _value(elements: Elements, tag: int) -> bytes:
    return bytes(elements[tag][1]) if tag in elements else b""


def _study_mark(header: Record) -> str:
    return f"meshpacs local ID {_digest(header, STUDY_INSTANCE_UID, PATIENT_ID)}"


def _digest(header: Record, *tags: int) -> str:
    return sha256("\\".join(stripped_text(header, tag) for tag in tags).encode()).hexdigest()[:16]
