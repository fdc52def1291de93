"""`ResultWatcher`: follows the archive, and decides which results are due.

Only images that this clinic receives, and reports that are signed, while a channel is turned on
give results. Images need an order by that channel. For HL7 it is also enough that an AE has sent
a recent study: imported files may have anybody's Patient ID, and old studies come from a former
archive. Another member's images and reports that were imported under our ID give none.
"""

from datetime import UTC, datetime

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.features.practice_software.model.examinations import answered, side_in
from meshpacs.features.practice_software.model.results import Channel, ResultState, ResultView
from meshpacs.features.practice_software.results.filing import RECENT_S, Filing
from meshpacs.features.practice_software.results.outbox import Outbox
from meshpacs.features.practice_software.results.own_study import OwnStudy, own_study
from meshpacs.features.practice_software.studies import is_imported_before, senders_of
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.node.core.config import Config
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.worklist.finished_studies import finishing_pause_us, steps_of_study
from meshpacs.node.worklist.performed_steps import PerformedSteps
from meshpacs.node.worklist.practice_store import PracticeStore
from meshpacs.query.order import moment_of
from meshpacs.query.reported_images import NO_IMAGES

BATCH = 100
"""Studies that are read at once, and that may fail before all others wait."""


def channels_on(config: Config) -> set[Channel]:
    settings = {Channel.HL7: config.hl7_send_to, Channel.GDT: config.gdt_folder}
    return {channel for channel, value in settings.items() if value}


async def signed_reports(reports: Reports, study_uid: str) -> list[ReportView]:
    """A study's reports, without those that the practice software or an AE has sent."""
    return [
        report for report in await reports.stored(study_uid) if report.source is ReportSource.SIGNED
    ]


class ResultWatcher(Component):
    _context: NodeContext
    _outbox: Outbox
    _reports: Reports
    _performed: PerformedSteps
    _practice: PracticeStore
    _filing: Filing
    _decisions: NodeDecisions

    def __post_init__(self) -> None:
        context = self._context
        self._changes = StudyChanges(context.executor, self._note_changes, BATCH)
        self._since: dict[Channel, Micros] | None = None
        self._failed: dict[str, MeshError] = {}
        """Studies that could not be read. The stored position stays before them."""
        self._started_us = self._looked_us = context.clock.wall()
        self.worker = Worker("results", self._look, POLL_S, on_stop=self._outbox.close)

    async def _look(self) -> None:
        on = channels_on(self._context.config.config)
        outbox = self._outbox
        now_us = self._context.clock.wall()
        if self._since is None and on:
            self._changes.seek(self._context.archive.position_after_open(await outbox.position()))
        if self._since is None or on != self._since.keys():
            if on:
                await outbox.set_position(self._changes.position)
            self._since = await outbox.set_channels(on, self._looked_us)
        self._looked_us = now_us
        if on:
            await self._changes.poll()
            for result in await outbox.in_state(ResultState.INCOMPLETE):
                if not self._decisions.is_from_backup(result.changed_us):
                    await self._check_complete(result)
            if self._failed:
                raise next(iter(self._failed.values()))

    async def _note_changes(self, changed: Changed) -> None:
        for study_uid in (*self._failed, *changed):
            try:
                if study := await own_study(self._context, study_uid):
                    await self._note_study(study)
                self._failed.pop(study_uid, None)
            except MeshError as fault:
                if study_uid not in self._failed and len(self._failed) >= BATCH:
                    raise
                self._failed[study_uid] = fault
        if changed and not self._failed:
            await self._outbox.set_position(max(changed.values()))

    async def _note_study(self, study: OwnStudy) -> None:
        context = self._context
        outbox = self._outbox
        now_us = self._context.clock.wall()
        await self._note_orders(study)
        others = set(context.issuers().values()) - {context.config.config.issuer}
        for channel, since_us in (self._since or {}).items():
            is_ordered = bool(await outbox.orders(study.uid, channel))
            if not is_ordered and (channel is Channel.GDT or study.patient.issuer in others):
                continue
            entries = await context.executor.read(
                context.archive.owned_entries, study.uid, since_us
            )
            images = sum(entry.modality not in NO_IMAGES for entry in entries)
            theirs = set() if is_ordered else await self._filing.under_other_ids(study)
            is_ours = any(e.modality not in NO_IMAGES and e.sop_uid not in theirs for e in entries)
            if is_ours and (is_ordered or await self._is_new_examination(study)):
                await outbox.add(channel, study.uid, "", now_us, images)
            for report in await signed_reports(self._reports, study.uid) if entries else ():
                if report.uid not in theirs and report.signed_us // SECOND >= since_us // SECOND:
                    await outbox.add(channel, study.uid, report.uid, now_us)

    async def _note_orders(self, study: OwnStudy) -> None:
        """Keep the orders that a study answers, including those that its modality has grouped."""
        others = (("", accession) for accession in sorted(await self._filing.grouped(study)))
        for study_uid, accession in (study.uid, study.accession), *others:
            placed = await self._practice.orders.for_study(study_uid, accession)
            own = [
                order
                for order in placed
                if self._decisions.is_probably_same(study.patient, order.patient)
                and (
                    order.study_uid == study.uid
                    or not await is_imported_before(self._context, study.records[0], [order])
                )
            ]
            for order in answered(
                study_uid, accession, own, side_in(study.text("StudyDescription"))
            ):
                if not order.cancelled:
                    await self._outbox.keep_order(study.uid, order)

    async def _is_new_examination(self, study: OwnStudy) -> bool:
        context = self._context
        rows = await self._outbox.of_study(study.uid)
        if any(not (row.report_uid or row.is_withdrawal) for row in rows):
            return True
        oldest = datetime.fromtimestamp(context.clock.wall() / SECOND - RECENT_S, UTC)
        if moment_of(study.records[0]) < f"{oldest:%Y%m%d}":
            return False
        return bool(await senders_of(context, study.uid) - {self._filing.migration_source()})

    async def _check_complete(self, result: ResultView) -> None:
        """Release the images' result when MPPS, a pause or a report says that they are complete."""
        now_us = self._context.clock.wall()
        outbox = self._outbox
        study = await own_study(self._context, result.study_uid)
        if study is None:
            await outbox.remove(result)
            return
        steps = await steps_of_study(
            self._performed,
            study_uid=study.uid,
            accession=study.accession,
            patient_id=study.patient.number,
        )
        wait_us = finishing_pause_us(steps, self._context.config.config.results_quiet_minutes * 60)
        if any(row.report_uid for row in await outbox.of_study(study.uid)):
            wait_us = 0
        # No modality could send while the node was off. `abs`: the clock may have been set back.
        if abs(now_us - max(result.changed_us, self._started_us)) >= wait_us:
            await outbox.set_state(result, ResultState.WAITING, now_us)
