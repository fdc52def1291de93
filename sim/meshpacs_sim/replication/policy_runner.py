"""`PolicyRunner`: the one way in which the kernel and the engine call a scenario's policy."""

from collections.abc import Collection
from functools import cached_property
from itertools import islice
from typing import Any

import numpy as np

from meshpacs.mesh.replication.checked_policy import CheckedPolicy
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import Policy, Study
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.studies import Requests, request_rates
from meshpacs_sim.strategies.placement import Floats, Placement
from meshpacs_sim.strategies.replication import Replication
from meshpacs_sim.strategies.strategy import Bools, Int64s


class PolicyRunner(CheckedPolicy):
    """Adds seeded lots, and the placements and rules of the literature, to the checks of nodes."""

    def __init__(self, table: CopiesTable, clinics: int, studies: int, seed: int) -> None:
        policy = table.policy
        super().__init__(policy, lambda uid: self._lots[int(uid)])
        self._studies = studies
        self._seed = seed
        self._fetches = 0
        self.random = np.random.Generator(np.random.PCG64(seed + 2))
        self.rule = policy if isinstance(policy, Replication) else None
        self.pushed = 0
        """Copies that the `rule` has sent to clinics that did not fetch them."""
        self.planned: Int64s | None = None
        """Each study's number of copies according to a `Placement`, which knows future demand.

        The array repeats if there are more studies than entries.
        """
        if isinstance(policy, Placement):
            rates = request_rates(table, studies, seed + 1)
            self.planned = policy.divide(rates, table.least * len(rates), clinics)
            if not table.zipf:
                self.random.shuffle(self.planned[1:])
        self.notes_uses = not (table.strategy == "even" or self.rule or self.planned is not None)
        """Whether clinics report uses and have caches, and the table limits the copies."""
        self.least, self.most = (table.least, table.most) if self.notes_uses else (1, clinics)
        self.moves = table.has_moves
        if self.moves:
            self.gain_hours = policy.gain_hours

    def overrides(self, method: str) -> bool:
        """Whether the policy differs from that of real nodes in a method."""
        return getattr(type(self._policy), method) is not getattr(Policy, method)

    def first_copies(self) -> Int64s:
        """How many clinics shall hold each study when it is received."""
        if self.planned is not None:
            return np.resize(self.planned, self._studies)
        if self.rule or not self.overrides("wanted_copies"):
            return np.full(self._studies, self.least)
        new = (Study(str(n), 0.0, self.least, self.least, self.most) for n in range(self._studies))
        return np.fromiter(map(self.wanted_copies, new), np.int64)

    @cached_property
    def _lots(self) -> Floats:
        """For each study, the number that decides whether a fraction of a copy is rounded up."""
        return self.random.random(self._studies)

    def wanted_copies(self, study: Study) -> int:
        if self.planned is not None:
            return int(self.planned[int(study.uid) % len(self.planned)])
        return super().wanted_copies(study)

    def place_copy(self, candidates: Collection[Candidate], *rest: Any) -> Candidate | None:
        if self.planned is None:
            return super().place_copy(candidates, *rest)
        able = [member for member in candidates if member.free_bytes > rest[-1]]
        return able[self.random.integers(len(able))] if able else None

    def kept(self, fetches: Requests, owners: Int64s, found: Int64s, online: Bools) -> Requests:
        """The copies that `rule` leaves after fetches of studies with `found` holders online.

        The path of a fetch passes one random clinic for each step that the rule's walkers would
        need.
        """
        assert self.rule is not None
        steps = -(-online.sum() // (self.rule.walkers * found)) - 1
        between = iter(self.random.choice(np.flatnonzero(online), steps.sum()).tolist())
        pairs = []
        for clinic, study, owner, count in np.column_stack((*fetches, owners, steps)).tolist():
            path = np.array([clinic, *islice(between, count), owner], np.int32)
            visited = np.where(online, np.int32(self._fetches), -1)
            holders = self.rule.checked_holders(self._fetches, self._seed, path, visited)
            pairs += [(holder, study) for holder in holders]
            self.pushed += len(holders) - 1 if clinic in holders else len(holders)
            self._fetches += 1
        return Requests(*np.unique(np.array(pairs, np.int64).reshape(-1, 2), axis=0).T)
