"""`Pinger`: checks the path to one member step by step, and names the first step that fails."""

from collections.abc import Iterator

import trio

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros
from meshpacs.common.members import Member
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.mesh.protocol.messages import DialResult
from meshpacs.mesh.transport.hole_punching import Punches
from meshpacs.mesh.transport.link import Connection, Link
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.operation.health.member_monitor import MemberMonitor
from meshpacs.operation.health.path_monitor import PathMonitor
from meshpacs.operation.health.path_probe import Direction, Path, PathProber
from meshpacs.operation.health.verdicts import DIRECT_REMEDY, blockage_cause, is_wrong_clock
from meshpacs.operation.health.views import PingStepView, PingView, Route, Step, StepResult


class Pinger(Component):
    """Runs `meshpacs ping`."""

    _context: NodeContext
    _membership: Membership
    _members: MemberMonitor
    _paths: PathMonitor
    _prober: PathProber
    _punches: Punches

    async def ping(self, who: str) -> PingView:
        """Check the path to a member in both directions. The verdict follows the result.

        Raises:
            LocalFault: `who` is not one other member, or that member is suspended.
        """
        context = self._context
        node = self._membership.find_member(who)
        members = context.roster.members()
        names = context.names()
        if node not in members:
            why = context.roster.exclusion_reason(node)
            raise LocalFault("{name} is suspended.", why).format(name=names.get(node, who))
        member = members[node]
        own = members.get(context.node)
        dials: list[tuple[DialResult, str]] = []

        async def dial() -> None:
            dials.append(await self._prober.dial(member))

        # A member with relays is known not to accept dials.
        async with trio.open_nursery() as nursery:
            if not member.relays:
                nursery.start_soon(dial)
            dial_back = own is not None and not own.relays
            path = await self._prober.probe(node, transfer=True, dial_back=dial_back)
        path.out.dial = next(iter(dials), None)
        had_lost = self._paths.has_just_lost_packets(node)
        self._paths.note(node, path, is_asked=True)
        through = path.link.called_through if path.link else None
        relay = context.name_of(through) if through else ""
        own_name = names.get(context.node, context.config.config.name)
        view = report(replace(member, name=names[node]), own_name, path, relay)
        if view.connection is Connection.RELAYED and self._punches.has_just_failed(node):
            failure = phrase("Hole punching has failed: a router or firewall does not allow it.")
            # Without relays, it has an open port already, and the failed step has the remedy.
            note = joined(failure, DIRECT_REMEDY) if member.relays else failure
            view = replace(view, notes=(*view.notes, note))
        if had_lost and view.failed is None:
            doubt = phrase(
                "Large packets were lost minutes ago. Hosts may use smaller ones for ten minutes, "
                "so check again after that."
            )
            view = replace(view, notes=(*view.notes, doubt))
        return view


class _Result(Frozen):
    """The result of one step in one direction."""

    detail: str = ""
    problem: Problem | None = None


def report(member: Member, own: str, path: Path, relay: str) -> PingView:
    """Turn the measurements into steps, in the order in which they depend on each other."""
    name = member.name
    link = path.link
    offset_us = path.offset_us
    out = dict(_steps(path.out, path, offset_us, own, name))
    back = dict(_steps(path.back, path, offset_us and -offset_us, name, own))
    if path.error is not None and not any(r.problem for r in (*out.values(), *back.values())):
        steps = (Step.SMALL, Step.LARGE, Step.TRANSFER) if link else (Step.HANDSHAKE,)
        step = next((step for step in steps if step not in out), steps[-1])
        failed = Problem(
            Health.DEGRADED,
            "The connection to {name} has failed. {cause}",
            path.error.mend or phrase("Try again. If it stays so, ask that clinic for its status."),
        ).format(name=name, cause=path.error.what)
        out[step] = _Result("", failed)
    views = []
    failures = []
    for step in Step:
        for direction, results in (("out", out), ("in", back)):
            result = results.get(step)
            state = StepResult.FAILED if result and result.problem else StepResult.OK
            state = state if result else StepResult.SKIPPED
            views.append(PingStepView(step, direction, state, result.detail if result else ""))
            if result and result.problem:
                failures.append((views[-1], result.problem))
    route = _route(link) if link else None
    fine = Problem(Health.FINE, "The path to {name} works.").format(name=name)
    first, finding = failures[0] if failures else (None, fine)
    return PingView(
        node=member.node,
        name=name,
        failed=first,
        finding=finding,
        steps=tuple(views),
        route=route,
        connection=link.connection if link else None,
        relay=relay,
        notes=tuple(_notes(member, path, route, relay)),
        round_trip_us=path.round_trip_us,
        clock_offset_us=offset_us,
        mtu=min(filter(None, (path.out.mtu, path.back.mtu)), default=None),
        bytes_out_per_s=path.out.bytes_per_s,
        bytes_in_per_s=path.back.bytes_per_s,
    )


