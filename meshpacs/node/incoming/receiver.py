"""Stores new instances: from a C-STORE, from files while no node runs, or temporarily."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, closing, contextmanager
from functools import cache
from pathlib import Path
from threading import Lock
from typing import BinaryIO, Self

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.export import export_study
from meshpacs.archive.file_import.importer import Handling, Importer, outcome_of, summary_of
from meshpacs.archive.file_import.other_archives import TEMPORARY as TEMPORARY  # noqa: PLC0414 - for `dicom get`
from meshpacs.archive.file_import.other_archives import ArchiveFiles
from meshpacs.archive.file_import.views import ImportOutcome, ImportSummary
from meshpacs.archive.index.instance_header import Header
from meshpacs.archive.index.returned_instances import Likeness
from meshpacs.archive.index.writer import StoreResult
from meshpacs.archive.writers.instance_writer import Admit, AnnouncedInstance, InstanceWriter
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import MeshError, Reason, Refused
from meshpacs.common.sqlite_library import check_sqlite
from meshpacs.common.structs import replace
from meshpacs.node.core.config import MIB
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_identity
from meshpacs.node.incoming.foreign_ids import ForeignIds
from meshpacs.node.incoming.offline_priors import OfflinePriors
from meshpacs.node.incoming.views import InstanceNotStored, InstanceStored, NotStoredReason
from meshpacs.node.local_ids.relabelled import relabelling_of
from meshpacs.transcoding.patient_issuer import issuer_to_add

BUFFER_BYTES = 1024 * 1024
"""Bytes collected before a thread writes them. Measured: a thread switch takes 0.1 ms, hashing and
writing this many bytes 1 ms."""

WRITTEN_BYTES = 192 * 1024
"""Bytes collected before the receiving thread writes them itself: two PDUs of DCMTK."""

SPARE_BUFFERS = 4
"""Buffers kept for the next instances: a new one costs page faults."""

DISCARD_S = 5.0
"""Seconds to delete uncommitted data when its sender is gone."""


class InstanceReceiver:
    """Receives one instance in pieces and stores it. Unless `commit` is called, nothing is kept.

    A thread switch costs more than a small write, so pieces are buffered, and an instance that fits
    into the buffer needs only one switch.

    Code in `NodeService.run_in_store_thread` uses the `*_in_thread` methods. They write the first
    buffer while data still arrives, which shortens the wait for the response.
    """

    def __init__(
        self,
        executor: ArchiveExecutor,
        announced: AnnouncedInstance | None,
        *,
        came_from: str = "",
        is_import: bool = False,
        study_uid: str = "",
        admit: Admit | None = None,
        commit: Callable[[InstanceWriter], StoreResult] = InstanceWriter.commit,
    ) -> None:
        """Expect the data set that is announced, or else a whole DICOM file.

        With `study_uid`, an instance of another study is refused. Nothing is opened before the
        first write. By default, `commit` stores the instance as this clinic's own.
        """
        self._executor = executor
        self._announced = announced
        self._came_from = came_from
        self._is_import = is_import
        self._study_uid = study_uid
        self._admit = admit
        self._commit = commit
        """For a C-STORE, this leads to `ArrivalGate.commit`; see `NodeService.receive_instance`."""
        self._buffer: memoryview | None = None
        self._filled = 0
        """Bytes in the buffer."""
        self._written = 0
        """Bytes of the buffer that are already written."""
        self._holds_all = announced is not None
        """Whether the buffer holds the whole data set so far. False for a file: it has a header."""
        self._writer: InstanceWriter | None = None
        """The open writer; None once it is committed or discarded."""

    async def __aenter__(self) -> Self:
        await trio.lowlevel.checkpoint_if_cancelled()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Discard uncommitted data."""
        with trio.move_on_after(DISCARD_S, shield=True):
            await self.discard()

    async def write(self, data: memoryview) -> None:
        """Take the next bytes of the data set. The caller may overwrite them afterwards.

        Raises:
            InstanceNotStored: nothing was kept; the error says why.
        """
        while data:
            data = self._collect(data)
            if self._is_full:
                await self._executor.write(self._write_buffer)

    async def commit(self) -> InstanceStored:
        """Store the instance. It is durable when this returns, and may be acknowledged.

        Raises:
            InstanceNotStored: nothing was kept; the error says why.
        """
        return await self._executor.write(self.commit_in_thread)

    async def discard(self) -> None:
        """Delete the written data. Does nothing after `commit`."""
        if self._writer is None:
            self._release_buffer()
        else:
            await self._executor.write(self.discard_in_thread)

    # ------------------------------------------------------------ the same in a worker thread

    def write_in_thread(self, data: memoryview) -> None:
        while data:
            data = self._collect(data)
            if self._is_full or (self._holds_all and self._filled - self._written >= WRITTEN_BYTES):
                self._write_buffer()

    def commit_in_thread(self) -> InstanceStored:
        self._write_buffer()
        writer = self._writer
        self._writer = None  # a commit that fails leaves nothing to discard
        assert writer is not None
        with _not_kept(), writer:
            result = self._commit(writer)
        self._release_buffer()
        return stored_view(writer, result)

    def discard_in_thread(self) -> None:
        if self._writer is not None:
            self._writer.discard()
            self._writer = None
        self._release_buffer()

    # ------------------------------------------------------------ the buffer

    def _collect(self, data: memoryview) -> memoryview:
        """Copy data into the buffer. Return the rest."""
        if self._buffer is None:
            self._buffer = self._take_buffer()
        piece = data[: len(self._buffer) - self._filled]
        self._buffer[self._filled : self._filled + len(piece)] = piece
        self._filled += len(piece)
        return data[len(piece) :]

    @property
    def _is_full(self) -> bool:
        return self._filled == BUFFER_BYTES

    def _write_buffer(self) -> None:
        """Open the instance if necessary, and write what was collected. Runs in a thread."""
        with _not_kept():
            if self._writer is None:
                self._writer = self._executor.archive.write_instance(
                    self._announced,
                    came_from=self._came_from,
                    is_import=self._is_import,
                    study_uid=self._study_uid,
                    admit=self._admit,
                    is_new=True,
                )
            if self._buffer is None:
                return
            data = self._buffer[: self._filled]
            if self._holds_all:
                self._writer.write_held(data)
                self._written = self._filled
                if not self._is_full:
                    return
                self._writer.hash_held()
                self._holds_all = False
            else:
                self._writer.write(data)
            self._filled = 0

    def _take_buffer(self) -> memoryview:
        try:
            # Pop without checking first: another thread may take the last buffer in between.
            return self._executor.spare_buffers.pop()
        except IndexError:
            return memoryview(bytearray(BUFFER_BYTES))

    def _release_buffer(self) -> None:
        buffer = self._buffer
        self._buffer = None
        if buffer is not None and len(self._executor.spare_buffers) < SPARE_BUFFERS:
            self._executor.spare_buffers.append(buffer)


