"""UIDs of transfer syntaxes and SOP classes (PS3.6 annex A), and the service of each SOP class."""

import uuid
from collections.abc import Container, Mapping
from enum import StrEnum

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import LEVELS, Level

IMPLEMENTATION_CLASS = "2.25.149817340917351205120373893024519874031"
"""Implementation Class UID of this software, derived from a random UUID (PS3.5 B.2)."""

# ---------------------------------------------------------------- transfer syntaxes

IMPLICIT_LITTLE = "1.2.840.10008.1.2"
EXPLICIT_LITTLE = "1.2.840.10008.1.2.1"
EXPLICIT_BIG = "1.2.840.10008.1.2.2"
DEFLATED = "1.2.840.10008.1.2.1.99"

SYNTAX_KEYWORDS = {
    "ImplicitVRLittleEndian": IMPLICIT_LITTLE,
    "ExplicitVRLittleEndian": EXPLICIT_LITTLE,
    "EncapsulatedUncompressedExplicitVRLittleEndian": "1.2.840.10008.1.2.1.98",
    "DeflatedExplicitVRLittleEndian": DEFLATED,
    "ExplicitVRBigEndian": EXPLICIT_BIG,
    "JPEGBaseline8Bit": "1.2.840.10008.1.2.4.50",
    "JPEGExtended12Bit": "1.2.840.10008.1.2.4.51",
    "JPEGLossless": "1.2.840.10008.1.2.4.57",
    "JPEGLosslessSV1": "1.2.840.10008.1.2.4.70",
    "JPEGLSLossless": "1.2.840.10008.1.2.4.80",
    "JPEGLSNearLossless": "1.2.840.10008.1.2.4.81",
    "JPEG2000Lossless": "1.2.840.10008.1.2.4.90",
    "JPEG2000": "1.2.840.10008.1.2.4.91",
    "JPEG2000MCLossless": "1.2.840.10008.1.2.4.92",
    "JPEG2000MC": "1.2.840.10008.1.2.4.93",
    "MPEG2MPML": "1.2.840.10008.1.2.4.100",
    "MPEG2MPMLF": "1.2.840.10008.1.2.4.100.1",
    "MPEG2MPHL": "1.2.840.10008.1.2.4.101",
    "MPEG2MPHLF": "1.2.840.10008.1.2.4.101.1",
    "MPEG4HP41": "1.2.840.10008.1.2.4.102",
    "MPEG4HP41F": "1.2.840.10008.1.2.4.102.1",
    "MPEG4HP41BD": "1.2.840.10008.1.2.4.103",
    "MPEG4HP41BDF": "1.2.840.10008.1.2.4.103.1",
    "MPEG4HP422D": "1.2.840.10008.1.2.4.104",
    "MPEG4HP422DF": "1.2.840.10008.1.2.4.104.1",
    "MPEG4HP423D": "1.2.840.10008.1.2.4.105",
    "MPEG4HP423DF": "1.2.840.10008.1.2.4.105.1",
    "MPEG4HP42STEREO": "1.2.840.10008.1.2.4.106",
    "MPEG4HP42STEREOF": "1.2.840.10008.1.2.4.106.1",
    "HEVCMP51": "1.2.840.10008.1.2.4.107",
    "HEVCM10P51": "1.2.840.10008.1.2.4.108",
    "JPEGXLLossless": "1.2.840.10008.1.2.4.110",
    "JPEGXLJPEGRecompression": "1.2.840.10008.1.2.4.111",
    "JPEGXL": "1.2.840.10008.1.2.4.112",
    "HTJ2KLossless": "1.2.840.10008.1.2.4.201",
    "HTJ2KLosslessRPCL": "1.2.840.10008.1.2.4.202",
    "HTJ2K": "1.2.840.10008.1.2.4.203",
    "RLELossless": "1.2.840.10008.1.2.5",
}

_NAMES = {uid: keyword for keyword, uid in SYNTAX_KEYWORDS.items()}

KEY_OBJECT_SELECTION = "1.2.840.10008.5.1.4.1.1.88.59"

DEFLATED_SYNTAXES = frozenset({DEFLATED, "1.2.840.10008.1.2.4.95", "1.2.840.10008.1.2.4.205"})
"""Transfer syntaxes whose data set is deflated, including JPIP Referenced ones (PS3.5 annex A)."""

