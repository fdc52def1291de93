"""`Results`: delivers the outbox to the practice software, and reports what stays in it.

A result counts as sent after its receiver has it. So after a crash in between, it is delivered
again, with the same id. Each channel has a worker, and a study's results keep their order.

A result that the receiver has refused holds up no other result. It degrades `health` after three
days, or at once if the results of three studies in a row are refused.

After a restore, the results that were unsent at the backup wait until all clinics have answered, or
staff send them.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from urllib.parse import quote

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.features.practice_software.model import charts
from meshpacs.features.practice_software.model.charts import Filed, StudyNow
from meshpacs.features.practice_software.model.results import (
    Begin,
    Channel,
    OrderReference,
    Result,
    ResultRefused,
    ResultState,
    ResultView,
)
from meshpacs.features.practice_software.results.filing import Filing
from meshpacs.features.practice_software.results.own_study import OwnStudy, own_study
from meshpacs.features.practice_software.results.watcher import channels_on
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.checks import staff_work_level
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import POLL_S
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.outgoing.gate import Gate, LocalUser, Withheld
from meshpacs.node.worklist.practice_file import name_for
from meshpacs.query.order import moment_of

Send = Callable[[Result, Begin], Awaitable[bool]]
"""Delivers a result. False: its receiver is busy. Raises `ResultRefused`, or a channel's fault."""

LATE_US = 3600 * SECOND
"""The age at which a waiting result becomes a problem."""

REFUSED_IN_A_ROW = 3
"""If the results of this many studies in a row are refused, the interface counts as faulty."""

RETRY_S = Backoff(1.0, 30.0)

UNSENT = ResultState.INCOMPLETE, ResultState.WAITING, ResultState.REFUSED

DOUBTS = (
    charts.WRONG_ENTRY,
    charts.NEW_ID,
    charts.REASSIGNED,
    charts.FROM_ELSEWHERE,
    charts.ID_OF_ANOTHER,
    charts.ID_IS_FREE,
    charts.OTHER_GIVEN_NAME,
)

_REVIEWED = charts.SEVERAL_PATIENTS, charts.OTHER_GIVEN_NAME, charts.ID_OF_A_MEMBER
"""The reasons that end by themselves once staff have corrected or confirmed the patient."""

_TURNED_OFF = phrase("No receiver is set.")
_RESTORED = phrase("It comes from a backup, and waits for the decisions that other clinics know.")
_AFTER_WITHDRAWAL = phrase("It waits for the withdrawal of the study's former result.")
_BUSY = phrase("The practice software has not read the previous result.")


def _up_to(stored: list[ReportView], uid: str) -> list[ReportView]:
    """The reports of a result, with the signed one that has this UID last; none if that is gone.

    An addendum may overwrite the receiver's own report, so the valid received ones go with it.
    """
    if (new := next((report for report in stored if report.uid == uid), None)) is None:
        return []
    earlier = stored[: stored.index(new)]

    def belongs(report: ReportView) -> bool:
        if report.source is ReportSource.SIGNED:
            return report in earlier
        is_valid = report.status.is_final and not report.is_replaced
        return new.is_addendum and is_valid and report.source is ReportSource.RECEIVED

    return [*filter(belongs, stored), new]


def _among(reports: list[ReportView], part: Sequence[InstanceEntry], own: str) -> list[ReportView]:
    """The reports in the part of a study that this clinic may read.

    Raises `ResultRefused` if the result's `own` report, given by its UID, is not among them.
    """
    readable = {entry.sop_uid for entry in part}
    if own and own not in readable:
        raise ResultRefused("The report's file cannot be read.")
    return [report for report in reports if report.uid in readable]


def _is_decided_with_all(row: ResultView, *, send: bool) -> bool:
    """Whether "all" covers a result. Those that risk a wrong chart are decided one by one."""
    if row.state is ResultState.INCOMPLETE:
        return False
    return row.reason not in DOUBTS if send else not row.is_withdrawal


