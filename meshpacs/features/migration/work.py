"""`Work`: one run of a migration, from a start of the node or a command to its end or a stop."""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TypeVar

import trio

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import MeshError, Unavailable, ungrouped
from meshpacs.common.logger import log
from meshpacs.common.structs import Component, Mutable
from meshpacs.dataset.attributes import Level
from meshpacs.features.migration.arrivals import Arrivals
from meshpacs.features.migration.listing import ListedStudy, StudyLister, check_answers
from meshpacs.features.migration.patients import PatientCheck
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import Answer, Keys, Source
from meshpacs.features.migration.store import MigrationStore, State
from meshpacs.features.migration.studies import StudyCopier
from meshpacs.features.migration.views import Completeness, Phase
from meshpacs.mesh.transport.pacing.token_bucket import TokenBucket
from meshpacs.node.core.context import NodeContext

T = TypeVar("T")

RETRY_S = Backoff(1.0, 60.0)
"""The pauses while the source does not answer."""

POLL_S = 0.5
"""Poll interval in seconds for the next study, and for the allowed hours."""

FOLLOW_S = 60.0
"""Minimum seconds between two queries for the studies of the last days."""

LIST_AGAIN_S = 3600.0
"""Minimum seconds between two listings of all studies, which find those with an old date."""

FUTILE_STUDIES = 10
"""Failures that stop a migration if nothing has ever arrived: a C-MOVE may be going elsewhere."""

PAUSES = 20
"""The minimum pause between two listings, as a multiple of the last one's duration."""


class Progress(Mutable):
    """The pending work and the findings of a migration, kept in `migration.json`."""

    settings: Settings = Settings()
    copying: bool = False
    verifying: bool = False
    stopped: bool = False
    completeness: Completeness = Completeness.UNKNOWN
    largest: int = 0
    limit: int = 0
    """The source's limit on matches, if one was seen."""
    listed_s: int = 0
    """When the last listing of any kind began, in Unix time."""
    list_again_s: int = 0
    verification_began_us: int = 0
    verification_ended_us: int = 0


