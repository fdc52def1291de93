"""Sends data sets as DICOM JSON or XML, whichever the request accepts (PS3.18 8.7.3)."""

from collections.abc import Iterator

import msgspec
from starlette.requests import Request

from meshpacs.common.limits import LEAF_BYTES
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.http.native_model import dicom_xml, xml_pieces
from meshpacs.web.dicomweb.operations import DICOM_JSON, DICOM_XML

JSON_NAMES = {"*/*", "application/*", "application/json", DICOM_JSON}

XML_PARTS = f'multipart/related; type="{DICOM_XML}"'

MODELS = (DICOM_JSON, XML_PARTS)
"""Media types of answers with data sets."""

ACCEPT_A_MODEL = f"Accept {DICOM_JSON} or {XML_PARTS}."


class JsonList:
    """Data sets as one JSON list."""

    content_type = DICOM_JSON

    def __init__(self) -> None:
        self._begun = False

    def write(self, document: bytes) -> bytes:
        """Return the bytes of the next data set, given as DICOM JSON."""
        separator = b"," if self._begun else b"["
        self._begun = True
        return separator + document

    def pieces(self, document: bytes) -> Iterator[bytes]:
        """Like `write`, in pieces, for a large data set."""
        yield self.write(b"")
        yield from (document[at : at + LEAF_BYTES] for at in range(0, len(document), LEAF_BYTES))

    def end(self) -> bytes:
        """Return the bytes after the last data set."""
        return b"]" if self._begun else b"[]"


class XmlParts:
    """Data sets as XML documents, each in a part of its own."""

    def __init__(self) -> None:
        self._parts = MultipartWriter(DICOM_XML)
        self.content_type = self._parts.content_type

    def write(self, document: bytes) -> bytes:
        """Return the bytes of the next data set, given as DICOM JSON."""
        xml = dicom_xml(msgspec.json.decode(document))
        headers = {"Content-Type": DICOM_XML, "Content-Length": str(len(xml))}
        return self._parts.part_head(headers) + xml

    def pieces(self, document: bytes) -> Iterator[bytes]:
        """Like `write`, in pieces, for a large data set."""
        yield self._parts.part_head({"Content-Type": DICOM_XML})
        yield from map(str.encode, xml_pieces(msgspec.json.decode(document)))

    def end(self) -> bytes:
        """Return the bytes after the last data set."""
        return self._parts.end()


DataSetWriter = JsonList | XmlParts


def data_set_writer(request: Request) -> DataSetWriter | None:
    """Choose the preferred model that a request accepts; None if it accepts neither."""
    for media in accepted_media(request):
        if media.name in JSON_NAMES:
            return JsonList()
        part = media.parameters.get("type", DICOM_XML).lower()
        if media.name == DICOM_XML or (media.name == "multipart/related" and part == DICOM_XML):
            return XmlParts()
    return None