def _released_with(chosen: ResultView, unsent: Sequence[ResultView]) -> list[ResultView]:
    """A result that staff send despite a doubt, and its study's others that are held or waiting."""
    own = (row for row in unsent if row.study_uid == chosen.study_uid and not row.is_withdrawal)
    return [
        row
        for row in own
        if row.id == chosen.id or row.reason in DOUBTS or row.state is ResultState.WAITING
    ]


class Results(Component):
    _context: NodeContext
    _filing: Filing
    _reports: Reports
    _gate: Gate
    _log: AuditLog
    _decisions: NodeDecisions

    def __post_init__(self) -> None:
        self.outbox = self._filing.outbox
        self.page = ""
        """`page` is the web page's address for workstations, if there is one."""
        self._senders: Mapping[Channel, Send] = {}
        self.workers = {
            channel: Worker(
                f"{channel.lower()}_results", partial(self._send_all, channel), POLL_S,
                retry_s=RETRY_S, own_event="result_not_sent",
            )
            for channel in Channel
        }  # fmt: skip
        self._tried_s: dict[Channel, dict[str, float]] = {channel: {} for channel in Channel}
        """When each study was tried. After a fault it goes last, as it may be the cause."""
        self._reviewed: dict[Channel, object] = {}
        """The revision at which each channel's held results were last reviewed."""

    # ------------------------------------------------------------ sending

    def connect(self, senders: Mapping[Channel, Send], page: str) -> list[Worker]:
        """Return the workers that send by these functions, with links to this `page`."""
        self._senders = senders
        self.page = page.rstrip("/")
        return list(self.workers.values())

    async def _send_all(self, channel: Channel) -> None:
        if channel not in channels_on(self._context.config.config):
            return
        await self._review_held(channel)
        rows = await self.outbox.in_state(ResultState.WAITING)
        tried_s = self._tried_s[channel]
        waiting = [row for row in rows if row.channel is channel]
        for uid in tried_s.keys() - {row.study_uid for row in waiting}:
            del tried_s[uid]
        for row in sorted(waiting, key=lambda row: tried_s.get(row.study_uid, 0)):
            is_settled = await self._decisions.settled(row.changed_us)
            if is_settled and channel in channels_on(self._context.config.config):
                await self._send(row)

    async def review_held(self) -> None:
        """Bring the held results of all channels up to date with the corrections."""
        for channel in Channel:
            await self._review_held(channel)

    async def _review_held(self, channel: Channel) -> None:
        """Queue the results again whose patient has been corrected or confirmed meanwhile."""
        if (revision := self._filing.revision()) == self._reviewed.get(channel):
            return
        self._reviewed[channel] = revision
        for row in await self.outbox.in_state(ResultState.REFUSED):
            if row.channel is channel and row.reason in (*_REVIEWED, charts.ID_OF_ANOTHER):
                state = ResultState.WAITING
                reason = ""
                if row.reason == charts.ID_OF_ANOTHER:  # the other study may merely be deleted
                    state = ResultState.REFUSED
                    reason = charts.ID_IS_FREE
                try:
                    await self._contents(row)
                except ResultRefused as refusal:
                    state = ResultState.REFUSED
                    reason = refusal.what
                if reason != row.reason:  # it keeps its time, which shows if it is from a backup
                    await self.outbox.set_state(row, state, row.changed_us, reason)

    async def _send(self, row: ResultView) -> None:
        outbox = self.outbox
        wall = self._context.clock.wall
        rows = [
            other for other in await outbox.of_study(row.study_uid) if other.channel is row.channel
        ]
        if row not in rows:  # dismissed or erased meanwhile
            return
        self._tried_s[row.channel][row.study_uid] = trio.current_time()
        earlier = [other for other in rows[: rows.index(row)] if other.state in UNSENT]
        is_due = all(other.state is ResultState.REFUSED for other in earlier)
        is_due &= not any(other.is_withdrawal for other in rows)
        try:
            if row.is_withdrawal:
                await self._withdraw(row)
                return
            if not (is_due and await self._deliver(row)):
                return
        except ResultRefused as refusal:
            self._audit(row, "refused", failed=True)
            await outbox.set_state(row, ResultState.REFUSED, wall(), refusal.what)
            return
        self._audit(row, "sent")
        if row.channel is Channel.HL7:  # an ORU replaces the earlier ones, and has their content
            for other in earlier:
                await outbox.set_state(other, ResultState.DISMISSED, wall())

    async def _deliver(self, row: ResultView) -> bool:
        """Send a result to each of its orders that lacks it. False: it is not sent yet."""
        outbox = self.outbox
        revision = self._context.revision.now()
        if not (results := await self._contents(row)):
            if results is None:
                await outbox.remove(row)  # if it comes back, the watcher adds it again
            return False
        refusals = []
        for result in results:
            try:
                is_filed = await outbox.is_confirmed(result.id)
                if not (is_filed or await self._file(row, result, revision)):
                    return False
            except ResultRefused as refusal:
                refusals.append(refusal)
        if refusals:
            raise refusals[0]
        await outbox.set_sent(row, self._context.clock.wall())
        return True

    async def _file(self, row: ResultView, result: Result, revision: object) -> bool:
        """Send one message. It is noted first, since its acknowledgement may get lost."""
        about = row.channel, row.study_uid, row.report_uid
        filed = Filed(result.id, *about, result.order, result.patient, result.accession)
        new: list[Filed] = []

        async def begin(digest: str) -> bool:
            if await self.outbox.file(replace(filed, digest=digest)):
                new.append(filed)
            # A decision since the content was read may not have seen this message.
            return self._context.revision.now() == revision

        try:
            is_sent = await self._senders[row.channel](result, begin)
        except ResultRefused:
            with trio.CancelScope(shield=True):  # or a withdrawal would follow a refused result
                await self.outbox.unfile(new)
            raise
        await (self.outbox.confirm(result.id) if is_sent else self.outbox.unfile(new))
        return is_sent

    async def _withdraw(self, row: ResultView) -> None:
        """Send a withdrawal for each order that has got a message. Raises `ResultRefused`."""

        async def begin(_digest: str) -> bool:
            return True

        by_order: dict[str, list[Filed]] = {}
        for message in await self.outbox.filed(row.study_uid, row.id):
            name = name_for(row.id, message.order.numbers, message.patient.number)
            by_order.setdefault(name, []).append(message)
        for name, filed in by_order.items():
            last = filed[-1]
            digests = tuple(message.digest for message in filed)
            patient = await self._filing.addressee(last.patient, row.study_uid)
            withdrawal = Result(
                name[:20], last.order, patient, "", row.study_uid, last.accession, "", "", "", "",
                reports=(), withdraws=digests,
            )  # fmt: skip
            await self._senders[row.channel](withdrawal, begin)
            await self.outbox.unfile(filed)
        is_file = row.channel is Channel.GDT
        self._audit(row, "done by removing the unread file" if is_file else "sent")
        await self.outbox.remove(row)

    def _audit(self, row: ResultView, outcome: str, *, failed: bool = False) -> None:
        kind = "withdrawal" if row.is_withdrawal else "result"
        detail = f"{row.channel} {kind} {row.id} for the practice software {outcome}"
        self._log.note(Event.EXPORTED, row.study_uid, detail=detail, failed=failed)

    async def _contents(self, row: ResultView) -> list[Result] | None:
        """The result for each order, as the archive has it now; none if a withdrawal goes first.

        Returns None if its images or its report are gone.
        """
        uid = row.study_uid
        await self._gate.wait_hidden(uid)
        study = await own_study(self._context, uid)
        reports = []
        if row.report_uid:
            reports = _up_to(await self._reports.stored(uid), row.report_uid)
            if not reports:
                archive = self._context.archive
                is_stored = await self._context.executor.read(archive.studies_of, [row.report_uid])
                if is_stored:
                    raise ResultRefused("The report's file cannot be read.")
                return None
        withdrawals, _ = await self.outbox.doubt(uid)
        # Once its images are gone, a study sends only reports, and none after a withdrawal.
        may_lack_images = row.report_uid and not withdrawals
        if study is None or not (study.examined or may_lack_images):
            return None

        try:
            opened = await self._gate.open(LocalUser(), uid, None, or_part=True)
        except Withheld:
            if uid in self._context.archive.visibility.returned():
                raise ResultRefused("The study was erased, and sent again.") from None
            raise ResultRefused("The study's owner does not let this clinic read it.") from None
        if opened.part is not None:
            reports = _among(reports, opened.part, row.report_uid)
        if not study.patient.number:
            raise ResultRefused("The study has no Patient ID.")
        if await self._filing.has_several_charts(study, opened):
            raise ResultRefused(charts.SEVERAL_PATIENTS)

        # If earlier messages are in another patient's chart, this queues their withdrawal.
        await self._filing.follow(uid, study, StudyNow(()))
        withdrawals_now, _ = await self.outbox.doubt(uid)
        if withdrawals_now > withdrawals:
            return []
        orders, accession = await self._filing.references(study, row.channel)
        is_signed_here = bool(reports) and reports[-1].clinic == self._context.config.config.name
        reason = await self._filing.reason_to_wait(study, orders, is_signed_here=is_signed_here)
        if reason:
            raise ResultRefused(reason)
        results = self._results(row, study, reports, orders, accession, withdrawals=withdrawals)
        unheard = await self._reports.absent_owners.ask(uid) if reports else ()
        return [replace(result, unheard=unheard) for result in results]

    def _results(
        self,
        row: ResultView,
        study: OwnStudy,
        reports: Sequence[ReportView],
        orders: Sequence[OrderReference],
        accession: str,
        *,
        withdrawals: int,
    ) -> list[Result]:
        """One result for each order. They differ only in their order and their id."""
        uid = row.study_uid
        patient = self._decisions.known_as(study.patient)[0]
        moment = moment_of(study.records[0])
        path = f"/IHEInvokeImageDisplay?requestType=STUDY&studyUID={quote(uid, safe='')}"
        # Receivers drop a message whose id they know, even if it was for another chart.
        first = name_for(row.id, withdrawals, patient.number)[:20] if withdrawals else row.id
        result = Result(
            id=first,
            order=orders[0],
            patient=patient,
            sex=study.text("PatientSex"),
            study_uid=uid,
            accession=accession,
            description=study.text("StudyDescription"),
            date=moment[:8] if int(moment[:8]) else "",
            time=moment[8:] if int(moment[8:]) else "",
            link=self.page and self.page + path,
            reports=tuple(reports),
        )
        further = (
            replace(result, id=name_for(first, order.numbers)[:20], order=order)
            for order in orders[1:]
        )
        return [result, *further]

    # ------------------------------------------------------------ for users

    async def unsent(self) -> list[ResultView]:
        """The results that are neither sent nor dismissed, with the reason why they wait."""
        on = channels_on(self._context.config.config)
        rows = await self.outbox.in_state(*UNSENT)
        withdrawing = {(row.study_uid, row.channel) for row in rows if row.is_withdrawal}

        def reason(row: ResultView) -> str:
            if row.channel not in on:
                return _TURNED_OFF
            if self._decisions.is_from_backup(row.changed_us):
                return _RESTORED
            if not row.is_withdrawal and (row.study_uid, row.channel) in withdrawing:
                return _AFTER_WITHDRAWAL
            if fault := self.workers[row.channel].fault:
                return fault.what
            was_tried = row.study_uid in self._tried_s[row.channel]
            return _BUSY if row.channel is Channel.GDT and was_tried else ""

        async def view(row: ResultView) -> ResultView:
            filed = await self.outbox.filed(row.study_uid, row.id) if row.is_withdrawal else ()
            patients = tuple(dict.fromkeys(message.patient for message in filed))
            row = replace(row, withdrawn_from=patients, is_held=row.reason in DOUBTS)
            return replace(row, reason=reason(row)) if row.state is ResultState.WAITING else row

        return [await view(row) for row in rows]

    async def decide(self, result: str, *, send: bool) -> int:
        """Send or dismiss the result with this id, or with "all" every complete result.

        Returns their number. A result whose patient is in doubt is sent only by its id, and then
        the study's others follow. A withdrawal is dismissed only by its id. Raises `LocalFault` if
        no unsent result has the id.
        """
        unsent = await self.outbox.in_state(*UNSENT)
        name = result.strip().lower()
        if name == "all":
            rows = [row for row in unsent if _is_decided_with_all(row, send=send)]
        else:
            rows = [row for row in unsent if row.id == name]
            if not rows:
                raise LocalFault(
                    "No such result is waiting.", "It may have been sent in the meantime."
                )
            if send and await self._is_in_doubt(rows[0]):
                # Staff have checked the patient, which settles the doubt for the whole study.
                await self._filing.release(rows[0].study_uid)
                rows = _released_with(rows[0], unsent)

        state = ResultState.WAITING if send else ResultState.DISMISSED
        for row in rows:
            if row.is_withdrawal and not send:
                await self.outbox.unfile(await self.outbox.filed(row.study_uid, row.id))
                await self.outbox.remove(row)
            elif state is not row.state or self._decisions.is_from_backup(row.changed_us):
                # The new time also ends the wait of a result that comes from a backup.
                await self.outbox.set_state(row, state, self._context.clock.wall())
            self.workers[row.channel].wake()
            if not send:
                self._audit(row, "dismissed", failed=True)
        return len(rows)

    async def _is_in_doubt(self, row: ResultView) -> bool:
        withdrawals, _ = await self.outbox.doubt(row.study_uid)
        study = await own_study(self._context, row.study_uid)
        is_corrected = withdrawals > 0 or bool(study and await self._filing.is_reassigned(study))
        return not row.is_withdrawal and (is_corrected or row.reason in DOUBTS)

    async def _takes_nothing(self, channel: Channel) -> bool:
        """Whether a channel's latest results were all refused, apart from doubts about patients."""
        rows = await self.outbox.refused_after_last_sent(channel)
        studies = {
            row.study_uid
            for row in rows
            if not row.is_withdrawal and row.reason not in (*DOUBTS, *_REVIEWED)
        }
        return len(studies) >= REFUSED_IN_A_ROW

    async def problems(self) -> list[Problem]:
        """Report refused results, whose reasons may name patients, and those that wait long."""
        rows = await self.unsent()
        found = []
        now_us = self._context.clock.wall()
        remedy = phrase("See `meshpacs practice results`.")
        for_staff = phrase(
            "Staff settle them under To do on the page. `meshpacs practice results` says why."
        )
        if held := [row.changed_us for row in rows if row.is_held]:
            found.append(
                Problem(
                    staff_work_level(held, now_us),
                    "Results wait until staff have checked their patient: {n}.",
                    for_staff,
                ).format(n=len(held))
            )
        if refused := [row for row in rows if row.state is ResultState.REFUSED and not row.is_held]:
            level = staff_work_level((row.changed_us for row in refused), now_us)
            fix = for_staff
            if any([await self._takes_nothing(channel) for channel in Channel]):
                level = Health.DEGRADED
                fix = phrase(
                    "None of the latest results was accepted, so check the practice software's "
                    "interface. `meshpacs practice results` says why."
                )
            found.append(
                Problem(level, "Results for the practice software were refused: {n}.", fix).format(
                    n=len(refused)
                )
            )
        for name in Channel:
            own = [row for row in rows if row.channel is name and row.state is ResultState.WAITING]
            if any(abs(now_us - row.changed_us) > LATE_US for row in own):
                found.append(
                    Problem(
                        Health.DEGRADED,
                        "{name} results have been waiting for more than an hour. {cause}",
                        remedy,
                    ).format(name=name, cause=own[0].reason)
                )
        return found