class TemporaryFile:
    """A temporary file on the archive's disk, which is deleted when it is closed."""

    def __init__(self, executor: ArchiveExecutor) -> None:
        """Use `NodeService.temporary_file` instead."""
        self._executor = executor
        self._file: BinaryIO | None = None
        self._unwritten = bytearray()
        self.size = 0

    async def write(self, data: bytes) -> None:
        """Add data. Call `flush` before reading it."""
        self._unwritten += data
        self.size += len(data)
        if len(self._unwritten) >= BUFFER_BYTES:
            await self.flush()

    async def flush(self) -> None:
        """Write buffered data. Raises like `write`."""
        if self._unwritten:
            await self._executor.write(self._flush)

    def _flush(self) -> None:
        self._file = self._executor.archive.disk.write_temporary(self._file, self._unwritten)
        self._unwritten.clear()

    async def read(self, start: int, count: int) -> bytes:
        return await self._executor.read(self.read_in_thread, start, count)

    def read_in_thread(self, start: int, count: int) -> bytes:
        if self._file is None:
            return b""  # nothing was written
        self._file.seek(start)
        return self._file.read(count)

    @property
    def path(self) -> Path:
        """The file, after `flush`, for code that opens files by their names."""
        assert self._file is not None, "something was written"
        return Path(self._file.name)

    async def close(self) -> None:
        """Delete the data."""
        if self._file is not None:
            await self._executor.write(self._file.close)


@contextmanager
def _not_kept() -> Iterator[None]:
    """Raise errors of the archive as `InstanceNotStored`."""
    try:
        yield
    except MeshError as fault:
        raise not_stored(fault) from fault


def stored_view(writer: InstanceWriter, result: StoreResult) -> InstanceStored:
    """The result of a commit, for the instance's sender."""
    assert writer.written is not None, "a commit reads the header"
    header = writer.written.header
    return InstanceStored(
        result.outcome.value, result.study_uid, header.series_uid, header.sop_class, header.sop_uid
    )


def not_stored(fault: MeshError) -> InstanceNotStored:
    """An error of the archive, for the instance's sender."""
    return InstanceNotStored(_why(fault), fault)


def _why(fault: MeshError) -> NotStoredReason:
    match fault:
        case DiskFull():
            return NotStoredReason.NO_ROOM
        case Refused(reason=Reason.MISMATCH):
            return NotStoredReason.MISMATCH
        case Refused():
            return NotStoredReason.UNREADABLE
        case _:
            return NotStoredReason.FAILED


