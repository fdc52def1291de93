"""Findings about relays: one that cannot be reached, one that was revoked, and this node's limits.

Nothing is known of a member whose relays are all lost. So it shares the relay's finding, and
reports and alerts name the cause once.

Members that are connected through both routers still search each other and exchange notes.
"""

import socket
from collections.abc import Iterator, Mapping, Sequence

from meshpacs.common import quoting
from meshpacs.common.errors import MeshError, PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Member, Role
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.mesh.transport.relay_quotas import (
    CONNECTIONS_SETTING,
    VOLUME_SETTING,
    ReachedLimit,
    Traffic,
)
from meshpacs.operation.health.verdicts import Observation
from meshpacs.operation.health.views import PeerView, Verdict


def relay_findings(
    peers: Sequence[PeerView], seen: Mapping[NodeId, Observation], members: Mapping[NodeId, Member]
) -> dict[NodeId, Problem]:
    """The findings of the relays that cannot be reached, and of the members that they cut off."""
    # First the silent members whose relays have all left the mesh.
    findings = {
        peer.node: _without_relay(peer.name)
        for peer in peers
        if peer.verdict is Verdict.SILENT
        and members[peer.node].relays
        and members.keys().isdisjoint(members[peer.node].relays)
    }
    # Then each unreachable relay shares one finding with the members behind it.
    in_use = {relay for member in members.values() for relay in member.relays}
    for relay in peers:
        is_relay = relay.role is Role.RELAY or relay.node in in_use
        if not (is_relay and seen[relay.node].is_unreachable):
            continue
        behind = [peer for peer in peers if relay.node in seen[peer.node].lost_relays]
        if relay.role is not Role.RELAY and not behind and not seen[relay.node].is_unconnected:
            continue  # a clinic whose absence cuts nobody off has its usual finding
        problem = _unreachable(relay, behind, seen)
        findings |= {peer.node: problem for peer in behind if peer.verdict is Verdict.SILENT}
        if relay.finding.level is not Health.FINE:  # a clinic that relays may be closed as usual
            findings[relay.node] = problem
            findings |= {peer.node: problem for peer in behind if peer.verdict is Verdict.RELAYED}
    return findings


def _unreachable(
    relay: PeerView, behind: Sequence[PeerView], seen: Mapping[NodeId, Observation]
) -> Problem:
    """A relay's own finding, extended. It keeps its identity, so that one outage is one alert."""
    is_outdated = relay.verdict is Verdict.TOO_OLD
    error = None if is_outdated else seen[relay.node].dial_error
    what = [relay.finding.what]
    if error is not None and error.what not in relay.finding.what:
        what.append(error.what)
    if names := ", ".join(peer.name for peer in behind if not seen[peer.node].is_punched):
        what.append(phrase("Without this relay, this node is cut off from {names}.", names=names))
    if names := ", ".join(peer.name for peer in behind if seen[peer.node].is_punched):
        what.append(
            phrase(
                "Searches still reach {names}, but new fetches and copies fail without this relay.",
                names=names,
            )
        )
    remedy = relay.finding.mend if is_outdated else _remedy(relay, error)
    return Problem(Health.DEGRADED, joined(*what), remedy)


def _remedy(relay: PeerView, error: MeshError | None) -> str:
    cause = error.__cause__ if error is not None else None
    if isinstance(cause, socket.gaierror):
        return phrase(
            "The relay's host name cannot be resolved. Check this host's internet connection and "
            "DNS server, and the name's DNS record."
        )
    if isinstance(cause, MeshError) or isinstance(error, PeerFault):  # the handshake has failed
        return phrase(
            "If the relay was replaced, ask the founder for an invite, and run `meshpacs join "
            "INVITE` here. Otherwise the relay's log has the reason."
        )
    if relay.verdict in (Verdict.STOPPED, Verdict.CLOSED, Verdict.AWAY):
        first = phrase("Have the relay's node started.")
    else:
        first = phrase(
            "Check that the relay's node is running, and that this clinic's internet connection "
            "and firewall allow outgoing connections to {addresses}.",
            addresses=", ".join(relay.addresses) or relay.name,
        )
    if relay.role is not Role.RELAY and relay.verdict is Verdict.SILENT:
        moved = phrase(
            "If that clinic has a new public address, `meshpacs peers --address {quoted} "
            "HOST:PORT` sets it.",
            quoted=quoting.quote(relay.name),
        )
        return joined(first, moved)
    return joined(first, phrase("To replace a lost relay, see `meshpacs help connect-clinics`."))


def _without_relay(name: str) -> Problem:
    return Problem(
        Health.DEGRADED,
        "{name} cannot be reached: its relay is no longer a member.",
        "Once a new relay has joined, send that clinic an invite. 'meshpacs join INVITE' there "
        "tells its node of the new relay.",
    ).format(name=name)


def limit_problems(reached: Sequence[ReachedLimit]) -> Iterator[Problem]:
    """Report the limits because of which this node refuses to relay calls."""
    words = {
        Traffic.QUERIES: phrase("searches"),
        Traffic.FETCHES: phrase("fetches and copies"),
        Traffic.COPIES: phrase("copies"),
    }
    spent = [limit.traffic for limit in reached if limit.setting == VOLUME_SETTING]
    for traffic in spent:
        if traffic is not Traffic.COPIES or Traffic.FETCHES not in spent:
            yield Problem(
                Health.DEGRADED,
                "This relay has used up its daily volume for {what}, and refuses them for up to "
                "a day.",
                "Raise relay.day_gib if this host's traffic allowance permits it.",
            ).format(what=words[traffic])
    if any(limit.setting == CONNECTIONS_SETTING for limit in reached):
        yield Problem(
            Health.DEGRADED,
            "This relay has recently refused a fetch for lack of a free connection.",
            "Raise relay.connections.",
        )
