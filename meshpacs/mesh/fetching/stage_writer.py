"""Verifies the leaves that a fetch receives, and writes them into its stages.

`add` puts a leaf into a queue. Worker threads verify and write leaves in batches, and another
thread makes complete instances durable, several at once. The bytes that wait here are limited: if
there are too many, the links are not read, and then the holders wait too.

An interrupted fetch repeats at most 60 MiB, plus 8 MiB for each holder.
"""

from collections import deque
from collections.abc import Callable, Collection
from functools import partial
from itertools import groupby

import trio

from meshpacs.archive.writers.instance_writer import Buffer
from meshpacs.archive.writers.staging import WRITERS, ReceivedLeaf, Stage, WrongLeaf
from meshpacs.common.errors import Refused
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.structs import Component

WAITING_BYTES = 16 * 1024 * 1024
"""Maximum bytes received but not written: a batch for each of three threads, and the next one.

More would need new memory for each leaf, which takes longer than reusing it.
"""

BEGIN_THREADS = 4
"""Number of threads that search the stage for leaves of an earlier fetch."""

BATCH_LEAVES = 16
BATCH_BYTES = 4 * 1024 * 1024
"""Maximum bytes of leaves that a thread verifies and writes in one batch.

Starting a thread takes 0.1 ms and hashing 4 MiB 2 ms (measured).
"""

COMMIT_INSTANCES = 64
COMMIT_BYTES = 16 * 1024 * 1024
"""Maximum bytes of complete instances that one commit makes durable. A crash can lose this much."""

BATCH_WAIT_S = 0.05
"""Seconds that a received leaf waits for more to fill its batch. At 80 MB/s that is enough."""

CLOSE_S = 3.0
"""Seconds that closing files may take when a fetch is stopped. The whole node stops within 5."""


