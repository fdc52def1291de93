"""WADO-RS: the metadata of a study, as DICOM JSON, without any image (PS3.18 10.4).

Besides Pixel Data, a `BulkDataURI` replaces a binary value of over 4 KiB, a lookup table or
waveform of over 256 KiB in a sequence, text or numbers of over 1 MiB, and smaller values in an
instance with very much metadata. A sequence that is malformed or does not fit has one with the VR
UN. Compressed pixels in a sequence come as stored. An instance with about 100,000 elements outside
of sequences, or in a series with over 1 GiB of metadata, is left out.
"""

from collections.abc import Iterator, Mapping
from itertools import islice

import trio
from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.web.dicomweb.http import responses
from meshpacs.web.dicomweb.http.data_sets import (
    ACCEPT_A_MODEL,
    DataSetWriter,
    JsonList,
    data_set_writer,
)
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado import instance_lookup

ADDRESS = b'"BulkDataURI":"'
"""The bytes that precede a bulk data address.

They cannot occur inside a JSON string, where quotation marks are escaped.
"""

MAX_NAMED = 5
"""Maximum left-out instances that a header names. Some proxies refuse headers above 4 KiB."""


async def retrieve_metadata(node: Served, request: Request) -> ASGIApp:
    """Answer a request for the metadata of a study, a series or an instance."""
    writer = data_set_writer(request)
    if writer is None:
        return responses.not_acceptable(ACCEPT_A_MODEL)

    async def answer(reply: instance_lookup.Reply) -> None:
        study, series, instances = instance_lookup.selected_uids(request)
        found = await node.retrievals.find_metadata(
            study, series=series, instances=instances, can_warn=True, for_client=True
        )
        instance_lookup.log_retrieval(request, study, len(found.wanted))
        pieces = _write(
            writer, found.documents(), f"{responses.root_address(request)}/studies/{study}"
        )
        # Read first, so that an error can still become the HTTP status.
        is_quick = found.is_small and isinstance(writer, JsonList)
        piece, is_last = next(pieces) if is_quick else await trio.to_thread.run_sync(next, pieces)
        reasons = found.reasons
        if len(reasons) >= len(found.wanted):
            raise Unavailable(_left_out(reasons), "Try again, or retrieve the whole instance.")
        warnings = [instance_lookup.absence_warning(node, found.report)]
        if reasons:
            warnings.append(_left_out(reasons))
        headers = {"Content-Type": writer.content_type} | responses.warning_header(*warnings)
        status = 206 if reasons else 200
        if is_last:
            await reply.whole(headers, piece, status)
            return
        await reply.start(headers, status)
        while not is_last:
            await reply.write(piece)
            piece, is_last = await trio.to_thread.run_sync(next, pieces)
        await reply.end(piece)

    return instance_lookup.StreamedResponse(answer)


def _left_out(reasons: Mapping[str, str]) -> str:
    named = " ".join(f"{uid}: {why[:200]}" for uid, why in islice(reasons.items(), MAX_NAMED))
    rest = ""
    if len(reasons) > MAX_NAMED:
        rest = " The metadata of each of the others gives its reason."
    return f"Instances left out, because they cannot be read: {len(reasons)}. {named}{rest}"


def _write(
    writer: DataSetWriter, documents: Iterator[bytes], address: str
) -> Iterator[tuple[bytes, bool]]:
    """Write documents with absolute addresses of bulk data.

    Yields large pieces, each with a flag that says whether it is the last.
    """
    whole = ADDRESS + address.encode() + b"/"
    lines: list[bytes] = []
    size = 0
    for document in documents:
        complete = whole.join(document.split(ADDRESS))  # `replace` searches twice
        is_large = len(complete) > LEAF_BYTES
        for piece in writer.pieces(complete) if is_large else (writer.write(complete),):
            lines.append(piece)
            size += len(piece)
            if size > LEAF_BYTES:
                yield b"".join(lines), False
                lines = []
                size = 0
    yield b"".join((*lines, writer.end())), True
