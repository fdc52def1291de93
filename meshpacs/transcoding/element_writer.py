"""Writes a data set in another encoding, with the bytes of every value unchanged (PS3.5 annex A).

Only the following changes: VRs, the byte order of binary values, and padding to even length. Group
lengths (gggg,0000) are left out, as they would be wrong; they are retired (PS3.5 7.2). Text is
never decoded, because real files have text that their declared character set does not have.

Implicit VR does not state VRs. They are then taken from pydicom's dictionaries, even for private
elements; an element that is not listed there gets UN.

Big-endian Pixel Data with the VR OW consists of 16-bit words, even if Bits Allocated is 32: the low
word comes first (PS3.5 8.1.1, 8.2), as DCMTK and GDCM read it. pydicom reverses all four bytes, and
nothing in a file says which was meant.
"""

import struct
from array import array
from collections.abc import Iterator, Mapping
from functools import lru_cache

from meshpacs.dataset import encoding
from meshpacs.dataset.header_scanner import GE_PRIVATE_IMPLICIT, ITEM_HEAD
from meshpacs.dataset.uids import EXPLICIT_BIG, IMPLICIT_LITTLE
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind

WORDS = {
    b"AT": "H", b"FD": "Q", b"FL": "I", b"OD": "Q", b"OF": "I", b"OL": "I", b"OV": "Q", b"OW": "H",
    b"SL": "I", b"SS": "H", b"SV": "Q", b"UL": "I", b"US": "H", b"UV": "Q",
}  # fmt: skip
"""VRs whose bytes depend on the byte order, and `array`'s type code for a word of that size."""

PADDED_WITH_NULL = frozenset({b"OB", b"OW", b"UI", b"UN"})

PIXEL_REPRESENTATION = 0x0028_0103
"""The tag that says whether pixels are signed.

Its value in the same data set, or an enclosing one, decides between `US` and `SS`.
"""

OPEN_VRS = {"US or SS": b"US"}
"""The VR chosen where the dictionary allows several; `US` may later become `SS`.

All other ambiguous VRs allow OW, and are OW in implicit VR (PS3.5 A.1).
"""

NewElement = tuple[bytes, bytes | bytearray]
"""A new element: its VR, and its value in little endian."""

Changes = Mapping[int, Mapping[int, NewElement | None]]
"""New elements by the position of their data set or item, then by tag. None removes an
element."""

NO_CHANGES: Mapping[int, NewElement | None] = {}


def rewrite(
    data: bytes | bytearray | memoryview, source: str, target: str, changes: Changes | None = None
) -> bytearray:
    """Rewrite a data set, which must not be deflated, in the transfer syntax `target`.

    Raises:
        Refused: the data set is malformed, ends too early, or is nested too deeply.
    """
    reader = ElementReader(data, source)
    writer = _Writer(reader, target, changes or {})
    writer.write_elements(reader.elements(), 0)
    return writer.out


