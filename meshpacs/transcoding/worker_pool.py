"""Converts instances to the transfer syntax that a receiver needs, or renders them as pictures.

`Transcoder` converts uncompressed instances in threads. It passes compressed ones, and all
instances that are rendered, to `DecoderPool`, a pool of separate processes (see `worker.py`). A
process starts when there is work, stays for more, and is killed when it takes too long, uses too
much memory, or nobody waits for its result.

Whole images are decoded in memory. A temporary file would use up the disk's reserve, and sending
while decoding could not report in time that the end is undecodable.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

import msgspec
import trio
from cachetools import FIFOCache

from meshpacs.common import limits
from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import (
    DECODER_IDLE_S,
    MAX_CONVERSIONS,
    MAX_CONVERTED_BYTES,
    UNCOUNTED_CONVERSION_BYTES,
)
from meshpacs.dataset import uids
from meshpacs.dataset.byte_stream import Read
from meshpacs.dataset.uids import syntax_keyword
from meshpacs.transcoding.frames import FrameIndex
from meshpacs.transcoding.jobs import LENGTH, Decoding, FrameDecoding, Photo, Rendering
from meshpacs.transcoding.transfer_syntax import can_render, convert, installed
from meshpacs.transcoding.worker import ANSWER, job_header

COMMAND = (sys.executable, "-P", "-m", "meshpacs.transcoding.worker")
"""The command that starts a decoder process.

`-P` keeps Python from importing modules of the current folder, which may be on a medium of unknown
origin.
"""

SMALL_ANSWER_BYTES = 64 * 1024
"""Bytes that are read before the size of an answer is known."""

RECEIVE_BYTES = 1024 * 1024

FAILED_KEPT = 10_000
"""Maximum undecodable instances that are remembered."""

T = TypeVar("T")

EXIT_TIMEOUT_S = 1.0
"""Time for the system to remove a process that was killed or is ending."""

ENDING_S = 15
"""The last seconds of a process's idle time. It gets no job then, as it is about to end."""

ONE_THREAD = {"OPENBLAS_NUM_THREADS": "1", "OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}
"""Environment variables that keep each decoder to one processor.

No memory is then spent on further threads.
"""

HUGE_PAGES = {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}
"""Makes glibc ask for huge pages, which saves a mammogram thousands of page faults."""


class AheadMemory:
    """Counts the bytes of data sets that are decoded before their turn."""

    def __init__(self) -> None:
        self.free_bytes = limits.DECODED_AHEAD_BYTES

    def take(self, size_bytes: int) -> bool:
        """Reserve these bytes if they are free. Nobody waits for them."""
        if size_bytes > self.free_bytes:
            return False
        self.free_bytes -= size_bytes
        return True


class Transcoder:
    """Converts instances to other transfer syntaxes, for one node."""

    def __init__(self, decoders: "DecoderPool") -> None:
        """`decoders` convert instances with compressed pixels."""
        self._decoders = decoders
        self._conversions = trio.CapacityLimiter(MAX_CONVERSIONS)
        self.ahead_memory = AheadMemory()
        self._renderings = trio.CapacityLimiter(limits.MAX_DECODERS)
        # A thread may outlive its conversion, so threads have a limit of their own.
        self._threads = trio.CapacityLimiter(MAX_CONVERSIONS)
        self._failed: FIFOCache[Digest, None] = FIFOCache(FAILED_KEPT)
        """The most recent contents whose pixels could not be decoded."""
        self._indexes = Cache[FrameIndex](
            limits.FRAME_INDEXES_BYTES, limits.FRAME_INDEX_KEPT_S, unchanging
        )

    def frame_index(self, entry: InstanceEntry, read: Read) -> FrameIndex:
        """Find the frames of an instance that is not deflated. Call it in a thread.

        The result is cached, because viewers request frames one by one, and without an offset table
        the whole instance must be read to find one.

        Raises:
            Refused: it has no pixels, or is malformed.
        """
        if (index := self.known_frame_index(entry)) is None:
            index = FrameIndex(read, entry.size_bytes, entry.transfer_syntax)
            if index.memory_bytes <= limits.FRAME_INDEXES_BYTES:
                self._indexes.add(_index_key(entry), index, index.memory_bytes)
        return index

    def known_frame_index(self, entry: InstanceEntry) -> FrameIndex | None:
        """The cached result of `frame_index`, which needs no thread."""
        return self._indexes.get(_index_key(entry))

    def has_failed(self, entry: InstanceEntry) -> bool:
        """Whether the pixels of this instance could not be decoded before."""
        return entry.root in self._failed

    @property
    def decodable(self) -> frozenset[str]:
        """Compressed transfer syntaxes that can be decoded on this host."""
        return self._decoders.decodable

    @property
    def renderable(self) -> frozenset[str]:
        """Transfer syntaxes of images that can be rendered on this host."""
        return self._decoders.renderable

    async def rendered(
        self, rendering: Rendering, data: Sequence[bytes] | Callable[[], Sequence[bytes]]
    ) -> list[memoryview]:
        """Render frames. Returns a picture for each, or one GIF.

        `data` is a data set with only these frames, in pieces, or a function that returns one and
        is called in a thread.

        Raises:
            MeshError: they cannot be read or rendered.
        """
        # A conversion may wait for this: the data set of a deflated instance counts as one.
        async with self._renderings:
            pieces = await self._in_thread(data) if callable(data) else data
            result = memoryview(await self._decoders.run(rendering, pieces))
        pictures: list[memoryview] = []
        while len(result) > LENGTH.size:
            (size,) = LENGTH.unpack_from(result)
            pictures.append(result[LENGTH.size :][:size])
            result = result[LENGTH.size + size :]
        return pictures

    async def frame(self, source: str, data: bytes) -> bytes:
        """Decode the only frame of a data set; see `decode_frame`.

        Raises:
            MeshError: it cannot be decoded.
        """
        return bytes(await self._decoders.run(FrameDecoding(source), [data]))

    async def photo(self, file: bytes, job: Photo) -> bytes:
        """Convert a JPEG or PNG file.

        Raises:
            MeshError: it cannot be read, or this node cannot read any.
        """
        if not self.renderable:
            raise LocalFault(
                "This node cannot read photos.", "`pip install 'meshpacs[pixel]'` enables that."
            )
        return bytes(await self._decoders.run(job, [file]))

    @asynccontextmanager
    async def converted(
        self, entry: InstanceEntry, target: str, read: Callable[[], bytes]
    ) -> AsyncIterator[bytes | bytearray]:
        """Give an instance's data set in the transfer syntax `target`.

        `read` is called in a thread and returns the stored data set. A large result counts as a
        running conversion until the context ends, so that slow receivers cannot fill the memory.

        Raises (on entering):
            MeshError: the data set cannot be read or converted.
        """
        source = entry.transfer_syntax
        if entry.size_bytes > MAX_CONVERTED_BYTES:
            raise Unavailable(
                f"It has {entry.size_bytes} bytes; of more than {MAX_CONVERTED_BYTES} neither the "
                f"transfer syntax, {syntax_keyword(source)}, nor the description is changed."
            )
        conversion = object()
        await self._conversions.acquire_on_behalf_of(conversion)
        counted = True
        try:
            data: bytes | bytearray
            if source in self.decodable and target != source:
                stored = await self._in_thread(read)
                try:
                    data = await self._decoders.decode(stored, source, target)
                except MeshError:
                    self._failed[entry.root] = None
                    raise
                del stored
            else:
                data = await self._in_thread(lambda: convert(read(), source, target))
            if len(data) <= UNCOUNTED_CONVERSION_BYTES:
                self._conversions.release_on_behalf_of(conversion)
                counted = False
            yield data
        finally:
            if counted:
                self._conversions.release_on_behalf_of(conversion)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, limiter=self._threads, abandon_on_cancel=True)


