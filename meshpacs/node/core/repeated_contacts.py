"""`RepeatedContacts`: runs a contact with a member now and whenever it returns, until it succeeds.

Each member has its own task, so a frozen one delays no other, and its contacts never overlap.
Nothing is stored here. A part keeps what a member lacks in its own store, and its worker names
those members in each step, so a restart loses nothing.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection
from contextvars import copy_context
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import NodeId
from meshpacs.common.workers import Worker
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.missed_members import MissedMembers


class RepeatedContacts(MissedMembers):
    """One kind of contact, such as the comparison of notes, with each member."""

    def __init__(
        self,
        context: NodeContext,
        worker: Worker,
        contact: Callable[[NodeId], Awaitable[bool]],
        retry_s: Backoff[float] | None = None,
        at_once: float = inf,
    ) -> None:
        """`contact` is a task of `worker`, and returns False if it must be repeated.

        An exception of it is a fault of the worker, and not a miss of the member.
        """
        super().__init__(context, retry_s)
        self._worker = worker
        self._contact = contact
        self._limiter = trio.CapacityLimiter(at_once)
        self._variables = copy_context()
        """A contact serves all callers, so it must not inherit the acting user of the first."""
        self.running: set[NodeId] = set()
        """The members whose contact is running, or waits for its turn."""
        self.queued: set[NodeId] = set()
        """The members with a contact that has not begun yet."""
        self._next_ended: defaultdict[NodeId, trio.Event] = defaultdict(trio.Event)
        self.any_ended = trio.Event()
        """Set, and replaced, when a contact has ended."""

    def start(self, node: NodeId) -> trio.Event:
        """Contact a member now, or after its running contact. The event is set after that.

        Calls before that contact begins cause no further one. If the worker is not running, the
        contact is left to `start_due`.
        """
        if self._worker.is_running:
            self.queued.add(node)
            if node not in self.running:
                self.running.add(node)
                self._variables.run(self._worker.start_soon, self._run, node)
        return self._next_ended[node]

    def start_due(self, nodes: Collection[NodeId], every_s: float = 0.0) -> None:
        """Contact those of these members that are due, and forget the misses of all others.

        A member is due if it has a new control link. Otherwise a missed one is due as in
        `repeat_missed`, and any other one `every_s` after its last contact has begun.
        """
        self.repeat_missed(set(nodes).__contains__, len(nodes))
        for node in nodes:
            is_idle = node not in self.running and not self.is_missed(node)
            is_due = is_idle and trio.current_time() >= self.began_s(node) + every_s
            if is_due or self.has_new_link(node, self.began_s(node)):
                self.start(node)

    def repeat_missed(self, is_wanted: Callable[[NodeId], bool], most_paused: int) -> None:
        """Contact the missed members that are heard again, and some whose pause has ended."""
        self.retain(is_wanted)
        for node in self.take_heard() + self.take_paused(most_paused):
            if node not in self.running:
                self.start(node)

    async def wait_for(self, nodes: Collection[NodeId]) -> None:
        """Wait until none of these members is being contacted."""
        while not self.running.isdisjoint(nodes):
            await self.any_ended.wait()

    async def _run(self, node: NodeId) -> None:
        ended = trio.Event()
        is_done = True
        try:
            async with self._limiter:
                self.queued.remove(node)
                ended = self._next_ended.pop(node)
                self.note_begin(node)
                is_done = await self._contact(node)
        finally:
            if is_done:
                self.discard(node)
            else:
                self.add(node, self.began_s(node))
            self.running.remove(node)
            if node in self.queued:
                self.start(node)
            ended.set()
            self.any_ended.set()
            self.any_ended = trio.Event()
