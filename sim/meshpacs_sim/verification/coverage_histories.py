"""Histories in which nodes state their holder sets, and searches are judged by them.

The rules know every disk, and state the user's promise: a search without a warning lacks none of an
absent member's own or leased studies. The only exception is work of which no member on the asker's
side has heard, before the member is expected back from its clean stop.
"""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from meshpacs.common.ids import HOUR_S, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.replication.coverage import Coverage, coverage_of, witnesses
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import Attendance
from meshpacs.query.query import MemberAnswer, Status
from meshpacs_sim.replication.copy_hosts import CopyHost, Disk
from meshpacs_sim.verification.copy_histories import FAULTY_ROUNDS, CopyWorld
from meshpacs_sim.verification.copy_rules import BrokenRule

COVERAGE_RULES = ("CoveredLacksNothing", "GapsNameAllThatIsMissing")

FAULTS = ("crash", "partition", "lose_disk", "roll_back", "delete", "full", "destroy")
"""A destroyed node is revoked."""

UNSEARCHED = (Status.TEXT_OFF, Status.REFUSED, Status.OUTSIDE)
"""Results of a member that is on, and cannot answer this query for this asker."""


class _Record(NamedTuple):
    """A node record."""

    number: int
    stated: HolderSets | None
    studies: Mapping[str, int]
    """For the rules: the node's studies when it made the statement."""
    away_until_hour: int = 0
    is_revoked: bool = False

    def excuses_unheard_work(self, now_s: int) -> bool:
        """Whether the node has stopped, and is not due yet. These nodes are usually always on."""
        if self.stated is None or not self.stated.stopped:
            return False
        return now_s < max(self.stated.made_s + HOUR_S, self.away_until_hour * HOUR_S)


_NO_RECORD = _Record(0, None, {})


