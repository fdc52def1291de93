"""Sends a value or a byte range of it, as browsers request for videos (RFC 9110 14)."""

import re
from collections.abc import Awaitable, Callable, Mapping

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault, Reason, Refused
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset.byte_stream import InflatedWindow, Read
from meshpacs.dataset.uids import DEFLATED_SYNTAXES
from meshpacs.json_xml.json_writer import find_bulk_value
from meshpacs.node.outgoing.gate import OpenStudy
from meshpacs.transcoding.element_writer import in_byte_order
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.http.responses import NO_STORE
from meshpacs.web.dicomweb.wado.instance_lookup import Reply
from meshpacs.web.http_connection import ThreadBody

_RANGE = re.compile(r"bytes\s*=\s*(\d{0,18})\s*-\s*(\d{0,18})", re.IGNORECASE)


class Value(Frozen):
    """Bytes that are read while they are sent."""

    size: int
    read: Callable[[int, int], Awaitable[bytes]]
    """`read(start, end)` returns these bytes."""
    body: Callable[[int, int], ThreadBody] | None = None
    """`body(start, end)` lets one thread read and send them, which saves copies and switches."""

    async def send(self, reply: Reply, start: int, end: int) -> None:
        """Send these bytes of the value, without the end of the response."""
        if self.body is not None and start < end:
            await reply.stream(self.body(start, end))
            return
        while start < end:
            until = min(start + LEAF_BYTES, end)
            await reply.write(await self.read(start, until))
            start = until


def memory_value(data: bytes) -> Value:
    """A value that is in memory."""

    async def read(start: int, end: int) -> bytes:
        await trio.lowlevel.checkpoint()
        return data[start:end]

    return Value(len(data), read)


async def stored_value(study: OpenStudy, entry: InstanceEntry, name: str) -> Value:
    """The value whose BulkDataURI ends with `name`, in little endian.

    Raises:
        LocalFault: there is none.
        MeshError: the instance cannot be read.
    """
    read = study.reader(entry)
    size = entry.size_bytes
    syntax = entry.transfer_syntax
    found = await trio.to_thread.run_sync(find_bulk_value, read, size, syntax, name)
    if found is None or await study.is_emptied(entry, int(name[:8], 16)):
        raise LocalFault(
            f"The instance has no bulk data {name}.", "Use a BulkDataURI of the metadata."
        )
    if syntax in DEFLATED_SYNTAXES:
        read = _inflating(read, size)

    def part(start: int, end: int) -> bytes:
        word = 8 if found.big_endian else 1  # the longest word size
        first = start - start % word
        last = min(end + -end % word, found.length)
        data = read(found.start + first, last - first)
        if len(data) < last - first:
            raise Refused(Reason.TRUNCATED, "The data set ends within the value.")
        swapped = in_byte_order(found.big_endian, memoryview(data), ">", "<")
        return bytes(swapped[start - first : end - first]) if found.big_endian else data

    return Value(found.length, lambda start, end: trio.to_thread.run_sync(part, start, end))


def _inflating(read: Read, size: int) -> Read:
    """Reads a deflated data set. Going back means inflating it from its beginning."""
    window = InflatedWindow(read, size)

    def inflated(offset: int, count: int) -> bytes:
        nonlocal window
        if offset < window.at:
            window = InflatedWindow(read, size)
        window.skip(offset - window.at)
        return window.take(count)

    return inflated


class OutsideValue(Exception):
    """The requested part begins after the end of the value."""


def requested_part(request: Request, size: int) -> tuple[int, int] | None:
    """The requested range as (first byte, one past the last byte); None for the whole value.

    A request for several ranges, or with a header that cannot be parsed, also gets the whole value,
    as RFC 9110 14.2 allows.

    Raises:
        OutsideValue: there is no such part.
    """
    found = _RANGE.fullmatch(request.headers.get("range", "").strip())
    if found is None or found[1] == found[2] == "":
        return None
    if not found[1]:  # the last bytes
        start, end = max(size - int(found[2]), 0), size
    else:
        start = int(found[1])
        end = min(int(found[2]) + 1, size) if found[2] else size
        if found[2] and int(found[2]) < start:
            return None
    if start >= size:
        raise OutsideValue
    return start, end


async def send_value(
    request: Request,
    reply: Reply,
    content_type: str,
    value: Value,
    *,
    multipart: bool = False,
    headers: Mapping[str, str] | None = None,
) -> ASGIApp | None:
    """Send a value, or its requested range. Returns a refusal if there is no such range.

    With `multipart` it is the only part, and the range is that of the value, not of the body.
    """
    try:
        part = requested_part(request, value.size)
    except OutsideValue:
        return Response(
            status_code=416, headers={**NO_STORE, "Content-Range": f"bytes */{value.size}"}
        )
    start, end = part or (0, value.size)
    # Read first, so that an error can still become the HTTP status.
    first = await value.read(start, min(start + LEAF_BYTES, end))
    about = {"Content-Type": content_type, "Content-Length": str(end - start)}
    if part:
        about["Content-Range"] = f"bytes {start}-{end - 1}/{value.size}"
    before = after = b""
    if multipart:
        writer = MultipartWriter(content_type.partition(";")[0])
        before = writer.part_head(about)
        after = writer.end()
        about = {"Content-Type": writer.content_type}
    await reply.start({**about, "Accept-Ranges": "bytes", **(headers or {})}, 206 if part else 200)
    await reply.write(before + first)
    await value.send(reply, start + len(first), end)
    await reply.end(after)
    return None