LITTLE_ENDIAN_SYNTAXES = (EXPLICIT_LITTLE, IMPLICIT_LITTLE)
"""Transfer syntaxes that practically all DICOM software supports, best first."""

UNCOMPRESSED_SYNTAXES = (EXPLICIT_LITTLE, IMPLICIT_LITTLE, EXPLICIT_BIG, DEFLATED)
"""Transfer syntaxes without compressed pixels, best first: explicit VR can be read without a
dictionary, and the last two take more processor time on both sides."""

JPEGS = frozenset(
    SYNTAX_KEYWORDS[keyword]
    for keyword in (
        "JPEGBaseline8Bit",
        "JPEGExtended12Bit",
        "JPEGLossless",
        "JPEGLosslessSV1",
        "JPEGLSLossless",
        "JPEGLSNearLossless",
    )
)
"""The transfer syntaxes of JPEG and JPEG-LS."""

WAVELETS = frozenset(
    SYNTAX_KEYWORDS[keyword]
    for keyword in ("JPEG2000Lossless", "JPEG2000", "HTJ2KLossless", "HTJ2KLosslessRPCL", "HTJ2K")
)
"""The transfer syntaxes of JPEG 2000 and High-Throughput JPEG 2000."""

RLE = SYNTAX_KEYWORDS["RLELossless"]

ENCAPSULATED_UNCOMPRESSED = SYNTAX_KEYWORDS["EncapsulatedUncompressedExplicitVRLittleEndian"]

LOSSLESS_SYNTAXES = frozenset(
    {*UNCOMPRESSED_SYNTAXES, ENCAPSULATED_UNCOMPRESSED}
    | {uid for name, uid in SYNTAX_KEYWORDS.items() if "Lossless" in name and "Near" not in name}
)
"""The transfer syntaxes that allow no lossy compression."""

VIDEOS = frozenset(
    uid for keyword, uid in SYNTAX_KEYWORDS.items() if keyword.startswith(("MPEG", "HEVC"))
)
"""The transfer syntaxes of videos, in which all frames are one stream."""

DECODABLE_SYNTAXES = JPEGS | WAVELETS | {RLE}
"""Transfer syntaxes that the extra `meshpacs[pixel]` can decode."""


def new_uid() -> str:
    """A random UID (PS3.5 B.2)."""
    return f"2.25.{uuid.uuid4().int}"


def uid_from(name: str) -> str:
    """Derive a UID from a name; the same name always gives the same UID (PS3.5 B.2)."""
    return f"2.25.{uuid.uuid5(uuid.NAMESPACE_OID, name).int}"


def syntax_uid(text: str) -> str | None:
    """The UID of a transfer syntax that is given by keyword or UID; None if it is unknown."""
    return text if text in _NAMES else SYNTAX_KEYWORDS.get(text)


def syntax_keyword(uid: str) -> str:
    """The keyword of a transfer syntax, or the UID itself if it is unknown."""
    return _NAMES.get(uid, uid)


# ---------------------------------------------------------------- SOP classes

VERIFICATION = "1.2.840.10008.1.1"

ENCAPSULATED_PDF = "1.2.840.10008.5.1.4.1.1.104.1"

STORAGE_COMMITMENT = "1.2.840.10008.1.20.1"
"""Storage Commitment Push Model (PS3.4 J.3)."""


class Service(StrEnum):
    """The DICOM services of a node. The AE registry allows each of them separately."""

    ECHO = "echo"
    STORE = "store"
    FIND = "find"
    MOVE = "move"
    GET = "get"
    WORKLIST = "worklist"
    COMMIT = "commit"


class Retrieval(Frozen):
    """One SOP class of the Query/Retrieve service (PS3.4 C.6)."""

    service: Service
    levels: tuple[Level, ...]
    """Levels of its information model, from the top down."""


PATIENT_ROOT_FIND = "1.2.840.10008.5.1.4.1.2.1.1"
PATIENT_ROOT_MOVE = "1.2.840.10008.5.1.4.1.2.1.2"
PATIENT_ROOT_GET = "1.2.840.10008.5.1.4.1.2.1.3"
STUDY_ROOT_FIND = "1.2.840.10008.5.1.4.1.2.2.1"
STUDY_ROOT_MOVE = "1.2.840.10008.5.1.4.1.2.2.2"
STUDY_ROOT_GET = "1.2.840.10008.5.1.4.1.2.2.3"