class CoverageWorld(CopyWorld):
    """A mesh whose nodes also stop cleanly, gossip their statements, and search."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed, FAULTS)
        self.rosters: dict[CopyHost, dict[NodeId, _Record]] = {host: {} for host in self.hosts}
        self._newest: dict[CopyHost, _Record] = {}
        self.answers = Counter[str]()

    def run(self) -> None:
        for _ in range(2 * FAULTY_ROUNDS):
            self._use_archives()
            self._run_round(faults=True)
            for _ in range(3):
                self._cause_fault()
            if self.draws.below("heals", 2):
                self._heal()
            for host in self.hosts:
                if not host.running and not host.destroyed and self.draws.below("returns", 2):
                    self._start(host)

    def _start(self, host: CopyHost) -> None:
        """Start a node, sometimes without a connection."""
        if not self.draws.below("connected", 4):
            self._sides = dict.fromkeys(self.hosts, 0) | self._sides | {host: 2 + host.index}
        host.start()
        self._publish_start(host)

    def _cause_fault(self) -> None:
        """Stop or state at one node, or cause a fault. Then search."""
        host = self._host()
        kind = self.draws.below("event", 4)
        self._gossip()
        if kind and host.running:
            host.compare_archive()
            stated = host.shared.state(self._statements(host), host.now_s, stopped=kind > 1)
            away_until_hour = self.now_s // HOUR_S + 48 * self.draws.below("away", 3)
            self._publish(host, _Record(0, stated, _findable(host), away_until_hour))
            if kind > 1:
                self._stop(host)
        elif not kind:
            tables = [member.table for member in self.hosts]
            super()._cause_fault()
            for member, table in zip(self.hosts, tables, strict=True):
                if member.table is not table:
                    self._publish_start(member)
        self._gossip()
        if (asker := self._host()).running:
            self._search(asker)

    def _destroy(self, host: CopyHost) -> bool:
        """Destroy a node, and let another one revoke it."""
        founder = self._host()
        if founder is host or not founder.running or not super()._destroy(host):
            return False
        self._publish(host, _Record(0, None, {}, is_revoked=True))
        self.rosters[founder][host.node] = self._newest[host]
        return True

    def _replace_disk(self, host: CopyHost, disk: Disk) -> None:
        self.rosters[host] = {}
        super()._replace_disk(host, disk)

    # ------------------------------------------------------------ gossip

    def _publish(self, host: CopyHost, record: _Record) -> None:
        """Give a record its number, and spread it."""
        number = self._newest.get(host, _NO_RECORD).number + 1
        self.rosters[host][host.node] = self._newest[host] = record._replace(number=number)
        self._gossip()

    def _publish_start(self, host: CopyHost) -> None:
        last = self.rosters[host].get(host.node, _NO_RECORD)
        stated = last.stated and replace(last.stated, stopped=False)
        self._publish(host, _Record(0, stated, last.studies))

    def _gossip(self) -> None:
        for host in self.hosts:
            for other in (other for other in self.hosts if self.linked(host, other)):
                for node, record in self.rosters[other].items():
                    if record.number > self.rosters[host].setdefault(node, record).number:
                        self.rosters[host][node] = record

    def _statements(self, host: CopyHost) -> dict[NodeId, HolderSets | None]:
        """The members that a node knows, with their statements."""
        records = {node: self.rosters[host].get(node, _NO_RECORD) for node in self.by_node}
        return {node: record.stated for node, record in records.items() if not record.is_revoked}

    # ------------------------------------------------------------ searches

    def _status(self, asker: CopyHost, host: CopyHost) -> Status:
        if not self.linked(asker, host):
            return Status.UNREACHABLE
        choice = self.draws.below("status", 10 * len(UNSEARCHED))
        return UNSEARCHED[choice] if choice < len(UNSEARCHED) else Status.ANSWERED

    def _search(self, asker: CopyHost) -> None:
        known = self._statements(asker)
        records = self.rosters[asker]
        answers = [MemberAnswer(node, self._status(asker, self.by_node[node])) for node in known]
        off = [answer.node for answer in answers if answer.status is Status.UNREACHABLE]
        stated = {node: statement for node in off if (statement := known[node]) is not None}
        given = {
            (witness, node): self.by_node[witness].shared.check(node, statement, known).confirmation
            for node, statement in stated.items()
            for witness in witnesses(statement, answers)
        }
        found = Counter[str]()
        for answer in answers:
            if answer.status is Status.ANSWERED:
                found |= Counter(self.by_node[answer.node].disk.archive)

        def checked_gaps(times_s: Mapping[NodeId, int]) -> set[NodeId]:
            judged = {}
            for node, at_s in times_s.items():
                attendance = Attendance(away_until_hour=records[node].away_until_hour)
                judged[node] = coverage_of(node, stated, answers, given, attendance, at_s)
            gaps = {node for node in off if node not in judged or not judged[node].is_covered}
            for node, stated_coverage in judged.items():
                self._check(
                    self.by_node[node], records[node], stated_coverage, found, gaps, times_s[node]
                )
            return gaps

        gaps = checked_gaps(dict.fromkeys(stated, self.now_s))
        self.answers["gap" if gaps else "covered" if off else "complete"] += 1
        # Once more as if no node were overdue, since its gap can hide other faults.
        checked_gaps({node: statement.made_s for node, statement in stated.items()})

    def _check(
        self,
        host: CopyHost,
        record: _Record,
        coverage: Coverage,
        found: Counter[str],
        gaps: set[NodeId],
        at_s: int,
    ) -> None:
        """Raise `BrokenRule` if the search lacks a study of an absent node, and does not say so."""
        now = _findable(host)
        stated = {uid: min(count, now[uid]) for uid, count in record.studies.items() if uid in now}
        is_unheard = record is not self._newest[host]
        expected = stated if is_unheard and record.excuses_unheard_work(at_s) else now
        missing = [uid for uid, count in expected.items() if found[uid] < count]
        if not gaps and missing:
            raise BrokenRule(COVERAGE_RULES[0], self, f"{host.index} has {missing[0]}")
        unnamed = [uid for uid in missing if gaps.isdisjoint((host.node, self.origins[uid]))]
        own = [uid for uid in stated if uid in host.disk.owned and not found[uid]]
        if unnamed or len(own) > coverage.unreached + coverage.doubtful:
            raise BrokenRule(COVERAGE_RULES[1], self, f"{host.index} has {(unnamed or own)[0]}")


def _findable(host: CopyHost) -> dict[str, int]:
    """The instances of a node's own and leased studies."""
    if host.destroyed:
        return {}
    disk = host.disk
    leased = dict(host.leases_until(0))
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
