"""Packs files as a zip or tar file while they are read, without seeking."""

import tarfile
import zipfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import datetime

from meshpacs.node.incoming.tar_import import ZipOutput

EARLIEST = (1980, 1, 1, 0, 0, 0)
"""The earliest time that a zip file can store. A wrong clock may give an earlier one."""

Write = Callable[[bytes | memoryview], Awaitable[None]]

NewFile = Callable[[str, int], AbstractAsyncContextManager[Write]]
"""Adds a file with this name and size, whose bytes are written in the context."""


@asynccontextmanager
async def zip_stream(send: Write, made: datetime) -> AsyncIterator[NewFile]:
    """Send a zip file without compression.

    After an error it is left unfinished, and cannot be opened.
    """
    output = ZipOutput()

    @asynccontextmanager
    async def new_file(name: str, size: int) -> AsyncIterator[Write]:
        info = zipfile.ZipInfo(name, max(made.timetuple()[:6], EARLIEST))
        info.file_size = size
        info.external_attr = 0o644 << 16
        with packed.open(info, "w") as member:

            async def write(data: bytes | memoryview) -> None:
                member.write(data)
                await send(output.take())

            yield write

    with zipfile.ZipFile(output, "w") as packed:
        yield new_file
    await send(output.take())


@asynccontextmanager
async def tar_stream(send: Write) -> AsyncIterator[NewFile]:
    """Send a tar file, which its receiver can unpack while it arrives."""

    @asynccontextmanager
    async def new_file(name: str, size: int) -> AsyncIterator[Write]:
        member = tarfile.TarInfo(name)
        member.size = size
        await send(member.tobuf(tarfile.GNU_FORMAT))
        yield send
        await send(bytes(-size % tarfile.BLOCKSIZE))

    yield new_file
    await send(bytes(2 * tarfile.BLOCKSIZE))


async def add_file(new_file: NewFile, name: str, data: bytes | memoryview) -> None:
    """Add a file that is in memory."""
    async with new_file(name, len(data)) as write:
        await write(data)