class Work(Component):
    """Lists, copies and verifies. It waits as long as the source or the disk is unavailable.

    `_save` makes `_progress` durable.
    """

    _context: NodeContext
    _store: MigrationStore
    _source: Source
    _arrivals: Arrivals
    _patients: PatientCheck
    _progress: Progress
    _save: Callable[[], Awaitable[None]]

    def __post_init__(self) -> None:
        self._settings = settings = self._progress.settings
        bucket = TokenBucket(lambda: settings.speed_at(self._context.clock.wall_s()))
        self._copier = StudyCopier(
            self._context, self._store, self._source, self._arrivals, self._patients, bucket
        )
        self.running: set[str] = set()
        """The studies that are being copied or compared."""
        self.failed = 0
        """The number of failed studies."""
        self.obstacle = ""
        self.obstacle_since_s = 0.0
        self._listed = trio.Event()
        self._has_dated = trio.Event()
        self._choosing = trio.Lock()
        self._copying = trio.CancelScope()
        self._new_failures = 0
        self._copied_bytes = 0
        self._busy_s = 0.0

    @property
    def bytes_s(self) -> float | None:
        """The speed of this run."""
        if not self._copied_bytes or not self._busy_s:
            return None
        return self._copied_bytes * self._settings.parallel / self._busy_s

    def phase(self, waiting: int) -> Phase:
        progress = self._progress
        if not (progress.verifying or waiting or self.running):
            is_done = progress.completeness is not Completeness.UNKNOWN and self._settings.follow
            return Phase.FOLLOWING if is_done else Phase.LISTING
        if not self._has_dated.is_set():
            return Phase.LISTING
        if not self.running and not self._is_open():
            return Phase.OUTSIDE_HOURS
        return Phase.VERIFYING if progress.verifying else Phase.COPYING

    def _is_open(self) -> bool:
        return self._settings.is_open(self._context.clock.wall_s())

    async def run(self) -> None:
        """Do the work that `progress` names. With the setting `follow`, this never returns."""
        progress = self._progress
        await self._count_failed()
        if progress.verifying:
            await self._all_studies(self._verify, unverified=True)
            progress.verifying = False
            progress.verification_ended_us = self._context.clock.wall()
            await self._save()
            log.info("migration_verified", **await self._store.finding_totals())
        if progress.copying:
            with self._copying:
                await self._all_studies(self._copy, follow=self._settings.follow)
            await self._patients.release_checked()
            progress.copying = False
            await self._save()
            totals = await self._store.totals()
            log.info(
                "migration_finished", **{state.value: totals[state].studies for state in State}
            )

    async def _all_studies(
        self,
        handle: Callable[[ListedStudy], Awaitable[None]],
        *,
        unverified: bool = False,
        follow: bool = False,
    ) -> None:
        """Handle the studies, the newest first, while those without a date are still sought."""

        async def work() -> None:
            await self._has_dated.wait()
            while True:
                study = None
                may_grow = follow or not self._listed.is_set()
                async with self._choosing:
                    found = await self._store.newest(set(self.running), unverified=unverified)
                    if found is not None and self._is_open():
                        self.running.add((study := found).uid)
                if study is not None:
                    await self._patiently(partial(handle, study))
                    self.running.discard(study.uid)
                elif found is not None or may_grow:
                    await self._idle()
                else:
                    return

        async with trio.open_nursery() as nursery:
            for _ in range(self._settings.parallel):
                nursery.start_soon(work)
            if self._progress.completeness is Completeness.UNKNOWN:
                await self._list(everything=True)
            self._has_dated.set()
            self._listed.set()
            if follow:
                await self._follow()

    async def _idle(self) -> None:
        if self._listed.is_set():
            await trio.sleep(POLL_S)
        with trio.move_on_after(POLL_S):
            await self._listed.wait()

    async def _patiently(self, work: Callable[[], Awaitable[T]]) -> T:
        """Repeat work until it succeeds, and show its error meanwhile."""
        pause_s = RETRY_S.first
        cause = ""
        while True:
            try:
                with ungrouped():
                    result = await work()
            except MeshError as fault:
                if not self.obstacle:
                    self.obstacle_since_s = trio.current_time()
                    log.warning("migration_waits", cause=type(fault).__name__)
                self.obstacle = cause = str(fault)
                await trio.sleep(pause_s)
                pause_s = RETRY_S.after(pause_s)
            else:
                if cause:
                    self.obstacle = ""
                return result

    async def _copy(self, study: ListedStudy) -> None:
        await self._require_space()
        began_s = trio.current_time()
        result = await self._copier.copy(study, self._progress.limit)
        if result.state is State.FAILED:
            await self._require_space()
            log.warning("migration_study_failed", study=study.uid)
        had_failed = await self._store.finish(study, result)
        if self.failed or result.state is State.FAILED:
            await self._count_failed()
        if result.state is State.FAILED and not had_failed:
            self._new_failures += 1
            totals = (await self._store.totals()).values()
            if self._new_failures >= FUTILE_STUDIES and not any(
                total.instances for total in totals
            ):
                self._copying.cancel()
        self._copied_bytes += result.new_bytes
        self._busy_s += trio.current_time() - began_s if result.new_bytes else 0

    async def _count_failed(self) -> None:
        self.failed = (await self._store.totals())[State.FAILED].studies

    async def _require_space(self) -> None:
        if await self._context.executor.read(space_left, self._context) <= 0:
            raise Unavailable(
                "The disk is almost full, and the rest is kept for the modalities.",
                "Free some space, or move the images to a larger disk.",
            )

    async def _verify(self, study: ListedStudy) -> None:
        findings, result = await self._copier.compare(study, self._progress.limit)
        await self._store.note_compared(study.uid, findings, result)

    async def _list(self, *, everything: bool) -> None:
        """List all studies, or those since the day before the last listing."""
        progress = self._progress
        began_s = self._context.clock.wall_s()
        since = datetime.fromtimestamp(min(progress.listed_s, began_s), UTC).astimezone()
        async with self._source.session() as session:

            async def ask(level: Level, keys: Keys) -> Answer:
                with suppress(MeshError):  # some hang up or stay silent if a query is too wide
                    if not (answer := await session.find(level, keys)).refusal or answer.rows:
                        return answer
                await check_answers(session.find)
                try:
                    return await session.find(level, keys)
                except MeshError as fault:
                    await check_answers(session.find)
                    return Answer((), cut=True, refusal=fault.what)

            async def find(level: Level, keys: Keys) -> Answer:
                while self._listed.is_set() and not self._is_open():  # not the first listing
                    await trio.sleep(POLL_S)
                return await self._patiently(partial(ask, level, keys))

            async def found(studies: Sequence[ListedStudy]) -> None:
                await self._patiently(partial(self._store.add, studies, growing=not everything))

            await self._patiently(partial(check_answers, session.find))
            lister = StudyLister(find, found, progress.largest)

            def dated() -> None:
                if lister.is_limited:
                    progress.limit = lister.largest
                self._has_dated.set()

            completeness = None
            if everything:
                await self._patiently(self._store.begin_listing)
                completeness = await lister.run(dated)
            else:
                await lister.run_since((since - timedelta(days=1)).date())
        now_s = self._context.clock.wall_s()
        progress.largest = lister.largest
        progress.listed_s = began_s
        if completeness is not None:
            progress.limit = lister.largest if lister.is_limited else 0
            progress.completeness = completeness
            progress.list_again_s = now_s + math.ceil(max(LIST_AGAIN_S, PAUSES * (now_s - began_s)))
        await self._save()

    async def _follow(self) -> None:
        pause_s = FOLLOW_S
        while True:
            await trio.sleep(pause_s)
            if not self._is_open():
                continue
            began_s = trio.current_time()
            if self._context.clock.wall_s() >= self._progress.list_again_s:
                await self._list(everything=True)
                await self._store.try_again()
            else:
                await self._list(everything=False)
                pause_s = min(max(FOLLOW_S, PAUSES * (trio.current_time() - began_s)), LIST_AGAIN_S)


def space_left(context: NodeContext) -> int:
    """Bytes that a migration may still store. For worker threads."""
    return context.archive.disk.free_bytes() - context.archive.disk.keep_free_bytes - LOW_DISK_BYTES
