"""`DiskPlan`: which studies a member gets on a portable disk (PROTOCOL 13.1)."""

from collections.abc import Iterable, Mapping

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.replication.lease_table import OwedStudy
from meshpacs.mesh.replication.placement import Candidate, choose_holder


class DiskPlan:
    """Chooses holders for all studies that lack copies, as if there were time to copy them all."""

    def __init__(
        self, receiver: NodeId, members: Iterable[Candidate], hours: Mapping[NodeId, int]
    ) -> None:
        """`members` are those that can take copies, including the disk's receiver.

        `hours` has their usual hours.
        """
        self._receiver = receiver
        self._members = {member.node: member for member in members}
        self._hours = hours

    def has_space(self, size: int) -> bool:
        """Whether the receiver has space for one more study of this size."""
        return self._members[self._receiver].free_bytes > size

    def gives(self, owed: OwedStudy) -> bool:
        """Whether the receiver gets the next study. Pass all studies, the most urgent first."""
        study = owed.study
        if owed.fetch_back:
            return False
        able = {node: member for node, member in self._members.items() if owed.can_get(node)}
        covered = [self._hours.get(holder, 0) for holder in owed.settled]
        given = False
        for _ in range(owed.lacking):
            chosen = choose_holder(able.values(), covered, study.bytes)
            if chosen is None:
                break
            del able[chosen.node]
            self._members[chosen.node] = replace(chosen, used_bytes=chosen.used_bytes + study.bytes)
            given = given or chosen.node == self._receiver
        return given
