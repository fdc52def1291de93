"""Imports files into the archive.

An import reads some files at a time in a few threads, because it mostly waits for the disk. Each
thread stores a group of files with one commit. Every file has an outcome. An import can be stopped
between two files, and importing the same files again changes nothing.
"""

from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Sequence,
)
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from pathlib import Path

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.file_import.media_reader import Media, MediaFile, UnreadableSource
from meshpacs.archive.file_import.views import ImportOutcome, ImportStatus, ImportSummary
from meshpacs.archive.index.writer import StoreResult
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import MeshError, Reason, Refused, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.structs import Frozen, Mutable, field

WORKERS = 4
"""The number of threads of one import.

On two busy cores 4 were 1.5 to 2 times as fast as 1, and 8 no faster than 4 (measured).
"""

SAMPLED_SERIES = 100_000
"""Series of one import for which the node can tell whether they are withheld."""

GROUP_FILES = 16
GROUP_BYTES = 4 * 1024 * 1024
"""Maximum bytes of the files that one thread stores with one commit."""

CLOSE_S = 3.0
"""Seconds that the current files are given to finish when an import is stopped.

After its last copies, the node may take 5 s to stop. Files not finished by then are not stored.
"""

SKIPPED = frozenset({Reason.NOT_DICOM, Reason.DICOMDIR, Reason.INCOMPLETE_MEDIUM, Reason.LEFT_OUT})
"""Reasons for which a file counts as skipped rather than refused.

Such a file is not an instance, or is an instance that must not be published.
"""


class Handling(Frozen):
    """How one file is imported."""

    own: bool = True
    """False for a copy of another clinic's instance."""
    issuer: str = ""
    """The Issuer of Patient ID for instances that lack one, unless the import sets one."""
    check: Callable[[str, str, Digest], None] | None = None
    """A check that runs before the instance is stored, and may raise `Refused`.

    It gets the Study Instance UID, the SOP Instance UID and the root of the content.
    """


Screen = Callable[[Path], Handling]
"""Decides by a file's path how it is imported. Raises `Refused` to leave it out."""

Intercept = Callable[[InstanceWriter, StoreResult | None], StoreResult | None]
"""Gets an instance received here and the result of its `finish`; may store it or raise `Refused`.

It returns None if the import is still to store the instance.
"""


class ImportedFile(Frozen):
    """The outcome of one file."""

    name: str
    """The name for the importing user, not for logs; a zip file's member is `file.zip!member`."""
    taken: ImportStatus
    size_bytes: int = 0
    reason: Reason | None = None
    """Why the file was refused or skipped."""
    what: str = ""
    mend: str = ""
    result: StoreResult | None = None
    """The result of storing the file, unless it was refused or skipped."""


class ImportCounts(Mutable):
    """Files so far, by outcome."""

    seen: int = 0
    stored: int = 0
    unchanged: int = 0
    conflict: int = 0
    refused: int = 0
    skipped: int = 0
    left_out: int = 0
    bytes: int = 0
    """Size of the files stored."""
    samples: dict[tuple[str, str], str] = field(default_factory=dict)
    """By study and series, the SOP Instance UID of the last file, up to `SAMPLED_SERIES`."""

    def add(self, outcome: ImportedFile) -> None:
        self.seen += 1
        name = outcome.taken.value
        setattr(self, name, getattr(self, name) + 1)
        if outcome.reason is Reason.LEFT_OUT:
            self.left_out += 1
        if outcome.taken is ImportStatus.STORED:
            self.bytes += outcome.size_bytes
        if (result := outcome.result) and len(self.samples) < SAMPLED_SERIES:
            self.samples[result.study_uid, result.entry.series_uid] = result.entry.sop_uid


