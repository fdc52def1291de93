"""WADO-RS: sends the value of one element, such as the pixels of an image (PS3.18 10.4.1.1.5)."""

import re

from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import InstanceEntry
from meshpacs.dataset.uids import UNCOMPRESSED_SYNTAXES, VIDEOS, syntax_keyword
from meshpacs.node.outgoing.frames import InstanceFrames
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.responses import not_acceptable
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.byte_range import Value, send_value, stored_value
from meshpacs.web.dicomweb.wado.documents import DOCUMENT, DOCUMENT_TYPES, send_document
from meshpacs.web.dicomweb.wado.frames import OCTETS, frame_content_type, frame_value
from meshpacs.web.dicomweb.wado.instance_lookup import Reply, missing_instances, retrieval

PIXELS = "7FE00010"

_NAME = re.compile(r"([0-9A-F]{8}\.[0-9]{1,9}\.)*[0-9A-F]{8}")


async def retrieve_bulk_data(node: Served, request: Request) -> ASGIApp:
    """Answer a request for a value, in little endian and not compressed.

    A video stays as it is, and a document can be requested in its own media type.
    """
    media = accepted_media(request)
    multipart = any(media_type.name.startswith("multipart/") for media_type in media)
    types = [
        media_type.parameters.get("type", OCTETS).lower() if multipart else media_type.name
        for media_type in media
    ]
    as_octets = any(t in (OCTETS, "application/*", "*/*") or t[:6] == "video/" for t in types)
    name = request.path_params["tag"].upper().zfill(8)
    if not _NAME.fullmatch(name):
        raise LocalFault(
            "The address does not end with a tag.", "Use a BulkDataURI of the metadata."
        )
    if not as_octets and name != DOCUMENT:
        return not_acceptable(f"Accept {OCTETS}.")

    async def answer(
        source: InstanceStream, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        entry = await anext(aiter(source), None)
        if entry is None:
            raise missing_instances(len(entries))
        own_type = DOCUMENT_TYPES.get(entry.sop_class) if name == DOCUMENT else None
        if name == DOCUMENT and (not as_octets or types[0] == own_type):
            if own_type is None:
                return not_acceptable(f"Accept {OCTETS}.")
            return await send_document(request, reply, source.study, entry)
        syntax = entry.transfer_syntax
        if name != PIXELS or syntax in UNCOMPRESSED_SYNTAXES:
            value = await stored_value(source.study, entry, name)
            return await send_value(request, reply, OCTETS, value, multipart=multipart)
        if syntax not in VIDEOS and syntax not in node.decodable:
            return not_acceptable(
                f"The image is compressed ({syntax_keyword(syntax)}), and this node cannot decode "
                "it. Retrieve the whole instance."
            )
        async with source.study.frames(entry) as frames:
            if frames.is_video:
                content_type = frame_content_type(syntax, decoded=False)
                value = await frame_value(frames, 1, decoded=False)
            else:
                content_type = OCTETS
                value = await _decoded_pixels(frames)
            return await send_value(request, reply, content_type, value, multipart=multipart)

    return retrieval(node, request, answer)


async def _decoded_pixels(frames: InstanceFrames) -> Value:
    """All frames one after another, with even length. Each is decoded when it is sent."""
    number = 1
    frame = await frames.decoded(await frames.find(1))
    size = len(frame)

    async def read(start: int, end: int) -> bytes:
        nonlocal number, frame
        pieces = []
        for index in range(start // size, min(-(-end // size), frames.count)):
            if index + 1 != number:
                number = index + 1
                frame = await frames.decoded(await frames.find(index + 1))
            pieces.append(frame[max(start - index * size, 0) : end - index * size])
        return b"".join(pieces).ljust(end - start, b"\0")

    return Value(size * frames.count + size * frames.count % 2, read)