def _route(link: Link) -> Route:
    if link.connection is not Connection.DIRECT:
        return Route.RELAYED  # even if punched: scripts know only the three routes
    return Route.DIRECT if link.called_through is None else Route.CALLED_BACK


def _steps(
    way: Direction, path: Path, offset_us: Micros | None, source: str, target: str
) -> Iterator[tuple[Step, _Result]]:
    """The steps of one direction that were tested."""
    if way.dial is not None:
        result, address = way.dial
        host = parse_address(address)[0] if address else ""
        for step, detail, passed in (
            (Step.NAME, host, DialResult.NO_ROUTE),
            (Step.TCP, address, DialResult.NO_HANDSHAKE),
            (Step.HANDSHAKE, "", DialResult.CONNECTED),
        ):
            if result < passed:
                yield step, _Result(detail, _dial_failure(result, source, target, address))
                break
            yield step, _Result(detail)
    elif path.link is not None and way is path.out:
        yield Step.HANDSHAKE, _Result()
    if offset_us is not None:
        wrong = Problem(
            Health.DEGRADED,
            "The clocks of {source} and {target} differ by {n} s.",
            "Synchronize the clocks of both hosts with NTP. At 300 s or more, erasures are "
            "refused.",
        ).format(source=source, target=target, n=round(abs(offset_us) / SECOND))
        detail = f"{offset_us / SECOND:+z.1f} s"
        yield Step.CLOCK, _Result(detail, wrong if is_wrong_clock(offset_us) else None)
    if path.round_trip_us is not None:
        yield Step.SMALL, _Result(f"{path.round_trip_us / 1000:.1f} ms")
    if way.mtu is not None:
        yield Step.LARGE, _Result(f"MTU {way.mtu}", blockage_cause(source, target, way.mtu))
    elif way.large_passes:
        yield Step.LARGE, _Result()
    if way.bytes_per_s:
        mbits = way.bytes_per_s * 8 / 1e6
        yield Step.TRANSFER, _Result(f"{mbits:.{0 if mbits >= 10 else 2}f} Mbit/s")
    elif way.bytes_per_s == 0:
        yield Step.TRANSFER, _Result("", blockage_cause(source, target, None))


def _dial_failure(result: DialResult, source: str, target: str, address: str) -> Problem | None:
    host, port = parse_address(address) if address else ("", 0)
    match result:
        case DialResult.NO_ADDRESS:
            return Problem(
                Health.DEGRADED,
                "{source} knows no address of {target}.",
                "Set mesh.advertise at {target}.",
            ).format(source=source, target=target)
        case DialResult.UNRESOLVED:
            return Problem(
                Health.DEGRADED,
                "{source} cannot resolve {host}, the host name of {target}.",
                "Check the DNS server at {source}, and mesh.advertise and dynamic DNS at {target}.",
            ).format(source=source, target=target, host=host)
        case DialResult.NO_ROUTE:
            return Problem(
                Health.DEGRADED,
                "{source} has no route to {target} at {address}.",
                "Check that the host of {target} is on and has this address, and check the "
                "network or VPN between both.",
            ).format(source=source, target=target, address=address)
        case DialResult.UNANSWERED:
            return Problem(
                Health.DEGRADED,
                "{source} gets no answer from {target} at {address}.",
                "Check that the host of {target} is on, that its router forwards TCP port {port}, "
                "and that the firewalls of both allow it. Some internet connections cannot have a "
                "forwarded port, and need a relay.",
            ).format(source=source, target=target, address=address, port=port)
        case DialResult.REFUSED:
            return Problem(
                Health.DEGRADED,
                "{target} refuses connections from {source} at {address}.",
                "Start the node at {target}. If it is running, check mesh.listen there, and "
                "whether a firewall rejects TCP port {port}.",
            ).format(source=source, target=target, address=address, port=port)
        case DialResult.NO_HANDSHAKE:
            return Problem(
                Health.DEGRADED,
                "{address} accepts connections from {source}, but {target} does not answer.",
                "Check whether the node at {target} is frozen or overloaded, or another program "
                "has its port.",
            ).format(source=source, target=target, address=address)
        case DialResult.WRONG_HANDSHAKE:
            return Problem(
                Health.DEGRADED,
                "The handshake of {source} with {target} at {address} has failed.",
                "Check whether another program or node has this address. If not, the log of "
                "{target} has the reason.",
            ).format(source=source, target=target, address=address)
        case DialResult.CONNECTED:
            return None


def _notes(member: Member, path: Path, route: Route | None, relay: str) -> Iterator[str]:
    name = member.name
    if route is Route.DIRECT:
        yield phrase("The connection is direct.")
    elif route is Route.CALLED_BACK:
        yield phrase("The connection is direct: {name} has called back.", name=name)
    elif path.link is not None and path.link.connection is Connection.PUNCHED:
        yield phrase("The connection goes straight through both routers.")
    elif route is Route.RELAYED:
        yield phrase("The connection is relayed by {relay}.", relay=relay)
