"""`SearchWarnings`: counts the searches that warn of absent clinics, with the code of real nodes.

Each request for a study counts as a search. An outage or a lost disk ends a node without a
statement; any other stop is clean. The 15 seconds for a node's last copies are not modelled.
"""

from collections.abc import Callable, Collection, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.coverage import coverage_of, witnesses
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import Attendance
from meshpacs.query.query import MemberAnswer, Status
from meshpacs_sim.replication.copy_hosts import CopyHost

TOTALS = (
    "searches",
    *(f"searches_{outcome}" for outcome in ("covered", "warned", "warned_falsely")),
)


class SearchWarnings:
    def __init__(
        self, hosts: Sequence[CopyHost], attendance: Callable[[NodeId], Attendance]
    ) -> None:
        self._hosts = hosts
        self._attendance = attendance
        self._switched_s: dict[CopyHost, int] = {}
        self._members = dict.fromkeys(host.node for host in hosts)
        self._crashed: set[CopyHost] = set()
        self._statements: dict[NodeId, HolderSets] = {}
        """The statements of the absent clinics, each made when it is first needed."""
        self.totals = dict.fromkeys(TOTALS, 0)

    def switched(self, host: CopyHost, *, crashed: bool = False) -> None:
        """Note that a node has started or stopped."""
        self._crashed = self._crashed | {host} if crashed else self._crashed - {host}
        self._switched_s[host] = host.now_s
        self._members.setdefault(host.node)  # it may have just joined
        self._statements.pop(host.node, None)

    def count(self, now_s: int, *, is_found: bool) -> None:
        """Count a search. Its warning is false if its study is found all the same."""
        self.totals["searches"] += 1
        if off := [host for host in self._hosts if not host.running]:
            is_covered = self._are_covered(off, now_s)
            self.totals["searches_covered" if is_covered else "searches_warned"] += 1
            if is_found and not is_covered:
                self.totals["searches_warned_falsely"] += 1

    def _are_covered(self, off: Collection[CopyHost], now_s: int) -> bool:
        if any(host in self._crashed or not host.started_s for host in off):
            return False
        stated = self._statements
        by_node = {host.node: host for host in self._hosts}
        answers = [
            MemberAnswer(host.node, Status.ANSWERED if host.running else Status.UNREACHABLE)
            for host in self._hosts
        ]
        for host in sorted(off, key=lambda host: self._switched_s[host]):
            if host.node not in stated:  # it knows the statements of those that stopped before it
                known = self._members | stated
                stated[host.node] = host.shared.state(known, self._switched_s[host], stopped=True)

        def is_covered(node: NodeId) -> bool:
            given = {
                (n, node): by_node[n].shared.check(node, stated[node], self._members).confirmation
                for n in witnesses(stated[node], answers)
            }
            attendance = self._attendance(node)
            return coverage_of(node, stated, answers, given, attendance, now_s).is_covered

        return all(map(is_covered, stated))
