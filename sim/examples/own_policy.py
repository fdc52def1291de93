"""A user-defined replication policy: `copies.strategy = "own_policy:Generous"` in a scenario."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.placement import Candidate, union
from meshpacs.mesh.replication.policy import Policy, Study


@dataclass(frozen=True)
class Generous(Policy):
    """Each clinic that uses a study adds copies, where they add the most online hours."""

    per_user: float = 0.5

    def wanted_copies(self, study: Study) -> float:
        return study.least + self.per_user * study.demand

    def place_copy(
        self,
        candidates: Collection[Candidate],
        users: Collection[Candidate],
        cached: Collection[NodeId],
        holders_hours: Sequence[int],
        size_bytes: int,
    ) -> Candidate:
        covered = union(holders_hours)
        return max(candidates, key=lambda one: ((covered | one.hours).bit_count(), one.free_bytes))

    def drop_order(self, cached: Iterable[CachedCopy]) -> list[CachedCopy]:
        return sorted(cached, key=lambda copy: (-copy.bytes, copy.used_s))  # the largest first
