"""Builds and reads DICOM JSON by keywords.

pydicom's `Dataset` would print warnings with the values of malformed attributes, such as names.
"""

from collections.abc import Mapping
from typing import Any

from pydicom.datadict import dictionary_VR, tag_for_keyword

from meshpacs.json_xml.json_reader import Json, read_json


def tag_of(keyword: str) -> str:
    """The key of an attribute in DICOM JSON."""
    return f"{tag_for_keyword(keyword):08X}"


def attributes(**values: object) -> dict[str, Any]:
    """A data set with these values. A list is several values, or the items of a sequence."""
    return {
        tag_of(keyword): {
            "vr": dictionary_VR(keyword),
            "Value": value if isinstance(value, list) else [value],
        }
        for keyword, value in values.items()
    }


def text_in(document: Json, keyword: str) -> str:
    """The first value of an attribute as text; empty if there is none."""
    value = next(iter(document.get(tag_of(keyword), {}).get("Value", ())), None)
    if isinstance(value, Mapping):
        return "=".join(value.values())
    return "" if value is None else str(value)


def items_in(document: Json, *keywords: str) -> list[Json]:
    """The items of a sequence; with several keywords, those of the sequences within it."""
    items = [document]
    for tag in map(tag_of, keywords):
        found = (item.get(tag, {}) for item in items)
        items = [
            item
            for element in found
            if element.get("vr") == "SQ"
            for item in element.get("Value", ())
        ]
    return items


def encoded(document: Json) -> bytes:
    """A data set in explicit VR little endian, without its bulk data.

    Raises:
        Refused: the document is malformed.
    """
    return b"".join(piece for piece in read_json(document) if isinstance(piece, bytes))
