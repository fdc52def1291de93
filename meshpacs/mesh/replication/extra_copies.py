"""The space that extra copies must leave free for the copies that studies need (PROTOCOL 10.5).

A study *needs* `least` copies. Any further one is an *extra copy*, whether a `Policy` wants it, or
a repair or a lower `least` has left it. Only the coordinator knows `least`, so it applies both
limits, to the space that each holder reports. Removing a copy takes two to three days, so extra
copies give way before the holder is full.
"""

from collections.abc import Collection, Mapping

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.placement import union
from meshpacs.mesh.replication.policy import POLICY

PLACED_UP_TO = 0.75
"""Share of a member's offered space up to which it is given extra copies."""

KEPT_UP_TO = 0.8
"""Share of a member's offered space above which its extra copies give way. The gap to
`PLACED_UP_TO` is hysteresis: no extra copy is made that would have to give way at once."""


def room_for_extra(offered_bytes: int, used_bytes: int) -> int:
    """The bytes of extra copies that a member can still be given."""
    return max(0, int(PLACED_UP_TO * offered_bytes) - used_bytes)


def shortage(offered_bytes: int, used_bytes: int) -> int:
    """The bytes of extra copies that must give way at a member."""
    return max(0, used_bytes - int(KEPT_UP_TO * offered_bytes))


def choose_giving_way(
    holders: Mapping[NodeId, int],
    short: Collection[NodeId],
    own_hours: int,
    users: Collection[NodeId],
    extra: int,
) -> list[NodeId]:
    """Choose up to `extra` of a study's holders that are `short` of space, to end their leases.

    `holders` has the usual hours of each but the coordinator. The choice is always that of the
    default policy, so that no other `Policy` can keep an extra copy.
    """
    crowded = {holder: hours for holder, hours in holders.items() if holder in short}
    staying = union(hours for holder, hours in holders.items() if holder not in short)
    return POLICY.choose_surplus(crowded, own_hours | staying, users, extra)
