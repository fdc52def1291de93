"""Receives a request's body in pieces, or into a temporary file, so that memory stays small."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from math import inf

import trio
from starlette.requests import ClientDisconnect, Request

from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.dicom.connection import SILENCE_S
from meshpacs.node.incoming.receiver import DISCARD_S, TemporaryFile
from meshpacs.node.service import NodeService


async def body_pieces(request: Request) -> AsyncGenerator[bytes]:
    """The request's body.

    Raises:
        LocalFault: it is incomplete.
    """
    stream = request.stream()
    try:
        while True:
            with trio.fail_after(SILENCE_S):
                piece = await anext(stream, None)
            if piece is None:
                return
            yield piece
    except (ClientDisconnect, trio.TooSlowError) as error:
        raise LocalFault("The file is incomplete.", "Upload it again.") from error
    finally:
        with trio.move_on_after(DISCARD_S, shield=True):
            await stream.aclose()


@asynccontextmanager
async def uploaded_file(
    node: NodeService,
    request: Request,
    limit: float = inf,
    too_large: Callable[[], MeshError] | None = None,
) -> AsyncIterator[TemporaryFile]:
    """The request's body, in a file that is removed afterwards.

    Raises:
        MeshError: it is empty or incomplete, or the disk is full or failing. `too_large` makes the
            error for more than `limit` bytes, which is raised as soon as the size is known.
    """
    length = request.headers.get("content-length", "")
    if too_large and length.isdecimal() and int(length) > limit:
        raise too_large()
    file = node.temporary_file()
    fault = None
    try:
        async with aclosing(body_pieces(request)) as pieces:
            async for piece in pieces:
                if too_large and file.size + len(piece) > limit:
                    raise too_large()
                try:
                    if fault is None:
                        await file.write(piece)
                except MeshError as error:
                    fault = error  # clients read no response before they have sent everything
        if fault or not file.size:
            raise fault or LocalFault("The file is empty.", "Choose another one.")
        await file.flush()
        yield file
    finally:
        with trio.move_on_after(DISCARD_S, shield=True):
            await file.close()
