"""Sends whole instances as one response of WADO-RS, converted if necessary (PS3.18 10.4)."""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from itertools import chain
from math import inf

import trio
from starlette.requests import Request

from meshpacs.common.errors import MeshError, Unavailable, ungrouped
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.logger import log
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.node.outgoing.data_set import Piece, data_set_of, piece_size
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.http.responses import instance_path, root_address, warning_header
from meshpacs.web.dicomweb.operations import DICOM
from meshpacs.web.dicomweb.wado.instance_lookup import Reply, missing_instances
from meshpacs.web.http_connection import ThreadBody

BATCH_PIECES = 512
"""Heads and chunks that are found with one query, and handed to a thread together."""

BATCH_BYTES = 4 * LEAF_BYTES
"""Bytes of converted or corrected instances that may wait in memory."""

BATCH_S = 0.02
"""Time after a batch in which further conversions join the next one, to save thread switches."""


class InstanceSender:
    """Sends instances as the parts of a multipart response, or one instance as the whole body.

    The event loop lists the data to send, and one thread at a time reads, verifies and sends it.
    """

    def __init__(
        self,
        source: InstanceStream,
        request: Request,
        reply: Reply,
        *,
        multipart: bool,
        left_out: int,
        warning: str,
        stored_if_damaged: bool,
    ) -> None:
        """Prepare a response from which `left_out` instances are missing, as they cannot be sent.

        `warning` says which other instances may be missing. With `stored_if_damaged`, instances
        that cannot be converted are sent as they are stored.
        """
        self._source = source
        self._root = root_address(request)
        self._study = request.path_params["study"]
        self._reply = reply
        self._writer = MultipartWriter(DICOM) if multipart else None
        self._left_out = left_out
        self._warning = warning
        self._stored_if_damaged = stored_if_damaged
        self._headers: dict[str, str] = {}
        """Headers of the response; known once the first instance is in the batch."""
        self._batch: list[Piece] = []
        self._batch_bytes = 0
        self._next_batch_s = -inf
        self._failed = 0
        """Instances that could not be converted after the response had begun."""

    async def run(self, chosen: Mapping[InstanceEntry, str]) -> None:
        """Send these instances, each in its transfer syntax.

        Raises:
            MeshError: one cannot be sent.
        """
        with ungrouped():
            async with trio.open_nursery() as nursery:
                if any(syntax != entry.transfer_syntax for entry, syntax in chosen.items()):
                    nursery.start_soon(self._source.read_ahead)
                await self._send_all(chosen)
                nursery.cancel_scope.cancel()
        if self._failed or not self._reply.started:
            raise Unavailable(
                f"Instances that could not be converted: {self._failed or self._left_out}.",
                "Accept transfer-syntax=*.",
            )
        await self._reply.end(self._writer.end() if self._writer else b"")

    async def _start(self) -> None:
        warnings = [self._warning]
        if self._left_out:
            warnings.append(
                "Instances left out, because they cannot be sent in an accepted transfer syntax: "
                f"{self._left_out}."
            )
        self._headers |= warning_header(*warnings)
        await self._reply.start(self._headers, 206 if self._left_out else 200)  # PS3.18 8.5

    async def _send_all(self, chosen: Mapping[InstanceEntry, str]) -> None:
        missing = dict(chosen)
        if self._writer is not None:
            self._headers["Content-Type"] = self._writer.content_type
            as_stored = all(syntax == entry.transfer_syntax for entry, syntax in chosen.items())
            if as_stored and not await self._source.is_corrected():
                self._headers["Content-Length"] = str(self._whole_size(chosen))
        async for entry in self._source:
            syntax = missing.pop(entry, None)
            if syntax == entry.transfer_syntax and not await self._source.is_corrected():
                await self._append(entry, syntax, *data_set_of(entry))
            elif syntax is not None:
                await self._add(entry, syntax)
            if not self._source.is_next_ready:
                await self._flush()
        if missing:
            raise missing_instances(len(missing))
        await self._flush()

    async def _add(self, entry: InstanceEntry, syntax: str) -> None:
        """Add an instance to the batch.

        If it cannot be converted, it is sent as stored where that is allowed. Otherwise it counts
        as missing from a multipart response, or the request fails.
        """
        is_converted = syntax != entry.transfer_syntax
        if is_converted and trio.current_time() >= self._next_batch_s:  # it may take long
            await self._flush()
        async with AsyncExitStack() as stack:
            try:
                size, pieces = await stack.enter_async_context(self._source.data_set(entry, syntax))
            except MeshError as fault:
                log.warning("instance_not_converted", sop=entry.sop_uid, cause=fault.what)
                send_stored = is_converted and self._stored_if_damaged
                if self._writer is None and not send_stored:
                    raise
                if send_stored:
                    await self._add(entry, entry.transfer_syntax)
                elif self._reply.started:
                    self._failed += 1
                else:
                    self._left_out += 1
                return
            await self._append(entry, syntax, size, pieces)
            if size > BATCH_BYTES:  # a conversion's memory counts only until the context ends
                await self._flush()

    async def _append(
        self, entry: InstanceEntry, syntax: str, size: int, pieces: Sequence[Piece]
    ) -> None:
        self._batch.append(memoryview(self._head(entry, syntax, size)))
        for piece in pieces:
            self._batch.append(piece)
            if isinstance(piece, memoryview):
                self._batch_bytes += len(piece)
            if self._batch_bytes >= BATCH_BYTES or len(self._batch) >= BATCH_PIECES:
                await self._flush()

    async def _flush(self) -> None:
        """Read and send the batch."""
        if not self._batch:
            return
        batch = self._batch
        self._batch = []
        self._batch_bytes = 0
        self._next_batch_s = trio.current_time() + BATCH_S
        size = sum(map(piece_size, batch))
        blocks = self._source.blocks(batch)
        if not self._reply.started:
            # Read first, so that an error can still become the HTTP status.
            first = await self._source.in_thread(blocks.__next__)
            await self._start()
            if len(first) == size:
                await self._reply.write(bytes(first))
                return
            blocks = chain([first], blocks)  # a slow client would keep a copy in memory
        await self._reply.stream(ThreadBody(size, blocks, self._source.in_thread))

    # ------------------------------------------------------------ what is between the data sets

    def _head(self, entry: InstanceEntry, syntax: str, size: int) -> bytes:
        """The bytes before a data set of this size: headers, preamble, file meta information."""
        meta = make_file_meta(entry.sop_class, entry.sop_uid, syntax)
        headers = self._part_headers(entry, syntax, len(meta) + size)
        if self._writer is None:
            self._headers |= headers
            return meta
        return self._writer.part_head(headers) + meta

    def _part_headers(self, entry: InstanceEntry, syntax: str, size: int) -> dict[str, str]:
        path = instance_path(self._study, entry.series_uid, entry.sop_uid)
        return {
            "Content-Type": f"{DICOM}; transfer-syntax={syntax}",
            "Content-Length": str(size),
            "Content-Location": self._root + path,
        }

    def _whole_size(self, chosen: Mapping[InstanceEntry, str]) -> int:
        """Size of the whole response, if all instances are sent as they are stored.

        With it, clients know how much data to expect.
        """
        writer = MultipartWriter(DICOM)
        size = len(writer.end())
        meta_sizes: dict[tuple[str, int, str], int] = {}
        for entry, syntax in chosen.items():
            kind = entry.sop_class, len(entry.sop_uid), syntax
            if kind not in meta_sizes:
                meta_sizes[kind] = len(make_file_meta(entry.sop_class, entry.sop_uid, syntax))
            part = meta_sizes[kind] + entry.size_bytes
            size += len(writer.part_head(self._part_headers(entry, syntax, part))) + part
        return size
