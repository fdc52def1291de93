"""Stores the DICOM files of one HTTP request in groups, each with one commit, as an import does.

Only the response must wait for the disk. So a second task commits the complete files while the next
ones arrive. A group is what has arrived during the last commit: no file waits for a slow sender.
Files are stored in the order in which they came.

A small file waits in memory, and the thread of its group writes it. With a thread switch for each
file, the threads compete for the GIL.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    nullcontext,
)

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.file_import.importer import GROUP_BYTES, GROUP_FILES
from meshpacs.archive.index.writer import StoreResult
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.errors import MeshError
from meshpacs.node.incoming.receiver import BUFFER_BYTES, DISCARD_S, not_stored, stored_view
from meshpacs.node.incoming.views import InstanceNotStored, InstanceStored

FileResult = InstanceStored | InstanceNotStored


class CommitGroup:
    """The finished files that wait for one `commit_together`. For a worker thread."""

    def __init__(self, archive: Archive) -> None:
        self._archive = archive
        self._waiting: dict[InstanceWriter, Callable[[], None]] = {}
        self.results: dict[InstanceWriter, FileResult] = {}

    def add(self, writer: InstanceWriter, on_stored: Callable[[], None] = lambda: None) -> None:
        """Leave a finished file to the next `commit`."""
        self._waiting[writer] = on_stored

    def commit(self) -> None:
        """Store the files that wait."""
        waiting, self._waiting = self._waiting, {}
        results: Sequence[StoreResult | MeshError]
        try:
            results = self._archive.commit_together(list(waiting))
        except MeshError as fault:
            results = [fault] * len(waiting)
        for (writer, on_stored), result in zip(waiting.items(), results, strict=True):
            self.set_result(writer, result)
            if isinstance(result, StoreResult):
                on_stored()

    def set_result(self, writer: InstanceWriter, result: StoreResult | MeshError) -> None:
        self.results[writer] = (
            stored_view(writer, result) if isinstance(result, StoreResult) else not_stored(result)
        )


Commit = Callable[[InstanceWriter, CommitGroup], StoreResult | None]
"""Finishes a file. Returns its result, or None after adding it to the group. May refuse it."""


NewWriter = Callable[[], InstanceWriter]


class _File:
    """A file of a batch, from its first byte to its result."""

    def __init__(self, new_writer: NewWriter) -> None:
        self._new_writer = new_writer
        self.unwritten = bytearray()
        self.writer: InstanceWriter | None = None
        self.fault: InstanceNotStored | None = None
        """Why it could not be written. Its further pieces are ignored."""

    def write(self) -> None:
        """Write what was collected. Runs in a thread."""
        try:
            if self.fault is None:
                self.writer = self.writer or self._new_writer()
                self.writer.write(self.unwritten)
        except MeshError as fault:
            self.fault = not_stored(fault)
            self.discard()
        self.unwritten = bytearray()

    def discard(self) -> None:
        """Remove the written data, unless it is stored. Runs in a thread."""
        if self.writer is not None:
            self.writer.discard()
            self.writer = None


class FileBatch:
    """Takes files one after another: `write` each in pieces, then `end_file`."""

    def __init__(
        self,
        executor: ArchiveExecutor,
        nursery: trio.Nursery,
        new_writer: NewWriter,
        commit: Commit,
        committing: AbstractContextManager[object],
    ) -> None:
        """Use `file_batch` instead."""
        self._executor = executor
        self._nursery = nursery
        self._new_writer = new_writer
        self._commit = commit
        self._committing = committing
        self._current = _File(new_writer)
        self._waiting: dict[_File, Callable[[FileResult], None]] = {}
        """The complete files of the next group."""
        self._committed: trio.Event | None = None
        """Is set when the running commit ends; None if none runs."""

    async def write(self, data: bytes | memoryview) -> None:
        """Take the next bytes of the current file."""
        self._current.unwritten += data
        if len(self._current.unwritten) >= BUFFER_BYTES:
            await self._executor.write(self._current.write)

    async def end_file(self, on_result: Callable[[FileResult], None]) -> None:
        """End the current file. `on_result` is called once it is durable or refused."""
        self._waiting[self._current] = on_result
        self._current = _File(self._new_writer)
        size = sum(len(file.unwritten) for file in self._waiting)
        if self._committed is None:
            self._commit_waiting()
        elif len(self._waiting) >= GROUP_FILES or size >= GROUP_BYTES:
            await self._committed.wait()

    async def wait_for_results(self) -> None:
        """Wait until each complete file is stored or refused."""
        while self._committed is not None:
            await self._committed.wait()

    def _commit_waiting(self) -> None:
        """Begin the commit of the next group."""
        files, self._waiting = self._waiting, {}
        self._committed = committed = trio.Event()

        async def commit() -> None:
            try:
                results = await self._executor.write(self._commit_in_thread, list(files))
            except trio.Cancelled:
                self._waiting |= files  # for `discard`
                raise
            for on_result, result in zip(files.values(), results, strict=True):
                on_result(result)
            self._committed = None
            if self._waiting:
                self._commit_waiting()
            committed.set()

        self._nursery.start_soon(commit)

    def _commit_in_thread(self, files: Sequence[_File]) -> list[FileResult]:
        group = CommitGroup(self._executor.archive)
        with ExitStack() as stack:
            stack.enter_context(self._committing)
            for file in files:
                stack.callback(file.discard)
                file.write()
                if (writer := file.writer) is None:
                    continue
                try:
                    if (result := self._commit(writer, group)) is not None:
                        group.set_result(writer, result)
                except MeshError as fault:
                    group.set_result(writer, fault)
            group.commit()
            return [_result_of(file, group) for file in files]

    async def discard(self) -> None:
        """Remove an incomplete file, and those that a cancellation has left without a commit."""
        with trio.move_on_after(DISCARD_S, shield=True):
            for file in (self._current, *self._waiting):
                if file.writer is not None:
                    await self._executor.write(file.discard)


def _result_of(file: _File, group: CommitGroup) -> FileResult:
    if file.fault is not None:
        return file.fault
    assert file.writer is not None, "it is written"
    return group.results[file.writer]


@asynccontextmanager
async def file_batch(
    executor: ArchiveExecutor,
    new_writer: NewWriter,
    commit: Commit,
    committing: AbstractContextManager[object] = nullcontext(),  # noqa: B008 - it has no state
) -> AsyncIterator[FileBatch]:
    """Receive files. Each complete one has its result when the context ends.

    That also holds if a `MeshError` ends it, as when the request breaks off. A worker thread enters
    `committing` for each group.
    """
    broken_off = None
    async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
        batch = FileBatch(executor, nursery, new_writer, commit, committing)
        stack.push_async_callback(batch.discard)
        try:
            yield batch
        except MeshError as fault:  # the nursery would cancel the commits
            broken_off = fault
    if broken_off is not None:
        raise broken_off