class _Writer:
    def __init__(self, reader: ElementReader, target: str, changes: Changes) -> None:
        self._reader = reader
        self._changes = changes
        self._explicit = target not in {IMPLICIT_LITTLE, GE_PRIVATE_IMPLICIT}
        self._order = ">" if target == EXPLICIT_BIG else "<"
        self.out = bytearray()

    def write_elements(self, elements: Iterator[Element], start: int) -> list[int]:
        """Write the elements of the data set or item that begins at `start`.

        Returns where VRs were written that depend on a Pixel Representation around this item.
        """
        new = self._changes.get(start, NO_CHANGES)
        waiting = sorted(tag for tag, change in new.items() if change is not None)
        creators: dict[int, str] = {}
        open_vrs: list[int] = []
        signed = b""
        for element in elements:
            tag = element.tag
            while waiting and waiting[0] <= tag:
                self._write_new(waiting.pop(0), new)
            if tag in new or not tag & 0xFFFF:
                self._reader.skip(element)
                continue
            if tag >> 16 & 1 and 0x10 <= tag & 0xFFFF <= 0xFF:  # Private Creator (PS3.5 7.8.1)
                creators[tag] = bytes(element.value[:64]).decode("latin_1").strip(encoding.PADDING)
            elif tag == PIXEL_REPRESENTATION:
                signed = b"SS" if any(element.value) else b"US"
            vr = element.vr
            if not vr:
                named = vr_of(tag, creators.get((tag & 0xFFFF_0000) | (tag >> 8 & 0xFF), ""))
                vr = OPEN_VRS.get(named) or named.encode("ascii")
                if named in OPEN_VRS and self._explicit:
                    open_vrs.append(len(self.out) + 4)
            open_vrs += self._write(element, vr)
        for tag in waiting:
            self._write_new(tag, new)
        if not signed:
            return open_vrs
        for at in open_vrs:
            self.out[at : at + 2] = signed
        return []

    def _write_new(self, tag: int, new: Mapping[int, NewElement | None]) -> None:
        change = new[tag]
        assert change is not None, "elements to remove do not wait"
        self._write_value(tag, change[0], memoryview(change[1]), "<")

    def _write(self, element: Element, vr: bytes) -> list[int]:
        """Write one element; returns the positions of open VRs, as `write_elements` does."""
        if element.kind is Kind.FRAGMENTS:
            self._write_fragments(element)
            return []
        value = element.value
        if element.kind is Kind.ITEMS or (vr == b"SQ" and bytes(value[:4]) in {b"", ITEM_HEAD}):
            return self._write_items(element)
        self._write_value(element.tag, b"UN" if vr == b"SQ" else vr, value, element.order)
        return []

    def _write_value(self, tag: int, vr: bytes, value: memoryview, order: str) -> None:
        if vr not in encoding.LONG_VRS and len(value) > encoding.MAX_SHORT_VALUE_BYTES:
            # Explicit VR has no room for the length (PS3.5 6.2.2), and UN is always little endian.
            vr = b"UN"
            order = self._order
        odd = len(value) % 2
        self._write_head(tag, vr, len(value) + odd)
        self.out += in_byte_order(vr, value, order, self._order)
        if odd:
            self.out += b"\0" if vr in PADDED_WITH_NULL else b" "

    def _write_head(self, tag: int, vr: bytes, length: int) -> None:
        group = tag >> 16
        number = tag & 0xFFFF
        if not self._explicit or group == 0xFFFE:
            self.out += struct.pack(f"{self._order}HHL", group, number, length)
        elif vr in encoding.LONG_VRS:
            self.out += struct.pack(f"{self._order}HH2sHL", group, number, vr, 0, length)
        else:
            self.out += struct.pack(f"{self._order}HH2sH", group, number, vr, length)

    def _write_items(self, sequence: Element) -> list[int]:
        """Write a sequence, with lengths or delimiters as its source has them."""
        open_vrs: list[int] = []
        undefined = sequence.end is None
        self._write_head(sequence.tag, b"SQ", encoding.UNDEFINED)
        start = len(self.out)
        for item in self._reader.items(sequence):
            self._write_head(encoding.ITEM, b"", encoding.UNDEFINED)
            first = len(self.out)
            open_vrs += self.write_elements(item.elements, item.start)
            if item.undefined:
                self._write_head(encoding.ITEM_END, b"", 0)
            else:
                self._set_length(first)
        if undefined:
            self._write_head(encoding.SEQUENCE_END, b"", 0)
        else:
            self._set_length(start)
        return open_vrs

    def _set_length(self, start: int) -> None:
        """Set the length field before `start` to the number of bytes written since."""
        struct.pack_into(f"{self._order}L", self.out, start - 4, len(self.out) - start)

    def _write_fragments(self, pixels: Element) -> None:
        self._write_head(pixels.tag, b"OB", encoding.UNDEFINED)
        for fragment in self._reader.fragments(pixels):
            self._write_head(encoding.ITEM, b"", len(fragment) + len(fragment) % 2)
            self.out += fragment
            self.out += bytes(len(fragment) % 2)
        self._write_head(encoding.SEQUENCE_END, b"", 0)


def in_byte_order(vr: bytes, value: memoryview, order: str, wanted: str) -> bytes | memoryview:
    """A value in another byte order. Bytes after the last word stay as they are."""
    if order == wanted or vr not in WORDS:
        return value
    words = array(WORDS[vr])
    whole = len(value) - len(value) % words.itemsize
    words.frombytes(value[:whole])
    words.byteswap()
    return words.tobytes() + value[whole:]


@lru_cache(maxsize=16_384)
def vr_of(tag: int, creator: str = "") -> str:
    """The VR of an element by pydicom's dictionaries, `US or SS`, or UN if it is unknown.

    `creator` is the Private Creator of a private element.
    """
    from pydicom.datadict import dictionary_VR, private_dictionary_VR

    if tag >> 16 & 1 and 0x10 <= tag & 0xFFFF <= 0xFF:
        return "LO"
    try:
        found = private_dictionary_VR(tag, creator) if tag >> 16 & 1 else dictionary_VR(tag)
    except KeyError:
        return "UN"
    if found in OPEN_VRS:
        return found
    return "OW" if "OW" in found else found
