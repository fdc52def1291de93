"""`MissedMembers`: says when to repeat a failed contact with a member (PROTOCOL 10.2, 11.5).

A member is heard again when any message, link or answer to a query has come from it, so it need
not be a neighbour. Noticing that sends nothing.
"""

import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Mutable
from meshpacs.node.core.context import NodeContext

PAUSES_S = (0.5, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1800.0)
"""Seconds before each repetition of a contact. The last pause applies to all later ones."""


class _Miss(Mutable):
    """The consecutive failed contacts with one member. Times are those of the last one."""

    began_s: float = 0.0
    failed_s: float = 0.0
    repeats: int = 0
    repeats_when_heard: int = 0
    """These have their own pauses: a member may be heard all the time, and refuse each contact."""
    is_taken: bool = False
    """Whether the next contact has been handed out."""

    def has_paused(self, repeats: int) -> bool:
        pause_s = PAUSES_S[min(repeats, len(PAUSES_S) - 1)]
        return trio.current_time() >= self.failed_s + pause_s


class MissedMembers(Component):
    """The members that one kind of contact has not reached. Each failure is handed out once."""

    _context: NodeContext

    def __post_init__(self) -> None:
        self._misses: dict[NodeId, _Miss] = {}

    def add(self, node: NodeId, began_s: float) -> None:
        """Record a failed contact. Its start counts, as the member may have returned during it."""
        miss = self._misses.setdefault(node, _Miss())
        miss.began_s = began_s
        miss.failed_s = trio.current_time()
        miss.is_taken = False

    def discard(self, node: NodeId) -> None:
        """Forget the failed contacts with a member."""
        self._misses.pop(node, None)

    def take_heard(self) -> list[NodeId]:
        """Hand out the members that have been heard again."""
        heard = {node: miss for node, miss in self._waiting() if self._is_heard(node, miss)}
        for miss in heard.values():
            miss.repeats_when_heard += 1
            miss.is_taken = True
        return list(heard)

    def take_paused(self, most: int) -> list[NodeId]:
        """Hand out members whose pause has ended, whether or not they have been heard."""
        paused = [(node, miss) for node, miss in self._waiting() if miss.has_paused(miss.repeats)]
        paused.sort(key=lambda pair: pair[1].failed_s)
        taken = dict(paused[:most])
        for miss in taken.values():
            miss.repeats += 1
            miss.is_taken = True
        return list(taken)

    def _waiting(self) -> list[tuple[NodeId, _Miss]]:
        return [(node, miss) for node, miss in self._misses.items() if not miss.is_taken]

    def _is_heard(self, node: NodeId, miss: _Miss) -> bool:
        link = self._context.connections.control(node)
        if link is not None and link.ready_s > miss.began_s:
            return True
        heard_s = self._context.engine_driver.heard_s(node)
        return heard_s > miss.began_s and miss.has_paused(miss.repeats_when_heard)
