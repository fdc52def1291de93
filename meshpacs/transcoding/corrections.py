"""Corrections: new values for a study's metadata, and their application to data sets.

A correction is a small data set with the new values, in explicit little endian and UTF-8. Images
are stored as they were received; a receiver gets the data set with the new values.

`new_values` takes a correction from an image that was sent again. Only attributes that describe the
patient, study or series can be corrected. Two images that differ in anything else are different
images.

Receivers find the replaced values in the Original Attributes Sequence (PS3.3 C.12.1).
"""

from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from meshpacs.dataset import encoding
from meshpacs.dataset.attributes import ATTRIBUTES, CHARACTER_SET, Level
from meshpacs.dataset.character_sets import Charset, charset, encode_text
from meshpacs.dataset.header_scanner import PIXELS
from meshpacs.dataset.uids import DEFLATED_SYNTAXES, EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import NewElement, rewrite, vr_of
from meshpacs.transcoding.transfer_syntax import deflate, inflate
from meshpacs.transcoding.value_digest import TRAILING_PADDING

DESCRIPTIVE_GROUPS = frozenset({0x0010, 0x0012, 0x0032, 0x0038})
"""The tag groups of patient, clinical trial, requested procedure and visit."""

FIXED = frozenset(
    {
        "StudyInstanceUID", "SeriesInstanceUID", "Modality", "Manufacturer",
        "ManufacturerModelName", "DeviceSerialNumber", "SoftwareVersions", "StationName",
        "PatientPosition", "FrameOfReferenceUID",
    }
)  # fmt: skip
"""Attributes of study and series that identify them, the device, or the geometry."""

SERIES_TAGS = frozenset(
    a.tag for a in ATTRIBUTES if a.level is Level.SERIES and a.keyword not in FIXED
)
"""Attributes that can be corrected in one series."""

STUDY_TAGS = frozenset(
    a.tag for a in ATTRIBUTES if a.level in {Level.PATIENT, Level.STUDY} and a.keyword not in FIXED
)

ORIGINAL_ATTRIBUTES = 0x0400_0561
MODIFIED_ATTRIBUTES = 0x0400_0550
MODIFYING_SYSTEM = 0x0400_0563

Elements = dict[int, NewElement]
"""The VR and value of some elements, by tag."""

RECORDS_OF_CREATION = frozenset({0x0008_0012, 0x0008_0013, 0x0008_0014, ORIGINAL_ATTRIBUTES})
"""Attributes that a device may write anew when it sends an image again.

They are the date, time and creator of an instance, and the Original Attributes Sequence.
"""


def is_correctable(tag: int) -> bool:
    """Whether a correction may contain the element with this tag."""
    return tag >> 16 in DESCRIPTIVE_GROUPS or tag in STUDY_TAGS or tag in SERIES_TAGS


def is_same_image(differing: Collection[int]) -> bool:
    """Whether data sets that differ only in these elements are one image with other metadata."""
    return all(
        is_correctable(tag) or tag == CHARACTER_SET or tag in RECORDS_OF_CREATION
        for tag in differing
    )


def new_values(
    data: bytes | memoryview, transfer_syntax: str, tags: Collection[int], default: str
) -> bytes:
    """Build a correction from the elements of a data set that have these tags.

    Elements that the data set lacks become empty. `default` is the codec for bytes beyond ASCII
    whose character set is not declared.

    Raises:
        Refused: the data set is malformed.
    """
    data = inflate(data, transfer_syntax)
    changes: dict[int, NewElement | None] = {TRAILING_PADDING: None}
    missing = set(tags)
    reader = ElementReader(data, transfer_syntax)
    for element in reader.elements():
        reader.skip(element)
        missing.discard(element.tag)
        if element.tag not in tags and element.tag != CHARACTER_SET:
            changes[element.tag] = None
    changes |= {tag: (vr_of(tag).encode("ascii"), b"") for tag in missing}
    found = rewrite(data, transfer_syntax, EXPLICIT_LITTLE, {0: changes})
    return merged(b"", in_utf_8(found, EXPLICIT_LITTLE, default))


def texts_beyond_ascii(
    data: bytes | memoryview, transfer_syntax: str, default: str
) -> dict[int, str]:
    """The decoded text of each element that contains characters beyond ASCII, by tag.

    For a sequence, this is the text of its items. The meaning of such text depends on the Specific
    Character Set.

    Raises:
        Refused: the data set is malformed.
    """
    data = inflate(data, transfer_syntax)
    without_pixels = {0: dict.fromkeys(PIXELS)}
    reader = ElementReader(
        rewrite(data, transfer_syntax, EXPLICIT_LITTLE, without_pixels), EXPLICIT_LITTLE
    )
    decoder = charset((), default)
    found = dict[int, str]()
    for element in reader.elements():
        if element.tag == CHARACTER_SET:
            decoder = charset(encoding.character_set_terms(bytes(element.value)), default)
            continue
        text = "\\".join(
            used.text(bytes(inner.value), name=inner.vr == b"PN").rstrip(" \0")
            for _, inner, used in _texts(reader, iter((element,)), 0, decoder, default)
            if inner.tag != CHARACTER_SET
        )
        if not text.isascii():
            found[element.tag] = text
    return found


