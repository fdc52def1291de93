"""`Submissions`: takes reports about other clinics' studies to their owners (PROTOCOL 9.10).

The owner makes the instance. So it stays the study's only owner, and its corrections, restrictions
and erasures apply to the report as they do to the images.

Of several owners, the one with the most images gets the report. Both clinics audit the signing. A
former member's study can be reported only after its handover.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial

import msgspec
import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_NAME_CHARACTERS
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import RETRY, Worker
from meshpacs.features.reports.archived import ArchivedReports
from meshpacs.features.reports.documents import check_size, report_text
from meshpacs.features.reports.marks import KeyView, KeyViews
from meshpacs.features.reports.store import ReportStore, SignedReport, StudyOrigin
from meshpacs.features.reports.views import ReportView
from meshpacs.mesh.protocol.messages import ReportAnswer, SubmitReport
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import SIGNED, Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.decisions.node_decisions import NodeDecisions
from meshpacs.node.decisions.resolver import Resolver
from meshpacs.node.outgoing.gate import Gate, OtherMember, Withheld
from meshpacs.node.outgoing.retrievals import Retrievals
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.patient_naming import without_names
from meshpacs.node.signed_notes.exchange import NoteExchange
from meshpacs.node.signed_notes.store import NoteStore
from meshpacs.query.delivery import is_uid
from meshpacs.query.reported_images import is_coverage

ANSWER_S = 30.0

REFUSED_S = 600.0
"""Seconds after which refused reports are submitted again: a restriction can end."""


def erased_version(notes: NoteStore, study_uid: str, origin: NodeId, *, final: bool = False) -> int:
    """A number that grows when an origin's whole part of a study is erased."""
    erasure = notes.erased(study_uid, origin, restricted=False, final=final)
    return 0 if erasure is None else erasure.version + erasure.whole


