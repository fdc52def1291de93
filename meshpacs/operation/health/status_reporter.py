"""`StatusReporter`: the facts of `meshpacs status`, and the reports of `peers` and `trails`."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress

import trio

from meshpacs import __version__
from meshpacs.archive.disk_monitor import DiskMonitor, DiskState
from meshpacs.archive.disk_use import DiskUse
from meshpacs.archive.index.reader import Counts
from meshpacs.archive.scrub_cursor import RereadProgress
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import HOUR_S, SECOND, Micros, NodeId, short
from meshpacs.common.limits import LATEST_S
from meshpacs.common.members import Member, Role
from meshpacs.common.phrases import phrase
from meshpacs.common.problem_kinds import ProblemKind, ProblemKinds
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.query_traces import QueryTrace
from meshpacs.mesh.replication.presence import ALWAYS, is_usual, unpack_hours
from meshpacs.mesh.transport.link import Connection, Link
from meshpacs.mesh.transport.metrics import CounterView
from meshpacs.node.core.checks import CHECK_S
from meshpacs.node.core.clinic_names import duplicate_names
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.own_addresses import only_loopback, reach
from meshpacs.node.membership.membership import Membership
from meshpacs.node.membership.relay_links import RelayLinks
from meshpacs.node.replication.absences import expected_back_s, has_learnt_hours
from meshpacs.node.storage_commitment import GIVEN_UP, CommitmentStore, CommitmentsView
from meshpacs.operation.health.address_findings import with_address_change
from meshpacs.operation.health.member_monitor import MemberMonitor
from meshpacs.operation.health.mesh_findings import (
    compared,
    member_problems,
    mesh_problems,
    with_duplicate,
)
from meshpacs.operation.health.overlay import overlay_of
from meshpacs.operation.health.path_monitor import PathMonitor
from meshpacs.operation.health.usual_hours import hours_in_words
from meshpacs.operation.health.verdicts import ABSENT, Observation, judge
from meshpacs.operation.health.views import (
    ArchiveView,
    NodeView,
    OverlayView,
    PeerState,
    PeerView,
    QueryCopyView,
    QueryTraceView,
    RosterView,
    TextIndexView,
    Verdict,
    VerdictView,
)

SURVEY_S = 30.0
"""Seconds that `peers --all` waits for the members."""

RELAYS_FOUND_US = 60_000_000
"""The time after a start that a node has to find the relays that it needs."""

ARCHIVE_S = 12.0
"""Seconds that the archive may take: less than a command's 15 s, to report a hanging disk."""

SHOWN_LOSSES = 10
"""Maximum studies with lost instances that `status` names."""

KIND_OF_DISK = {DiskState.LOW: ProblemKind.DISK_FILLING, DiskState.FULL: ProblemKind.DISK_FULL}


