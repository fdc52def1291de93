"""Sends the instances of a study as one zip file, while they are still arriving."""

from datetime import UTC, datetime

import trio
from starlette.requests import Request
from starlette.types import ASGIApp

from meshpacs.common.errors import Unavailable
from meshpacs.common.instances import InstanceEntry, exported_name
from meshpacs.features.export.packing import zip_stream
from meshpacs.node.outgoing.instance_stream import InstanceStream
from meshpacs.web.dicomweb.http.responses import warning_header
from meshpacs.web.dicomweb.served import Served
from meshpacs.web.dicomweb.wado.instance_lookup import Reply, missing_instances, retrieval_warning

ZIP = "application/zip"


async def send_zip(
    node: Served,
    request: Request,
    source: InstanceStream,
    entries: tuple[InstanceEntry, ...],
    reply: Reply,
) -> ASGIApp | None:
    """Send all instances as they are stored, each series in a folder of its own.

    Raises:
        MeshError: some cannot be sent. The file has no end then, and no program can open it.
    """
    warning = await retrieval_warning(node, request, source)
    if source.may_lack:  # a browser does not show the header
        raise Unavailable(f"Another clinic may have more of this study. {warning}", "Try again.")
    headers = {"Content-Type": ZIP, "Content-Disposition": "attachment"} | warning_header(warning)
    missing = set(entries)
    series = {
        uid: number for number, uid in enumerate(sorted({entry.series_uid for entry in entries}), 1)
    }

    async def send(data: bytes | memoryview) -> None:
        if not reply.started:
            await reply.start(headers)
        await reply.write(bytes(data))

    now = datetime.now(UTC).astimezone()
    async with zip_stream(send, now) as new_file, trio.open_nursery() as reading:
        reading.start_soon(source.read_ahead)
        async for entry in source:
            if entry not in missing:
                continue
            missing.remove(entry)
            name = f"series-{series[entry.series_uid]:03}/{exported_name(entry).name}"
            async with source.data_set(entry, entry.transfer_syntax) as data_set:
                file = data_set.as_file(entry, entry.transfer_syntax)
                async with new_file(name, file.size) as write:
                    for piece in file.pieces:
                        await write(
                            piece if isinstance(piece, memoryview) else await source.leaf(*piece)
                        )
        if missing:
            raise missing_instances(len(missing))
        reading.cancel_scope.cancel()
    await reply.end()
    return None
