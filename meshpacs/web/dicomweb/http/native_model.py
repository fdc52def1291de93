"""Writes DICOM JSON as XML: the Native DICOM Model (PS3.19 A.1)."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from xml.sax.saxutils import escape, quoteattr

from meshpacs.json_xml.xml_reader import NAME_PARTS

NAMESPACE = "http://dicom.nema.org/PS3.19/models/NativeDICOM"

NOT_IN_XML = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Characters that XML 1.0 cannot contain (2.2)."""

Document = Mapping[str, Any]
"""A data set in the DICOM JSON model."""


def dicom_xml(document: Document) -> bytes:
    """Write a data set as an XML document."""
    return "".join(xml_pieces(document)).encode()


def xml_pieces(document: Document) -> Iterator[str]:
    """Like `dicom_xml`, with at most one attribute in each piece."""
    yield '<?xml version="1.0" encoding="UTF-8"?>'
    yield f'<NativeDicomModel xmlns="{NAMESPACE}" xml:space="preserve">'
    yield from _attributes(document)
    yield "</NativeDicomModel>"


def _attributes(document: Document) -> Iterator[str]:
    from pydicom.datadict import keyword_for_tag

    for text, attribute in document.items():
        tag = int(text, 16)
        names = {"tag": text}
        if tag >> 16 & 1:
            block = tag >> 8 & 0xFF
            if not block:
                continue  # a Private Creator; its elements name it
            creator = document.get(f"{tag >> 16:04X}00{block:02X}", {}).get("Value", [None])[0]
            if creator:
                # The block is left out, as it differs from one data set to the next.
                names = {"tag": f"{tag & 0xFFFF00FF:08X}", "privateCreator": creator}
        elif keyword := keyword_for_tag(tag):
            names["keyword"] = keyword
        names["vr"] = attribute["vr"]
        words = " ".join(f"{name}={quoteattr(_clean(value))}" for name, value in names.items())
        if attribute["vr"] != "SQ" or "Value" not in attribute:
            yield f"<DicomAttribute {words}>{_content(attribute)}</DicomAttribute>"
            continue
        yield f"<DicomAttribute {words}>"
        for number, item in enumerate(attribute["Value"], 1):
            yield f'<Item number="{number}">'
            yield from _attributes(item or {})
            yield "</Item>"
        yield "</DicomAttribute>"


def _content(attribute: Mapping[str, Any]) -> str:
    if "BulkDataURI" in attribute:
        return f"<BulkData uri={quoteattr(attribute['BulkDataURI'])}/>"
    if "InlineBinary" in attribute:
        return f"<InlineBinary>{attribute['InlineBinary']}</InlineBinary>"
    return "".join(_values(attribute["vr"], attribute.get("Value", ())))


def _values(vr: str, values: Sequence[Any]) -> Iterator[str]:
    for number, value in enumerate(values, 1):
        match vr:
            case "PN":
                groups = "".join(_name_group(*group) for group in (value or {}).items())
                yield f'<PersonName number="{number}">{groups}</PersonName>'
            case _:
                yield f'<Value number="{number}">{"" if value is None else _text(value)}</Value>'


def _name_group(group: str, name: str) -> str:
    parts = zip(NAME_PARTS, name.split("^"), strict=False)
    inside = "".join(f"<{part}>{_text(text)}</{part}>" for part, text in parts if text)
    return f"<{group}>{inside}</{group}>"


def _text(value: object) -> str:
    """A value as element text. Carriage returns are escaped, or parsers make them newlines."""
    return escape(_clean(str(value)), {"\r": "&#13;"})


def _clean(text: str) -> str:
    return NOT_IN_XML.sub("\ufffd", text)
