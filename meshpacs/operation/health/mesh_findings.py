"""Findings about the mesh as a whole, which the verdict on one member cannot give.

If all others show one symptom, the cause is here. They keep their verdicts, but share one finding,
so reports and alerts name the cause once.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from statistics import median

from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.members import Member, Role
from meshpacs.common.phrases import phrase
from meshpacs.common.problem_kinds import ProblemKind, ProblemKinds
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import replace
from meshpacs.mesh.transport.duplicate_nodes import Duplicate
from meshpacs.node.core.checks import time_of
from meshpacs.node.core.context import NodeContext
from meshpacs.operation.health import verdicts
from meshpacs.operation.health.outages import DROPOUTS, MemberOutages
from meshpacs.operation.health.overlay import Groups
from meshpacs.operation.health.relay_findings import relay_findings
from meshpacs.operation.health.verdicts import ABSENT, CLOCK_OFFSET_US, Blockage, Observation
from meshpacs.operation.health.views import PeerState, PeerView, Verdict

LEAST = 2
"""The members that must agree. With only one, the cause may be at either end."""


def mesh_problems(
    context: NodeContext, split: Groups, own: MemberOutages, kinds: ProblemKinds
) -> Iterator[Problem]:
    """Report homes that run twice, a split, and this node's own dropouts."""
    names = context.names()
    now_us = context.clock.wall()
    duplicates = context.connections.duplicates.found
    for node, duplicate in duplicates.items():
        if node == context.node:
            yield from kinds.mark(ProblemKind.RUNS_TWICE, [_this_home_runs_twice(duplicate)])
        elif node in context.roster.members():  # even while its verdict is an absence
            problem = verdicts.runs_twice(names[node], duplicate.hosts)
            yield from kinds.mark(ProblemKind.MEMBER, [problem], about=node)
    if split:
        problem = Problem(
            Health.DEGRADED,
            "The mesh is split into groups without a link between them: {groups}.",
            "It reconnects by itself. If that takes more than two minutes, check the firewalls "
            "between the groups.",
        ).format(groups=" | ".join(", ".join(sorted(names[n] for n in group)) for group in split))
        yield from kinds.mark(ProblemKind.SPLIT, [problem])
    if (since_us := own.unstable_since(now_us)) and context.node not in duplicates:
        problem = Problem(
            Health.DEGRADED,
            "This node's internet connection keeps dropping out: all other clinics have gone "
            "silent at least {n} times since {time}.",
            "Check this host's network and the router, or ask the internet provider.",
        ).format(n=DROPOUTS, time=time_of(since_us, now_us))
        yield from kinds.mark(ProblemKind.CONNECTION, [problem])


def _this_home_runs_twice(duplicate: Duplicate) -> Problem:
    where = ", ".join(duplicate.hosts)
    return Problem(
        Health.DEGRADED,
        "This home runs twice: a copy of it is in use{where}. Other clinics find the "
        "images of only one.",
        "Stop one of the two, import its folder `archive/blobs` at the other one, and "
        "restart that.",
    ).format(where=where and phrase(" at {where}", where=where))


def with_duplicate(peers: Sequence[PeerView], duplicate: Duplicate) -> list[PeerView]:
    """The members of a node whose home runs twice.

    They talk only to the process that has started last, so to the other one all seem silent.
    """
    if any(peer.state is PeerState.LINKED for peer in peers):
        return list(peers)
    problem = _this_home_runs_twice(duplicate)
    return [
        replace(peer, finding=problem) if peer.verdict is Verdict.SILENT else peer for peer in peers
    ]


def member_problems(peers: Sequence[PeerView], kinds: ProblemKinds) -> Iterator[Problem]:
    """Report the verdicts that need attention.

    A finding that members share has its cause here, unless it is that of their relay.
    """
    unwell = [peer for peer in peers if peer.finding.level is not Health.FINE]
    unwell.sort(key=lambda peer: peer.relays_lost)  # a relay's finding is about the relay
    sharing = Counter(peer.finding for peer in unwell if not peer.relays_lost)
    for peer in unwell:
        if sharing[peer.finding] < LEAST:
            yield from kinds.mark(ProblemKind.MEMBER, [peer.finding], about=peer.node)
        elif peer.verdict is Verdict.WRONG_CLOCK:
            yield from kinds.mark(ProblemKind.CLOCK, [peer.finding])
        else:
            yield from kinds.mark(ProblemKind.CONNECTION, [peer.finding])


def compared(
    peers: Sequence[PeerView],
    seen: Mapping[NodeId, Observation],
    blocked: Mapping[NodeId, Blockage],
    members: Mapping[NodeId, Member],
) -> list[PeerView]:
    """The members, with one finding for all whose symptom has its cause here or at a relay."""
    observed = [peer for peer in peers if peer.node in seen and peer.node in members]
    shared = relay_findings(observed, seen, members) | {
        peer.node: problem
        for group, problem in _own_faults(observed, seen, blocked)
        for peer in group
    }
    return [replace(peer, finding=shared.get(peer.node, peer.finding)) for peer in peers]


def _own_faults(
    peers: Sequence[PeerView],
    seen: Mapping[NodeId, Observation],
    blocked: Mapping[NodeId, Blockage],
) -> Iterator[tuple[list[PeerView], Problem]]:
    """Find the symptoms that several members show because of this node: network, clock, MTU."""

    def having(verdict: Verdict) -> list[PeerView]:
        return [peer for peer in peers if peer.verdict is verdict]

    def listed(group: list[PeerView]) -> str:
        return ", ".join(peer.name for peer in group)

    online = [peer.node for peer in peers if seen[peer.node].condition not in (None, *ABSENT)]

    group = [peer for peer in having(Verdict.SILENT) if seen[peer.node].is_cut_off]
    if len(group) >= LEAST and any(peer.role is not Role.RELAY for peer in group):
        group += [peer for peer in having(Verdict.SILENT) if peer.relays_lost]
        yield group, Problem(
            Health.DEGRADED,
            "This node's internet connection seems to be down: it reaches no other clinic. "
            "Silent: {names}.",
            "Check this host's network, the router and the firewall. If they work, ask those "
            "clinics.",
        ).format(names=listed(group))  # fmt: skip

    group = having(Verdict.WRONG_CLOCK)
    offsets = [offset for node in online if (offset := seen[node].offset_us) is not None]
    # If the clocks of all others agree with each other, this node's is the wrong one.
    if len(group) >= LEAST and max(offsets) - min(offsets) < CLOCK_OFFSET_US / 2:
        offset_us = median(offsets)
        yield group, Problem(
            Health.DEGRADED,
            "This node's clock is {n} s {direction} those of all other clinics that answer.",
            "Synchronize this host's clock with NTP. At 300 s or more, erasures are refused.",
        ).format(
            n=round(abs(offset_us) / SECOND),
            direction=phrase("behind") if offset_us > 0 else phrase("ahead of"),
        )  # fmt: skip

    group = having(Verdict.NO_TRANSFERS)
    mtus = [mtu for node in online if node in blocked and (mtu := blocked[node].mtu)]
    # If large packets reach no member that is online, they are dropped at this end.
    if len(group) >= LEAST and len(mtus) == len(online):
        yield group, Problem(
            Health.DEGRADED,
            "This node's internet connection drops large packets, so transfers with all other "
            "clinics fail. Packets of {mtu} bytes pass.",
            verdicts.lower_mtu(min(mtus)),
        ).format(mtu=min(mtus))  # fmt: skip
