"""Reads and writes elements, and small data sets as a whole (PS3.5 6.2 and chapter 7).

Small data sets are identifiers of queries, worklist items and messages of storage commitment. They
are little endian, and refused if they are malformed or exceed `DataSetLimits`.

Headers of instances are read by `header_scanner.py`, which tolerates the errors of real files and
keeps only the attributes of the index.
"""

import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate, takewhile

from meshpacs.common import limits
from meshpacs.common.errors import PeerFault
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.dataset.attributes import CHARACTER_SET, Record, Value, element
from meshpacs.dataset.character_sets import ESCAPE, Charset, charset, encode_text, is_defined_term


class MalformedIdentifier(PeerFault):
    """An identifier is not a valid data set. The request is answered with a failure."""


class OversizedIdentifier(MalformedIdentifier):
    """An identifier exceeds a limit."""


# ---------------------------------------------------------------- elements

NUMBERS: dict[str, str] = {
    "FD": "d", "FL": "f", "SL": "i", "SS": "h", "SV": "q", "UL": "I", "US": "H", "UV": "Q",
}  # fmt: skip
"""Binary VRs, and the format character of `struct` for one value."""

CHARACTER_SET_VRS = frozenset({"LO", "LT", "PN", "SH", "ST", "UC", "UT"})
"""VRs whose text depends on Specific Character Set (PS3.5 6.1.2.2). Other text is ASCII."""

UNDIVIDED = frozenset({"LT", "ST", "UR", "UT"})
"""VRs with a single value, in which a backslash is an ordinary character (PS3.5 6.2)."""

DIVIDED = frozenset({"AE", "AS", "CS", "DA", "DS", "DT", "IS", "LO", "PN", "SH", "TM", "UC", "UI"})
"""VRs with text values that are separated by backslashes."""

KNOWN = frozenset(NUMBERS) | DIVIDED | UNDIVIDED | {"AT"}
"""VRs whose values `texts` can read."""

LONG_VRS = frozenset(b"OB OD OF OL OV OW SQ SV UC UN UR UT UV".split())
"""VRs with two reserved bytes and a 32-bit length in explicit VR (PS3.5 table 7.1-1)."""

SHORT_VRS = frozenset(vr.encode("ascii") for vr in KNOWN) - LONG_VRS
"""VRs with a 16-bit length in explicit VR. All VRs are in `LONG_VRS` or here."""

ITEM = 0xFFFE_E000
ITEM_END = 0xFFFE_E00D
SEQUENCE_END = 0xFFFE_E0DD
UNDEFINED = 0xFFFF_FFFF
"""The length of a sequence or an item that ends with a delimiter."""

PADDING = " \0"
PADDED_WITH_NULL = frozenset({"OB", "UI", "UN"})
"""VRs that are padded to even length with a null byte; others with a space (PS3.5 6.2)."""


def character_set_terms(raw: bytes) -> tuple[str, ...]:
    """The terms of a Specific Character Set element."""
    return tuple(term.strip(PADDING) for term in raw.decode("latin_1").split("\\"))


def padded(vr: str, raw: bytes) -> bytes:
    """Pad a value to even length."""
    return raw + (b"\0" if vr in PADDED_WITH_NULL else b" ") * (len(raw) % 2)


def write_element(tag: int, vr: str, raw: bytes, *, explicit: bool) -> bytes:
    """Encode a little-endian element. Without `explicit`, `tag` may also be that of an item."""
    raw = padded(vr, raw)
    return element_header(tag, len(raw), vr.encode("ascii") if explicit else b"") + raw


def element_header(tag: int, length: int, vr: bytes = b"") -> bytes:
    """The little-endian header of an element.

    Without a VR, it also serves for an item or a delimiter.
    """
    if not vr:
        return struct.pack("<HHL", tag >> 16, tag & 0xFFFF, length)
    if vr in LONG_VRS:
        return struct.pack("<HH2sHL", tag >> 16, tag & 0xFFFF, vr, 0, length)
    return struct.pack("<HH2sH", tag >> 16, tag & 0xFFFF, vr, length)


