"""`Compaction`: rewrites the databases after erasures, so that no erased name stays in them.

A compaction needs free space of twice the database's size. A store or retrieval interrupts it,
except in its last phase, for which they wait about 10 s for each GB. Searches never wait.
"""

from collections.abc import Callable, Iterator
from math import inf
from pathlib import Path

import trio

from meshpacs.archive import vacuum
from meshpacs.common.backoff import Backoff
from meshpacs.common.home_layout import FOLLOWS, HOME_FILES
from meshpacs.common.ids import DAY_S, SECOND
from meshpacs.common.json_file import JsonFile
from meshpacs.common.logger import log
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, field, replace
from meshpacs.common.workers import RETRY, Worker, logged
from meshpacs.node.core.context import NodeContext

POLL_S = 3600.0
"""The longest pause, in seconds, before a database that is due is tried again."""

OVERDUE_S = 7 * DAY_S
"""Seconds without success after which `health` has a notice."""

TOLERABLE_WAIT_S = 5.0
"""A compaction that may stop stores and retrievals for longer begins only in a lull."""

LULL_S = 600.0
"""Seconds without a store or retrieval that make a lull."""


class CompactionTimes(Frozen):
    """The contents of `compaction.json`. The keys are the file names of databases."""

    requested_s: dict[str, float] = field(default_factory=dict)
    """Since when each database has been waiting."""
    compacted_s: dict[str, float] = field(default_factory=dict)


class Compaction(Component):
    """Compacts each database with names at most daily, while the node is idle."""

    _context: NodeContext

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.compaction, CompactionTimes)
        self._saving = trio.Lock()
        self._requests = 0
        self._rewritten = set(self._file.now.compacted_s)
        """The names of the databases whose new pages may still be in their logs."""
        self._retrieved_s = self._context.clock.wall_s()
        """The start counts as a retrieval, because earlier ones are not known."""
        self.worker = Worker("compaction", self._compact_due, POLL_S, retry_s=Backoff(2.0, POLL_S))

    async def note_retrieval(self, _study_uid: str) -> None:
        self._retrieved_s = self._context.clock.wall_s()

    async def request(self) -> None:
        """Note durably that an erasure has become final. This does not wake the worker."""

        def save() -> None:
            times = self._file.now
            names = (path.name for path in self._databases())
            requested_s = dict.fromkeys(names, self._context.clock.wall_s()) | times.requested_s
            if requested_s != times.requested_s:
                self._file.write(replace(times, requested_s=requested_s))

        async with self._saving:
            self._requests += 1
            await trio.to_thread.run_sync(save)

    def problems(self) -> Iterator[Problem]:
        """Report the databases that have waited for a week. For a worker thread."""
        before_s = self._context.clock.wall_s() - OVERDUE_S
        if overdue := [path.name for path in self._waiting(before_s)]:
            yield Problem(
                Health.FINE,
                "Erased names may remain in unused parts of {files}, which the node has been "
                "unable to compact for a week.",
                "Keep twice the size of each file free on its disk, and leave the node running "
                "overnight.",
            ).format(files=", ".join(overdue))

    def _databases(self) -> list[Path]:
        """The existing databases that can have names."""
        home = self._context.home
        stores = (home.folder / row.name for row in HOME_FILES if row.patients is FOLLOWS)
        paths = (*stores, self._context.archive.text.path, home.index)
        return [path for path in paths if path.suffix == ".sqlite" and path.exists()]

    def _waiting(self, before_s: float = inf) -> list[Path]:
        names = {name for name, at_s in self._file.now.requested_s.items() if at_s < before_s}
        return [path for path in self._databases() if path.name in names] if names else []

    async def _compact_due(self) -> object:
        unfinished = set()
        delays_s = []
        for path in await trio.to_thread.run_sync(self._waiting, abandon_on_cancel=True):
            age_s = self._context.clock.wall_s() - self._file.now.compacted_s.get(path.name, -inf)
            if 0 <= age_s < DAY_S:
                continue
            await self._context.wait_for_others(inf)
            if delay_s := await self._context.executor.read(self._delay_s, path):
                delays_s.append(delay_s)
                continue
            unfinished.add(path)
            with logged("database_not_compacted", file=path.name):
                if await self._compact(path):
                    unfinished.remove(path)
        await self._empty_logs()
        if delays_s:
            return min(delays_s)
        return RETRY if unfinished or self._rewritten else None

    def _delay_s(self, path: Path) -> float:
        """Seconds until the lull that a large database needs; 0 to begin. For a worker thread."""
        if vacuum.expected_wait_s(path) <= TOLERABLE_WAIT_S:
            return 0
        now_s = self._context.clock.wall_s()
        stored_s = self._context.archive.last_received_us() / SECOND
        # A time in the future is from a clock that was wrong.
        uses_s = [at_s for at_s in (stored_s, self._retrieved_s) if at_s <= now_s]
        return max(max(uses_s, default=-inf) + LULL_S - now_s, 0)

    async def _empty_logs(self) -> None:
        """Replace the old pages of the rewritten databases, without rewriting them again."""
        if not self._rewritten:
            return
        paths = await trio.to_thread.run_sync(self._databases, abandon_on_cancel=True)
        self._rewritten &= {path.name for path in paths}
        for path in paths:
            with logged("database_not_compacted", file=path.name):
                if path.name in self._rewritten and await self._run(vacuum.empty_log, path):
                    self._rewritten.remove(path.name)

    async def _run(self, work: Callable[[Path], bool], path: Path) -> bool:
        """Run a function of `vacuum` in the executor, so that other background work waits."""
        try:
            return await self._context.executor.read(work, path)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(vacuum.interrupt, path)
            raise

    async def _compact(self, path: Path) -> bool:
        requests = self._requests
        if not await self._run(vacuum.rewrite, path):
            return False
        self._rewritten.add(path.name)
        async with self._saving:
            times = self._file.now
            now_s = self._context.clock.wall_s()
            requested_s = times.requested_s | {path.name: now_s}
            if requests == self._requests:  # no further erasure has become final meanwhile
                del requested_s[path.name]
            times = CompactionTimes(requested_s, times.compacted_s | {path.name: now_s})
            await trio.to_thread.run_sync(self._file.write, times)
        log.info("database_compacted", file=path.name)
        return True
