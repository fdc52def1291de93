"""`Attendances`: when members are expected online, and whose clean stop is still believed."""

from collections.abc import Callable

from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.common.members import Member
from meshpacs.common.structs import Component
from meshpacs.mesh.replication.coverage import is_likely_closed, is_stop_believed
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import ALWAYS, Attendance, unpack_hours
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.replication.statements import statement_of


class Attendances(Component):
    _context: NodeContext
    _replication: ReplicationState

    def is_stop_believed(self, node: NodeId) -> bool:
        """Whether a member has stopped cleanly, and is not expected back yet."""
        return self._judge_stop(node, is_stop_believed)

    def is_likely_closed(self, node: NodeId) -> bool:
        """Whether a member has stopped cleanly, and is at most late, as on a holiday."""
        return self._judge_stop(node, is_likely_closed)

    def _judge_stop(
        self, node: NodeId, rule: Callable[[HolderSets, Attendance, int], bool]
    ) -> bool:
        context = self._context
        stated = statement_of(context, node)
        member = context.roster.members().get(node)
        if stated is None or member is None or context.hooks.is_clock_wrong():
            return False
        return rule(stated, self.of(member), context.clock.wall_s())

    def absent_hours(self, node: NodeId) -> int:
        """The usual hours that a member has missed since it was last online."""
        known = self._replication.attendance.get(node)
        return known.absent_hours if known else 0

    def of(self, member: Member) -> Attendance:
        return attendance_of(member, self.absent_hours(member.node))


def attendance_of(member: Member, absent_hours: int) -> Attendance:
    hours = unpack_hours(member.hours) if member.hours else ALWAYS
    return Attendance(hours, member.away_until_s // HOUR_S, absent_hours)