class StageWriter(Component):
    """Writes the leaves that one fetch receives into its stages.

    `_on_leaf` gets each leaf and its error, and returns whether the instance is complete.
    `_on_instance` gets each instance that is durable or was refused. `_expecting` returns whether
    more leaves are requested.
    """

    _stages: Collection[Stage]
    _stage_of: Callable[[InstanceEntry], Stage]
    _nursery: trio.Nursery
    _on_leaf: Callable[[NodeId, ReceivedLeaf, Refused | WrongLeaf | None], bool]
    _on_instance: Callable[[InstanceEntry, NodeId, Refused | None], None]
    _name_of: Callable[[NodeId], str]
    _expecting: Callable[[], bool]

    def __post_init__(self) -> None:
        self._begin_limiter = trio.CapacityLimiter(BEGIN_THREADS)
        self._limiter = trio.CapacityLimiter(WRITERS + 1)
        """Limits the threads that write, and the one that commits."""
        self._bytes = 0
        """Bytes received but not written."""
        self._freed = trio.Event()
        self._queue: deque[tuple[NodeId, ReceivedLeaf]] = deque()
        self._queue_bytes = 0
        self._batch_ready = trio.Event()
        self._workers = 0
        self._closed = False
        self._refused: dict[Digest, Refused] = {}
        """Refusals by root. The thread that completes an instance may return before others."""
        self._complete: list[tuple[InstanceEntry, NodeId]] = []
        """Instances that are written but not durable."""
        self._complete_bytes = 0
        self._committed = trio.Event()
        """Set while no commit is running."""
        self._committed.set()

    @property
    def idle(self) -> bool:
        """Whether everything received is durable or was refused."""
        return self._committed.is_set() and not (self._bytes or self._complete)

    async def reserve(self, size: int) -> None:
        """Wait until `size` more bytes are within the limit, and count them."""
        while self._bytes and self._bytes + size > WAITING_BYTES:
            await self._freed.wait()
        self._bytes += size

    def release(self, size: int) -> None:
        """Give back bytes from `reserve`, because they are written or no longer needed."""
        self._bytes -= size
        self._freed.set()
        self._freed = trio.Event()

    async def begin(self, entry: InstanceEntry, leaves: bytes, holder: NodeId) -> int:
        """Start or resume an instance of several leaves; see `Stage.begin`."""
        begin = partial(self._stage_of(entry).begin, entry, leaves, self._name_of(holder))
        return await trio.to_thread.run_sync(begin, limiter=self._begin_limiter)

    def add(self, entry: InstanceEntry, index: int, holder: NodeId, data: Buffer) -> None:
        """Queue a leaf to be verified and written. Call `reserve` first."""
        self._queue.append((holder, ReceivedLeaf(entry, data, self._name_of(holder), index)))
        self._queue_bytes += len(data)
        if self._is_batch_ready():
            self._batch_ready.set()
        if not self._workers or (self._workers < WRITERS and self._is_batch_ready()):
            self._workers += 1
            self._nursery.start_soon(self._work)

    def _is_batch_ready(self) -> bool:
        """Whether to write the queue without waiting for more leaves."""
        full = len(self._queue) >= BATCH_LEAVES or self._queue_bytes >= BATCH_BYTES
        return full or not self._expecting()

    async def _work(self) -> None:
        """Write batches until the queue is empty.

        Up to `WRITERS` tasks do this. The last one stays until all complete instances are durable.
        """
        while self._queue or (self._complete and self._workers == 1):
            with trio.move_on_after(BATCH_WAIT_S) as wait:
                while not self._is_batch_ready():
                    if self._batch_ready.is_set():
                        self._batch_ready = trio.Event()
                    await self._batch_ready.wait()
            if self._queue:
                await self._write_batch()
            full = len(self._complete) >= COMMIT_INSTANCES or self._complete_bytes >= COMMIT_BYTES
            if wait.cancelled_caught or full or not (self._queue or self._expecting()):
                await self._start_commit()
        self._workers -= 1

    async def _write_batch(self) -> None:
        batch: list[tuple[NodeId, ReceivedLeaf]] = []
        size = 0
        while self._queue and len(batch) < BATCH_LEAVES and size < BATCH_BYTES:
            batch.append(self._queue.popleft())
            size += len(batch[-1][1].data)
        self._queue_bytes -= size
        faults = await trio.to_thread.run_sync(
            self._write, [leaf for _, leaf in batch], limiter=self._limiter
        )
        for (holder, leaf), fault in zip(batch, faults, strict=True):
            if isinstance(fault, Refused):
                self._refused[leaf.entry.root] = fault
            if not self._on_leaf(holder, leaf, fault):
                continue
            if refused := self._refused.pop(leaf.entry.root, None):
                self._on_instance(leaf.entry, holder, refused)
            else:
                self._complete.append((leaf.entry, holder))
                self._complete_bytes += leaf.entry.size_bytes
        self.release(size)

    def _write(self, leaves: list[ReceivedLeaf]) -> list[Refused | WrongLeaf | None]:
        faults: list[Refused | WrongLeaf | None] = []
        for stage, group in groupby(leaves, lambda leaf: self._stage_of(leaf.entry)):
            try:
                faults += stage.write(tuple(group))
            finally:
                if self._closed:  # this thread had not begun to write then
                    stage.close()
        return faults

    async def _start_commit(self) -> None:
        """Make complete instances durable while others are written. One commit runs at a time."""
        while not self._committed.is_set():
            await self._committed.wait()
        if self._complete:
            self._committed = trio.Event()
            self._nursery.start_soon(self._commit, self._complete)
            self._complete = []
            self._complete_bytes = 0

    async def _commit(self, complete: list[tuple[InstanceEntry, NodeId]]) -> None:
        for stage in self._stages:
            await trio.to_thread.run_sync(stage.commit, limiter=self._limiter)
        self._committed.set()
        for entry, holder in complete:
            self._on_instance(entry, holder, None)

    async def aclose(self) -> None:
        """Close all files. Incomplete instances of several leaves stay for the next fetch.

        First cancel the writing tasks. This waits at most `CLOSE_S` for a disk that hangs.
        """

        def close() -> None:
            for stage in self._stages:
                stage.close()

        self._closed = True
        with trio.move_on_after(CLOSE_S, shield=True):
            await trio.to_thread.run_sync(close, abandon_on_cancel=True)
