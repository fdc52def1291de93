"""The fast model of `years.py` for a `Placement` or `Replication`, whose copies take no time."""

from collections.abc import Sequence

import numpy as np

from meshpacs.mesh.replication.placement import NEARLY_FULL
from meshpacs_sim.replication.calendar import Calendar
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.holders import pack
from meshpacs_sim.replication.moves import MovingCopies
from meshpacs_sim.replication.studies import Requests
from meshpacs_sim.replication.years import CopySimulation
from meshpacs_sim.strategies.placement import Placement
from meshpacs_sim.strategies.replication import Replication
from meshpacs_sim.strategies.strategy import Int64s

REMOVED = 0.05
"""Share of the offered space that a clinic frees when it is nearly full."""


def simulation_of(
    table: CopiesTable, calendar: Calendar, seed: int, contents: int = 0
) -> CopySimulation:
    """Create the variant of the fast model (`years.py`) that suits the table's policy."""
    if isinstance(table.policy, Placement | Replication):
        return Baseline(table, calendar, seed, contents)
    kind = MovingCopies if table.has_moves else CopySimulation
    return kind(table, calendar, seed, contents)


class Baseline(CopySimulation):
    """A baseline that puts copies at random clinics, or where fetches leave them, or nowhere."""

    def _make_copies(self, hour: int) -> None:
        new = np.arange(*self.studies.starts[hour : hour + 2])
        self.held.add(new, self.studies.origins[new].astype(np.int64))
        if not self._policy.rule:
            self._copy_at_random(new, np.flatnonzero(self._online).tolist())

    def _remove_copies(self, hour: int) -> None:
        if not self._policy.rule:
            super()._remove_copies(hour)

    def _free_space(self, hour: int) -> None:
        """End leases beyond the placement's number: most copies first, then the oldest."""
        full = set(np.flatnonzero(self.used > NEARLY_FULL * self._offered).tolist())
        for clinic in sorted(full - self._removal.clinics()):
            studies = self.held.of(clinic, self.studies.starts[hour])
            studies = studies[self.studies.origins[studies] != clinic]
            count = self.held.count(studies, self._everybody)
            surplus = count > self._wanted[studies]
            studies = studies[surplus]
            count = count[surplus]
            first = np.lexsort((studies, -count))[: round(REMOVED * self._offered[clinic])]
            self._removal.begin(clinic, studies[first], hour)

    def _note_removed(self, clinic: int, studies: Int64s) -> None:
        """Do nothing: no removed copy was wanted, and these clinics have no caches."""

    def _copy_at_random(self, new: Int64s, online: Sequence[int]) -> None:
        """Copy each new study, and each that lacks copies, to a random clinic. Bandwidth has no
        limit here.
        """
        owed = [new]
        for clinic in online:
            if self._queues[clinic]:
                studies = self._owed(clinic)
                origins = self.studies.origins[studies]
                studies = studies[(origins == clinic) | self._gone[clinic, origins]]
                self._queues[clinic] = [studies] if len(studies) else []
                owed.append(studies)
        able = np.flatnonzero(self._online & (self.used < self._offered))
        studies = np.unique(np.concatenate(owed))
        studies = studies[self._wanted[studies] > 1]
        if not len(studies) or not len(able):
            return
        targets = able[self._policy.random.integers(0, len(able), len(studies))]
        free = ~self.held.has(studies, targets)
        now = studies[free]
        targets = targets[free]
        self._count_made(now)
        self._add(now, targets)
        lacking = new[self.held.count(new, self._everybody) < self._wanted[new]]
        for clinic in np.unique(self.studies.origins[lacking]).tolist():
            self._queues[clinic].append(lacking[self.studies.origins[lacking] == clinic])

    def _use(self, served: Requests, hour: int) -> None:
        """Keep fetched studies where the rule says so, as long as there is space."""
        if not self._policy.rule or self._table.strategy == "none":
            return
        fetched = ~self.held.has(served.studies, served.clinics)
        online = self.calendar.online[hour]
        fetches = Requests(served.clinics[fetched], served.studies[fetched])
        owners = self.studies.origins[fetches.studies].astype(np.int64)
        found = self.held.count(fetches.studies, pack(online))
        clinics, studies = self._policy.kept(fetches, owners, found, online)
        self._totals["copies_made"] = self._policy.pushed
        new = (self.used[clinics] < self._offered[clinics]) & ~self.held.has(studies, clinics)
        self._add(studies[new], clinics[new])
