"""Compresses images for a browser on a slow connection (RFC 9110 8.4).

Most clients send `Accept-Encoding` even in a fast network, where compressing would slow them down,
and a server behind a proxy cannot measure bandwidth. So the client has to ask: `Prefer: compressed`
(RFC 7240). The same request gets the same bytes, so that the viewer of a link can resume a
response.
"""

import re
import sys
import zlib
from collections.abc import Callable
from functools import partial

import trio
from starlette.datastructures import Headers, MutableHeaders
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from meshpacs.common.addresses import is_loopback

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

SAMPLE_BYTES = 16 * 1024
"""Size of the sample, from the middle of the first piece, that shows whether data compresses."""

WORTH_SHARE = 0.9

Encoder = Callable[[bytes, bool], bytes]
"""Compresses one piece, given the piece and whether it is the last one.

It returns all the bytes that the client needs to decode that piece.
"""


def _zstd() -> Encoder:
    coder = zstd.ZstdCompressor(3)
    return lambda data, last: coder.compress(data, coder.FLUSH_FRAME if last else coder.FLUSH_BLOCK)


def _gzip() -> Encoder:
    coder = zlib.compressobj(1, wbits=31)  # level 6 takes four times as long, and gains 3 %
    return lambda data, last: (
        coder.compress(data) + coder.flush(zlib.Z_FINISH if last else zlib.Z_SYNC_FLUSH)
    )


ENCODERS = {"zstd": _zstd, "gzip": _gzip}
"""The encoders by content coding, the better one first."""


def compressed_on_request(response: ASGIApp) -> ASGIApp:
    """The response, compressed if the client prefers that and the data gets smaller."""
    return partial(_respond, response)


async def _respond(response: ASGIApp, scope: Scope, receive: Receive, send: Send) -> None:
    coding = _requested_coding(scope)
    start: Message | None = None
    encode: Encoder | None = None

    async def send_encoded(message: Message) -> None:
        nonlocal start, encode
        if message["type"] == "http.response.start":
            start = message
            return
        body = message.get("body", b"")
        is_last = not message.get("more_body", False)
        if start is not None and start["status"] == 200 and _is_compressible(body):
            encode = ENCODERS[coding]()
            headers = MutableHeaders(scope=start)
            headers["Content-Encoding"] = coding
            del headers["Content-Length"], headers["Accept-Ranges"]
        if encode is not None:
            message = {**message, "body": await trio.to_thread.run_sync(encode, body, is_last)}
        if start is not None:  # not earlier: browsers measure bandwidth from the headers on
            await send(start)
            start = None
        await send(message)

    if coding:  # a body that is sent by an extension, as from a thread, would bypass the encoder
        scope = {**scope, "extensions": {}}
    await response(scope, receive, send_encoded if coding else send)


def _requested_coding(scope: Scope) -> str:
    """The content coding for this request; empty for none."""
    headers = Headers(scope=scope)
    client = scope.get("client")
    if "compressed" not in re.split(r"[\s,]+", headers.get("prefer", "")):
        return ""
    if "range" in headers or (client and is_loopback(client[0])):
        return ""
    accepted = {
        # A refused coding keeps its ";q=0", so it matches none of ours.
        re.sub(r";q=(1[.0]*|0\.0*[1-9]\d*)$", "", coding)
        for coding in headers.get("accept-encoding", "").lower().replace(" ", "").split(",")
    }
    return next((coding for coding in ENCODERS if coding in accepted), "")


def _is_compressible(body: bytes) -> bool:
    at = max(len(body) - SAMPLE_BYTES, 0) // 2
    sample = body[at : at + SAMPLE_BYTES]
    return len(zstd.compress(sample, 1)) < WORTH_SHARE * len(sample)
