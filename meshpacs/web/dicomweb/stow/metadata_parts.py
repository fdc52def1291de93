"""Stores instances that come as metadata and bulk data, for STOW-RS (PS3.18 10.5).

The bulk data may come in any order, and be larger than the memory. So they wait in a temporary file
until the end of the request.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any
from urllib.parse import urljoin

import msgspec
import trio

from meshpacs.common.errors import LocalFault, MeshError, Reason, Refused
from meshpacs.common.limits import MAX_STORED_METADATA_BYTES, MAX_STORED_PARTS, MIB
from meshpacs.common.structs import Frozen
from meshpacs.dicom.protocol.statuses import STORE_CANNOT_UNDERSTAND
from meshpacs.json_xml.bounds import check_json
from meshpacs.json_xml.xml_reader import read_xml
from meshpacs.node.incoming.file_batch import FileBatch
from meshpacs.transcoding.jobs import Photo
from meshpacs.web.dicomweb.http.multipart import Event, PartBegins, PartData, PartEnds
from meshpacs.web.dicomweb.operations import DICOM_JSON, DICOM_XML
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.stow.file_from_metadata import BulkPart, make_file, uids_of
from meshpacs.web.dicomweb.stow.response import StoreReport

JSON_TYPES = frozenset({DICOM_JSON, "application/json"})
XML_TYPES = frozenset({DICOM_XML, "application/xml", "text/xml"})


class _DataSet(Frozen):
    """The metadata of one instance."""

    json: bytes
    transfer_syntax: str
    """The transfer syntax in the Content-Type of its part, or empty."""


class MetadataStorage:
    """Stores the instances of one request."""

    def __init__(self, node: Served, batch: FileBatch, report: StoreReport, address: str) -> None:
        """`address` is the request's URL."""
        self._node = node
        self._batch = batch
        self._report = report
        self._address = address
        self._part = PartBegins("")
        self._part_start = 0
        self._parts = 0
        self._metadata: bytearray | None = None
        """The current part, if it has metadata."""
        self._metadata_bytes = 0
        self._data_sets: list[_DataSet] = []
        self._bulk = node.temporary_file()
        self._bulk_parts: dict[str, list[BulkPart]] = {}
        """The bulk data parts by address."""

    async def handle(self, event: Event) -> None:
        """Take the next piece of the request.

        Raises:
            LocalFault: there are too many parts or metadata.
        """
        metadata = self._metadata
        match event:
            case PartBegins(media_type, _, location):
                self._part = event
                self._part_start = self._bulk.size
                self._parts += 1
                is_metadata = media_type in JSON_TYPES | XML_TYPES and not location
                self._metadata = bytearray() if is_metadata else None
            case PartData(data) if metadata is None:
                await self._bulk.write(data)
            case PartEnds() if metadata is None:
                self._end_bulk_part()
            case PartData(data):
                assert metadata is not None
                metadata += data
                self._metadata_bytes += len(data)
                if self._metadata_bytes > MAX_STORED_METADATA_BYTES:
                    raise _too_many(f"{MAX_STORED_METADATA_BYTES // MIB} MiB of metadata")
            case PartEnds():
                await self._read_metadata(bytes(metadata or b""))
        if max(len(self._data_sets), self._parts) > MAX_STORED_PARTS:
            raise _too_many(f"{MAX_STORED_PARTS} parts or instances")

    def _end_bulk_part(self) -> None:
        start = self._part_start
        part = self._part
        length = self._bulk.size - start
        address = urljoin(self._address, part.location)
        self._bulk_parts.setdefault(address, []).append(
            BulkPart(start, length, part.media_type, part.transfer_syntax)
        )

    async def _read_metadata(self, data: bytes) -> None:
        syntax = self._part.transfer_syntax
        try:
            if self._part.media_type in XML_TYPES:
                document = await trio.to_thread.run_sync(read_xml, data)
                self._data_sets.append(_DataSet(msgspec.json.encode(document), syntax))
                return
            # Each data set is read when it is stored: as objects they need ten times the memory.
            await trio.to_thread.run_sync(check_json, data)
            single = data.lstrip()[:1] == b"{"
            documents = msgspec.json.decode(b"[%b]" % data if single else data, type=_DOCUMENTS)
            if len(documents) > MAX_STORED_PARTS:
                raise _too_many(f"{MAX_STORED_PARTS} parts or instances")
            self._data_sets += [_DataSet(bytes(document), syntax) for document in documents]
        except Refused as fault:
            self._report.fail(STORE_CANNOT_UNDERSTAND, fault.what)
        except (msgspec.DecodeError, RecursionError, UnicodeDecodeError):
            self._report.fail(
                STORE_CANNOT_UNDERSTAND, "The metadata is not a list of JSON objects."
            )

    async def finish(self) -> None:
        """Store all instances, once all parts have come."""
        await self._bulk.flush()
        used: set[str] = set()

        def find(address: str) -> Sequence[BulkPart]:
            address = urljoin(self._address, address)
            used.add(address)
            return self._bulk_parts.get(address, ())

        for data_set in self._data_sets:
            try:
                document = _DOCUMENT.decode(data_set.json)
            except (msgspec.DecodeError, RecursionError):
                self._report.fail(STORE_CANNOT_UNDERSTAND, "The metadata is not DICOM JSON.")
                continue
            try:
                file = make_file(
                    document, data_set.transfer_syntax, find, self._read_part, self._convert
                )
                pieces = await trio.to_thread.run_sync(tuple, file)
            except Refused as fault:
                self._report.fail(STORE_CANNOT_UNDERSTAND, fault.what, *uids_of(document))
                continue
            await self._write(pieces)
            await self._batch.end_file(partial(self._report.add, uids_of(document)))
        for _ in self._bulk_parts.keys() - used:
            self._report.fail(
                STORE_CANNOT_UNDERSTAND, "No BulkDataURI is the Content-Location of a part."
            )

    def _read_part(self, part: BulkPart, offset: int, count: int) -> bytes:
        count = max(min(count, part.length - offset), 0)
        return self._bulk.read_in_thread(part.start + offset, count)

    def _convert(self, file: bytes) -> bytes:
        """Decode a picture. Runs in a worker thread."""
        if not self._node.renderable:
            raise Refused(
                Reason.MALFORMED,
                "PNG and progressive JPEG need `pip install 'meshpacs[pixel]'` at this node. "
                "Baseline JPEG does not.",
            )
        job = Photo(compressed=False, keep_grey=True)
        try:
            return trio.from_thread.run(self._node.transcoder.photo, file, job)
        except MeshError as fault:
            raise Refused(Reason.MALFORMED, fault.what) from fault

    async def _write(self, pieces: Sequence[bytes | memoryview | BulkPart]) -> None:
        for piece in pieces:
            if not isinstance(piece, BulkPart):
                await self._batch.write(piece)
                continue
            for offset in range(0, piece.length, MIB):
                count = min(MIB, piece.length - offset)
                await self._batch.write(await self._bulk.read(piece.start + offset, count))

    async def discard(self) -> None:
        """Remove the temporary file."""
        await self._bulk.close()


_DOCUMENTS = list[msgspec.Raw]

_DOCUMENT = msgspec.json.Decoder(dict[str, dict[str, Any]])


def _too_many(what: str) -> LocalFault:
    return LocalFault(
        f"The request has more than {what}. Nothing is stored.",
        "Send fewer instances in one request.",
    )
