"""`CopyOffers`: offers the studies that lack copies to other members."""

from collections import deque
from collections.abc import Sequence

import structlog
import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.mesh.protocol.messages import OfferAnswer, OfferAnswers, OfferCopies
from meshpacs.mesh.replication.lease_table import StudyHolders
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.periodic import logged
from meshpacs.node.replication.copy_maker import CopyMaker
from meshpacs.node.replication.database import CopyStore
from meshpacs.node.replication.hourly_contacts import CopyContacts
from meshpacs.node.replication.intervals import CopyTimes
from meshpacs.node.replication.link_pool import CopyLinks

log = structlog.get_logger()

SPEED_S = 3 * 3600.0
"""Seconds in which the speed of copies is measured."""

REPORTS_KEPT = 1_000
"""Reports from which the speed is computed."""

FIRST_ANSWERS_S = 10.0
"""Seconds to wait for the members' space after a start, or the fastest would get all studies."""

PAUSE_S = 0.5
"""Shortest time in seconds between two rounds, as leases arrive one after another."""


class CopyOffers:
    """Chooses who shall hold a study, and offers it."""

    def __init__(
        self,
        context: NodeContext,
        store: CopyStore,
        links: CopyLinks,
        maker: CopyMaker,
        times: CopyTimes,
    ) -> None:
        self._context = context
        self._clock = context.clock
        self._store = store
        self._links = links
        self._maker = maker
        self._times = times
        self._copied: deque[tuple[float, int]] = deque(maxlen=REPORTS_KEPT)
        """Time and size of the copies that other members have made."""
        self._owed = trio.Event()
        """Set, and replaced, when there may be something to offer."""

    def wake(self) -> None:
        """Start a round of offers soon."""
        self._owed.set()
        self._owed = trio.Event()

    def note_copied(self, size: int) -> None:
        """Record that another member has copied `size` bytes."""
        self._copied.append((trio.current_time(), size))
        self.wake()

    def speed(self) -> float:
        """Bytes per second that other members have copied lately; 0 if unknown."""
        now_s = trio.current_time()
        while self._copied and self._copied[0][0] < now_s - SPEED_S:
            self._copied.popleft()
        if not self._copied:
            return 0.0
        first_s, _ = self._copied[0]
        return sum(size for _, size in self._copied) / max(now_s - first_s, 1.0)

    async def run(self, contacts: CopyContacts) -> None:
        """Offer studies until cancelled, once the members have said how much space they have."""
        await self._store.do(lambda _: self._store.offers.repeat_offers())
        with trio.move_on_after(FIRST_ANSWERS_S):
            await contacts.ready.wait()
        async with trio.open_nursery() as nursery:
            while True:
                owed = self._owed
                with logged("copies_not_offered"):
                    await self._offer_owed(contacts, nursery)
                await trio.sleep(PAUSE_S)
                with trio.move_on_after(self._times.offer_s):
                    await owed.wait()

    async def _offer_owed(self, contacts: CopyContacts, nursery: trio.Nursery) -> None:
        candidates, hours, now_s = (contacts.candidates(), contacts.hours(), self._clock.wall_s())
        others = contacts.with_space().values()
        offers = await self._store.do(
            lambda _: self._store.offers.plan_offers(candidates, hours, now_s, others)
        )
        for holder, studies in offers.items():
            nursery.start_soon(self._offer, contacts, holder, studies)

    async def _offer(
        self, contacts: CopyContacts, holder: NodeId, studies: Sequence[StudyHolders]
    ) -> None:
        try:
            try:
                answers = await self._ask(holder, studies)
            except (Unavailable, PeerFault) as fault:
                log.info("offer_failed", peer=short(holder), cause=fault.what)
                contacts.lost(holder)
                await self._store.do(
                    lambda _: self._store.offers.offers_unanswered(holder, self._clock.wall_s())
                )
            else:
                answered = [
                    (study.study_uid, answer)
                    for (study, _), answer in zip(studies, answers, strict=False)
                ]
                refused = await self._store.do(
                    lambda _: self._store.offers.offers_answered(
                        holder, answered, self._clock.wall_s()
                    )
                )
                if not refused:
                    return
                await contacts.contact(holder)  # it has less space than it had
            self.wake()
        except MeshError as fault:
            log.warning("offer_not_noted", peer=short(holder), cause=fault.what)

    async def _ask(
        self, holder: NodeId, studies: Sequence[StudyHolders]
    ) -> tuple[OfferAnswer, ...]:
        if holder == self._context.node:  # its own copy is damaged
            return await self._maker.answer_offers(holder, studies)
        async with self._links.requests(holder) as requests:
            answers = await requests.ask_for(OfferAnswers, OfferCopies(tuple(studies)))
        return answers.answers
