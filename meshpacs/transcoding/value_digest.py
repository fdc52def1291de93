"""Computes a digest of a data set's values, the same in every uncompressed transfer syntax.

Encoding does not count: VR, byte order, deflate, lengths and delimiters of sequences, group
lengths, padding, the order of elements, and offset tables of compressed pixels.
"""

from collections.abc import Iterator, Mapping
from hashlib import sha256

from meshpacs.common.errors import Refused
from meshpacs.dataset.encoding import CHARACTER_SET_VRS, DIVIDED, UNDIVIDED
from meshpacs.dataset.header_scanner import ITEM_HEAD
from meshpacs.dataset.uids import UNCOMPRESSED_SYNTAXES
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import in_byte_order, vr_of
from meshpacs.transcoding.transfer_syntax import PIXEL_DATA, inflate

TEXTS = CHARACTER_SET_VRS | DIVIDED | UNDIVIDED

EMPTY = sha256().digest()
"""The digest of an element without a value or items."""

TRAILING_PADDING = 0xFFFC_FFFC
"""Data Set Trailing Padding (PS3.10 7.2)."""


def value_digests(data: bytes | memoryview, transfer_syntax: str) -> dict[int, bytes]:
    """The digest of each element's value, by tag; those in sequences belong to their sequence.

    Raises:
        Refused: the data set is malformed or ends too early.
    """
    data = inflate(data, transfer_syntax)
    reader = ElementReader(data, transfer_syntax)
    digests = _of_elements(reader, reader.elements())
    if transfer_syntax not in UNCOMPRESSED_SYNTAXES:
        # The same bytes of compressed pixels may be declared in two ways.
        digests[PIXEL_DATA] = digests.get(PIXEL_DATA, b"") + transfer_syntax.encode()
    return digests


def _of_elements(reader: ElementReader, elements: Iterator[Element]) -> dict[int, bytes]:
    found: dict[int, bytes] = {}
    for element in elements:
        if element.tag & 0xFFFF and element.tag != TRAILING_PADDING:
            found[element.tag] = found.get(element.tag, b"") + _of_value(reader, element)
        else:
            reader.skip(element)
    return found


def _joined(digests: Mapping[int, bytes]) -> bytes:
    digest = sha256()
    for tag, value in sorted(digests.items()):
        digest.update(tag.to_bytes(4, "big") + value)
    return digest.digest()


def _of_value(reader: ElementReader, element: Element) -> bytes:
    if element.kind is Kind.FRAGMENTS:
        _, *fragments = [sha256(part).digest() for part in reader.fragments(element)] or [b""]
        return sha256(b"".join(fragments)).digest()
    if element.kind is Kind.ITEMS:
        return _of_items(reader, element)
    value = element.value
    if value[:4] == ITEM_HEAD:
        # Implicit VR and UN do not say that a private element is a sequence.
        inner = reader.within()
        try:
            return _of_items(inner, element)
        except Refused:
            pass
    vr = vr_of(element.tag)
    if vr in TEXTS:
        return sha256(bytes(value).rstrip(b" \0")).digest()
    digest = sha256(in_byte_order(element.vr, value, element.order, "<"))
    digest.update(bytes(len(value) % 2))
    return digest.digest()


def _of_items(reader: ElementReader, sequence: Element) -> bytes:
    items = [_joined(_of_elements(reader, item.elements)) for item in reader.items(sequence)]
    return sha256(b"".join(items)).digest()
