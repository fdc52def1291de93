"""Where copies go: to members that use the study, or are online when its holders are not.

A member with a cached copy comes first, as its lease costs no transfer. Next is one that uses the
study. Otherwise a node asks its few *partners* for space: of those whose hours are nearly the best
for a study, the one with the most free space gets the copy.

Hours count because a copy at a random member is often off when its owner is.
"""

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import nlargest

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen

NEARLY_BEST = 0.95
"""Share of the best coverage that is good enough."""

NEARLY_FULL = 0.95
"""Share of the offered space above which a member is no new partner. If members without room for a
whole study stay partners, copies wait although others have space (13 % of them, simulated)."""

PARTNERS = 8
"""Members that a node asks for space. With few of them, it is rare that two lost disks have had the
only two copies of a study (copysets: Cidon et al. 2013)."""


class Candidate(Frozen):
    """A member that can take copies."""

    node: NodeId
    hours: int
    """The member's usual online hours, as a bit mask (presence.py)."""
    offered_bytes: int
    """Space that the member offers for the studies of others."""
    used_bytes: int

    @property
    def free_bytes(self) -> int:
        """Offered space that is not used yet."""
        return self.offered_bytes - self.used_bytes


def choose_partners(node: NodeId, hours: int, members: Mapping[NodeId, int]) -> list[NodeId]:
    """Choose the members that this node asks for space, by its and their usual hours.

    Leave out members that are gone, away or nearly full: others take their places.
    """
    coverage = {one: (hours | its).bit_count() for one, its in members.items() if one != node}
    best = sorted(coverage.values(), reverse=True)[:PARTNERS]
    good = [one for one, covered in coverage.items() if covered >= NEARLY_BEST * best[-1]]
    return nlargest(PARTNERS, good, key=lambda one: hashlib.sha256(node + one).digest())


def choose_holder(
    candidates: Iterable[Candidate], holders_hours: Sequence[int], size_bytes: int
) -> Candidate | None:
    """Choose who shall hold the next copy of a study of this size; None if nobody can.

    `holders_hours` are the usual hours of those who hold it already.
    """
    covered = _union(holders_hours)
    able = [one for one in candidates if one.free_bytes > size_bytes]
    if not able:
        return None
    coverage = [(covered | one.hours).bit_count() for one in able]
    enough = NEARLY_BEST * max(coverage)
    good = [one for one, hours in zip(able, coverage, strict=True) if hours >= enough]
    return min(good, key=lambda one: (one.used_bytes / one.offered_bytes, one.node))


def place_copy(
    partners: Collection[Candidate],
    users: Collection[Candidate],
    cached: Collection[NodeId],
    holders_hours: Sequence[int],
    size_bytes: int,
) -> Candidate | None:
    """Choose who shall hold the next copy of a study that members may use; None if nobody can.

    `users` have used the study, and those in `cached` have all of it. A user that would need a
    transfer and adds no online hours is passed over for a partner that does.
    """
    with_copy = [one for one in users if one.node in cached]
    if (chosen := choose_holder(with_copy, holders_hours, size_bytes)) is not None:
        return chosen
    covered = _union(holders_hours)
    adding = [one for one in users if one.hours & ~covered]
    for some in (adding, [one for one in partners if one.hours & ~covered] if users else (), users):
        if (chosen := choose_holder(some, holders_hours, size_bytes)) is not None:
            return chosen
    return choose_holder(partners, holders_hours, size_bytes)


def choose_surplus(
    holders: Mapping[NodeId, int], staying_hours: int, users: Collection[NodeId], count: int
) -> list[NodeId]:
    """Choose the holders whose leases end, because a study needs `count` fewer copies.

    `holders` has their usual hours, `staying_hours` are those of the owner. The fewest online hours
    are lost. Of equal holders a user goes first, as it keeps a cached copy.
    """
    left, chosen = dict(holders), list[NodeId]()

    def rank(node: NodeId) -> tuple[int, bool, NodeId]:
        others = _union(hours for one, hours in left.items() if one != node)
        return (staying_hours | others).bit_count(), node in users, node

    while left and len(chosen) < count:
        chosen.append(max(left, key=rank))
        del left[chosen[-1]]
    return chosen


def _union(all_hours: Iterable[int]) -> int:
    covered = 0
    for hours in all_hours:
        covered |= hours
    return covered


def coordinator_of(
    study_uid: str, origin: NodeId, holders: Collection[NodeId], gone: Collection[NodeId]
) -> NodeId:
    """The coordinator of a study's copies: its owner.

    If the owner is gone, the other holders agree on one of them by rendezvous hashing (Thaler and
    Ravishankar 1998). If all are gone, it stays the origin.
    """
    present = [node for node in holders if node not in gone]
    if origin not in gone or not present:
        return origin
    return max(present, key=lambda node: hashlib.sha256(node + study_uid.encode()).digest())
