"""`Attendances`: when members are expected online, and whose clean stop is still believed."""

from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.common.members import Member
from meshpacs.common.structs import Component
from meshpacs.mesh.replication.coverage import is_stop_believed
from meshpacs.mesh.replication.presence import ALWAYS, Attendance, unpack_hours
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.replication.statements import statement_of


class Attendances(Component):
    _context: NodeContext
    _replication: ReplicationState

    def is_stop_believed(self, node: NodeId) -> bool:
        """Whether a member has stopped cleanly, and is not expected back yet."""
        context = self._context
        stated = statement_of(context, node)
        member = context.roster.members().get(node)
        if stated is None or member is None or context.hooks.is_clock_wrong():
            return False
        return is_stop_believed(stated, self.of(member), context.clock.wall_s())

    def absent_hours(self, node: NodeId) -> int:
        """The usual hours that a member has missed since it was last online."""
        known = self._replication.attendance.get(node)
        return known.absent_hours if known else 0

    def of(self, member: Member) -> Attendance:
        return attendance_of(member, self.absent_hours(member.node))


def attendance_of(member: Member, absent_hours: int) -> Attendance:
    hours = unpack_hours(member.hours) if member.hours else ALWAYS
    return Attendance(hours, member.away_until_s // HOUR_S, absent_hours)
