"""`SearchWarnings`: counts the searches that warn of absent clinics, with the code of real nodes.

Each request for a study counts as a search. An outage or a lost disk ends a node without a
statement; any other stop is clean. The 15 seconds for a node's last copies are not modelled.
"""

from collections.abc import Callable, Collection, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.mesh.protocol.messages import Confirmation
from meshpacs.mesh.replication.coverage import coverage_of, is_stop_believed, witnesses
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import Attendance
from meshpacs.query.query import MemberAnswer, Status
from meshpacs_sim.replication.copy_hosts import CopyHost

TOTALS = ("searches", *(f"searches_{each}" for each in ("covered", "warned", "warned_falsely")))


class SearchWarnings:
    def __init__(
        self, hosts: Sequence[CopyHost], attendance: Callable[[NodeId], Attendance]
    ) -> None:
        self._hosts = hosts
        self._attendance = attendance
        self._switched_s: dict[CopyHost, int] = {}
        self._members = dict.fromkeys(each.node for each in hosts)
        self._crashed: set[CopyHost] = set()
        self._statements: dict[NodeId, HolderSets] = {}
        """The statements of the absent clinics, each made when it is first needed."""
        self._given: dict[tuple[NodeId, NodeId], Confirmation] = {}
        self._is_covered: bool | None = None
        self.totals = dict.fromkeys(TOTALS, 0)

    def switched(self, host: CopyHost, *, crashed: bool = False) -> None:
        """Note that a node has started or stopped."""
        self._crashed = self._crashed | {host} if crashed else self._crashed - {host}
        self._switched_s[host] = host.now_s
        self._members.setdefault(host.node)  # it may have just joined
        self._statements.pop(host.node, None)
        self._given = {pair: each for pair, each in self._given.items() if host.node not in pair}
        self._is_covered = None

    def count(self, now_s: int, *, is_found: bool) -> None:
        """Count a search. Its warning is false if its study is found all the same."""
        self.totals["searches"] += 1
        if off := [each for each in self._hosts if not each.running]:
            if self._is_covered is None:
                self._is_covered = self._are_covered(off, now_s)
            elif self._is_covered:
                self._is_covered = all(
                    is_stop_believed(stated, self._attendance(node), now_s)
                    for node, stated in self._statements.items()
                )
            self.totals["searches_covered" if self._is_covered else "searches_warned"] += 1
            self.totals["searches_warned_falsely"] += is_found and not self._is_covered

    def _are_covered(self, off: Collection[CopyHost], now_s: int) -> bool:
        if any(each in self._crashed or not each.started_s for each in off):
            return False
        stated, by_node = self._statements, {each.node: each for each in self._hosts}
        answers = [
            MemberAnswer(each.node, Status.ANSWERED if each.running else Status.UNREACHABLE)
            for each in self._hosts
        ]
        for host in (each for each in off if each.node not in stated):
            stopped_s = self._switched_s[host]
            stated[host.node] = host.shared.state(self._members, stopped_s, stopped=True)
        for node, each in stated.items():
            for witness in (n for n in witnesses(each, answers) if (n, node) not in self._given):
                self._given[witness, node] = by_node[witness].shared.confirm(
                    node, each, self._members
                )
        return all(
            coverage_of(
                node, stated, answers, self._given, self._attendance(node), now_s
            ).is_covered
            for node in stated
        )