def texts(
    vr: str,
    raw: bytes,
    order: str,
    charset: Charset,
    *,
    most: int = limits.MAX_VALUES_PER_KEY,
    longest: int = limits.MAX_VALUE_CHARACTERS,
) -> Value:
    """Decode the value of one element. `order` is the byte order, `<` or `>` as in `struct`.

    Padding and insignificant spaces (PS3.5 6.2) are removed; a value with nothing else is `()`.
    Only the first `most` values are returned, each cut to `longest` characters. The defaults are
    the limits for rows.
    """
    if vr in NUMBERS:
        return _numbers(NUMBERS[vr], raw, order, most)
    if vr == "AT":
        pairs = struct.iter_unpack(f"{order}HH", raw[: len(raw) // 4 * 4])
        return tuple(f"{group:04X}{element:04X}" for group, element in pairs)[:most]
    if raw.isascii() and (vr not in CHARACTER_SET_VRS or ESCAPE not in raw):
        text = raw.decode("ascii")
    else:
        text = charset.text(raw, name=vr == "PN")
    if vr in UNDIVIDED:
        text = text.rstrip(PADDING)
        return (_cut(text, longest),) if text else ()
    text = text.strip(PADDING)
    if not text:
        return ()
    if "\\" not in text:
        return (_cut(text, longest),)
    values = text.split("\\", most)[:most]
    return tuple(_cut(value.strip(PADDING), longest) for value in values)


def _cut(text: str, longest: int) -> str:
    return text if len(text) <= longest else text[:longest].rstrip(PADDING)


def _numbers(letter: str, raw: bytes, order: str, most: int) -> Value:
    width = struct.calcsize(letter)
    count = min(len(raw) // width, most)
    found = struct.unpack(f"{order}{count}{letter}", raw[: count * width])
    if letter == "f":
        return tuple(f"{value:.9g}" for value in found)  # nine digits distinguish all 32-bit floats
    return tuple(str(value) for value in found)


# ---------------------------------------------------------------- small data sets

MAX_SHORT_VALUE_BYTES = 0xFFFE
"""Longest value of even length with a 16-bit length field."""

MAX_IDENTIFIER_ELEMENTS = 8 * limits.MAX_QUERY_KEYS
"""Elements of one identifier, including those in sequences and unknown ones."""


class DataSetLimits(Frozen):
    """Limits of a small data set."""

    size_bytes: int = limits.MAX_IDENTIFIER_BYTES
    elements: int = MAX_IDENTIFIER_ELEMENTS
    """The number of elements, including those in sequences."""
    items: int = limits.MAX_VALUES_PER_KEY
    """Items of one sequence."""


VRS: Mapping[int, str] = {
    CHARACTER_SET: "CS",
    0x0008_0052: "CS",
    0x0008_0053: "CS",
    0x0008_0054: "AE",
    0x0008_0056: "CS",
    0x0008_0058: "UI",
    0x0008_1150: "UI",
    0x0008_1155: "UI",
    0x0008_1195: "UI",
    0x0008_1197: "US",
    0x0008_1198: "SQ",
    0x0008_1199: "SQ",
}
"""VRs of elements that the index does not have: those of identifiers (PS3.4 C.4) and of storage
commitment (PS3.4 J.3)."""


class DataSet(Mutable):
    """A small data set that was read."""

    record: Record = field(default_factory=dict)
    """Attributes with a known VR."""
    terms: tuple[str, ...] = ()
    """Its Specific Character Set."""
    unknown: dict[int, bool] = field(default_factory=dict)
    """Unknown tags, and whether they have a value."""


VrOf = Callable[[int], str]
"""Returns the VR of a tag, or an empty string if it is unknown."""


def vr_of(tag: int) -> str:
    """The VR of an element of a Query/Retrieve identifier; empty if it is unknown."""
    known = element(tag)
    return known.vr if known else VRS.get(tag, "")


def read_data_set(
    data: bytes | bytearray,
    *,
    explicit: bool,
    default: str,
    known: VrOf = vr_of,
    bounds: DataSetLimits = DataSetLimits(),
) -> DataSet:
    """Read a small data set, with the elements that have a VR in `known`.

    `default` is the codec for undeclared bytes beyond ASCII.

    Raises:
        MalformedIdentifier: the data set is cut short, too large, or has too many nested sequences.
    """
    if len(data) > bounds.size_bytes:
        raise OversizedIdentifier(f"The identifier has more than {bounds.size_bytes} bytes.")
    reader = _Reader(memoryview(data), bounds, explicit=explicit, default=default, known=known)
    found, _ = reader.data_set(0, len(data), charset((), default), 0)
    return found


class _Header(Frozen):
    """Header of one element or item."""

    tag: int
    vr: str
    """The element's VR; empty in implicit VR."""
    start: int
    length: int


class _Reader:
    def __init__(
        self, data: memoryview, bounds: DataSetLimits, *, explicit: bool, default: str, known: VrOf
    ) -> None:
        self._known = known
        self._data = data
        self._bounds = bounds
        self._explicit = explicit
        self._default = default
        self._elements = 0

    def data_set(
        self, at: int, end: int, decoder: Charset, depth: int, *, item: bool = False
    ) -> tuple[DataSet, int]:
        """Read a data set, or with `item` an item of undefined length. Also returns its end."""
        found = DataSet()
        while at < end:
            head = self._header(at, end)
            if item and head.tag == ITEM_END:
                return found, head.start
            named = self._known(head.tag)
            vr = named or head.vr
            if vr == "SQ" or head.length == UNDEFINED:
                items, at = self._sequence(head, end, decoder, depth)
                if named == "SQ":
                    found.record[head.tag] = items
                else:
                    found.unknown[head.tag] = any(map(bool, items))
                continue
            at = head.start + head.length
            raw = bytes(self._data[head.start : at])
            if head.tag == CHARACTER_SET:
                found.terms = character_set_terms(raw)
                decoder = charset(found.terms, self._default)
            elif head.tag & 0xFFFF == 0:
                pass  # a group length, which is retired
            elif named and vr in KNOWN:
                # Nothing is cut to a limit, as a shorter key would match something else.
                size = len(raw)
                found.record[head.tag] = texts(vr, raw, "<", decoder, most=size, longest=size)
            else:
                found.unknown[head.tag] = bool(raw.strip(b" \0"))
        if item:
            raise MalformedIdentifier("An item of the identifier does not end.")
        return found, at

    def _header(self, at: int, end: int) -> _Header:
        self._elements += 1
        most = self._bounds.elements
        if self._elements > most:
            raise OversizedIdentifier(f"The identifier has more than {most} elements.")
        if end - at < 8:
            raise MalformedIdentifier("The identifier ends within an element's header.")
        group, number = struct.unpack_from("<HH", self._data, at)
        tag = group << 16 | number
        vr = b""
        if self._explicit and group != 0xFFFE:
            vr = bytes(self._data[at + 4 : at + 6])
            if vr in LONG_VRS:
                if end - at < 12:
                    raise MalformedIdentifier("The identifier ends within an element's header.")
                (length,) = struct.unpack_from("<L", self._data, at + 8)
                start = at + 12
            else:
                (length,) = struct.unpack_from("<H", self._data, at + 6)
                start = at + 8
        else:
            (length,) = struct.unpack_from("<L", self._data, at + 4)
            start = at + 8
        if length != UNDEFINED and length > end - start:
            raise MalformedIdentifier(
                f"The element ({group:04X},{number:04X}) is longer than its container."
            )
        return _Header(tag, vr.decode("latin_1"), start, length)

    def _sequence(
        self, head: _Header, end: int, decoder: Charset, depth: int
    ) -> tuple[tuple[Record, ...], int]:
        if depth >= limits.MAX_IDENTIFIER_DEPTH:
            raise MalformedIdentifier(
                f"The identifier nests deeper than {limits.MAX_IDENTIFIER_DEPTH}."
            )
        items: list[Record] = []
        defined = head.length != UNDEFINED
        at = head.start
        stop = head.start + head.length if defined else end
        while at < stop:
            inner = self._header(at, stop)
            at = inner.start
            if inner.tag == SEQUENCE_END and not defined:
                return tuple(items), at
            if inner.tag != ITEM:
                raise MalformedIdentifier("A sequence of the identifier has no usable items.")
            if len(items) >= self._bounds.items:
                raise OversizedIdentifier(
                    f"A sequence of the identifier has more than {self._bounds.items} items."
                )
            if inner.length == UNDEFINED:
                item, at = self.data_set(at, stop, decoder, depth + 1, item=True)
            else:
                item, at = self.data_set(at, at + inner.length, decoder, depth + 1)
            items.append(item.record)
        if not defined:
            raise MalformedIdentifier("A sequence of the identifier does not end.")
        return tuple(items), at


UTF_8 = ("ISO_IR 192",)


def write_data_set(
    record: Record,
    *,
    explicit: bool,
    terms: tuple[str, ...] = (),
    known: VrOf = vr_of,
    undeclared: str = "",
) -> bytes:
    """Encode the elements of a record that have a VR in `known`.

    Text is in the character sets `terms`, or in `undeclared` if there are none, or in UTF-8 if
    these lack a character. Specific Character Set is written if `terms` has one or text is beyond
    ASCII.
    """
    ascii_only = all(text.isascii() for text in _all_texts(record))
    if not all(map(is_defined_term, terms)):
        terms = ()  # the peer's own spelling, which only it understands
    if not ascii_only and not any(terms):
        terms = (undeclared,)
    if not ascii_only and any(
        encode_text(text, terms, name=vr == "PN") is None
        for vr, text in _texts_with_vr(record, known)
    ):
        terms = UTF_8
    whole = dict(record)
    if terms and any(terms):
        whole[CHARACTER_SET] = terms
    return _encode_record(whole, terms, known, explicit=explicit)


def _all_texts(record: Record) -> Iterator[str]:
    for value in record.values():
        for item in value:
            if isinstance(item, str):
                yield item
            else:
                yield from _all_texts(item)


def _texts_with_vr(record: Record, known: VrOf) -> Iterator[tuple[str, str]]:
    """VRs and values of all text that depends on Specific Character Set."""
    for tag, value in record.items():
        vr = known(tag)
        for item in value:
            if not isinstance(item, str):
                yield from _texts_with_vr(item, known)
            elif vr in CHARACTER_SET_VRS:
                yield vr, item


def _encode_record(record: Record, terms: tuple[str, ...], known: VrOf, *, explicit: bool) -> bytes:
    parts = []
    for tag, value in sorted(record.items()):
        vr = "CS" if tag == CHARACTER_SET else known(tag)
        if not vr:
            continue
        if vr == "SQ":
            raw = _encode_items(value, terms, known, explicit=explicit)
        else:
            raw = _encode_value(vr, value, terms)
        parts.append(write_element(tag, vr, raw, explicit=explicit))
    return b"".join(parts)


def _encode_items(value: Value, terms: tuple[str, ...], known: VrOf, *, explicit: bool) -> bytes:
    parts = []
    for item in value:
        assert not isinstance(item, str), "a sequence has items"
        body = _encode_record(item, terms, known, explicit=explicit)
        parts.append(write_element(ITEM, "", body, explicit=False))
    return b"".join(parts)


def _encode_value(vr: str, value: Value, terms: tuple[str, ...]) -> bytes:
    found = [text for text in value if isinstance(text, str)]
    if vr in NUMBERS:
        return _empty_if_too_long(vr, b"".join(_encode_number(vr, text) for text in found))
    if vr == "AT":
        return _empty_if_too_long(vr, b"".join(_encode_tag(text) for text in found))
    raws = [_encode_text(vr, text, terms) for text in found]
    if vr in UNDIVIDED:
        raws = raws[:1]
    if vr in DIVIDED:
        raws = raws[: _fitting_values(raws)]
    return _empty_if_too_long(vr, b"\\".join(raws))


def _empty_if_too_long(vr: str, raw: bytes) -> bytes:
    """Drop a value that is too long for its VR, since truncating it would change its meaning."""
    return raw if len(raw) <= MAX_SHORT_VALUE_BYTES or vr.encode("ascii") in LONG_VRS else b""


def _fitting_values(raws: Sequence[bytes]) -> int:
    """Number of values that fit into a 16-bit length, with their separators."""
    ends = accumulate(len(raw) + 1 for raw in raws)
    return sum(1 for _ in takewhile(lambda end: end <= MAX_SHORT_VALUE_BYTES + 1, ends))


def _encode_number(vr: str, text: str) -> bytes:
    letter = NUMBERS[vr]
    try:
        return struct.pack(f"<{letter}", float(text) if letter in "df" else int(text))
    except (ValueError, struct.error, OverflowError):
        return b""


def _encode_tag(text: str) -> bytes:
    try:
        return struct.pack("<HH", int(text[:4], 16), int(text[4:8], 16))
    except ValueError:
        return b""


def _encode_text(vr: str, text: str, terms: tuple[str, ...]) -> bytes:
    if vr not in CHARACTER_SET_VRS:
        return text.encode("ascii", "replace")
    raw = encode_text(text, terms, name=vr == "PN")
    return text.encode("ascii", "replace") if raw is None else raw
