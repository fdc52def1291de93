"""`Policy`: how many copies a study has, where they go and move, and which are dropped.

Its methods are the default decisions. Nodes and the simulator can run a subclass in their place
(docs/own-policies.md). A policy has no state and does no I/O. It only chooses: whatever it
says, the `LeaseTable` lets no copy go unless `least` others stay, and copies beyond `least` give
way where space is short (extra_copies.py).
"""

import hashlib
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from heapq import nlargest

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.placement import (
    NEARLY_BEST,
    Candidate,
    choose_holder,
    is_always_on,
    union,
)

PER_ROOT = 1.4
"""Copies per square root of the demand, rounded up. Two clinics never give a third copy (1.98),
three within a week always do (at least 2.17), and five within a day or two give a fourth."""

LOWER_BELOW = 0.7
"""Hysteresis: the number of copies falls only when this share of the lower number is enough.

A study that three clinics have used keeps its third copy for two to three weeks. One that five
have used is back to two copies after 33 days.
"""


PARTNERS = 8
"""Number of members at which a node places its copies.

With few of them, two lost disks rarely hold the only two copies of a study (copysets: Cidon et al.
2013).
"""

GAIN_HOURS = 40
"""Hours a week that a member must add to those of a study's holders to be worth a transfer.

Practices with other closing days, or a few time zones apart, add less to each other.
"""


class Study(Frozen):
    """What a coordinator knows of a study. Numbers of copies include the owner's."""

    uid: str
    demand: float
    """The number of clinics that have used the study, each weighted by the age of its last use."""
    wanted: int
    """The number of copies that was wanted until now."""
    least: int
    most: int
    age_days: int = 0
    """Days since the later of the study's date and its last use."""
    holders: tuple[NodeId, ...] = ()
    """The members whose copies count, including the owner."""

    def limited(self, copies: float) -> int:
        """Round a number of copies down, and keep it between `least` and `most`."""
        return int(max(self.least, min(copies, self.most)))


class Policy:
    """The default replication policy, and the base class of all others."""

    per_root = PER_ROOT
    gain_hours = GAIN_HOURS

    def wanted_copies(self, study: Study) -> float:
        """Return how many clinics should hold a study. The caller applies `study.limited`.

        The square root of the demand minimises the expected size of a blind search (Cohen and
        Shenker, "Replication strategies in unstructured peer-to-peer networks", 2002).

        It is called when a study is received or used, and daily. A fraction is rounded up for a
        matching share of the studies, which a node chooses by a hash of the UID.
        """
        exact = self.per_root * math.sqrt(study.demand)
        wanted = math.ceil(min(exact, study.demand))  # one user needs no second copy
        is_within_hysteresis = exact > LOWER_BELOW * (study.wanted - 1)
        return max(wanted, study.wanted) if is_within_hysteresis else wanted

    def choose_partners(
        self, node: NodeId, hours: int, members: Mapping[NodeId, int]
    ) -> list[NodeId]:
        """Choose the members that this node asks for space: those that best complement its hours.

        The caller leaves out members that are gone, away or nearly full, so that others take their
        places.
        """
        joint_hours = {
            member: (hours | member_hours).bit_count()
            for member, member_hours in members.items()
            if member != node
        }
        top_counts = sorted(joint_hours.values(), reverse=True)[:PARTNERS]
        shortlist = [
            member for member, count in joint_hours.items() if count >= NEARLY_BEST * top_counts[-1]
        ]
        # The hash keeps a node's choice stable, and makes different nodes choose differently.
        return nlargest(
            PARTNERS, shortlist, key=lambda member: hashlib.sha256(node + member).digest()
        )

    def place_copy(
        self,
        candidates: Collection[Candidate],
        users: Collection[Candidate],
        cached: Collection[NodeId],
        holders_hours: Sequence[int],
        size_bytes: int,
    ) -> Candidate | None:
        """Choose the holder of a study's next copy; None if no candidate can take it.

        `users` are the candidates that have used the study, and the nodes in `cached` have all of
        it. Hours are bit masks of the hours of a week in which a member is usually online.

        The first of the groups below in which a member has room gets the copy. Within a group,
        `choose_holder` takes the emptiest of the members that add the most hours, or nearly so.

        Callers pass the partners and users that are online, and have space and no lease of the
        study. If a subclass finds no place for a needed copy, a node asks the default after an
        hour at the latest; the simulator does not.
        """
        if not users:
            return choose_holder(candidates, holders_hours, size_bytes)
        uncovered_hours = ~union(holders_hours)
        # A cached copy only needs a lease, and costs no transfer.
        users_with_cache = (user for user in users if user.node in cached)
        # A transfer should make the study available for longer, if possible where it is used.
        users_adding_hours = (user for user in users if user.hours & uncovered_hours)
        members_adding_hours = (member for member in candidates if member.hours & uncovered_hours)
        groups = (users_with_cache, users_adding_hours, members_adding_hours, users, candidates)
        for group in groups:
            if (holder := choose_holder(group, holders_hours, size_bytes)) is not None:
                return holder
        return None

    def extend_hours(
        self, study: Study, candidates: Collection[Candidate], hours: Mapping[NodeId, int]
    ) -> Candidate | None:
        """Choose a member that gets a further copy, because it is on while the holders are off.

        The study has its wanted copies, and all `candidates` have room for it. `hours` has the
        usual hours of the members. None leaves the study where it is.

        It is called hourly, for the youngest study first, if a member would add `gain_hours`.
        """
        return self._adding_hours(candidates, union(hours[holder] for holder in study.holders))

    def make_way(
        self,
        study: Study,
        holder: NodeId,
        candidates: Collection[Candidate],
        hours: Mapping[NodeId, int],
    ) -> Candidate | None:
        """Choose the member that takes over one of the oldest copies of a full always-on `holder`.

        Another always-on member gets the copy only if the study needs its hours. None leaves the
        copy where it is.
        """
        covered = union(hours[node] for node in study.holders if node != holder)
        part_timers = [member for member in candidates if not is_always_on(member.hours)]
        return self._adding_hours(candidates, covered) or choose_holder(part_timers, [covered], 0)

    def _adding_hours(self, candidates: Collection[Candidate], covered: int) -> Candidate | None:
        """Choose among the candidates that add at least `gain_hours` to the `covered` hours."""
        members = [
            member
            for member in candidates
            if (member.hours & ~covered).bit_count() >= self.gain_hours
        ]
        return choose_holder(members, [covered], 0)

    def choose_surplus(
        self,
        holders: Mapping[NodeId, int],
        staying_hours: int,
        users: Collection[NodeId],
        count: int,
    ) -> list[NodeId]:
        """Choose the holders whose leases end, because a study needs `count` fewer copies.

        `holders` has their usual hours, and `staying_hours` are the owner's. The choice loses the
        fewest online hours. Among equal holders a user goes first, as it keeps a cached copy.
        """
        remaining = dict(holders)
        surplus: list[NodeId] = []

        def dispensability(node: NodeId) -> tuple[int, bool, NodeId]:
            others_hours = union(hours for holder, hours in remaining.items() if holder != node)
            return (staying_hours | others_hours).bit_count(), node in users, node

        # One at a time: of two holders with the same hours either is dispensable, but not both.
        while remaining and len(surplus) < count:
            holder = max(remaining, key=dispensability)
            surplus.append(holder)
            del remaining[holder]
        return surplus

    def drop_order(self, cached: Iterable[CachedCopy]) -> Iterable[CachedCopy]:
        """Return the order in which a full cache drops copies. `cached` is in LRU order."""
        return cached


POLICY = Policy()
