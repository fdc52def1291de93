"""`ReportNeeds`: doctors' marks, orders and questions that decide whether a study is unread."""

from collections.abc import Collection
from contextlib import suppress
from enum import StrEnum
from functools import partial

import trio

from meshpacs.common.structs import Component
from meshpacs.common.workers import Bug, Worker, logged
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.hooks import StudyRequest
from meshpacs.node.worklist.ordered_studies import OrderedStudies
from meshpacs.query.reported_images import Reopening

FOLLOW_S = 30
"""Seconds between two looks at the orders and questions."""

CATCH_UP_S = 2
"""Seconds that a list waits for such a look."""

FEW_REQUESTS = 1_000
"""With more orders and questions, a list causes no look of its own."""


class NeedMark(StrEnum):
    NEEDED = "needed"
    NOT_NEEDED = "not_needed"
    REMOVED = "removed"


AUDITED = {
    NeedMark.NEEDED: "marked as needing a report",
    NeedMark.NOT_NEEDED: "marked as needing no report",
    NeedMark.REMOVED: "removed the mark about a report",
}


class ReportNeeds(Component):
    _context: NodeContext
    _orders: OrderedStudies
    _audit: AuditLog

    def __post_init__(self) -> None:
        self.worker = Worker("report_needs", self._follow_requests, FOLLOW_S, delay_s=FOLLOW_S)
        self._is_quick = True
        """Whether the last look has ended well, and had few requests to read."""
        events = self._context.events
        events.ordered.add(partial(self._reopen, Reopening.ORDER))
        events.asked_about.add(partial(self._reopen, Reopening.QUESTION))

    async def _reopen(self, cause: Reopening, request: StudyRequest) -> None:
        """Put the studies of a request back on the reading list. A fault must not refuse it."""
        numbers = request.study_uid, request.accession, request.patient_id
        with logged("study_not_reopened"):
            await self._context.executor.write(self._context.archive.reopen, numbers, cause)

    async def mark(self, uids: Collection[str], mark: NeedMark, seen: int) -> int:
        """Mark a page of studies as `set_marks` does; returns how many have changed."""
        value = None if mark is NeedMark.REMOVED else mark is NeedMark.NEEDED
        work = partial(self._context.archive.mark_need, uids, seen, mark=value)
        with trio.CancelScope(shield=True):  # no mark without its audit entry
            changed = await self._context.executor.write(work)
            for uid in changed:
                self._audit.note(Event.CHANGED, uid, detail=AUDITED[mark])
        await self._audit.write()
        return len(changed)

    async def catch_up(self) -> None:
        """Follow the newest orders and questions now, unless that is slow or failing."""
        if self._is_quick and self.worker.is_running:
            with trio.move_on_after(CATCH_UP_S), suppress(Bug):  # `health` names the worker
                await self.worker.catch_up()

    async def _follow_requests(self) -> None:
        """Let imported studies with an order or a question wait, even after that has expired.

        A reported study waits only while its question is open, as the answer is no report.
        """
        archive = self._context.archive
        if archive.is_missing:
            return
        reopened, has_imported = await self._context.executor.read(
            lambda: (archive.reopened_by_questions(), archive.unread.has_imported())
        )
        if ended := reopened and reopened.difference(self._context.hooks.asked_about()):
            await self._context.executor.write(archive.unread.end_questions, ended)
        if not has_imported:
            return
        self._is_quick = False
        asked = [(uid, "", "") for uid in self._context.hooks.asked_about()]
        if requests := [*asked, *await self._orders.numbers()]:
            await self._context.executor.write(archive.unread.note_requests, requests)
        self._is_quick = len(requests) <= FEW_REQUESTS