class Submissions(Component):
    _context: NodeContext
    store: ReportStore
    archived: ArchivedReports
    _exchange: NoteExchange
    _ownership: Ownership
    _access: ReadAccess
    _gate: Gate
    _retrievals: Retrievals
    _audit: AuditLog
    _decisions: NodeDecisions

    def __post_init__(self) -> None:
        self.worker = Worker("reports", self._submit_all, REFUSED_S, on_stop=self.store.close)
        self._context.requests.serve(SubmitReport, self._answer)
        self._exchange.on_new((Act.END, Act.STOP_ALL), self._submit_soon)

    async def _submit_soon(self) -> None:
        """Submit the reports that a stopped erasure had hidden."""
        self.worker.wake()

    async def reconcile(self, _resolver: Resolver) -> None:
        """Remove what users have written about a study, once its origin's erasure is final."""
        notes = self._exchange.store
        for written in await self.store.erased():
            if (
                erased_version(notes, written.study_uid, written.origin, final=True)
                > written.erased
            ):
                await self.store.remove_erased(written)

    async def begin_writing(self, study_uid: str, origin: NodeId) -> StudyOrigin:
        """The origin of a new text or measurement, which replaces those from before an erasure."""
        for written in await self.store.erased(study_uid):
            await self.store.remove_erased(written)
        version = erased_version(self._exchange.store, study_uid, origin)
        return StudyOrigin(study_uid, origin, version)

    def view(self, signed: SignedReport) -> ReportView:
        owner = self._ownership.owner_of(signed.origin)
        is_addendum = bool(signed.report.predecessor)  # 0.4.0 has stored only the predecessor
        return replace(
            signed.report, waits_for=self._context.name_of(owner), is_addendum=is_addendum
        )

    async def addendum_waits(self) -> bool:
        with suppress(MeshError):  # a damaged store must not prevent a clean stop
            rows = await self.store.signed()
            return any(row.report.predecessor and not row.report.refusal for row in rows)
        return False

    async def problems(self) -> Iterable[Problem]:
        refused = {
            self.view(row).waits_for for row in await self.store.signed() if row.report.refusal
        }
        return [
            Problem(
                Health.DEGRADED,
                "{clinic} has not accepted a signed report.",
                "Print it, and send it another way. `meshpacs report list` names the study.",
            ).format(clinic=clinic)
            for clinic in sorted(refused)
        ]

    # ------------------------------------------------------------ at the signer's clinic

    async def _submit_all(self) -> object:
        if await self.store.signed() and not await self._decisions.settled():
            return RETRY
        silent = set[NodeId]()
        delayed = set[str]()
        for signed in await self.store.signed():
            report = signed.report
            owner = self._ownership.owner_of(signed.origin)
            if owner in silent or report.study_uid in delayed:  # an addendum follows its report
                continue
            has_left = self._ownership.has_left(owner)
            match ReportAnswer(refused=True) if has_left else await self._submit(signed, owner):
                case ReportAnswer(stored=True):
                    await self.fetch(report.study_uid, frozenset({report.uid}), ANSWER_S)
                    await self.store.remove(report.study_uid, report.uid)
                case ReportAnswer(refused=True):
                    await self._note_refusal(report, "left" if has_left else "refused")
                case NoAnswer.UNSUPPORTED:
                    await self._note_refusal(report, "old_release")
                case ReportAnswer():
                    delayed.add(report.study_uid)
                case _:
                    silent.add(owner)
        return RETRY if silent or delayed else None

    async def _note_refusal(self, report: ReportView, refusal: str) -> None:
        if report.refusal != refusal:
            await self.store.update(replace(report, refusal=refusal))

    async def _submit(self, signed: SignedReport, owner: NodeId) -> ReportAnswer | NoAnswer:
        report = signed.report
        context = self._context
        message = SubmitReport(
            report.study_uid, report.uid, report.text.encode(), report.signer, signed.user,
            report.signed_us, report.key_images, report.predecessor, report.coverage or None,
            msgspec.json.encode(report.key_views) if report.key_views else None,
        )  # fmt: skip
        if owner == context.node:  # it has taken the study over
            return await self._answer(owner, message)
        ask = partial(request, message=message, answer_type=ReportAnswer)
        answers = await ask_members(context.connections, [owner], ask, ANSWER_S, "holder_silent")
        return answers[owner]

    async def fetch(self, study_uid: str, uids: frozenset[str], within_s: float) -> None:
        """Try to fetch stored reports, so that they can be read here while their owner is off."""
        with trio.move_on_after(within_s), suppress(MeshError), without_names():
            async with self._retrievals.retrieve(study_uid, instances=uids) as instances:
                async for _ in instances:
                    pass

    # ------------------------------------------------------------ at the owner

    async def _answer(self, peer: NodeId, sent: SubmitReport) -> ReportAnswer:
        """Store a report from a clinic that may read the study. A refusal gives no reason."""
        study_uid = sent.study_uid
        clinic = self._context.name_of(peer)
        if not (is_uid(study_uid) and is_uid(sent.uid)):
            return ReportAnswer(refused=True)
        try:
            if peer != self._context.node:
                await self._gate.open(OtherMember(peer), study_uid, None)
            if await self._access.unreadable(peer, [study_uid], also_absent=True):
                return ReportAnswer(refused=True)
            text = report_text(sent.text.decode(errors="replace"))
            views = _views_in(sent.key_views)
            check_size(text, sent.key_images, views)
            report = ReportView(
                uid=sent.uid,
                study_uid=study_uid,
                text=text,
                signer=sent.signer,
                clinic=clinic,
                signed_us=min(max(sent.signed_us, 0), wall_us()),
                key_images=sent.key_images,
                predecessor=sent.predecessor,
                is_addendum=bool(sent.predecessor),
                key_views=views,
                coverage=sent.coverage if sent.coverage and is_coverage(sent.coverage) else "",
            )
            _, is_new = await self.archived.add(report)
            if is_new:
                user = ActingUser(sent.user[:MAX_NAME_CHARACTERS] or clinic)
                self._audit.note(Event.IMPORTED, study_uid, clinic=clinic, user=user, detail=SIGNED)
        except MeshError as fault:
            return ReportAnswer(refused=isinstance(fault, Withheld | LocalFault))
        return ReportAnswer(stored=True)


def _views_in(sent: bytes | None) -> KeyViews:
    """The views of a submitted report's key images. The report is stored even without them."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        return msgspec.json.decode(sent or b"[]", type=tuple[KeyView | None, ...])
    return ()
