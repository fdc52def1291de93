"""`Migration`: starts, stops and reports the one migration of a node, and releases its studies."""

from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import asynccontextmanager
from copy import copy
from itertools import islice
from typing import Any

import trio

from meshpacs.archive.writers.instance_writer import Admit
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_TALLY_ROWS
from meshpacs.common.phrases import counted, joined, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.common.tally import NotDone, Tally
from meshpacs.common.workers import STOP_S, Worker, fault_of, logged
from meshpacs.features.migration.arrivals import DELETED, Arrivals
from meshpacs.features.migration.listing import check_answers
from meshpacs.features.migration.patients import PatientCheck
from meshpacs.features.migration.report import report_text
from meshpacs.features.migration.settings import Settings
from meshpacs.features.migration.source import OpenSource
from meshpacs.features.migration.store import MigrationStore, State, Totals
from meshpacs.features.migration.views import (
    NO_DIFFERENCE,
    Completeness,
    FailedStudy,
    MigrationView,
    Phase,
    VerificationView,
)
from meshpacs.features.migration.work import Progress, Work, space_left
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import RemovedStudy
from meshpacs.node.corrections.patient_corrections import PatientCorrections
from meshpacs.node.corrections.series_moves import SeriesMoves
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.unreleased import UnreleasedStudies, Wait
from meshpacs.node.signed_notes.store import NoteStore

SHOWN_FAILURES = 20

ENDS = Phase.FOLLOWING, Phase.FINISHED, Phase.STOPPED

RESTART_S = 10.0
"""Seconds until work restarts after a disk error, or while the source's AE is not listed."""

OBSTACLE_S = 900.0
"""Seconds that a migration waits before it reports a problem: the source may be restarting."""


