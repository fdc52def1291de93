"""WADO-RS: sends the value of one element, such as the pixels of an image (PS3.18 10.4.1.1.5)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.dataset.byte_stream import Read, memory_reader
from meshpacs.dataset.uids import EXPLICIT_LITTLE, LITTLE_ENDIAN_SYNTAXES, VIDEOS, syntax_keyword
from meshpacs.dicom.scu.c_store import syntaxes_for
from meshpacs.errors import LocalFault
from meshpacs.instances import InstanceEntry
from meshpacs.json_xml.json_writer import JsonWriter, write_data_set
from meshpacs.node.outgoing.retrieve import RetrievedInstances
from meshpacs.transcoding.transfer_syntax import PIXEL_DATA
from meshpacs.web.dicomweb.http.media_types import accepted_media
from meshpacs.web.dicomweb.http.multipart import MultipartWriter
from meshpacs.web.dicomweb.http.responses import not_acceptable
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.byte_range import Value, send_value
from meshpacs.web.dicomweb.wado.frames import OCTETS, frame_content_type, frame_value
from meshpacs.web.dicomweb.wado.instance_lookup import Reply, Retrieval, missing_instances


async def retrieve_bulk_data(node: Served, request: Request) -> ASGIApp:
    """Answer a request for a value, in little endian and not compressed. A video stays as it is."""
    media = accepted_media(request)
    multipart = any(each.name.startswith("multipart/") for each in media)
    types = {each.parameters.get("type", OCTETS) if multipart else each.name for each in media}
    if not any(each in (OCTETS, "application/*", "*/*") or each[:6] == "video/" for each in types):
        return not_acceptable(f"Accept {OCTETS}.")
    try:
        tag = int(request.path_params["tag"], 16)
    except ValueError as error:
        raise LocalFault(
            "The address does not end with a tag.", "Use a BulkDataURI of the metadata."
        ) from error

    async def answer(
        source: RetrievedInstances, entries: tuple[InstanceEntry, ...], reply: Reply
    ) -> ASGIApp | None:
        entry = await anext(aiter(source), None)
        if entry is None:
            raise missing_instances(len(entries))
        syntax, content_type = entry.transfer_syntax, OCTETS
        if tag == PIXEL_DATA and syntax in VIDEOS:
            content_type = frame_content_type(syntax, decoded=False)
        elif EXPLICIT_LITTLE not in syntaxes_for(entry, node.decodable, None):
            return not_acceptable(
                f"The image is compressed ({syntax_keyword(syntax)}), and this node cannot decode "
                "it. Retrieve the whole instance."
            )
        async with _value(source, entry, tag) as value:
            if not multipart:
                return await send_value(request, reply, content_type, value)
            writer = MultipartWriter(content_type.partition(";")[0])
            await reply.start({"Content-Type": writer.content_type})
            await reply.write(writer.part_head({"Content-Type": content_type}))
            await value.send(reply, 0, value.size)
            await reply.end(writer.end())
        return None

    return Retrieval(node, request, answer)


@asynccontextmanager
async def _value(
    source: RetrievedInstances, entry: InstanceEntry, tag: int
) -> AsyncIterator[Value]:
    """The value of an element. A data set that must be converted is in memory meanwhile.

    Raises:
        LocalFault: the element has no bulk data.
        MeshError: the instance cannot be read or converted.
    """
    if tag == PIXEL_DATA and entry.transfer_syntax in VIDEOS:
        async with source.study.frames(entry) as frames:
            yield await frame_value(frames, 1, decoded=False)
    elif entry.transfer_syntax in LITTLE_ENDIAN_SYNTAXES:
        read = source.study.reader(entry)
        yield await trio.to_thread.run_sync(
            _find_value, read, entry.size_bytes, entry.transfer_syntax, tag
        )
    else:
        async with source.study.converted(entry, EXPLICIT_LITTLE) as data:
            read = memory_reader(data)
            yield await trio.to_thread.run_sync(_find_value, read, len(data), EXPLICIT_LITTLE, tag)


def _find_value(read: Read, size: int, syntax: str, tag: int) -> Value:
    writer = JsonWriter(syntax, "ascii", "")
    write_data_set(writer, read, size)
    if tag not in writer.bulk:
        raise LocalFault(
            f"The instance has no bulk data {tag:08X}.", "Use a BulkDataURI of the metadata."
        )
    start, length = writer.bulk[tag]

    async def read_part(first: int, end: int) -> bytes:
        return await trio.to_thread.run_sync(read, start + first, end - first)

    return Value(length, read_part)
