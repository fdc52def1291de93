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

A study that three clinics have used keeps its third copy for two to three weeks.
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
        """
        exact = self.per_root * math.sqrt(study.demand)
        wanted = math.ceil(min(exact, study.demand))  # one user needs no second copy
        return max(wanted, study.wanted) if exact > LOWER_BELOW * (study.wanted - 1) else wanted

    def choose_partners(
        self, node: NodeId, hours: int, members: Mapping[NodeId, int]
    ) -> list[NodeId]:
        """Choose the members that this node asks for space: those that best complement its hours.

        The caller leaves out members that are gone, away or nearly full, so that others take their
        places.
        """
        coverage = {one: (hours | its).bit_count() for one, its in members.items() if one != node}
        best = sorted(coverage.values(), reverse=True)[:PARTNERS]
        good = [one for one, covered in coverage.items() if covered >= NEARLY_BEST * best[-1]]
        return nlargest(PARTNERS, good, key=lambda one: hashlib.sha256(node + one).digest())

    def place_copy(
        self,
        candidates: Collection[Candidate],
        users: Collection[Candidate],
        cached: Collection[NodeId],
        holders_hours: Sequence[int],
        size_bytes: int,
    ) -> Candidate | None:
        """Choose the holder of a study's next copy; None if no candidate can take it.

        `users` have used the study, and those in `cached` have all of it. These come first, as
        their leases cost no transfer. A user that would need a transfer and adds no online hours is
        passed over for a partner that does add some.
        """
        with_copy = [one for one in users if one.node in cached]
        if (chosen := choose_holder(with_copy, holders_hours, size_bytes)) is not None:
            return chosen
        covered = union(holders_hours)
        adding = [one for one in users if one.hours & ~covered]
        for some in (
            adding,
            [one for one in candidates if one.hours & ~covered] if users else (),
            users,
        ):
            if (chosen := choose_holder(some, holders_hours, size_bytes)) is not None:
                return chosen
        return choose_holder(candidates, holders_hours, size_bytes)

    def extend_hours(
        self, study: Study, candidates: Collection[Candidate], hours: Mapping[NodeId, int]
    ) -> Candidate | None:
        """Choose a member that gets a further copy, because it is on while the holders are off.

        The study has its wanted copies, and all `candidates` have room for it. `hours` has the
        usual hours of the members. None leaves the study where it is.
        """
        return self._adding_hours(candidates, union(hours[one] for one in study.holders))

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
        staying = union(hours[one] for one in study.holders if one != holder)
        closing = [one for one in candidates if not is_always_on(one.hours)]
        return self._adding_hours(candidates, staying) or choose_holder(closing, [staying], 0)

    def _adding_hours(self, candidates: Collection[Candidate], covered: int) -> Candidate | None:
        adding = [
            one for one in candidates if (one.hours & ~covered).bit_count() >= self.gain_hours
        ]
        return choose_holder(adding, [covered], 0)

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
        left, chosen = dict(holders), list[NodeId]()

        def rank(node: NodeId) -> tuple[int, bool, NodeId]:
            others = union(hours for one, hours in left.items() if one != node)
            return (staying_hours | others).bit_count(), node in users, node

        while left and len(chosen) < count:
            chosen.append(max(left, key=rank))
            del left[chosen[-1]]
        return chosen

    def drop_order(self, cached: Iterable[CachedCopy]) -> Iterable[CachedCopy]:
        """Return the order in which a full cache drops copies. `cached` is in LRU order."""
        return cached


POLICY = Policy()