def _index_key(entry: InstanceEntry) -> bytes:
    return entry.root + entry.transfer_syntax.encode()


class DecoderPool:
    """A pool of processes that decode and render images, each one instance at a time."""

    def __init__(
        self,
        command: Sequence[str] | None = None,
        timeout_s: float | None = None,
        *,
        idle_s: float = DECODER_IDLE_S,
    ) -> None:
        """Starts no process yet; `close` ends those that were started.

        `idle_s` is the time after which the command ends by itself.
        """
        self._reuse_s = idle_s - ENDING_S
        self._command = command or COMMAND
        self._timeout_s = timeout_s or limits.DECODE_TIMEOUT_S
        self._processes = trio.CapacityLimiter(limits.MAX_DECODERS)
        self._idle: dict[trio.Process, float] = {}
        """The processes without a job, each with the time since when, by trio's clock."""
        self._closed = False
        self.decodable = uids.DECODABLE_SYNTAXES if installed() else frozenset[str]()
        """Compressed transfer syntaxes that can be decoded on this host."""
        self.renderable = (
            self.decodable.union(uids.UNCOMPRESSED_SYNTAXES) if can_render() else frozenset[str]()
        )
        """Transfer syntaxes of images that can be rendered on this host."""

    async def close(self) -> None:
        """End idle processes now, and others after their jobs. Call it in a shielded scope."""
        self._closed = True
        while self._idle:
            await _end(self._idle.popitem()[0])

    async def decode(self, data: bytes, source: str, target: str) -> bytearray:
        """Convert a data set with compressed pixels to a transfer syntax without compression.

        Raises:
            LocalFault: the data set cannot be decoded.
            Unavailable: the process took too long or ended.
        """
        return await self.run(Decoding(source, target), [data])

    async def run(self, job: msgspec.Struct, data: Sequence[bytes]) -> bytearray:
        """Have a process do a job.

        Raises:
            LocalFault: the job failed.
            Unavailable: the process took too long or ended.
        """
        async with self._processes:
            process = await self._idle_or_new_process()
            answer: tuple[bool, bytearray] | None = None
            timeout = trio.move_on_after(self._timeout_s)
            try:
                with timeout:
                    answer = await _request(process, job, data)
            except (trio.BrokenResourceError, EOFError):
                # The process is ending. Its pipes close a moment before its exit code is known.
                with trio.move_on_after(EXIT_TIMEOUT_S):
                    await process.wait()
            finally:
                if answer is None or self._closed:
                    with trio.move_on_after(EXIT_TIMEOUT_S, shield=True):
                        await _end(process)
                else:
                    self._idle[process] = trio.current_time()
        name = "The photo" if isinstance(job, Photo) else "The image"
        name = syntax_keyword(job.source) if hasattr(job, "source") else name
        if answer is None and timeout.cancelled_caught:
            what = f"{name} was not decoded within {self._timeout_s:.0f} s."
            raise Unavailable(f"{what} The process was ended.")
        if answer is None:
            raise Unavailable(f"Decoding {name} ended its process{_exit_text(process.returncode)}.")
        succeeded, result = answer
        if not succeeded:
            raise LocalFault(result.decode(errors="replace"))
        return result

    def for_threads(self) -> Callable[[bytes, str], bytearray | None]:
        """A function for worker threads that decodes to explicit little endian; None on failure."""
        token = trio.lowlevel.current_trio_token()

        def decode(data: bytes, source: str) -> bytearray | None:
            if source not in self.decodable:
                return None
            with suppress(MeshError, trio.Cancelled, RuntimeError):  # or the node has stopped
                return trio.from_thread.run(
                    self.decode, data, source, uids.EXPLICIT_LITTLE, trio_token=token
                )
            return None

        return decode

    def _take_expired(self) -> trio.Process | None:
        """Remove one idle process that has ended or soon will; other tasks use the pool, too."""
        for process, since_s in self._idle.items():
            if process.poll() is not None or trio.current_time() >= since_s + self._reuse_s:
                del self._idle[process]
                return process
        return None

    async def _idle_or_new_process(self) -> trio.Process:
        while process := self._take_expired():
            with trio.move_on_after(EXIT_TIMEOUT_S, shield=True):
                await _end(process)
        if self._idle:
            return self._idle.popitem()[0]
        try:
            process = await trio.lowlevel.open_process(
                self._command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.DEVNULL,
                env={**os.environ, **ONE_THREAD, **HUGE_PAGES},
            )
        except OSError as error:
            what = f"No process to decode it could be started: {error.strerror}."
            raise Unavailable(what) from error
        _widen_pipes(process)
        return process