MODALITY_WORKLIST_FIND = "1.2.840.10008.5.1.4.31"
"""Modality Worklist Information Model - FIND (PS3.4 K.6.1.4)."""

PERFORMED_PROCEDURE_STEP = "1.2.840.10008.3.1.2.3.3"
"""Modality Performed Procedure Step (PS3.4 F.7). It is a part of the service `worklist`."""

QUERY_RETRIEVE: Mapping[str, Retrieval] = {
    PATIENT_ROOT_FIND: Retrieval(Service.FIND, LEVELS),
    PATIENT_ROOT_MOVE: Retrieval(Service.MOVE, LEVELS),
    PATIENT_ROOT_GET: Retrieval(Service.GET, LEVELS),
    STUDY_ROOT_FIND: Retrieval(Service.FIND, LEVELS[1:]),
    STUDY_ROOT_MOVE: Retrieval(Service.MOVE, LEVELS[1:]),
    STUDY_ROOT_GET: Retrieval(Service.GET, LEVELS[1:]),
}
"""Patient Root and Study Root (PS3.4 C.6.1 and C.6.2). Patient/Study Only is retired."""

STORAGE_PREFIXES = (
    "1.2.840.10008.5.1.4.1.1.",
    "1.2.840.10008.5.1.1.27",  # Stored Print, retired like the next two
    "1.2.840.10008.5.1.1.29",  # Hardcopy Grayscale Image
    "1.2.840.10008.5.1.1.30",  # Hardcopy Color Image
    "1.2.840.10008.5.1.4.34.7",  # RT Beams Delivery Instruction
    "1.2.840.10008.5.1.4.34.10",  # RT Brachy Application Setup Delivery Instruction
    "1.2.840.10008.5.1.4.38.1",  # Hanging Protocol
    "1.2.840.10008.5.1.4.39.1",  # Color Palette
    "1.2.840.10008.5.1.4.43.1",  # Generic Implant Template
    "1.2.840.10008.5.1.4.44.1",  # Implant Assembly Template
    "1.2.840.10008.5.1.4.45.1",  # Implant Template Group
)
"""All storage SOP classes. The first is a prefix, under which PS3.4 registers little else, so that
future ones are accepted, too. The others are complete UIDs: those of annex GG (non-patient
objects), two of RT and retired ones."""


NOT_STORAGE = frozenset(
    f"{STORAGE_PREFIXES[0]}{end}"
    for end in ("200.4", "200.5", "200.6", "201.2", "201.3", "201.4", "201.5", "201.6")
)
"""SOP classes under the first prefix that query or create something: Protocol Approval, Inventory
and Repository Query (PS3.4 annexes II and JJ)."""


def is_storage(sop_class: str) -> bool:
    """Whether this is a storage SOP class of the standard."""
    if sop_class in NOT_STORAGE:
        return False
    return sop_class.startswith(STORAGE_PREFIXES[0]) or sop_class in STORAGE_PREFIXES


def has_extended_negotiation(abstract_syntax: str) -> bool:
    """Whether the node answers extended negotiation for this SOP class (PS3.4 C.5.1.1).

    It does so only for C-FIND. For C-MOVE and C-GET (C.5.2.1, C.5.3.1) it supports no option, and
    no answer means that.
    """
    return service_of(abstract_syntax) is Service.FIND


def service_of(abstract_syntax: str, private: Container[str] = ()) -> Service | None:
    """The service that an abstract syntax belongs to; None if the node does not offer it.

    `private` has further SOP classes that are stored.
    """
    if abstract_syntax == VERIFICATION:
        return Service.ECHO
    if abstract_syntax == STORAGE_COMMITMENT:
        return Service.COMMIT
    if abstract_syntax in QUERY_RETRIEVE:
        return QUERY_RETRIEVE[abstract_syntax].service
    if abstract_syntax in (MODALITY_WORKLIST_FIND, PERFORMED_PROCEDURE_STEP):
        return Service.WORKLIST
    stored = is_storage(abstract_syntax) or abstract_syntax in private
    return Service.STORE if stored else None