class Importer:
    """One import of some paths. Iterate once; `close` the iterator to stop between two files."""

    def __init__(
        self,
        archive: Archive,
        paths: Iterable[Path],
        *,
        issuer: str = "",
        screen: Screen = lambda _: Handling(),
        intercept: Intercept = lambda _writer, unchanged: unchanged,
        workers: int = WORKERS,
    ) -> None:
        """The import starts when it is iterated. `issuer` is for Patient IDs without one."""
        self._intercept = intercept
        self._archive = archive
        self._issuer = issuer
        self._screen = screen
        self._paths = [Path(path) for path in paths]
        self._workers = workers
        self._stopped = False
        self.tally = ImportCounts()

    def __iter__(self) -> Iterator[ImportedFile]:
        """The outcome of each file; see `groups`."""
        with closing(self.groups()) as groups:
            for group in groups:
                yield from group

    def groups(self) -> Generator[Sequence[ImportedFile]]:
        """Yield the outcomes of the files, grouped by commit, as soon as they are stored.

        A full or failing disk refuses single files, because the next one may fit.

        Raises:
            MeshError: the archive is missing or closed, or its index damaged. Files reported
                before are stored.
        """
        self._archive.check_folder()
        pool = ThreadPoolExecutor(self._workers, thread_name_prefix="import")
        pending: set[Future[list[ImportedFile]]] = set()
        with Media(avoid=self._archive.folder) as media:
            try:
                for found in _group(media.find(self._paths)):
                    if isinstance(found, UnreadableSource):
                        yield self._count([refused_file(found.name, found.fault)])
                        continue
                    while pending and _is_reused(found[0]):
                        yield self._count(pending.pop().result())
                    pending.add(pool.submit(self._store, found, list(map(self._handling, found))))
                    # Queue just enough to keep the threads busy, so that a stop is quick.
                    while len(pending) >= 2 * self._workers:
                        done, pending = wait(pending, return_when=FIRST_COMPLETED)
                        for future in done:
                            yield self._count(future.result())
                while pending:
                    done, pending = wait(pending, return_when=FIRST_COMPLETED)
                    for future in done:
                        yield self._count(future.result())
            finally:
                self._stopped = True
                pool.shutdown(wait=True, cancel_futures=True)

    def _count(self, group: Sequence[ImportedFile]) -> Sequence[ImportedFile]:
        for outcome in group:
            self.tally.add(outcome)
        return group

    def _handling(self, source: MediaFile) -> Handling | Refused:
        try:
            return Handling() if source.zip_file else self._screen(Path(source.name))
        except Refused as refusal:
            return refusal

    def _write(
        self, source: MediaFile, how: Handling, writer: InstanceWriter
    ) -> StoreResult | None:
        """Write a file; returns the result if nothing is left to commit."""
        chunks = source.chunks()
        if issuer := self._issuer or how.issuer:
            chunks = self._archive.with_issuer(chunks, issuer)
        for chunk in chunks:
            writer.write(chunk)
        unchanged = writer.finish()
        if unchanged is None and how.check is not None and writer.written is not None:
            header = writer.written.header
            how.check(header.study_uid, header.sop_uid, writer.written.content.root)
        return self._intercept(writer, unchanged) if how.own else unchanged

    def _store(
        self, group: Sequence[MediaFile], handlings: Sequence[Handling | Refused]
    ) -> list[ImportedFile]:
        """Store a group of files with one commit; fewer if the import is stopped meanwhile."""
        outcomes: list[ImportedFile | None] = []
        """None for a file that waits for the commit."""
        finished: list[InstanceWriter] = []
        with ExitStack() as writers:
            for source, how in zip(group, handlings, strict=True):
                if self._stopped:
                    break
                if isinstance(how, Refused):
                    outcomes.append(_outcome(source, how))
                    continue
                try:
                    writer = self._archive.write_instance(
                        own=how.own,
                        came_from="import",
                        is_new=how.own,
                        is_import=how.own,
                    )
                    unchanged = self._write(source, how, writers.enter_context(writer))
                except (Refused, Unavailable) as fault:
                    # Not the fault itself: its traceback keeps what was read last in memory.
                    outcomes.append(_outcome(source, fault))
                    continue
                outcomes.append(None if unchanged is None else _outcome(source, unchanged))
                if unchanged is None:
                    finished.append(writer)
            results = iter(self._archive.commit_together(finished))
            return [
                _outcome(source, next(results)) if outcome is None else outcome
                for source, outcome in zip(group, outcomes, strict=False)
            ]


