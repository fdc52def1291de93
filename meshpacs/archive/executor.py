"""Runs the archive in worker threads, so that a slow disk never blocks the event loop.

Searches, other reads and writes have separate limits: a search never waits for an import or a
fetch. A cancelled search is interrupted, and another read is left to finish in the background. A
cancelled write is waited for, as its caller must know whether it has happened.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar, TypeVarTuple, cast

import trio

from meshpacs.archive.archive import Archive
from meshpacs.archive.context import CorrectionPolicy
from meshpacs.archive.files.folder_id import ArchiveMissing, FolderId
from meshpacs.archive.index.interruption import CURRENT, Interruption
from meshpacs.archive.index.search import Page, Position
from meshpacs.common.cache import Cache
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.logger import log
from meshpacs.query.matching import has_owner_key, has_study_key
from meshpacs.query.query import Query, Row

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

SEARCHES = 4
"""Maximum concurrent searches. SQLite releases the GIL while it reads."""

READS = 8
"""Maximum concurrent other reads: chunks for members that fetch, exports."""

STREAMS = 8
"""Maximum concurrent threads that read instances and send them to HTTP clients."""

WRITES = 8
"""Maximum concurrent writes; they share their commits."""

STORE_THREADS = 8
"""Maximum associations with their own thread. The others call `write` for each piece of data."""

PAUSE = 3.0
"""Pause after each step of a check, as a multiple of its duration: it uses a quarter of a core."""

CACHED_READS, CACHED_S = 256, 60.0
"""The number of results that `read_cached` keeps, and for how many seconds."""

CLOSE_S = 1.5
"""Seconds that running reads are given to finish when the archive is closed."""


class ArchiveExecutor:
    """An open archive; the methods are for trio tasks."""

    def __init__(self, archive: Archive) -> None:
        """Do not call this constructor directly; use `ArchiveExecutor.open`."""
        self.archive = archive
        self.spare_buffers: list[memoryview] = []
        """Buffers of received instances, to be used again."""
        self._searches = trio.CapacityLimiter(SEARCHES)
        self._reads = trio.CapacityLimiter(READS)
        self._streams = trio.CapacityLimiter(STREAMS)
        self._writes = trio.CapacityLimiter(WRITES)
        self._store_threads = trio.CapacityLimiter(STORE_THREADS)
        self._disk_checks = trio.CapacityLimiter(1)
        self._results = Cache[object](CACHED_READS, CACHED_S, lambda: archive.transactions)

    @classmethod
    async def open(
        cls,
        folder: Path,
        default_charset: str,
        keep_free_bytes: int = 0,
        issuer: str = "",
        issuers: Callable[[], Mapping[NodeId, str]] = dict,
        folder_id: FolderId | None = None,
        corrections: CorrectionPolicy = CorrectionPolicy.NEWER,
    ) -> "ArchiveExecutor":
        """Open or create an archive; see `Archive.open`.

        If the archive is missing, all its methods raise an error that says so.

        Raises:
            LocalFault: the character set is unknown, or a newer version has written the index.
        """

        def open_archive() -> Archive:
            try:
                return Archive.open(
                    folder,
                    default_charset=default_charset,
                    keep_free_bytes=keep_free_bytes,
                    issuer=issuer,
                    issuers=issuers,
                    folder_id=folder_id,
                    corrections=corrections,
                    check=False,
                )
            except ArchiveMissing as fault:
                return Archive.missing(folder, fault)

        archive = await trio.to_thread.run_sync(open_archive)
        _log_repairs(archive.repaired.sentences)
        return cls(archive)

    async def check(self) -> None:
        """Check the index and all files while the archive is in use.

        Raises:
            IndexDamaged: a new index must be built, which the next start does.
        """
        archive = self.archive
        known = self.archive.repaired.sentences
        await self.read(archive.check_index)
        steps = archive.compare_files()
        while not archive.is_checked:
            began_s = trio.current_time()
            await self.write(lambda: next(steps, None))
            await trio.sleep(PAUSE * (trio.current_time() - began_s))
        _log_repairs(sentence for sentence in archive.repaired.sentences if sentence not in known)

    async def close(self) -> None:
        """Wait up to `CLOSE_S` for running work, then close the archive. Call it shielded."""
        limiters = (
            self._searches, self._reads, self._writes, self._store_threads, self._disk_checks,
            self._streams,
        )  # fmt: skip
        with trio.move_on_after(CLOSE_S) as scope:
            for limiter in limiters:
                for _ in range(int(limiter.total_tokens)):
                    await limiter.acquire_on_behalf_of(object())
        if scope.cancelled_caught:
            # Reads that still run will fail. The index is not damaged by that.
            log.warning("archive_busy_at_close")
        await trio.to_thread.run_sync(self.archive.close)

    async def search(
        self, query: Query, withheld: Collection[str] = ()
    ) -> tuple[tuple[Row, ...], bool]:
        """Return the matching rows, and whether there are more than the query's limit.

        The result reveals nothing about the `withheld` studies.
        """
        result = await self._search(partial(self.archive.search, query, withheld))
        return result.rows, result.truncated

    async def unindexed(self, query: Query, withheld: Collection[str] = ()) -> int:
        """The number of studies not yet indexed for this query. Call it before `search`.

        Raises:
            TextIndexOff: the query has a text, and the archive has no text index.
        """
        archive = self.archive
        counters: list[Callable[[Collection[str]], int]] = []
        if query.text is not None:
            counters.append(archive.text.prepare_search)
        elif has_owner_key(query):
            counters.append(archive.count_unfilled)
        if not archive.split_studies.are_parts_separated and has_study_key(query):
            counters.append(archive.split_studies.count_unseparated)
        if not counters:
            return 0
        return await trio.to_thread.run_sync(
            lambda: max(count(withheld) for count in counters),
            limiter=self._searches,
            abandon_on_cancel=True,
        )

    async def search_page(
        self, query: Query, after: Position, withheld: Collection[str] = ()
    ) -> Page:
        """The next matches after a position, in the order of their unique keys."""
        return await self._search(partial(self.archive.search_page, query, after, withheld))

    async def _search(self, search: Callable[[], T]) -> T:
        """Run a search in a thread, and interrupt it if the caller is cancelled."""
        interruption = CURRENT.get() or Interruption()
        try:
            found = await trio.to_thread.run_sync(
                interruption.run, search, limiter=self._searches, abandon_on_cancel=True
            )
        except trio.Cancelled:
            interruption.request()
            raise
        if found is None:
            raise Unavailable("The search was cancelled.")
        return found

    async def read(self, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run a read in a thread.

        If the caller is cancelled, the read finishes in the background and its result is dropped.
        """
        return await trio.to_thread.run_sync(
            work, *arguments, limiter=self._reads, abandon_on_cancel=True
        )

    async def read_cached(self, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Like `read`, but without a thread if the index is unchanged since the same call.

        The result must be small and immutable, and follow from the index alone.
        """
        begun, ended = self.archive.transactions
        if (result := self._results.get((work, arguments))) is None:
            result = await self.read(work, *arguments)
            if begun == ended:  # an open transaction commits before the stamp changes
                self._results.add((work, arguments), result, 1, (begun, ended))
        return cast("T", result)

    async def stream(self, work: Callable[[], T]) -> T:
        """Like `read`, but for work that also briefly sends data.

        It has a thread limit of its own, so other reads do not wait for it.
        """
        return await trio.to_thread.run_sync(work, limiter=self._streams, abandon_on_cancel=True)

    async def write(self, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
        """Run a write in a thread. It runs to completion even if the caller is cancelled."""
        return await trio.to_thread.run_sync(work, *arguments, limiter=self._writes)

    async def run_in_store_thread(self, work: Callable[[], None]) -> bool:
        """Run work that keeps its thread as long as an association sends instances.

        The work must check now and then whether it is cancelled. Returns False at once, without
        running it, if no thread is free.
        """
        if not self._store_threads.available_tokens:
            return False
        await trio.to_thread.run_sync(work, limiter=self._store_threads)
        return True

    async def check_disk(self, work: Callable[[], T]) -> T:
        """Run a check of the disk in a thread, one at a time.

        A check that hangs blocks later checks and no reads.
        """
        return await trio.to_thread.run_sync(
            work, limiter=self._disk_checks, abandon_on_cancel=True
        )

    @property
    def is_idle(self) -> bool:
        """Whether no search, read or write is running."""
        limiters = self._searches, self._reads, self._streams, self._writes, self._store_threads
        return not any(limiter.borrowed_tokens for limiter in limiters)

    async def boots(self) -> dict[NodeId, int]:
        """The highest boot number known of each member; none while the archive is missing."""
        try:
            boots = await self.read(self.archive.boots)
        except ArchiveMissing:
            return {}
        return {NodeId(node): boot for node, boot in boots.items()}

    def keep_boots(self, boots: Mapping[NodeId, int]) -> None:
        """Store boot numbers durably. The roster store calls this in a worker thread."""
        with suppress(ArchiveMissing):  # members can still join and leave
            for node, boot in boots.items():
                self.archive.keep_boot(node, boot)


def _log_repairs(sentences: Iterable[str]) -> None:
    for sentence in sentences:
        log.warning("archive_repaired", what=sentence)
