"""`PolicyRunner`: the one way in which the kernel and the engine call a scenario's policy."""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any

import numpy as np

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.lru import CachedCopy
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import Policy, Study
from meshpacs_sim.choices import wrong_result
from meshpacs_sim.replication.copies_table import CopiesTable
from meshpacs_sim.replication.studies import Requests, request_rates
from meshpacs_sim.strategies.placement import Floats, Placement
from meshpacs_sim.strategies.replication import Replication
from meshpacs_sim.strategies.strategy import Bools, Int64s


class PolicyRunner(Policy):
    """Wraps a policy: checks its return values, and draws the random numbers that it needs."""

    def __init__(self, table: CopiesTable, clinics: int, studies: int, seed: int) -> None:
        self._policy = policy = table.policy
        self._studies, self._seed, self._fetches = studies, seed, 0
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
        wanted = self._policy.wanted_copies(study)
        with suppress(TypeError, ValueError, OverflowError):
            return study.limited(wanted + (wanted != int(wanted) and self._lots[int(study.uid)]))
        raise wrong_result(self._policy.wanted_copies, wanted, "a finite number")

    def choose_partners(self, node: NodeId, hours: int, members: Mapping[NodeId, int]) -> Any:
        others = {one: its for one, its in members.items() if one != node}
        return _some(others, "keys of members", self._policy.choose_partners, node, hours, others)

    def place_copy(self, candidates: Collection[Candidate], users: Any, *rest: Any) -> Any:
        if not (able := [each for each in candidates if each.free_bytes > rest[-1]]):
            return None
        if self.planned is not None:
            return able[self.random.integers(len(able))]
        able_users = [each for each in users if each in able]
        return _one(able, self._policy.place_copy, able, able_users, *rest)

    def extend_hours(self, study: Study, candidates: Collection[Candidate], hours: Any) -> Any:
        return _one(candidates, self._policy.extend_hours, study, candidates, hours)

    def make_way(
        self, study: Study, holder: NodeId, candidates: Collection[Candidate], hours: Any
    ) -> Any:
        return _one(candidates, self._policy.make_way, study, holder, candidates, hours)

    def choose_surplus(self, holders: Mapping[NodeId, int], *rest: Any) -> list[NodeId]:
        if (count := rest[-1]) <= 0:
            return []
        return _some(holders, "keys of holders", self._policy.choose_surplus, holders, *rest)[
            :count
        ]

    def drop_order(self, cached: Iterable[CachedCopy]) -> list[CachedCopy]:
        cached = list(cached)
        return _some(cached, "items of cached", self._policy.drop_order, cached)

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
            pairs += [(each, study) for each in holders]
            self.pushed += len(holders) - (clinic in holders)
            self._fetches += 1
        return Requests(*np.unique(np.array(pairs, np.int64).reshape(-1, 2), axis=0).T)


def _one(candidates: Collection[Candidate], method: Callable[..., Any], *given: Any) -> Any:
    """Call a method that must return one of the `candidates`, or None."""
    chosen = method(*given)
    if chosen is not None and chosen not in candidates:
        raise wrong_result(method, chosen, "one of the candidates, or None")
    return chosen


def _some(allowed: Iterable[Any], what: str, method: Callable[..., Any], *given: Any) -> list[Any]:
    """Call a method that must return some of the `allowed` values."""
    known, result = set(allowed), method(*given)
    result = list(result) if isinstance(result, Iterable) else result
    with suppress(TypeError):
        if known.issuperset(result):
            return list(dict.fromkeys(result))
    raise wrong_result(method, result, f"a list of {what}")
