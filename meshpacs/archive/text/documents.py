"""A *document* has the distinct values of all attributes of one series, at any depth.

It leaves out PDF files, pixels, binary values, the Original Attributes Sequence, values above 1 MiB
(4 KiB if their type is unknown), and text beyond a series' first 4 million characters. A missing
Patient's Age is calculated from the birth date. A private attribute has the tag that is in the
files.
"""

import base64
import math
import re
import zlib
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Any

import msgspec

from meshpacs.common.limits import MAX_DOCUMENT_CHARACTERS
from meshpacs.dataset.ages import age_at
from meshpacs.dataset.attributes import NUMBER, NUMBER_VRS
from meshpacs.query.text import number_in


class Kind(IntEnum):
    """How the values of an attribute are searched."""

    TEXT = 0
    NAME = 1
    UID = 2
    NUMBER = 3
    DATE = 4
    TIME = 5


Attribute = tuple[int, Kind, list[str]]
Document = list[Attribute]

KINDS = dict.fromkeys((*NUMBER_VRS, "AS"), Kind.NUMBER) | {
    "PN": Kind.NAME, "UI": Kind.UID, "DA": Kind.DATE, "DT": Kind.TIME, "TM": Kind.TIME,
}  # fmt: skip

REPLACED = frozenset({"04000550", "04000561"})
"""Modified and Original Attributes Sequence. Their values may be another patient's."""

AGE = "00101010"
BIRTH_DATE = "00100030"
STUDY_DATE = "00080020"

MAX_LISTED_NUMBERS = 64
"""Of one element with more numbers, such as a contour, only the least and greatest are kept."""

_LAST_KINDS = {Kind.NUMBER: 1, Kind.TIME: 1, Kind.UID: 2}
"""The kinds that are left out of a document that is too long, beginning with the highest."""

_CONTROL = re.compile("[\0-\x08\x0b\x0e-\x1f\x7f-\x9f]")
_INSTANCE = msgspec.json.Decoder(dict[str, msgspec.Raw])
_DOCUMENT = msgspec.msgpack.Decoder(Document)


def make_document(instances: Iterable[bytes], codec: str) -> Document:
    """Build the document of these DICOM JSON data sets.

    `codec` decodes values of unknown VR that are not UTF-8.
    """
    found: dict[tuple[int, Kind], dict[str, None]] = {}
    previous: dict[str, msgspec.Raw] = {}
    for instance in instances:
        attributes = _INSTANCE.decode(instance)
        new = {n: msgspec.json.decode(a) for n, a in attributes.items() if a != previous.get(n)}
        if not previous and (age := _derived_age(new)):
            new[AGE] = {"vr": "AS", "Value": [age]}
        previous = attributes
        for tag, kind, value in _values(new, codec):
            found.setdefault((tag, kind), {})[value] = None
    document = []
    free = MAX_DOCUMENT_CHARACTERS
    for tag, kind in sorted(found, key=lambda key: (_LAST_KINDS.get(key[1], 0), key)):
        kept = []
        for text in found[tag, kind]:
            if len(text) <= free:
                free -= len(text)
                kept.append(text)
        document.append((tag, kind, kept))
    return document


def _derived_age(data_set: dict[str, Any]) -> str:
    """The age computed from birth date and study date; empty if Patient's Age has a value."""
    age, born, day = (
        str((data_set.get(tag, {}).get("Value") or [""])[0])
        for tag in (AGE, BIRTH_DATE, STUDY_DATE)
    )
    return "" if number_in(age) else age_at(born, day)


def _without_bulk(kind: Kind, values: list[Any]) -> list[Any]:
    """The values of one element, or the ends of a long list: contours have millions of numbers."""
    if kind is not Kind.NUMBER or len(values) <= MAX_LISTED_NUMBERS:
        return values
    numbers = {n: value for value in values if (n := number_in(f"{value}")) is not None}
    return [numbers[min(numbers)], numbers[max(numbers)]] if numbers else []


def _values(data_set: dict[str, Any], codec: str) -> Iterator[tuple[int, Kind, str]]:
    for name, attribute in data_set.items():
        tag = int(name, 16)
        vr = attribute["vr"]
        if name in REPLACED:
            continue
        if vr == "UN" and "InlineBinary" in attribute:
            for text in _printable(base64.b64decode(attribute["InlineBinary"]), codec):
                yield tag, Kind.TEXT, text
                if NUMBER.fullmatch(text):
                    yield tag, Kind.NUMBER, text
        kind = KINDS.get(vr, Kind.TEXT)
        for value in _without_bulk(kind, attribute.get("Value", [])):
            if vr == "SQ":
                yield from _values(value, codec)
            elif isinstance(value, dict):
                yield from ((tag, kind, group) for group in value.values())
            elif isinstance(value, float) and math.isfinite(value):
                # Seven digits are all that FL has; with more its 0.1 would not equal 0.1.
                yield tag, kind, f"{value:.7g}" if vr == "FL" else str(value).removesuffix(".0")
            elif value is not None and (
                kind is not Kind.NUMBER or number_in(f"{value}") is not None
            ):
                yield tag, kind, f"{value}"


def _printable(raw: bytes, codec: str) -> list[str]:
    """The texts in a value of unknown VR; none if it is binary."""
    try:
        text = raw.rstrip(b"\0").decode()
    except UnicodeDecodeError:
        text = raw.rstrip(b"\0").decode(codec, "replace")
    if _CONTROL.search(text) or "\ufffd" in text:
        return []
    return list(filter(None, map(str.strip, text.split("\\"))))


def pack_document(document: Document) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(document))


def unpack_document(packed: bytes) -> Document:
    return _DOCUMENT.decode(zlib.decompress(packed))
