"""`MissedMembers`: says when to repeat a failed contact with a member (PROTOCOL 10.2, 11.5).

A member is heard again when any message, link or answer to a query has come from it, so it need
not be a neighbour. Noticing that sends nothing. `RepeatedContacts` also runs the contacts.
"""

from collections.abc import Callable, Iterable
from math import inf

import trio

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Mutable
from meshpacs.node.core.context import NodeContext

PAUSES_S = (0.5, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0)
"""The default seconds before each repetition of a contact. The last applies to all later ones."""


class _Miss(Mutable):
    """The consecutive failed contacts with one member. Times are those of the last one."""

    began_s: float = 0.0
    failed_s: float = 0.0
    repeats: int = 0
    repeats_when_heard: int = 0
    """These have their own pauses: a member may be heard all the time, and refuse each contact."""
    is_taken: bool = False
    """Whether the next contact has been handed out."""


class MissedMembers:
    """The members that one kind of contact has not reached. Each failure is handed out once."""

    def __init__(self, context: NodeContext, retry_s: Backoff[float] | None = None) -> None:
        """`retry_s` replaces `PAUSES_S`."""
        self._context = context
        self._retry_s = retry_s
        self._misses: dict[NodeId, _Miss] = {}
        self._began_s: dict[NodeId, float] = {}

    def note_begin(self, node: NodeId) -> None:
        self._began_s[node] = trio.current_time()

    def began_s(self, node: NodeId) -> float:
        """When the last contact with a member has begun, in trio's clock."""
        return self._began_s.get(node, -inf)

    def is_missed(self, node: NodeId) -> bool:
        return node in self._misses

    def has_new_link(self, node: NodeId, since_s: float) -> bool:
        """Whether a member has a control link that has come up after this time."""
        link = self._context.connections.control(node)
        return link is not None and link.ready_s > since_s

    def add(self, node: NodeId, began_s: float) -> None:
        """Record a failed contact. Its start counts, as the member may have returned during it."""
        miss = self._misses.setdefault(node, _Miss())
        miss.began_s = began_s
        miss.failed_s = trio.current_time()
        miss.is_taken = False

    def discard(self, node: NodeId) -> None:
        """Forget the failed contacts with a member."""
        self._misses.pop(node, None)

    def retain(self, is_wanted: Callable[[NodeId], bool]) -> None:
        """Forget the failed contacts with all other members."""
        self._misses = {node: miss for node, miss in self._misses.items() if is_wanted(node)}

    def take_returned(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Of these members, hand out those that are heard again or have a new control link."""
        heard = set(self.take_heard())
        returned = [n for n in nodes if n in heard or self.has_new_link(n, self.began_s(n))]
        for node in returned:
            self.note_begin(node)
        return returned

    def take_heard(self) -> list[NodeId]:
        """Hand out the members that have been heard again."""
        heard = {node: miss for node, miss in self._waiting() if self._is_heard(node, miss)}
        for miss in heard.values():
            miss.repeats_when_heard += 1
            miss.is_taken = True
        return list(heard)

    def take_paused(self, most: int) -> list[NodeId]:
        """Hand out members whose pause has ended, whether or not they have been heard."""
        paused = [
            (node, miss)
            for node, miss in self._waiting()
            if self._has_paused(miss.began_s, miss.repeats)
        ]
        paused.sort(key=lambda pair: pair[1].failed_s)
        taken = dict(paused[:most])
        for miss in taken.values():
            miss.repeats += 1
            miss.is_taken = True
        return list(taken)

    def _waiting(self) -> list[tuple[NodeId, _Miss]]:
        return [(node, miss) for node, miss in self._misses.items() if not miss.is_taken]

    def _is_heard(self, node: NodeId, miss: _Miss) -> bool:
        if self.has_new_link(node, miss.began_s):
            return True
        heard_s = self._context.engine_driver.heard_s(node)
        return heard_s > miss.began_s and self._has_paused(miss.failed_s, miss.repeats_when_heard)

    def _has_paused(self, since_s: float, repeats: int) -> bool:
        usual_s = PAUSES_S[min(repeats, len(PAUSES_S) - 1)]
        pause_s = self._retry_s.pause(repeats) if self._retry_s else usual_s
        return trio.current_time() >= since_s + pause_s