class StatusReporter(Component):
    """Collects the state of this node, of its peers and links, and query traces."""

    _context: NodeContext
    _membership: Membership
    _disk_monitor: DiskMonitor
    _relay_links: RelayLinks
    _commitment_store: CommitmentStore
    _monitor: MemberMonitor
    _paths: PathMonitor
    _absent_hours: Callable[[NodeId], int]

    async def trails(self, start: str = "") -> tuple[QueryTraceView, ...]:
        """The last queries that passed this node, the oldest first.

        `start` selects those whose id begins with these hexadecimal digits.
        """
        prefix = start.lower()

        def work(engine: Engine, now: Micros) -> tuple[tuple[QueryTraceView, ...], list[Effect]]:
            offset = self._context.clock.wall() - now
            return tuple(
                _trace_view(trace, trace.heard_us + offset)
                for trace in engine.traces.all()
                if trace.query_id.hex().startswith(prefix)
            ), []

        return await self._context.engine_driver.call(work)

    def counters(self) -> tuple[CounterView, ...]:
        """Traffic on this node's links since it started, by purpose and message type."""
        connections = self._context.connections
        return connections.meters.counters.views(connections.links())

    # ------------------------------------------------------------ peers

    async def peers(self) -> tuple[PeerView, ...]:
        """All other members and the suspended ones, by name."""
        context = self._context
        state = context.roster.state
        members = {node: m for node, m in state.members.items() if node != context.node}
        for node in state.suspended:
            members[node] = Member(node, short(node), Role.OBSERVER)
        names = context.names()
        members = {node: replace(m, name=names.get(node, m.name)) for node, m in members.items()}
        seen = await self._monitor.observe()
        views = [
            self._peer_view(
                member, seen.get(node, Observation(None)), suspended=node in state.suspended
            )
            for node, member in members.items()
        ]
        views.sort(key=lambda view: (view.name.casefold(), view.node))
        if context.node in state.revoked:
            return tuple(views)
        views = compared(views, seen, self._paths.blocked, state.members)
        change = self._relay_links.address_history.change
        if change and (own := state.members.get(context.node)):
            is_advertised = bool(context.config.config.advertise)
            views = with_address_change(
                views, seen, members, own=own, change=change, is_advertised=is_advertised
            )
        if duplicate := context.connections.duplicates.found.get(context.node):
            views = with_duplicate(views, duplicate)
        return tuple(views)

    async def mesh_problems(self, kinds: ProblemKinds | None = None) -> tuple[Problem, ...]:
        """The problems of the mesh that no verdict on another member shows."""
        split = self._paths.split(await self._monitor.observe())
        own = self._monitor.outages.of(self._context.node)
        return tuple(mesh_problems(self._context, split, own, kinds or ProblemKinds()))

    async def overlay(self, valid_s: float = 0, wait_s: float = SURVEY_S) -> OverlayView:
        """Ask all members for their neighbours, unless the answers are younger than `valid_s`.

        Without `valid_s`, large packets are tested, too.
        """
        context = self._context
        named = await self._paths.survey(valid_s, wait_s, probes=not valid_s)
        view = overlay_of(context.node, context.config.config.name, await self.peers(), named)
        return replace(view, troubles=await self.mesh_problems())

    def _peer_view(self, member: Member, seen: Observation, *, suspended: bool) -> PeerView:
        context = self._context
        connections = context.connections
        node = member.node
        meter = connections.meters.of(node)
        control = connections.control(node)
        open_links = [link.meter for link in connections.links_with(node)]
        seen_us = max(meter.last_seen_us, seen.heard_us)
        state = self._peer_state(node, seen, suspended=suspended)
        error, remedy = self._last_error(node, seen_us, suspended=suspended)
        names = context.names()
        relays = tuple(names[relay] for relay in member.relays if relay in names)
        connection = None if seen.condition in ABSENT else meter.connection

        wall_s = context.clock.wall_s()
        is_away = member.away_until_s > wall_s
        hours = unpack_hours(member.hours) if member.hours else ALWAYS
        absent_hours = self._absent_hours(node)
        back_us = 0
        last_on_s = wall_s
        if state is PeerState.UNREACHABLE:
            back_us = expected_back_s(context, member, absent_hours) * SECOND
            last_on_s = seen.since_us // SECOND or wall_s
        published_for_s = min(max(last_on_s, member.away_until_s), LATEST_S)
        has_hours = bool(member.hours) and has_learnt_hours(context, node)

        verdict, finding, since_us = self._judge(
            member, seen, error=(error, remedy), relays=relays, connection=connection,
            absent_hours=absent_hours, back_us=back_us, suspended=suspended,
        )  # fmt: skip
        return PeerView(
            node=node,
            name=member.name,
            verdict=verdict,
            since_us=since_us,
            finding=finding,
            role=member.role,
            state=state,
            address=_address(member, control),
            addresses=member.addresses,
            outbound=control is not None and control.outbound,
            version=control.version if control is not None else member.version,
            round_trip_us=seen.round_trip_us,
            last_seen_us=seen_us,
            bytes_in=meter.bytes_in + sum(link.bytes_in for link in open_links),
            bytes_out=meter.bytes_out + sum(link.bytes_out for link in open_links),
            messages_in=meter.messages_in + sum(link.messages_in for link in open_links),
            messages_out=meter.messages_out + sum(link.messages_out for link in open_links),
            messages_dropped=meter.dropped,
            clock_offset_us=seen.offset_us,
            last_error=error,
            mend=remedy,
            blamed=meter.blamed,
            away_until_us=member.away_until_s * SECOND if is_away else 0,
            expected=not is_away and is_usual(hours, wall_s // HOUR_S),
            relays=relays,
            failed_transfers=self._paths.failed_transfers[node],
            usual_hours=hours_in_words(hours, published_for_s // HOUR_S) if has_hours else (),
            expected_back_us=back_us if verdict in (Verdict.CLOSED, Verdict.AWAY) else 0,
            relays_lost=bool(seen.lost_relays),
            connection=connection,
            issuer=context.roster.issuers.get(node, ""),
        )

    def _peer_state(self, node: NodeId, seen: Observation, *, suspended: bool) -> PeerState:
        connections = self._context.connections
        if suspended:
            return PeerState.SUSPENDED
        if seen.condition in ABSENT:
            return PeerState.UNREACHABLE
        if connections.control(node) is not None:
            return PeerState.LINKED
        return PeerState.DIALLING if connections.dialling(node) else PeerState.IDLE

    def _last_error(self, node: NodeId, seen_us: Micros, *, suspended: bool) -> tuple[str, str]:
        """The error that is shown for a member, and its remedy; both empty if it is over."""
        if suspended:
            remedy = "Revoke the one that was not invited, and send the other a new invite."
            return self._context.roster.exclusion_reason(node), remedy
        meter = self._context.connections.meters.of(node)
        if meter.last_error_us < seen_us and not meter.blamed:
            return "", ""  # it has been heard since
        return meter.last_error, meter.mend

    def _judge(
        self,
        member: Member,
        seen: Observation,
        *,
        error: tuple[str, str],
        relays: tuple[str, ...],
        connection: Connection | None,
        absent_hours: int,
        back_us: Micros,
        suspended: bool,
    ) -> tuple[Verdict, Problem, Micros]:
        """The verdict on a member, its finding, and the time since which it applies."""
        context = self._context
        if not relays and seen.third is not None and seen.third != context.node:
            # A third member passes on the calls, and is named like a relay.
            names = context.names()
            relays = (names[seen.third],) if seen.third in names else ()
        blockage = self._paths.blocked.get(member.node)
        twice = context.connections.duplicates.found.get(member.node)
        verdict, finding = judge(
            member, seen, context.clock.wall(), error=error, relays=relays,
            absent_hours=absent_hours, back_us=back_us, suspended=suspended,
            is_relayed_here=context.node in member.relays, connection=connection,
            is_shut_out=context.node in context.roster.state.revoked,
            blockage=blockage, twice_at=twice.hosts if twice else None,
        )  # fmt: skip
        since_us = {
            Verdict.NO_TRANSFERS: blockage.since_us if blockage else 0,
            Verdict.UNSTABLE: seen.unstable_us,
            Verdict.RUNS_TWICE: twice.seen_us if twice else 0,
        }.get(verdict, seen.since_us)
        return verdict, finding, since_us

    # ------------------------------------------------------------ this node

    @property
    def is_founder(self) -> bool:
        """Whether this node has a founder's key that the roster accepts."""
        founder = self._context.stored_identity.founder
        return founder is not None and founder.public in self._context.roster.state.founders

    async def report(
        self, *, only_losses: bool = False, kinds: ProblemKinds | None = None
    ) -> NodeView:
        """The facts about this node. Errors are part of the report.

        `only_losses` leaves out the other counts of the archive, which take a while with millions
        of instances. `kinds` collects the kinds of the problems.
        """
        context = self._context
        kinds = kinds or ProblemKinds()
        peers = await self.peers()
        archive, archive_problems = await self._archive(kinds, only_losses=only_losses)
        commitments, commitment_problems = await self._commitments(kinds)
        own = context.roster.members().get(context.node)
        problems = [*archive_problems, *commitment_problems]
        # Several members can have one finding. If it is the mesh's, it has the kind of that.
        of_mesh = await self.mesh_problems(kinds)
        problems += dict.fromkeys((*self._problems(peers, kinds), *of_mesh))
        return NodeView(
            troubles=tuple(problems),
            node=context.node,
            name=context.config.config.name,
            version=__version__,
            home=context.home.folder,
            mesh=context.roster.mesh,
            mesh_name=context.roster.name,
            role=own.role if own is not None else Role.OBSERVER,
            founder=self.is_founder,
            listening=context.listening,
            advertised=self._membership.advertised,
            reach=(
                *(reach("mesh", address) for address in context.listening),
                *(
                    reach(purpose, address)
                    for purpose in ("http", "web", "dicom", "dicom_tls")
                    for address in self._server_addresses(purpose)
                ),
            ),
            uptime_us=context.clock.now(),
            boot=context.boot,
            neighbours=sum(peer.state is PeerState.LINKED for peer in peers),
            archive=archive,
            roster=self._roster(),
            config=context.config.view,
            commitments=commitments,
            copies_least=context.config.config.copies_least,
            reached=self._relay_links.view(),
            members=tuple(
                VerdictView(p.node, p.name, p.verdict, p.since_us, p.finding) for p in peers
            ),
        )

    def _server_addresses(self, purpose: str) -> tuple[str, ...]:
        """Addresses of an HTTP or DICOM server beside the node, from `running.json`."""
        try:
            addresses = (self._context.home.running() or {}).get(purpose, ())
        except OSError:  # a failing disk, or too many open files: the rest of the status says so
            return ()
        addresses = (addresses,) if isinstance(addresses, str) else addresses
        return tuple(str(address) for address in addresses if address)

    def _roster(self) -> RosterView:
        roster = self._context.roster
        state = roster.state
        return RosterView(
            members=len(state.members),
            head=roster.head(),
            revoked=state.revoked,
            suspended=tuple(state.suspended),
            forks=tuple(
                f"The founder {short(fork.founder)} has signed {len(fork.entries)} different "
                f"entries with the number {fork.number}."
                for fork in roster.forks()
            ),
        )

    async def _archive(
        self, kinds: ProblemKinds, *, only_losses: bool
    ) -> tuple[ArchiveView, list[Problem]]:
        archive = self._context.archive
        torn = self._context.stored_identity.torn
        until_s = trio.current_time() + ARCHIVE_S
        disk = await self._disk_monitor.check()
        problems = [disk.problem] if disk.problem is not None else []
        kinds.mark(KIND_OF_DISK.get(disk.state, ProblemKind.DISK), problems)
        counts = Counts(0, 0, 0, 0, 0, 0, 0)
        check = RereadProgress(0)
        try:
            with trio.move_on_at(until_s) as scope:
                counts = await self._context.executor.read(
                    lambda: archive.counts(only_losses=only_losses)
                )
                check = await self._context.executor.read(archive.rereading.progress, 0)
            if scope.cancelled_caught:
                problems.append(
                    Problem(
                        Health.BROKEN,
                        "The archive could not be counted within {seconds:.0f} s.",
                        "Check whether its disk answers.",
                    ).format(seconds=ARCHIVE_S)
                )
        except MeshError as error:
            # A missing disk explains the error, and is reported itself.
            if disk.state is not DiskState.MISSING:
                problems.append(Problem(Health.BROKEN, error.what, error.mend))
        kinds.mark(ProblemKind.DISK, problems)
        if counts.losses:
            problems += kinds.mark(ProblemKind.LOST_STUDY, [await self._losses(counts.losses)])
        return ArchiveView(
            patients=counts.patients,
            studies=counts.studies,
            series=counts.series,
            instances=counts.instances,
            conflicts=counts.conflicts,
            bytes=counts.bytes,
            disk_free_bytes=disk.free_bytes,
            repaired=archive.repaired.sentences + ((torn,) if torn else ()),
            disk=disk.state,
            disk_keep_free_bytes=archive.disk.keep_free_bytes,
            disk_sync_p95_us=disk.sync_p95_us,
            disk_use=await self.disk_use() if counts.bytes else None,
            checked=archive.is_checked,
            text_index=None if only_losses else await self._text_index(),
            verified_us=check.completed_us,
            tally=check.tally,
        ), problems

    async def disk_use(self) -> DiskUse | None:
        """What fills the disk; None if it cannot be measured."""
        return await self._disk_monitor.use()

    async def _text_index(self) -> TextIndexView | None:
        index = self._context.archive.text
        if not index.is_on:
            return TextIndexView()
        with trio.move_on_after(CHECK_S), suppress(MeshError):
            return await self._context.executor.read(
                lambda: TextIndexView(
                    on=True, pending=index.pending(), unreadable=index.unreadable()
                )
            )
        return None

    async def _losses(self, count: int) -> Problem:
        """Report the studies of which the disk has lost instances."""
        losses = await self._context.executor.read(self._context.archive.losses)
        studies = list(dict.fromkeys(loss.study_uid for loss in losses))
        more = (
            phrase(" and {n} more", n=len(studies) - SHOWN_LOSSES)
            if len(studies) > SHOWN_LOSSES
            else ""
        )
        return Problem(
            Health.DEGRADED,
            "Instances of these studies are missing from the disk ({count} in all): "
            "{studies}{more}.",
            "Check the disk. `meshpacs fetch STUDY_UID` gets them again from clinics that have "
            "them, `meshpacs restore FOLDER --archive` from a backup. Or send them again. "
            "If it is another clinic's study, `meshpacs delete STUDY_UID` gives up this copy.",
        ).format(count=count, studies=", ".join(studies[:SHOWN_LOSSES]), more=more)

    async def _commitments(self, kinds: ProblemKinds) -> tuple[CommitmentsView, list[Problem]]:
        try:
            view = await self._commitment_store.view()
        except MeshError as error:
            return CommitmentsView(), [Problem(Health.BROKEN, error.what, error.mend)]
        problems = [Problem(Health.DEGRADED, view.repaired)] if view.repaired else []
        undelivered = []
        # One problem for each AE and reason, however many of its requests wait.
        reasons = Counter(
            (request.calling, request.state, request.what, request.mend)
            for request in view.transactions
            if request.what
        )
        for (calling, state, what, remedy), count in reasons.items():
            outcome = (
                phrase("was given up after a day")
                if state == GIVEN_UP
                else phrase("waits to be delivered")
            )
            reports = (
                phrase("A report") if count == 1 else phrase("Each of {count} reports", count=count)
            )
            undelivered.append(
                Problem(
                    Health.DEGRADED,
                    "{reports} of storage commitment for {calling} {outcome}. {cause}",
                    remedy,
                ).format(reports=reports, calling=calling, outcome=outcome, cause=what)
            )
        return view, problems + kinds.mark(ProblemKind.COMMITMENT, undelivered)

    def _problems(self, peers: tuple[PeerView, ...], kinds: ProblemKinds) -> Iterator[Problem]:
        context = self._context
        why = context.roster.exclusion_reason(context.node)
        if why:
            yield Problem(
                Health.BROKEN,
                "This node is no longer a member of the mesh. {why}",
                "Ask the mesh's founder; a new invite makes a new node, with another --home.",
            ).format(why=why)
        if context.roster_store.problem is not None:
            yield Problem(
                Health.BROKEN, context.roster_store.problem.what, context.roster_store.problem.mend
            )
        yield from kinds.mark(ProblemKind.CONFIG, self._config_problems())
        yield from kinds.mark(ProblemKind.ROSTER, self._roster_problems())
        yield from kinds.mark(ProblemKind.CONNECTION, self._reach_problems(peers))
        if context.node not in context.roster.state.revoked:
            yield from member_problems(peers, kinds)

    def _config_problems(self) -> Iterator[Problem]:
        config = self._context.config.view
        if config.refused:
            yield Problem(
                Health.DEGRADED, "A change of the configuration was refused: {refused}", config.mend
            ).format(refused=config.refused)
        if config.reverted:
            yield Problem(
                Health.DEGRADED,
                "The node could not start with the changed settings: {reverted}",
                "It is running with the previous ones. Change them again, and restart it.",
            ).format(reverted=config.reverted)

    def _roster_problems(self) -> Iterator[Problem]:
        for fork in self._roster().forks:
            yield Problem(
                Health.DEGRADED, fork, "That founder's key is used in two places, or stolen."
            )
        duplicates = duplicate_names(self._context.roster)
        if duplicates:
            listed = ", ".join(f"{name} ({short(node)})" for node, name in duplicates.items())
            yield Problem(
                Health.DEGRADED,
                "Members have the same name: {listed}.",
                "If one pretends to be another, revoke it; otherwise let one choose another name.",
            ).format(listed=listed)

    def _reach_problems(self, peers: tuple[PeerView, ...]) -> Iterator[Problem]:
        """Report that other members cannot connect to this node, as soon as that is certain."""
        reached = self._relay_links.view()
        linked = [peer for peer in peers if peer.state is PeerState.LINKED]
        if reached.dialled or reached.relays or not linked:
            return
        members = self._context.roster.members()
        others = (member for node, member in members.items() if node != self._context.node)
        if any(member.role is Role.RELAY and member.relaying for member in others):
            return  # that relay is used in a moment, or its own finding says why not
        own = members.get(self._context.node)
        if own is not None and any(
            peer.node in own.relays and peer.state is PeerState.UNREACHABLE for peer in peers
        ):
            return  # a clinic that relays for this node is off, and has a finding of its own
        if only_loopback(self._membership.advertised):
            elsewhere = any(not only_loopback(peer.addresses) for peer in linked)
            known = elsewhere and self._context.clock.now() > RELAYS_FOUND_US
            remedy = phrase("Set mesh.listen to 0.0.0.0:7117 in config.toml and start again.")
        else:
            known = reached.dialled is False
            remedy = phrase(
                "Open its mesh port in the firewall, and let the router forward it, which some "
                "internet connections do not allow."
            )
        if known:
            yield Problem(
                Health.DEGRADED,
                "Other members cannot connect to this node, and none of them relays for it.",
                "{remedy} Or let a relay join: `meshpacs invite --role relay`.",
            ).format(remedy=remedy)


def _address(member: Member, control: Link | None) -> str:
    """Where a member listens. An inbound link has only its host: the port is a source port."""
    if control is not None and control.outbound and control.called_through is None:
        return control.address
    host = control.address.rpartition(":")[0] if control else None
    return min(member.addresses, key=lambda address: address.rpartition(":")[0] != host, default="")


def _trace_view(trace: QueryTrace, heard_us: Micros) -> QueryTraceView:
    passes = tuple(
        QueryCopyView(
            step.parent, step.hops, step.ttl, step.children, tuple(step.unreached), step.pruned
        )
        for step in trace.passes
    )
    return QueryTraceView(
        trace.query_id, trace.origin, trace.has_ttl, heard_us, passes, tuple(trace.duplicates)
    )