def merged(correction: bytes, newer: bytes | bytearray) -> bytes:
    """Merge two corrections. Where their values differ, the newer one wins."""
    return bytes(rewrite(correction, EXPLICIT_LITTLE, EXPLICIT_LITTLE, {0: read_elements(newer)}))


def text_values(values: Mapping[int, str]) -> bytes:
    """Build a correction that sets text elements to these values."""
    elements = {tag: (vr_of(tag).encode("ascii"), text.encode()) for tag, text in values.items()}
    return write_elements({CHARACTER_SET: (b"CS", encoding.UTF_8[0].encode("ascii")), **elements})


def with_original_attributes(
    correction: bytes, data: bytes, transfer_syntax: str, default: str, at_s: int, source: str
) -> bytes:
    """Extend a correction so that it records which values of a data set it replaces.

    `at_s` is when the correction was made, and `source` the AE title that sent the data set, if
    known.

    Raises:
        Refused: the data set is malformed.
    """
    new = read_elements(correction)
    old = elements_in_utf_8(data, transfer_syntax, {*new, ORIGINAL_ATTRIBUTES}, default)
    return write_elements(recorded(new, old, Modification(at_s=at_s, source=source)))


class Modification(NamedTuple):
    """When, by which system and why values were replaced, and where the old ones were from."""

    at_s: int
    source: str
    system: str = "meshpacs"
    reason: str = "CORRECT"


def recorded(
    new: Elements, old: Elements, modification: Modification, always: Collection[int] = ()
) -> Elements:
    """The `new` elements, and an Original Attributes Sequence with the values they replace.

    The elements in `always` are recorded even if their value stays.
    """
    replaced = {
        tag: old.get(tag, (vr, b""))
        for tag, (vr, value) in new.items()
        if tag in always or (tag != CHARACTER_SET and old.get(tag, (vr, b""))[1] != value)
    }
    if not replaced:
        return new
    at = datetime.fromtimestamp(modification.at_s, UTC).strftime("%Y%m%d%H%M%S+0000")
    entry = {
        MODIFIED_ATTRIBUTES: (b"SQ", write_item(replaced)),
        0x0400_0562: (b"DT", at.encode("ascii")),
        MODIFYING_SYSTEM: (b"LO", modification.system.encode()),
        0x0400_0564: (b"LO", modification.source.encode()),
        0x0400_0565: (b"CS", modification.reason.encode()),
    }
    _, earlier = old.get(ORIGINAL_ATTRIBUTES, (b"SQ", b""))
    return new | {ORIGINAL_ATTRIBUTES: (b"SQ", earlier + write_item(entry))}


def elements_in_utf_8(
    data: bytes, transfer_syntax: str, tags: Collection[int], default: str
) -> Elements:
    """The elements of a data set that have these tags, as a correction would have them."""
    explicit: bytes | bytearray = inflate(data, transfer_syntax)
    if transfer_syntax in {IMPLICIT_LITTLE, EXPLICIT_BIG}:
        explicit = rewrite(explicit, transfer_syntax, EXPLICIT_LITTLE)
    found = write_elements(read_elements(explicit, {CHARACTER_SET, *tags}))
    return read_elements(in_utf_8(found, EXPLICIT_LITTLE, default))


def write_elements(elements: Mapping[int, NewElement]) -> bytes:
    """Encode elements as a data set in explicit little endian."""
    return bytes(rewrite(b"", EXPLICIT_LITTLE, EXPLICIT_LITTLE, {0: elements}))


def read_items(sequence: bytes) -> list[Elements]:
    """The elements of each item in the value of a sequence, in explicit little endian."""
    data = write_elements({MODIFIED_ATTRIBUTES: (b"SQ", sequence)})  # any sequence's tag will do
    reader = ElementReader(data, EXPLICIT_LITTLE)
    return [_collect(reader, item.elements) for item in reader.items(next(reader.elements()))]


def write_item(elements: Mapping[int, NewElement]) -> bytes:
    """Encode elements as one item of a sequence."""
    content = write_elements(elements)
    return encoding.element_header(encoding.ITEM, len(content)) + content


