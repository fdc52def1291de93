"""Writes a DICOMDIR: the tree of patients, studies, series and files of a medium (PS3.3 F).

A Patient ID, Study Date or Study Time that the images lack stays empty, against the standard.
"""

import struct
from collections.abc import Iterator, Sequence

from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Mutable, field
from meshpacs.dataset.encoding import ITEM, element_header, write_element
from meshpacs.dataset.part10 import MEDIA_DIRECTORY, make_file_meta
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.json_xml.json_reader import Json
from meshpacs.json_xml.keywords import attributes, encoded, tag_of, text_in

STORAGE = "1.2.840.10008.5.1.4.1.1."

RECORD_TYPES = {
    "4.2": "SPECTROSCOPY", "9": "WAVEFORM", "11": "PRESENTATION", "66": "RAW DATA",
    "66.1": "REGISTRATION", "66.2": "FIDUCIAL", "66.3": "REGISTRATION", "66.4": "IMAGE",
    "66.5": "SURFACE", "66.7": "IMAGE", "67": "VALUE MAP", "88": "SR DOCUMENT",
    "88.59": "KEY OBJECT DOC", "104": "ENCAP DOC", "481.2": "RT DOSE", "481.3": "RT STRUCTURE SET",
    "481.4": "RT TREAT RECORD", "481.5": "RT PLAN", "481.6": "RT TREAT RECORD",
    "481.7": "RT TREAT RECORD", "481.8": "RT PLAN", "481.9": "RT TREAT RECORD",
}  # fmt: skip
"""Record types by the suffix of a SOP Class UID, or its first number. All others are images."""

_CONTENT = ("InstanceNumber", "ContentDate", "ContentTime")
_LABEL = ("ContentLabel", "ContentDescription", "ContentCreatorName")

KEYS: dict[str, tuple[str, ...]] = {
    "PATIENT": ("PatientName", "PatientID", "PatientBirthDate", "PatientSex"),
    "STUDY": (
        "StudyDate", "StudyTime", "StudyDescription", "StudyInstanceUID", "StudyID",
        "AccessionNumber",
    ),
    "SERIES": ("Modality", "SeriesInstanceUID", "SeriesNumber", "SeriesDescription"),
    "IMAGE": ("InstanceNumber",),
    "SPECTROSCOPY": (
        *_CONTENT, "ImageType", "NumberOfFrames", "Rows", "Columns", "DataPointRows",
        "DataPointColumns",
    ),
    "WAVEFORM": _CONTENT,
    "RAW DATA": _CONTENT,
    "PRESENTATION": (
        "InstanceNumber", *_LABEL, "PresentationCreationDate", "PresentationCreationTime",
        "ReferencedSeriesSequence",
    ),
    **dict.fromkeys(("REGISTRATION", "FIDUCIAL", "SURFACE", "VALUE MAP"), (*_CONTENT, *_LABEL)),
    "SR DOCUMENT": (*_CONTENT, "CompletionFlag", "VerificationFlag", "ConceptNameCodeSequence"),
    "KEY OBJECT DOC": (*_CONTENT, "ConceptNameCodeSequence"),
    "ENCAP DOC": (
        *_CONTENT, "DocumentTitle", "ConceptNameCodeSequence", "MIMETypeOfEncapsulatedDocument",
    ),
    "RT DOSE": ("InstanceNumber", "DoseSummationType"),
    "RT STRUCTURE SET": (
        "InstanceNumber", "StructureSetLabel", "StructureSetDate", "StructureSetTime",
    ),
    "RT PLAN": ("InstanceNumber", "RTPlanLabel", "RTPlanDate", "RTPlanTime"),
    "RT TREAT RECORD": ("InstanceNumber", "TreatmentDate", "TreatmentTime"),
}  # fmt: skip
"""The attributes of each type of record (PS3.3 F.5)."""

ORDINALS = ("StudyID", "SeriesNumber", "InstanceNumber")
"""Keys that a record needs although an instance may lack them. Its position then stands in."""

LINKS_BYTES = 34
"""The size of a record's first three elements, which link it to other records."""


class Record(Mutable):
    """One directory record, and those of the level below it."""

    content: bytes
    below: list["Record"] = field(default_factory=list)

    @property
    def size(self) -> int:
        """The record's size in the file, including the records below it."""
        return 8 + LINKS_BYTES + len(self.content) + sum(record.size for record in self.below)


def record(kind: str, document: Json, position: int, more: Json | None = None) -> Record:
    """The record of a patient, study or series, from the attributes of one of its instances."""
    keys = attributes(DirectoryRecordType=kind, **{keyword: [] for keyword in KEYS[kind]})
    keys |= {tag: document[tag] for tag in keys if tag in document}
    for keyword in ORDINALS:
        if keyword in KEYS[kind] and not text_in(document, keyword):
            keys |= attributes(**{keyword: position})
    return Record(encoded({**keys, **(more or {})}))


def file_record(
    entry: InstanceEntry, document: Json, position: int, path: str, syntax: str
) -> Record:
    """The record of an instance, whose file has this path and transfer syntax."""
    end = entry.sop_class.removeprefix(STORAGE)
    kind = RECORD_TYPES.get(end) or RECORD_TYPES.get(end.partition(".")[0], "IMAGE")
    more = attributes(
        ReferencedFileID=path.split("/"),
        ReferencedSOPClassUIDInFile=entry.sop_class,
        ReferencedSOPInstanceUIDInFile=entry.sop_uid,
        ReferencedTransferSyntaxUIDInFile=syntax,
    )
    observers = document.get(tag_of("VerifyingObserverSequence"), {}).get("Value", ())
    if kind == "SR DOCUMENT" and observers:
        times = (text_in(observer or {}, "VerificationDateTime") for observer in observers)
        more |= attributes(VerificationDateTime=max(times))
    return record(kind, document, position, more)


def write_dicomdir(patients: Sequence[Record], uid: str) -> bytes:
    """The bytes of a DICOMDIR. `uid` identifies the medium."""

    def head(first: int) -> bytes:
        size = sum(patient.size for patient in patients)
        root = attributes(
            FileSetID="MESHPACS",
            OffsetOfTheFirstDirectoryRecordOfTheRootDirectoryEntity=first,
            OffsetOfTheLastDirectoryRecordOfTheRootDirectoryEntity=first + size - patients[-1].size,
            FileSetConsistencyFlag=0,
        )
        meta = make_file_meta(MEDIA_DIRECTORY, uid, EXPLICIT_LITTLE)
        return meta + encoded(root) + element_header(0x0004_1220, size, b"SQ")

    first = len(head(0))
    return b"".join((head(first), *_items(patients, first)))


def _items(records: Sequence[Record], at: int) -> Iterator[bytes]:
    """Encode records as items, each followed by the records below it.

    The first is at offset `at`.
    """
    for record in records:
        below = at + 8 + LINKS_BYTES + len(record.content)
        after = at + record.size
        yield element_header(ITEM, LINKS_BYTES + len(record.content))
        yield _offset(0x0004_1400, 0 if record is records[-1] else after)
        yield write_element(0x0004_1410, "US", b"\xff\xff", explicit=True)  # the record is in use
        yield _offset(0x0004_1420, below if record.below else 0)
        yield record.content
        yield from _items(record.below, below)
        at = after


def _offset(tag: int, offset: int) -> bytes:
    return write_element(tag, "UL", struct.pack("<L", offset), explicit=True)
