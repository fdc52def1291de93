"""The members that can hold a study's copies, and the one that coordinates them.

Of the candidates whose hours are nearly the best for a study, the emptiest gets the copy.
Hours count because a copy at a random member is often off when its owner is.
"""

import hashlib
from collections.abc import Collection, Iterable, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen

NEARLY_BEST = 0.95
"""A candidate is good enough if it covers this share of the best candidate's online hours."""

NEARLY_FULL = 0.95
"""Share of its offered space above which a member is not chosen as a partner.

If members without space for a whole study stayed partners, copies would wait although others have
space (13 % of them, simulated).
"""

ALWAYS_ON_HOURS = 150
"""Usual hours a week from which a member counts as always on, despite a nightly restart."""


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


def choose_holder(
    candidates: Iterable[Candidate], holders_hours: Sequence[int], size_bytes: int
) -> Candidate | None:
    """Choose the holder of the next copy of a study of this size; None if it fits nowhere.

    `holders_hours` are the usual hours of the study's current holders.
    """
    covered = union(holders_hours)
    with_room = [member for member in candidates if member.free_bytes > size_bytes]
    if not with_room:
        return None
    coverage = [(covered | member.hours).bit_count() for member in with_room]
    enough = NEARLY_BEST * max(coverage)
    shortlist = [
        member for member, hours in zip(with_room, coverage, strict=True) if hours >= enough
    ]
    return min(
        shortlist, key=lambda member: (member.used_bytes / member.offered_bytes, member.node)
    )


def union(all_hours: Iterable[int]) -> int:
    """The hours in which any of these members is usually online."""
    covered = 0
    for hours in all_hours:
        covered |= hours
    return covered


def is_always_on(hours: int) -> bool:
    """Whether a member with these usual hours counts as always on."""
    return hours.bit_count() >= ALWAYS_ON_HOURS


def coordinator_of(
    study_uid: str, origin: NodeId, holders: Collection[NodeId], gone: Collection[NodeId]
) -> NodeId:
    """Return the coordinator of a study's copies, which is normally its owner.

    If the owner is gone, the other holders agree on one of them by rendezvous hashing (Thaler and
    Ravishankar 1998). If all are gone, the owner remains the coordinator.
    """
    present = [node for node in holders if node not in gone]
    if origin not in gone or not present:
        return origin
    return max(present, key=lambda node: hashlib.sha256(node + study_uid.encode()).digest())
