"""`MemberRecords`: this node's knowledge of each member, and the time of its next check."""

import random
from math import inf

import trio

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.ids import MILLISECOND, Micros, NodeId
from meshpacs.common.limits import MAX_MONITORED_MEMBERS
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.node.core.context import NodeContext
from meshpacs.query.query import MemberAnswer

SOON_S = 1.0
"""Seconds before one member is checked. Its link may come back meanwhile."""

SPREAD_S = 0.05
"""Seconds of random delay per member of the mesh, so that not all dial one member at once."""

PAUSE_S = 5.0
"""Minimum seconds between two background checks of one member, however many hints come."""

SAMPLE_S = 900.0
"""Mean interval in seconds at which some node checks a member as a random sample."""

FAULT_OF_DISK = {
    DiskState.STUCK: Condition.HUNG,
    DiskState.FULL: Condition.DISK_FULL,
    DiskState.READ_ONLY: Condition.DISK_FAILED,
    DiskState.FAILING: Condition.DISK_FAILED,
    DiskState.MISSING: Condition.DISK_FAILED,
}


class MemberRecord(Mutable):
    """This node's knowledge of one member.

    Times in `_us` are the engine's, those in `_s` trio's.
    """

    condition: Condition | None = None
    since_us: Micros | None = None
    fault: tuple[Condition, Micros] | None = None
    """A fault of its archive, and when that began."""
    offset_us: Micros | None = None
    pong_offset_us: Micros | None = None
    reported: MemberAnswer | None = None
    """The engine's last answer from the member, kept like `pong_offset_us`.

    Only a changed value counts as newer than a check.
    """
    stopped_us: Micros | None = None
    left_us: Micros | None = None
    """When other members last heard the member before an absence."""
    neighbours: tuple[NodeId, ...] | None = None
    was_online: bool = False
    """Whether the member has been a neighbour, or had a route, since its last absence."""
    was_dialled: bool = False
    witness: NodeId | None = None
    """A neighbour of the member, which is asked if this node has never been able to dial it."""
    is_witnessed: bool = False
    """Whether the last check has found the member online, but only with another member's help."""
    is_unconnected: bool = False
    """Whether a witness has heard the member, while no link with it was possible."""
    is_blocked: bool = False
    """Whether the member is this node's relay, and is heard but cannot be dialled."""
    is_disputed: bool = False
    """Whether a neighbour hears the member that this node finds silent, until the next check."""
    told: Condition = Condition.FINE
    hinted: dict[NodeId, int] = field(default_factory=dict)
    """The hints that neighbours have sent about the member since this node sent its last one."""
    due_s: float = inf
    checked_s: float = -inf
    checking: trio.Event | None = None


class MemberRecords(Component):
    """The state that the parts of `MemberMonitor` share."""

    _context: NodeContext
    _worker: Worker

    def __post_init__(self) -> None:
        self.by_node: dict[NodeId, MemberRecord] = {}
        self._random = random.Random(self._context.node)  # noqa: S311

    @property
    def is_small_mesh(self) -> bool:
        """Whether there are few enough members for hints, and for checks in the background."""
        return len(self.by_node) < MAX_MONITORED_MEMBERS

    def of(self, node: NodeId) -> MemberRecord:
        return self.by_node.get(node) or self.by_node.setdefault(node, MemberRecord())

    def witnesses(self, node: NodeId, record: MemberRecord) -> list[NodeId]:
        """The known neighbours of a member, which can be asked whether they hear it."""
        named = (n for n, record in self.by_node.items() if node in (record.neighbours or ()))
        return list(dict.fromkeys(filter(None, (record.witness, *named))))

    def note_fault(self, node: NodeId, condition: int, age_ms: int) -> None:
        is_known = condition in FAULT_OF_DISK.values()
        fault = (Condition(condition), self.began_us(age_ms)) if is_known else None
        self.of(node).fault = fault

    def began_us(self, age_ms: int) -> Micros:
        """The engine's time for an age that a member has stated."""
        clock = self._context.clock
        return clock.now() - min(age_ms * MILLISECOND, clock.wall() // 2)

    def age_ms(self, since_us: Micros) -> int:
        return max(0, self._context.clock.now() - since_us) // MILLISECOND

    def schedule_check(self, node: NodeId, delay_s: float) -> None:
        record = self.of(node)
        count = min(len(self.by_node), MAX_MONITORED_MEMBERS)
        due_s = trio.current_time() + delay_s + self._random.uniform(0, SPREAD_S * count)
        record.due_s = min(record.due_s, max(due_s, record.checked_s + PAUSE_S))
        self._worker.wake()

    def check_soon(self, node: NodeId) -> None:
        self.schedule_check(node, SOON_S)

    def check_random_member(self) -> None:
        self.check_soon(self._random.choice(list(self.by_node)))
