"""Reads a data set into `Attributes`, and encodes the elements of a new one."""

import re
from collections.abc import Iterator
from contextlib import suppress

from pydicom.datadict import keyword_dict

from meshpacs.common.errors import Refused
from meshpacs.common.structs import Frozen
from meshpacs.dataset import encoding
from meshpacs.dataset.attributes import CHARACTER_SET
from meshpacs.dataset.character_sets import Charset, charset
from meshpacs.dataset.header_scanner import ITEM_HEAD
from meshpacs.dataset.irregular_values import integer_in
from meshpacs.deidentification import rules
from meshpacs.deidentification.vendors.lists import Block, Rule, block_of
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import in_byte_order, vr_of

TAG = keyword_dict

TEXTS = encoding.DIVIDED | encoding.UNDIVIDED

_UIH_BANDWIDTH = 0x0019_1028
"""UIH documents this attribute by its tag, without a creator."""


class Value(Frozen):
    """An attribute that was read."""

    vr: str
    raw: bytes | memoryview
    """The value's bytes, in little endian."""
    items: "list[Attributes] | None" = None
    is_compressed: bool = False


class Attributes(dict[int, Value]):
    """A data set or an item that was read."""

    def __init__(self, charset: Charset, blocks: dict[int, Block | None]) -> None:
        self.charset = charset
        self.blocks = blocks
        """The private blocks by their creator's tag, including those of enclosing data sets."""
        self.listed: dict[int, tuple[str, Rule]] = {}
        """Creator and rule of each private attribute. Those without a rule are not read."""
        self.has_private = False

    def text(self, key: int | str) -> str:
        """The value of a tag or keyword as text; empty if it is absent."""
        value = self.get(TAG[key] if isinstance(key, str) else key)
        if value is None:
            return ""
        return self.charset.text(bytes(value.raw), name=value.vr == "PN").strip(encoding.PADDING)

    def number(self, keyword: str, default: int = 0) -> int:
        """The value of an attribute with the VR US or IS."""
        value = self.get(TAG[keyword])
        if value is not None and value.vr not in TEXTS and value.raw:
            return int.from_bytes(value.raw[:2], "little")
        number = integer_in(self.text(keyword))
        return default if number is None or abs(number) >= 10**12 else number

    def own_values(self) -> Iterator[str]:
        """The patient's names and IDs, and the names of a report's signers."""
        for tag, value in self.items():
            if tag in rules.OWN:
                text = self.text(tag)
                is_id = value.vr != "PN" or text == self.text("PatientID")
                has_prefix = is_id and re.search("[0-9]", text)  # as in LUNG-0815
                yield " ".join(re.findall(r"[^\W_]*\d[^\W_]*", text)) if has_prefix else text
            for item in value.items or ():
                yield from item.own_values()


def read_attributes(data: bytes | bytearray, syntax: str, default_codec: str) -> Attributes:
    """Read a data set that is not deflated.

    Unknown sequences and unlisted private values are skipped.

    Raises:
        Refused: it is malformed.
    """
    reader = ElementReader(data, syntax)
    return _read(
        reader, reader.elements(), Attributes(charset((), default_codec), {}), default_codec
    )


def _read(
    reader: ElementReader, elements: Iterator[Element], outer: Attributes, codec: str
) -> Attributes:
    found = Attributes(outer.charset, outer.blocks)
    plain = Kind.VALUE
    for element in elements:
        tag = element.tag
        raw = element.value
        if tag & 0x1_0000:
            _read_private(reader, element, found, codec)
            continue
        known = vr_of(tag)
        vr = known if element.vr in {b"", b"UN"} else element.vr.decode()
        if known == "SQ" and element.kind is not Kind.FRAGMENTS:
            if raw[:4] in (b"", ITEM_HEAD):
                found[tag] = _items(reader, element, found, codec)
            else:
                found[tag] = Value("UN", raw)
        elif element.kind is not plain:
            reader.skip(element)
            found[tag] = Value(vr, b"", is_compressed=True)
        else:
            found[tag] = Value(vr, raw if element.order == "<" else _swapped(element, found))
            if tag == CHARACTER_SET:
                found.charset = charset(encoding.character_set_terms(bytes(raw)), codec)
    return found


def _swapped(element: Element, found: Attributes) -> bytes | memoryview:
    """A big endian value in little endian."""
    is_wide = element.tag == TAG["PixelData"] and found.number("BitsAllocated") == 32
    return in_byte_order(b"OL" if is_wide else element.vr, element.value, ">", "<")


def _items(reader: ElementReader, element: Element, outer: Attributes, codec: str) -> Value:
    items = reader.items(element)
    return Value("SQ", b"", [_read(reader, item.elements, outer, codec) for item in items])


def _read_private(reader: ElementReader, element: Element, found: Attributes, codec: str) -> None:
    """Add a creator or a listed attribute to `found`, and skip any other private element."""
    tag = element.tag
    raw = element.value
    found.has_private = True
    block = found.blocks.get(tag & 0xFFFF_0000 | tag >> 8 & 0xFF)
    if 0x10 <= tag & 0xFFFF <= 0xFF:
        creator = str(raw, "latin_1").strip(encoding.PADDING)
        found.blocks = found.blocks | {tag: block_of(tag >> 16, creator)}
    elif tag == _UIH_BANDWIDTH and found.text("Manufacturer").startswith("UIH"):
        block = block or block_of(tag >> 16, "Image Private Header")
    if block is None or (rule := block.rules.get(tag & 0xFF)) is None:
        if not raw:
            reader.skip(element)
        return
    found.listed[tag] = block.creator, rule
    if element.kind is Kind.VALUE:
        found[tag] = Value(element.vr.decode(), in_byte_order(element.vr, raw, element.order, "<"))
        if rule.vr == "SQ" and raw[:4] == ITEM_HEAD:
            with suppress(Refused):  # then the value is dropped, and not the instance
                found[tag] = _items(reader.within(), element, found, codec)
    elif element.kind is Kind.ITEMS and rule.vr == "SQ":
        found[tag] = _items(reader, element, found, codec)
    else:
        reader.skip(element)
        found[tag] = Value("UN", b"", is_compressed=True)


def element(tag: int, vr: str, raw: bytes | memoryview) -> bytes:
    """An encoded element. A value that is too long for its VR becomes UN (PS3.5 6.2.2)."""
    raw = encoding.padded(vr, bytes(raw))
    written = vr.encode()
    if len(raw) > encoding.MAX_SHORT_VALUE_BYTES and written not in encoding.LONG_VRS:
        written = b"UN"
    return encoding.element_header(tag, len(raw), written) + raw


def texts(**values: str) -> dict[int, bytes]:
    """Encoded elements, from their keywords and ASCII values."""
    return {
        TAG[keyword]: element(TAG[keyword], vr_of(TAG[keyword]), value.encode("ascii"))
        for keyword, value in values.items()
    }


def code(value: str, scheme: str, meaning: str) -> dict[int, bytes]:
    """The elements of an item of a code sequence."""
    return texts(CodeValue=value, CodingSchemeDesignator=scheme, CodeMeaning=meaning)


def sequence(tag: int, items: list[dict[int, bytes]]) -> bytes:
    """An encoded sequence."""
    encoded = (b"".join(item[tag] for tag in sorted(item)) for item in items)
    body = b"".join(encoding.element_header(encoding.ITEM, len(item)) + item for item in encoded)
    return encoding.element_header(tag, len(body), b"SQ") + body