class OfflineImport:
    """An import without a running node. Iterating yields one outcome for each file."""

    def __init__(
        self, archive: Archive, paths: Sequence[Path], home: Home, *, issuer: str, own_issuer: str
    ) -> None:
        self._foreign_ids = ForeignIds(archive, own_issuer)
        self._import = Importer(
            archive,
            paths,
            issuer=issuer_to_add(issuer, own_issuer),
            screen=self._screen,
            intercept=self._intercept if issuer else self._foreign_ids.watching(self._intercept),
        )
        self._home = home
        self._archive = archive
        self._node = cache(lambda: read_identity(home).node)
        self._priors = cache(lambda: OfflinePriors(archive, home))
        self._priors_lock = Lock()
        self._files = ArchiveFiles(home.folder)
        self._fix = f"Start this node, and repeat the import: `{home.start_command}`."
        self._finished = False

    def _screen(self, path: Path) -> Handling:
        self._files.check_is_new(path, self._fix)
        return Handling()

    def _intercept(
        self, writer: InstanceWriter, unchanged: StoreResult | None
    ) -> StoreResult | None:
        """Store a relabelled prior, and leave other instances to the importer."""
        assert writer.written is not None, "it is finished"
        if unchanged is None and (relabelled := relabelling_of(writer)):
            with self._priors_lock:
                if result := self._priors().store(writer, relabelled):
                    return result
        self._check_not_added(writer.written.header)
        return unchanged

    def _check_not_added(self, header: Header) -> None:
        """An import is this clinic's own, but only a running node can unmark a series."""
        if not self._archive.listed_origins(header.study_uid):  # a new study needs no key
            return
        if header.series_uid in self._archive.marks(header.study_uid, self._node()).added:
            what = "Its series is here as an addition to another clinic's study."
            raise Refused(Reason.MISMATCH, what, "Start this node, and repeat the import.")

    @property
    def summary(self) -> ImportSummary:
        """Counts of the files so far, by outcome."""
        summary = summary_of(self._import.tally, finished=self._finished)
        # Only a running node reads the erasures' reasons, which may withhold further studies.
        imported = {study_uid for study_uid, _ in self._import.tally.samples}
        withheld = tuple(
            study_uid
            for study_uid, groups in sorted(self._archive.hidden.returned().items())
            if study_uid in imported
            if any(not group.is_kept and group.likeness != Likeness.NEW for group in groups)
        )
        return replace(summary, foreign_studies=self._foreign_ids.found, withheld_studies=withheld)

    def __iter__(self) -> Iterator[ImportOutcome]:
        """One outcome for each file, in the order in which they are finished."""
        with closing(self._import.groups()) as groups:
            for group in groups:
                yield from map(outcome_of, group)
        self._finished = True


@contextmanager
def import_offline(home: Home, paths: Sequence[Path], issuer: str = "") -> Iterator[OfflineImport]:
    """Import into the archive of a home whose node is not running. The home is locked meanwhile.

    `issuer` is as in `OperatedNode.import_paths`.

    Raises:
        LocalFault: the home has no node or is in use, or its configuration has an error.
        Unavailable: the archive is missing, or the disk is full, read-only or failing.
    """
    home.require_node()
    home.require_upgraded()
    config = load_config(home.config)
    check_sqlite()
    with (
        home.lock(),
        Archive.open(
            home.archive,
            default_charset=config.default_charset,
            keep_free_bytes=config.keep_free_mib * MIB,
            folder_id=home.folder_id(config.images),
            corrections=config.corrections,
            check=False,
        ) as archive,
    ):
        yield OfflineImport(archive, paths, home, issuer=issuer, own_issuer=config.issuer)


class TemporaryArchive:
    """An archive for the instances that a command requests from another archive.

    They are received and checked like all other instances, and those sent twice count once.
    """

    def __init__(self, executor: ArchiveExecutor) -> None:
        """Use `open_temporary_archive` instead."""
        self._executor = executor

    def receive_instance(
        self, sop_class: str, sop_uid: str, transfer_syntax: str, calling_ae: str
    ) -> InstanceReceiver:
        """Receive one data set in pieces, as a C-STORE request has announced it."""
        announced = AnnouncedInstance(sop_class, sop_uid, transfer_syntax, calling_ae)
        return InstanceReceiver(self._executor, announced)

    @property
    def folder(self) -> Path:
        """The folder with the instances' files, for an import."""
        return self._executor.archive.folder / "blobs"

    async def export(self, study_uid: str, folder: Path) -> int:
        """Write a study's files, each verified. Return their number.

        Raises:
            MeshError: a file of that name exists, or the disk is full or failing.
        """
        archive = self._executor.archive
        return await self._executor.read(
            lambda: export_study(Contents(archive), archive.study_entries(study_uid), folder)
        )


@asynccontextmanager
async def open_temporary_archive(folder: Path) -> AsyncIterator[TemporaryArchive]:
    """Open a temporary archive in this empty folder, which the caller deletes.

    Nothing is made durable, since the sender still has the instances.
    """
    archive = await trio.to_thread.run_sync(lambda: Archive.open(folder, sync=lambda _: None))
    executor = ArchiveExecutor(archive)
    try:
        yield TemporaryArchive(executor)
    finally:
        with trio.CancelScope(shield=True):  # `close` has a deadline of its own
            await executor.close()