def _widen_pipes(process: trio.Process) -> None:
    """Enlarge the pipes, where allowed, so that a CT slice passes in one piece instead of eight."""
    with suppress(ImportError, AttributeError, OSError):
        import fcntl

        for pipe in (process.stdin, process.stdout):
            assert isinstance(pipe, trio.lowlevel.FdStream)
            fcntl.fcntl(pipe.fileno(), fcntl.F_SETPIPE_SZ, RECEIVE_BYTES)


async def _request(
    process: trio.Process, job: msgspec.Struct, data: Sequence[bytes]
) -> tuple[bool, bytearray]:
    """Send a job to a process and receive its answer, which is not trusted."""
    assert process.stdin is not None
    assert process.stdout is not None
    size = sum(map(len, data))
    pieces = job_header(job, size), *data
    # Each write wakes the process, which costs more than copying a small image.
    for piece in (b"".join(pieces),) if size < RECEIVE_BYTES else pieces:
        await process.stdin.send_all(piece)
    answer = bytearray()
    await _receive(process.stdout, answer, ANSWER.size)
    succeeded, size = ANSWER.unpack_from(answer)
    del answer[: ANSWER.size]
    if size > (limits.MAX_DECODED_BYTES if succeeded else limits.MAX_DECODER_ERROR_BYTES):
        raise EOFError
    await _receive(process.stdout, answer, size)
    if len(answer) > size:  # the rest would be taken for the next job's answer
        raise EOFError
    return succeeded, answer


async def _receive(stream: trio.abc.ReceiveStream, data: bytearray, size: int) -> None:
    """Receive until `data` has at least `size` bytes.

    A small picture arrives together with its header.
    """
    while len(data) < size:
        wanted = max(size - len(data), SMALL_ANSWER_BYTES)
        if not (piece := await stream.receive_some(min(wanted, RECEIVE_BYTES))):
            raise EOFError
        data += piece


def _exit_text(code: int | None) -> str:
    """How a process ended, in brackets; empty if that is not known."""
    if code is None:
        return ""
    return f" (signal {-code})" if code < 0 else f" (exit code {code})"


async def _end(process: trio.Process) -> None:
    """Kill a process if it still runs, and free its resources."""
    with contextlib.suppress(ProcessLookupError):
        process.kill()
    await process.wait()
    for stream in (process.stdin, process.stdout):
        if stream is not None:
            await stream.aclose()
