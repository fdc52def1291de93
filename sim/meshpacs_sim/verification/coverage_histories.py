"""Histories in which nodes state their holder sets, and searches are judged by them.

The rules know every disk. They leave out cached copies, and what a node has received in a run of
which the asker's side of a partition has not heard: no protocol can know that.
"""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.replication.coverage import Coverage, coverage_of, witnesses
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import Attendance
from meshpacs.query.query import MemberAnswer, Status
from meshpacs_sim.replication.copy_hosts import CopyHost, Disk
from meshpacs_sim.verification.copy_histories import FAULTY_ROUNDS, CopyWorld
from meshpacs_sim.verification.copy_rules import BrokenRule

COVERAGE_RULES = ("CoveredLacksNothing", "GapsNameAllThatIsMissing")

FAULTS = ("crash", "partition", "lose_disk", "roll_back", "delete")

UNSEARCHED = (Status.TEXT_OFF, Status.REFUSED, Status.OUTSIDE)
"""Results of a member that is on, and cannot answer this query for this asker."""


class _Record(NamedTuple):
    """A node record."""

    number: int
    stated: HolderSets | None
    studies: Mapping[str, int]
    """For the rules: the node's studies when it made the statement."""


class CoverageWorld(CopyWorld):
    """A mesh whose nodes also stop cleanly, gossip their statements, and search."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, FAULTS)
        self.older = {host for host in self.hosts if not self.draws.below("older", 6)}
        """Members whose release neither states nor confirms."""
        self.rosters: dict[CopyHost, dict[NodeId, _Record]] = {host: {} for host in self.hosts}
        self._newest: dict[CopyHost, _Record] = {}
        self.answers = Counter[str]()

    def run(self) -> None:
        for _ in range(2 * FAULTY_ROUNDS):
            self._use_archives()
            self._run_round(faults=True)
            for _ in range(3):
                self._cause_fault()
            for host in self.hosts:
                if not host.running and self.draws.below("returns", 2):
                    host.start()
                    self._publish_start(host)
            if self.draws.below("heals", 2):
                self._heal()

    def _cause_fault(self) -> None:
        """Stop or state at one node, or cause a fault. Then search."""
        host, kind = self._host(), self.draws.below("event", 4)
        self._gossip()
        if kind and host.running:
            host.compare_archive()
            if host not in self.older:
                stated = host.shared.state(self._statements(host), host.now_s, stopped=kind > 1)
                self._publish(host, stated, _findable(host))
            if kind > 1:
                self._stop(host)
        elif not kind:
            tables = [each.table for each in self.hosts]
            super()._cause_fault()
            for each, table in zip(self.hosts, tables, strict=True):
                if each.table is not table:
                    self._publish_start(each)
        self._gossip()
        if (asker := self._host()).running and asker not in self.older:
            self._search(asker)

    def _replace_disk(self, host: CopyHost, disk: Disk) -> None:
        self.rosters[host] = {}
        super()._replace_disk(host, disk)

    # ------------------------------------------------------------ gossip

    def _publish(
        self, host: CopyHost, stated: HolderSets | None, studies: Mapping[str, int]
    ) -> None:
        number = self._newest.get(host, _Record(0, None, {})).number + 1
        self.rosters[host][host.node] = self._newest[host] = _Record(number, stated, studies)
        self._gossip()

    def _publish_start(self, host: CopyHost) -> None:
        _, stated, studies = self.rosters[host].get(host.node, _Record(0, None, {}))
        self._publish(host, stated and replace(stated, stopped=False), studies)

    def _gossip(self) -> None:
        for host in self.hosts:
            for other in (each for each in self.hosts if self.linked(host, each)):
                for node, record in self.rosters[other].items():
                    if record.number > self.rosters[host].setdefault(node, record).number:
                        self.rosters[host][node] = record

    def _statements(self, host: CopyHost) -> dict[NodeId, HolderSets | None]:
        roster = self.rosters[host]
        return {node: roster[node].stated if node in roster else None for node in self.by_node}

    # ------------------------------------------------------------ searches

    def _status(self, asker: CopyHost, host: CopyHost) -> Status:
        if not self.linked(asker, host):
            return Status.UNREACHABLE
        choice = self.draws.below("status", 10 * len(UNSEARCHED))
        return UNSEARCHED[choice] if choice < len(UNSEARCHED) else Status.ANSWERED

    def _search(self, asker: CopyHost) -> None:
        answers = [MemberAnswer(host.node, self._status(asker, host)) for host in self.hosts]
        off = [each.node for each in answers if each.status is Status.UNREACHABLE]
        known = self._statements(asker)
        stated = {node: each for node in off if (each := known[node]) is not None}
        given = {
            (witness, node): self.by_node[witness].shared.confirm(node, each, self.by_node)
            for node, each in stated.items()
            for witness in witnesses(each, answers)
            if self.by_node[witness] not in self.older
        }
        judged = {  # as at the time of each stop, since an overdue node's gap would hide faults
            node: coverage_of(node, stated, answers, given, Attendance(), each.made_s)
            for node, each in stated.items()
        }
        gaps = {node for node in off if node not in judged or not judged[node].is_covered}
        self.answers["gap" if gaps else "covered" if off else "complete"] += 1
        found = Counter[str]()
        for answer in answers:
            if answer.status is Status.ANSWERED:
                found |= Counter(self.by_node[answer.node].disk.archive)
        for node, coverage in judged.items():
            self._check(self.by_node[node], self.rosters[asker][node], coverage, found, gaps)

    def _check(
        self,
        host: CopyHost,
        record: _Record,
        coverage: Coverage,
        found: Counter[str],
        gaps: set[NodeId],
    ) -> None:
        """Raise `BrokenRule` if the search lacks a study of an absent node, and does not say so."""
        now = _findable(host)
        stated = {uid: min(count, now[uid]) for uid, count in record.studies.items() if uid in now}
        expected = now if record is self._newest[host] else stated
        missing = [uid for uid, count in expected.items() if found[uid] < count]
        if not gaps and missing:
            raise BrokenRule(COVERAGE_RULES[0], self, f"{host.index} has {missing[0]}")
        unnamed = [uid for uid in missing if gaps.isdisjoint((host.node, self.origins[uid]))]
        own = [uid for uid in stated if uid in host.disk.owned and not found[uid]]
        if unnamed or len(own) > coverage.unreached:
            raise BrokenRule(COVERAGE_RULES[1], self, f"{host.index} has {(unnamed or own)[0]}")


def _findable(host: CopyHost) -> dict[str, int]:
    """The instances of a node's own and leased studies."""
    disk, leased = host.disk, dict(host.leases_until(0))
    return {
        uid: count if uid in disk.owned else min(count, leased[uid])
        for uid, count in disk.archive.items()
        if uid in disk.owned or uid in leased
    }


def run_coverage_history(seed: int) -> Counter[str]:
    """Simulate one history, and count its searches: `complete`, `covered`, or with a `gap`.

    Raises:
        BrokenRule: a rule is broken.
    """
    world = CoverageWorld(seed)
    world.run()
    return world.answers