def _is_reused(file: MediaFile) -> bool:
    """Whether the file is in the `REUSED` folder of an export.

    Such a file waits until the files before it are stored, so that the same version stays active.
    """
    return "REUSED/DICOM/" in file.name.replace("\\", "/")


def _group(
    found: Iterable[MediaFile | UnreadableSource],
) -> Iterator[Sequence[MediaFile] | UnreadableSource]:
    """Group files for one commit. A group has files of one zip file only, so that few are open."""
    group: list[MediaFile] = []
    size = 0
    for one in found:
        if isinstance(one, UnreadableSource):
            yield one
            continue
        full = len(group) >= GROUP_FILES or size + one.size_bytes > GROUP_BYTES
        if group and (
            full or one.zip_file != group[-1].zip_file or _is_reused(one) != _is_reused(group[-1])
        ):
            yield group
            group = []
            size = 0
        group.append(one)
        size += one.size_bytes
    if group:
        yield group


def _outcome(source: MediaFile, result: StoreResult | MeshError) -> ImportedFile:
    name = source.name
    size = source.size_bytes
    match result:
        case StoreResult():
            return ImportedFile(name, ImportStatus(result.outcome.value), size, result=result)
        case Refused():
            return refused_file(name, result, size)
        case _:
            reason = Reason.NO_ROOM if isinstance(result, DiskFull) else Reason.DISK
            return ImportedFile(name, ImportStatus.REFUSED, size, reason, result.what, result.mend)


def refused_file(name: str, fault: Refused, size: int = 0) -> ImportedFile:
    """The outcome for a file that was skipped or refused."""
    status = ImportStatus.SKIPPED if fault.reason in SKIPPED else ImportStatus.REFUSED
    return ImportedFile(name, status, size, fault.reason, fault.what, fault.mend)


def outcome_of(imported: ImportedFile) -> ImportOutcome:
    """One file's outcome for the admin API and commands."""
    reason = f"{imported.what} {imported.mend}".strip()
    incomplete = imported.reason is Reason.INCOMPLETE_MEDIUM
    return ImportOutcome(imported.name, imported.taken, reason, imported.size_bytes, incomplete)


def summary_of(counts: ImportCounts, *, finished: bool) -> ImportSummary:
    """The counts for the admin API and commands."""
    return ImportSummary(
        seen=counts.seen,
        stored=counts.stored,
        unchanged=counts.unchanged,
        conflicts=counts.conflict,
        refused=counts.refused,
        skipped=counts.skipped,
        bytes=counts.bytes,
        finished=finished,
        left_out=counts.left_out,
    )


class RunningImport:
    """An import that runs in worker threads, group by group, for a trio task."""

    def __init__(
        self,
        source: Importer,
        completed: Callable[[ImportSummary], ImportSummary],
        on_finished: Callable[[], Awaitable[None]],
    ) -> None:
        """The import starts when it is iterated. `completed` adds what only the node knows."""
        self._on_finished = on_finished
        self._source = source
        self._completed = completed
        self._groups: Generator[Sequence[ImportedFile]] | None = None
        self._finished = False

    @property
    def summary(self) -> ImportSummary:
        """Counts of the files so far, by outcome."""
        return self._completed(summary_of(self._source.tally, finished=self._finished))

    def __aiter__(self) -> AsyncIterator[Sequence[ImportOutcome]]:
        """The outcome of each file, in groups; see `Importer.groups`."""
        return self

    async def __anext__(self) -> Sequence[ImportOutcome]:
        """The next group.

        Raises:
            MeshError: the index is damaged, or the archive closed. Files reported before are
                stored.
        """
        if self._groups is None:
            self._groups = self._source.groups()
        group = await trio.to_thread.run_sync(next, self._groups, None)
        if group is None:
            await self._on_finished()
            self._finished = True
            raise StopAsyncIteration
        return [outcome_of(imported) for imported in group]

    async def aclose(self) -> None:
        """Stop between two files, after the current ones are finished."""
        if self._groups is not None:
            with trio.move_on_after(CLOSE_S, shield=True):
                await trio.to_thread.run_sync(self._groups.close, abandon_on_cancel=True)