class Migration:
    """The node's migration, which makes progress while `run` runs."""

    def __init__(
        self,
        context: NodeContext,
        notes: NoteStore,
        ownership: Ownership,
        unreleased: UnreleasedStudies,
        audit: AuditLog,
        corrections: PatientCorrections,
        moves: SeriesMoves,
        callers: RecentCallers,
    ) -> None:
        """Read the file.

        Raises:
            Damaged: it has been changed, and is wrong.
        """
        self._context = context
        self._unreleased = unreleased
        self._audit = audit
        self._file = JsonFile(context.home.migration_file, Progress, "start the migration again")
        self._progress = self._file.now
        self._arrivals = Arrivals(
            context, notes, ownership, unreleased, moves, callers, lambda: self.settings
        )
        self._patients = PatientCheck(
            context, notes, unreleased, corrections, lambda: self.settings
        )
        self._open_source: OpenSource | None = None
        self._store: MigrationStore | None = None
        self._work: Work | None = None
        self._scope = trio.CancelScope()
        self._fault = ""
        """Why `_work` is None."""
        self._failed = 0
        self._deciding = trio.Lock()
        self._working = trio.Lock()
        self._saving = trio.Lock()
        context.events.deleted.add(self._note_deleted)
        context.events.parts_erased.add(self._note_erased)
        self._worker = Worker(
            "migration", self._work_until_changed, RESTART_S, retry_s=Backoff(RESTART_S, RESTART_S),
            prepare=self._count_failed, own_event="migration_waits",
        )  # fmt: skip
        self._releases = Worker("migration_releases", self._tell_replication, RESTART_S)

    @property
    def settings(self) -> Settings:
        return self._progress.settings

    @property
    def _is_active(self) -> bool:
        return self._progress.copying or self._progress.verifying

    def brings(self, study_uid: str) -> bool:
        """Whether a study is being copied. For any thread."""
        return (work := self._work) is not None and study_uid in work.running

    def admit_for(self, calling_ae: str) -> Admit | None:
        """The rule for a C-STORE, if it comes from the source of a running migration."""
        is_source = self._progress.copying and calling_ae == self.settings.source
        return self._arrivals.admit if is_source else None

    def note_refused(self, sop_uid: str, fault: MeshError) -> None:
        """Record why a C-STORE was refused, as a C-MOVE does not report that. For any thread."""
        if self._progress.copying:
            self._arrivals.note_refused(sop_uid, fault)

    # ------------------------------------------------------------ the task

    async def run(self, open_source: OpenSource) -> None:
        """Work until cancelled. The DICOM server must be up, as a C-MOVE sends to it."""
        self._open_source = open_source
        store = self._store = MigrationStore(self._context.home.migration_studies)
        try:
            await self._context.workers.run(self._worker, self._releases)
        finally:
            self._store = self._open_source = None
            with trio.move_on_after(STOP_S, shield=True):
                await store.close()

    async def _count_failed(self) -> None:
        with logged("migration_waits"):
            await self.view()

    async def _work_until_changed(self) -> None:
        async with self._deciding:
            self._scope = trio.CancelScope()
            await self._working.acquire()
        try:
            with self._scope:
                await self._work_once()
        except Exception as error:  # `view` and `problems` show it
            self._fault = str(fault_of(error))
            raise
        finally:
            self._work = None
            self._working.release()

    async def _work_once(self) -> None:
        if not self._is_active or self._open_source is None:
            return
        store = self._running_store()
        source = await self._open_source(self.settings)
        if not await store.totals():  # the file may have been lost
            self._progress.completeness = Completeness.UNKNOWN
        self._work = Work(
            self._context, store, source, self._arrivals, self._patients, self._progress, self._save
        )
        self._fault = ""
        await self._work.run()
        await self.view()

    def _running_store(self) -> MigrationStore:
        if self._store is None:
            raise Unavailable("The node is starting or stopping.", "Try again in a moment.")
        return self._store

    async def _save(self) -> None:
        async with self._saving:
            await trio.to_thread.run_sync(self._file.write, copy(self._progress))

    async def _note_deleted(self, study: RemovedStudy) -> None:
        """Leave a study that a user has deleted out of the migration.

        The archive itself keeps no trace of a deleted study unless it has signed a manifest of it.
        """
        if self.settings.source:
            with logged("migration_waits"):
                await self._running_store().note_deleted(study.uid, DELETED)
        if study.uid in self._unreleased.waits:
            await self._context.executor.write(self._unreleased.set_wait, study.uid, None)

    async def _note_erased(self, entries: Collection[InstanceEntry]) -> None:
        if self.settings.source:
            with logged("migration_waits"):
                await self._running_store().note_erased(entries)

    async def _tell_replication(self) -> None:
        """Have replication evaluate released studies again, even after a crash."""
        executor = self._context.executor
        unreleased = self._unreleased
        await self._patients.release_checked()
        while uids := await executor.read(unreleased.untold):
            await executor.write(self._context.archive.note_changed, uids)
            await executor.write(unreleased.note_told, uids)

    # ------------------------------------------------------------ commands

    async def start(self, source: str = "", *, verify: bool = False, **changes: Any) -> None:
        """Copy or verify a source; by default the last one. Its settings stay unless changed.

        Raises:
            LocalFault: a setting is wrong, or another source is being migrated.
            Unavailable: the source does not answer.
        """
        async with self._deciding:
            before = self._progress
            source = source.strip().rstrip("/") if "://" in source else source.strip()
            source = source or before.settings.source
            if not source:
                raise LocalFault("No migration was started.", "Name an AE or a DICOMweb address.")
            progress = copy(before) if source == before.settings.source else Progress()
            settings = progress.settings.changed(source=source, **changes)
            settings.check()
            if self._is_active and source != before.settings.source:
                raise LocalFault(
                    "The migration from {source} is running.",
                    "First stop it: `meshpacs migrate --stop`.",
                ).format(source=before.settings.source)
            store = self._running_store()
            assert self._open_source is not None
            async with (await self._open_source(settings)).session() as session:
                await check_answers(session.find)
            async with self._interrupted():
                if source == before.settings.source:
                    progress = copy(before)  # the work has gone on meanwhile
                else:
                    await store.clear()
                is_new = not (progress.verifying if verify else progress.copying)
                if is_new:
                    progress.completeness = Completeness.UNKNOWN
                    progress.largest = 0
                if is_new and verify:
                    await store.begin_verification()
                    progress.verification_began_us = self._context.clock.wall()
                    progress.verifying = True
                    progress.verification_ended_us = 0
                elif not verify:
                    await store.try_again()
                    progress.copying = True
                    progress.stopped = False
                progress.settings = settings
                await self._replace(progress)
            what = "verification" if verify else "migration"
            released = ", new studies are released" if settings.release_new else ""
            self._audit.note(Event.CHANGED, detail=f"{what} from {source} started{released}")

    async def stop(self) -> None:
        """Stop copying and verifying, and forget the password."""
        async with self._deciding, self._interrupted():
            progress = copy(self._progress)
            if not progress.settings.source:
                raise LocalFault("No migration was started.")
            progress.stopped = progress.stopped or progress.copying
            progress.copying = progress.verifying = False
            progress.settings = replace(progress.settings, user="", secret="")
            await self._replace(progress)
            self._audit.note(Event.CHANGED, detail="migration stopped")

    @asynccontextmanager
    async def _interrupted(self) -> AsyncIterator[None]:
        """Stop the work, and restart it after the block. The caller must hold `_deciding`."""
        self._scope.cancel()
        self._worker.wake()
        async with self._working:
            yield

    async def _replace(self, progress: Progress) -> None:
        with trio.CancelScope(shield=True):  # the client may hang up
            await trio.to_thread.run_sync(self._file.write, progress)
        self._progress = progress
        self._fault = ""

    async def release(
        self, study_uids: Collection[str] | None = None, *, undecided: bool = False
    ) -> int:
        """Let other clinics find and keep these migrated studies, or all. Returns their number.

        A release of all leaves out the studies whose patient waits for a user's decision, unless
        `undecided` is set.

        Raises:
            LocalFault: one is not waiting for that.
        """
        if undecided and study_uids is None:
            return await self.release(self.undecided()) + await self.release()
        for uid in study_uids or ():
            if uid not in self._unreleased:
                raise LocalFault("{uid} is not a migrated study awaiting release.").format(uid=uid)
        count = await self._context.executor.write(self._unreleased.release, study_uids)
        self._releases.wake()
        for uid in study_uids or ():
            self._audit.note(Event.CHANGED, uid, detail="migrated study released")
        if count and study_uids is None:
            self._audit.note(Event.CHANGED, detail=f"all migrated studies released: {count}")
        return count

    # ------------------------------------------------------------ reports

    def undecided(self) -> list[str]:
        """The studies that stay inside until a user has checked their patient."""
        running = self._work.running if self._work else ()
        waits = self._unreleased.waits.copy().items()
        return [uid for uid, wait in waits if wait is not Wait.NOTHING and uid not in running]

    async def view(self) -> MigrationView:
        view = await self._view()
        uids = self.undecided()
        if not uids:
            return view
        shown = dict.fromkeys(islice(uids, SHOWN_FAILURES))
        remarks = {row.study_uid: row for row in await self._running_store().patient_remarks(shown)}
        unchecked = phrase("Its patient was not compared with the source's.")
        studies = tuple(remarks.get(uid) or FailedStudy(uid, "", unchecked) for uid in shown)
        return replace(view, undecided=len(uids), undecided_studies=studies)

    async def _view(self) -> MigrationView:
        if not self.settings.source:
            return MigrationView(phase=Phase.NONE, unreleased=len(self._unreleased))
        # First the state, so that the counts are not older than a phase that says they are final.
        progress = copy(self._progress)
        work = self._work
        store = self._running_store()
        settings = progress.settings
        totals = await store.totals()
        waiting = totals[State.WAITING]
        copied = totals[State.COPIED]
        every = Totals(*map(sum, zip(*totals.values(), strict=True)))
        self._failed = totals[State.FAILED].studies
        if not (progress.copying or progress.verifying):
            phase = Phase.STOPPED if progress.stopped or waiting.studies else Phase.FINISHED
        else:
            phase = Phase.LISTING if work is None else work.phase(waiting.studies)
        remarks = await store.remark_totals()
        is_over = phase in ENDS
        view = MigrationView(
            phase=phase,
            unreleased=len(self._unreleased),
            source=settings.source,
            user=settings.user,
            method=settings.method,
            hours=settings.hours,
            speed=settings.speed,
            parallel=settings.parallel,
            follow=settings.follow,
            release_new=settings.release_new,
            listed=every.studies,
            completeness=progress.completeness,
            copied=copied.studies,
            waiting=waiting.studies,
            failed=self._failed,
            left_out=totals[State.LEFT_OUT].studies,
            copied_instances=every.instances,
            copied_bytes=every.size_bytes,
            expected_instances=None if every.uncounted else every.expected,
            obstacle=work.obstacle if work else self._fault,
            failures=await store.reasons(State.FAILED, SHOWN_FAILURES),
            remarks=remarks,
            tally=await _tally(store, totals) if is_over else None,
            remarked={remark: await store.remarked(remark, SHOWN_FAILURES) for remark in remarks},
            verification=await self._verification(progress, store, every.verified),
        )
        if not copied.instances:
            return view
        rest = (waiting.expected - waiting.instances) * copied.size_bytes // copied.instances
        rest = max(0, rest + waiting.uncounted * copied.size_bytes // copied.studies)
        now_s = self._context.clock.wall_s()
        bytes_s = work and work.bytes_s
        left_s = settings.seconds_for(rest, bytes_s, now_s) if bytes_s and rest else None
        space = await self._context.executor.read(space_left, self._context)
        return replace(
            view,
            expected_bytes=every.size_bytes + rest,
            remaining_us=None if left_s is None else int(left_s * SECOND),
            fits=not rest or rest <= space,
        )

    @staticmethod
    async def _verification(
        progress: Progress, store: MigrationStore, studies: int
    ) -> VerificationView | None:
        began_us = progress.verification_began_us
        ended_us = progress.verification_ended_us
        if not began_us or not (ended_us or progress.verifying):
            return None
        findings = await store.finding_totals()
        differs = any(n for finding, n in findings.items() if finding not in NO_DIFFERENCE)
        agrees = bool(ended_us and not differs)
        return VerificationView(began_us, ended_us, studies, findings, agrees)

    async def report(self) -> AsyncIterator[str]:
        """The report as CSV, in pieces.

        Raises:
            LocalFault: there is no migration.
        """
        if not self.settings.source:
            raise LocalFault("No migration was started.")
        clinic = self._context.config.config.name
        now_us = self._context.clock.wall()
        return report_text(
            self._running_store(), await self.view(), self.undecided(), clinic, now_us
        )

    def problems(self) -> Iterator[Problem]:
        """The findings of `meshpacs status` and `health`."""
        context = self._context
        progress = self._progress
        work = self._work
        obstacle = self._fault if self._is_active else ""
        if work and work.obstacle and trio.current_time() > work.obstacle_since_s + OBSTACLE_S:
            obstacle = work.obstacle
        if obstacle:
            yield Problem(Health.DEGRADED, "The migration waits. {obstacle}").format(
                obstacle=obstacle
            )
        failed = self._failed if work is None else work.failed
        if failed and not progress.stopped:
            yield Problem(
                Health.DEGRADED,
                "The migration could not copy {studies} completely.",
                "`meshpacs migrate` shows the reasons, and `meshpacs migrate --stop` ends this "
                "warning.",
            ).format(studies=counted(failed, "study", "studies"))
        if count := len(self.undecided()):
            yield Problem(
                Health.DEGRADED,
                "Somebody must check the patient of {studies} from the migration.",
                "`meshpacs migrate` names them. Other clinics keep no copies until their release.",
            ).format(studies=counted(count, "study", "studies"))
        if count := len(self._unreleased) - len(self._unreleased.waits):
            has_holders = context.config.config.copies_least > 1 and context.other_archives()
            is_early = progress.copying and not progress.settings.follow
            studies = counted(count, "study", "studies")
            what = "Other clinics neither find nor keep copies of {studies} from the migration."
            yield Problem(
                Health.DEGRADED if has_holders and not is_early else Health.FINE,
                joined(
                    phrase(what, studies=studies),
                    "Those that only the S3 bucket had count as migrated."
                    if context.archive.s3.is_on
                    else "",
                ),
                "Enter the patients' objections, then run `meshpacs migrate --release`. Until then "
                "keep the old PACS or a backup.",
            )


async def _tally(store: MigrationStore, totals: Mapping[State, Totals]) -> Tally:
    """The closing count of the listed studies, by outcome."""
    rows = [NotDone("", phrase("Left for the next run."), totals[State.WAITING].studies)]
    for state in (State.FAILED, State.LEFT_OUT):
        named = await store.reasons(state, MAX_TALLY_ROWS // 10)
        is_fault = state is State.FAILED
        rows += (NotDone(study.study_uid, study.reason, is_fault=is_fault) for study in named)
        rest = max(0, totals[state].studies - len(named))
        rows.append(NotDone("", phrase("The report names them."), rest, is_fault=is_fault))
    listed = sum(total.studies for total in totals.values())
    return Tally.of(listed, totals[State.COPIED].studies, rows, "studies")
