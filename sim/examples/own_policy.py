"""A user-defined replication policy: `copies.strategy = "own_policy:Generous"` in a scenario."""

from dataclasses import dataclass

from meshpacs.mesh.replication.placement import union
from meshpacs.mesh.replication.policy import Policy


@dataclass(frozen=True)
class Generous(Policy):
    """Each clinic that uses a study adds copies, where they add the most online hours."""

    per_user: float = 0.5

    def wanted_copies(self, study):
        return study.least + self.per_user * study.demand

    def place_copy(self, candidates, users, cached, holders_hours, size_bytes):
        covered = union(holders_hours)
        return max(candidates, key=lambda one: ((covered | one.hours).bit_count(), one.free_bytes))

    def drop_order(self, cached):
        return sorted(cached, key=lambda copy: (-copy.bytes, copy.used_s))  # the largest first
