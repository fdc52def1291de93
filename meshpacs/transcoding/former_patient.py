"""Finds the elements that describe the former patient of a data set that was given to another.

Receivers get them empty. Emptying needs no knowledge of an element's type: those that must be
present stay so, and metadata and data sets get the same new elements.

They are empty in queries, too, and a request for their bulk data is refused. An Accession Number
that belongs to an order of the former patient is replaced by the correction itself, if staff make
it.
"""

from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, PATIENT_NAME
from meshpacs.transcoding.corrections import ORIGINAL_ATTRIBUTES, Elements
from meshpacs.transcoding.element_reader import ElementReader, Kind
from meshpacs.transcoding.element_writer import vr_of
from meshpacs.transcoding.transfer_syntax import inflate

BIRTH_DATE = 0x0010_0030

IDENTITY = frozenset({PATIENT_ID, ISSUER_OF_PATIENT_ID, PATIENT_NAME, BIRTH_DATE})
"""Attributes that say who the patient is. A correction replaces those that are wrong."""

ANATOMICAL_ORIENTATION_TYPE = 0x0010_2210
"""It is in the patient's group, but says how to read the geometry."""

PERSONAL_GROUPS = frozenset({0x0010, 0x0012, 0x0038})
"""The tag groups of patient, clinical trial and visit."""

PERSONAL_TAGS = frozenset(
    {
        0x0008_1080,  # Admitting Diagnoses Description
        0x0008_1084,  # Admitting Diagnoses Code Sequence
        0x0008_1120,  # Referenced Patient Sequence
        0x0008_1125,  # Referenced Visit Sequence
        0x0032_1030,  # Reason for Study
        0x0032_1066,  # Reason for Visit
        0x0032_1067,  # Reason for Visit Code Sequence
        0x0032_4000,  # Study Comments
        0x0040_0275,  # Request Attributes Sequence
        0x0040_1002,  # Reason for the Requested Procedure
        0x0040_100A,  # Reason for Requested Procedure Code Sequence
        0x0040_3001,  # Confidentiality Constraint on Patient Data Description
        0x0400_0500,  # Encrypted Attributes Sequence
        ORIGINAL_ATTRIBUTES,
    }
)

MIN_COPY_BYTES = 5
"""A shorter name or Patient ID may be in a private value by chance."""


def is_personal(tag: int) -> bool:
    """Whether a standard element says more about the patient than `IDENTITY` does."""
    if tag in IDENTITY or tag == ANATOMICAL_ORIENTATION_TYPE or not tag & 0xFFFF:
        return False
    return tag >> 16 in PERSONAL_GROUPS or tag in PERSONAL_TAGS


def emptied(data: bytes, transfer_syntax: str) -> Elements:
    """An empty element for each personal one, and for each private one that copies the identity.

    Such a private element contains the name, or is the Patient ID or birth date. Mere digits also
    occur within other values.

    Raises:
        Refused: the data set is malformed.
    """
    reader = ElementReader(inflate(data, transfer_syntax), transfer_syntax)
    identity: dict[int, bytes] = {}
    private: Elements = {}
    found: Elements = {}
    for element in reader.elements():
        tag = element.tag
        start = reader.at
        reader.skip(element)
        vr = element.vr or vr_of(tag).encode("ascii")
        if is_personal(tag):
            found[tag] = vr, b""
        elif tag in IDENTITY - {ISSUER_OF_PATIENT_ID}:
            identity[tag] = bytes(element.value).strip(b" \0^")
        elif tag >> 16 & 1 and tag & 0xFFFF > 0xFF:
            value = reader.read_since(start) if element.kind is Kind.ITEMS else element.value
            private[tag] = vr, bytes(value)
    sought = {tag: value for tag, value in identity.items() if len(value) >= MIN_COPY_BYTES}
    name = sought.get(PATIENT_NAME)
    for tag, (vr, content) in private.items():
        if (name and name in content) or content.strip(b" \0") in sought.values():
            found[tag] = vr, b""
    return found
