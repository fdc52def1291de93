"""Reads data sets in the DICOM JSON model (PS3.18 annex F), the reverse of `json_writer.py`.

They become explicit VR little endian. Sequences have undefined lengths, so that the data before a
large value can be written without it.
"""

import base64
import binascii
import struct
from collections.abc import Iterator, Mapping
from typing import Any

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_SEQUENCE_DEPTH
from meshpacs.common.structs import Frozen
from meshpacs.dataset import encoding
from meshpacs.dataset.attributes import CHARACTER_SET
from meshpacs.json_xml.bounds import too_deep

OF_ANSWERS = frozenset({0x0008_0054, 0x0008_0056, 0x0008_1190, 0x0008_3002})
"""Elements that occur only in responses: where and how an instance can be retrieved."""

DS_CHARACTERS = 16
"""Longest decimal string (PS3.5 6.2)."""

Json = Mapping[str, Any]


class BulkElement(Frozen):
    """An element whose value is not in the document."""

    tag: int
    vr: str
    address: str
    """The element's BulkDataURI."""


Piece = bytes | BulkElement


def read_json(document: Json) -> list[Piece]:
    """Read one data set: its encoded elements, and between them those with bulk data.

    Group lengths and file meta information are left out.

    Raises:
        Refused: the document is malformed.
    """
    reader = _Reader()
    elements = reader.elements(document, 0)
    if reader.beyond_ascii:
        utf_8 = encoding.write_element(CHARACTER_SET, "CS", b"ISO_IR 192", explicit=True)
        elements[CHARACTER_SET] = [utf_8]
    return [piece for _, pieces in sorted(elements.items()) for piece in pieces]


class _Reader:
    def __init__(self) -> None:
        self.beyond_ascii = False
        """Whether any text that was read has characters beyond ASCII."""

    def elements(self, document: Json, depth: int) -> dict[int, list[Piece]]:
        """The pieces of each element of a data set or item, by tag."""
        if not isinstance(document, Mapping):
            raise _malformed("a data set that is not an object")
        if depth > MAX_SEQUENCE_DEPTH:
            raise too_deep()
        found: dict[int, list[Piece]] = {}
        for name, attribute in document.items():
            try:
                tag = int(name, 16) if len(name) == 8 else -1
            except ValueError:
                tag = -1
            if tag < 0 or not isinstance(attribute, Mapping):
                raise _malformed("an attribute without a tag")
            if tag >> 16 <= 2 or not tag & 0xFFFF or tag in OF_ANSWERS:
                continue
            if tag == CHARACTER_SET and depth:
                continue  # the text of the whole data set has one character set
            found[tag] = list(self._element(tag, attribute, depth))
        return found

    def _element(self, tag: int, attribute: Json, depth: int) -> Iterator[Piece]:
        vr = attribute.get("vr")
        if not isinstance(vr, str) or not (
            vr in encoding.KNOWN or vr.encode() in encoding.LONG_VRS
        ):
            raise _malformed(f"no VR for {tag:08X}")
        values = attribute.get("Value", [])
        if not isinstance(values, list):
            raise _malformed(f"values of {tag:08X} that are not a list")
        if "BulkDataURI" in attribute:
            yield BulkElement(tag, vr, str(attribute["BulkDataURI"]))
        elif vr == "SQ":
            yield _head(tag, vr)
            for item in values:
                yield _head(encoding.ITEM)
                inner = self.elements(item or {}, depth + 1)
                yield from (piece for _, pieces in sorted(inner.items()) for piece in pieces)
                yield _head(encoding.ITEM_END, length=0)
            yield _head(encoding.SEQUENCE_END, length=0)
        else:
            raw = self._value(tag, vr, attribute, values)
            if len(raw) > encoding.MAX_SHORT_VALUE_BYTES and vr.encode() not in encoding.LONG_VRS:
                vr = "UN"  # PS3.5 6.2.2, note 5
            yield encoding.write_element(tag, vr, raw, explicit=True)

    def _value(self, tag: int, vr: str, attribute: Json, values: list[Any]) -> bytes:
        try:
            if "InlineBinary" in attribute:
                return base64.b64decode(attribute["InlineBinary"])
            if vr in encoding.NUMBERS:
                number = float if encoding.NUMBERS[vr] in "df" else int
                return struct.pack(f"<{len(values)}{encoding.NUMBERS[vr]}", *map(number, values))
            if vr == "AT":
                halves = (half for value in values for half in divmod(int(value, 16), 0x1_0000))
                return struct.pack(f"<{2 * len(values)}H", *halves)
            text = "\\".join(_text(vr, value) for value in values)
            self.beyond_ascii = self.beyond_ascii or not text.isascii()
            return text.encode()
        except (ValueError, TypeError, OverflowError, struct.error, binascii.Error) as error:
            raise _malformed(f"an invalid value of {tag:08X}") from error


def _text(vr: str, value: object) -> str:
    if value is None:
        return ""
    if isinstance(value, Mapping):  # PN
        groups = (value.get(name) or "" for name in ("Alphabetic", "Ideographic", "Phonetic"))
        return "=".join(groups).rstrip("=")
    if isinstance(value, float) and vr == "IS" and value.is_integer():
        return str(int(value))
    text = str(value)
    digits = DS_CHARACTERS
    while isinstance(value, float) and len(text) > DS_CHARACTERS:
        digits -= 1
        text = f"{value:.{digits}g}"
    return text


def _head(tag: int, vr: str = "", length: int = encoding.UNDEFINED) -> bytes:
    """The header of a sequence or item, or the delimiter that ends one."""
    return encoding.element_header(tag, length, vr.encode())


def _malformed(what: str) -> Refused:
    return Refused(Reason.MALFORMED, f"The metadata has {what}.")