def corrected(
    data: bytes | bytearray,
    transfer_syntax: str,
    correction: bytes,
    default: str,
    removed: Collection[int] = (),
) -> bytes | bytearray:
    """Apply a correction to a data set, and drop the `removed` tags. Its transfer syntax stays.

    If the data set's character sets lack a character of the correction, all its text becomes UTF-8.

    Raises:
        Refused: the data set is malformed or too large.
    """
    if transfer_syntax in DEFLATED_SYNTAXES:
        data = inflate(bytes(data), transfer_syntax)
        return deflate(corrected(data, EXPLICIT_LITTLE, correction, default, removed))
    if transfer_syntax in {IMPLICIT_LITTLE, EXPLICIT_BIG}:  # sequences of corrections are explicit
        explicit = rewrite(data, transfer_syntax, EXPLICIT_LITTLE)
        return rewrite(
            corrected(explicit, EXPLICIT_LITTLE, correction, default, removed),
            EXPLICIT_LITTLE,
            transfer_syntax,
        )
    encoded = _encoded(correction, EXPLICIT_LITTLE, _terms(data, transfer_syntax), default)
    if encoded is None:
        data = in_utf_8(data, transfer_syntax, default)
        encoded = bytearray(correction)
    new = read_elements(encoded)
    new.pop(CHARACTER_SET, None)
    return rewrite(data, transfer_syntax, transfer_syntax, {0: {**new, **dict.fromkeys(removed)}})


def read_elements(data: bytes | bytearray, tags: Collection[int] | None = None) -> Elements:
    """Read the elements of a correction or data set, by tag; only those in `tags` if given."""
    reader = ElementReader(data, EXPLICIT_LITTLE)
    return _collect(reader, reader.elements(), tags)


def _collect(
    reader: ElementReader, elements: Iterator[Element], tags: Collection[int] | None = None
) -> Elements:
    found: Elements = {}
    for element in elements:
        if tags is not None and element.tag not in tags:
            reader.skip(element)
            continue
        value = element.value
        if element.kind is Kind.ITEMS:
            start = reader.at
            reader.skip(element)
            value = reader.read_since(start)
            if element.end is None:  # without the delimiter, as it gets a length
                value = value[:-8]
        found[element.tag] = element.vr or vr_of(element.tag).encode("ascii"), bytes(value)
    return found


def _terms(data: bytes | bytearray, transfer_syntax: str) -> tuple[str, ...]:
    """The Specific Character Set of a data set."""
    reader = ElementReader(data, transfer_syntax)
    for element in reader.elements():
        if element.tag == CHARACTER_SET:
            return encoding.character_set_terms(bytes(element.value))
        if element.tag > CHARACTER_SET:
            break
        reader.skip(element)
    return ("",)


def in_utf_8(data: bytes | bytearray, transfer_syntax: str, default: str) -> bytearray:
    """Re-encode all text of a data set that is not deflated in UTF-8."""
    encoded = _encoded(data, transfer_syntax, encoding.UTF_8, default)
    assert encoded is not None, "UTF-8 has all characters"
    return encoded


def _encoded(
    data: bytes | bytearray, transfer_syntax: str, terms: tuple[str, ...], default: str
) -> bytearray | None:
    """Re-encode all text of a data set in these character sets; None if they lack a character."""
    reader = ElementReader(data, transfer_syntax)
    declared = b"CS", "\\".join(terms).encode("ascii", "replace")
    changes: dict[int, dict[int, NewElement | None]] = {0: {CHARACTER_SET: declared}}
    decoder = charset((), default)
    for start, element, used in _texts(reader, reader.elements(), 0, decoder, default):
        new = changes.setdefault(start, {})
        if element.tag == CHARACTER_SET:
            new[CHARACTER_SET] = declared
            continue
        vr = element.vr or vr_of(element.tag).encode("ascii")
        text = used.text(bytes(element.value), name=vr == b"PN")
        raw = (
            text.encode("utf_8")
            if terms == encoding.UTF_8
            else encode_text(text, terms, name=vr == b"PN")
        )
        if raw is None:
            return None
        new[element.tag] = vr, raw
    return rewrite(data, transfer_syntax, transfer_syntax, changes)


def _texts(
    reader: ElementReader, elements: Iterator[Element], start: int, decoder: Charset, default: str
) -> Iterator[tuple[int, Element, Charset]]:
    """Yield each element whose text depends on the character set, or that declares one.

    Each comes with the position of its data set or item.
    """
    for element in elements:
        if element.tag == CHARACTER_SET:
            decoder = charset(encoding.character_set_terms(bytes(element.value)), default)
            yield start, element, decoder
        elif element.kind is Kind.ITEMS:
            for item in reader.items(element):
                yield from _texts(reader, item.elements, item.start, decoder, default)
        elif element.kind is Kind.FRAGMENTS:
            reader.skip(element)
        elif (element.vr.decode("latin_1") or vr_of(element.tag)) in encoding.CHARACTER_SET_VRS:
            yield start, element, decoder
