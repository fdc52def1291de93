"""`Arrivals`: fetches the studies of received questions, and sends the alerts.

An alert names only the clinic and the urgency. Images that would leave less than 1 GiB free are
fetched only when a user opens them.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf

import trio

from meshpacs.archive.disk_monitor import LOW_DISK_BYTES
from meshpacs.common.acting_user import NOBODY, ActingUser, act_for
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.features.questions.store import QuestionStore, StoredQuestion
from meshpacs.mesh.fetching.fetch_manager import FetchManager
from meshpacs.mesh.fetching.fetch_services import Located
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext

RETRY_S = 30.0
"""Seconds until a failed fetch is repeated."""

ALERT_S = 60.0
"""The minimum seconds between two alerts. Each alert names all news."""

FAILED_ALERT_S = 900.0
"""Seconds to pause after a failed alert."""


class Arrivals(Component):
    _context: NodeContext
    _store: QuestionStore
    _fetcher: FetchManager
    _audit: AuditLog
    _notify: Callable[[Iterable[Problem]], Awaitable[None]]

    def __post_init__(self) -> None:
        self.failed: dict[str, tuple[float, str]] = {}
        """By study whose fetch has failed: the time of the next attempt, and the cause."""
        self._fetching: set[tuple[NodeId, bool]] = set()
        """Each sender has one fetch for urgent questions at a time, and one for the others."""
        self._fetches = Worker("question_fetches", self._fetch_due, RETRY_S / 3)
        self.workers = self._fetches, Worker("question_alerts", self._alert, ALERT_S)

    def wake(self) -> None:
        for worker in self.workers:
            worker.wake()

    def _current(self) -> list[StoredQuestion]:
        now_s = self._context.clock.wall_s()
        return [
            question
            for question in self._store
            if question.is_open and not question.is_expired(now_s)
        ]

    def kept(self) -> set[str]:
        """The studies that the cache must keep."""
        return {uid for question in self._current() for uid in question.study_uids}

    async def _fetch_due(self) -> None:
        await trio.lowlevel.checkpoint()
        wanted = [(question, uid) for question in self._current() for uid in question.unfetched]
        self.failed = {uid: self.failed[uid] for _, uid in wanted if uid in self.failed}
        for stored, uid in wanted:
            lane = stored.peer, stored.question.is_urgent
            is_due = self.failed.get(uid, (-inf,))[0] <= trio.current_time()
            # The grant begins when the sender hears of the delivery. If it is off by then, other
            # holders may serve the study.
            may_begin = stored.is_told or self._context.clock.wall_s() > stored.stored_s + RETRY_S
            if is_due and may_begin and lane not in self._fetching:
                self._fetching.add(lane)
                self._fetches.start_soon(self._fetch, stored, uid)

    async def _fetch(self, stored: StoredQuestion, uid: str) -> None:
        def fetched(old: StoredQuestion) -> StoredQuestion:
            return replace(old, unfetched=tuple(other for other in old.unfetched if other != uid))

        act_for(ActingUser("question"))  # for the holder's audit log
        try:
            try:
                await self._fetch_from([stored.peer], uid)
            except Unavailable:
                await self._fetch_from(None, uid)
            detail = f"question from {self._context.name_of(stored.peer)}: fetched"
            self._audit.note(Event.PREFETCHED, uid, user=NOBODY, detail=detail)
            await self._store.change(stored.id, fetched)
        except MeshError as fault:
            self.failed[uid] = trio.current_time() + RETRY_S, fault.what
        finally:
            self._fetching.remove((stored.peer, stored.question.is_urgent))
            self._fetches.wake()

    async def _fetch_from(self, holders: list[NodeId] | None, uid: str) -> None:
        archive = self._context.archive

        async def check_space(size: int) -> None:
            """Refuse the fetch if the disk is low, unless a user is waiting for it, too.

            No member may fill the disk that the modalities need.
            """
            free = (
                await self._context.executor.read(archive.disk.free_bytes)
                - archive.disk.keep_free_bytes
            )
            if size > free - LOW_DISK_BYTES and handle.fetch.callers == 1:
                raise LocalFault(
                    "Disk space is low, so the images are fetched only when they are opened."
                )

        located = None if holders is None else Located(tuple(holders))
        async with self._fetcher.fetch(Selection(uid), located=located) as handle:
            handle.fetch.on_size = check_space
            await handle.fetch.ended.wait()
            if (await handle.end()).partial:
                raise Unavailable("Not all of its instances are available.")

    async def _alert(self) -> None:
        if not (news := [question for question in self._store if not question.is_alerted]):
            return
        try:
            with suppress(LocalFault):  # no mail or webhook is configured
                await self._notify(dict.fromkeys(map(self._alert_about, news)))
        except Unavailable:  # `health` reports it
            await trio.sleep(FAILED_ALERT_S)
            news = [question for question in news if not self._store.by_id[question.id].is_new]
        for question in news:
            await self._store.change(question.id, partial(replace, is_alerted=True))
        await trio.sleep(ALERT_S)

    def _alert_about(self, stored: StoredQuestion) -> Problem:
        clinic = self._context.name_of(stored.peer)
        if stored.is_sent:
            what = phrase("{clinic} has replied to a question.", clinic=clinic)
        elif stored.question.is_urgent:
            what = phrase("{clinic} has sent an urgent question.", clinic=clinic)
        else:
            what = phrase("{clinic} has sent a question.", clinic=clinic)
        return Problem(Health.FINE, what, "Open Questions on the web page.")


async def lacks_confined(context: NodeContext, store: QuestionStore, sender: NodeId) -> bool:
    """Whether a question from this clinic opens a study that has no copies, and is not here."""
    confined = list[str]()
    for question in store:
        is_readable = question.gives_grant and not question.is_expired(context.clock.wall_s())
        if question.peer == sender and not question.is_sent and is_readable:
            if any(uid in question.unfetched for uid in question.confined):
                return True
            confined += question.confined
    if not confined:
        return False
    return bool(await context.executor.read(context.archive.absent_studies, confined))
