"""`Network`: a node's connections with other members, its protocol engine and its context."""

import os
import time
from functools import partial

import trio

from meshpacs import __version__
from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.ids import Micros, NodeId
from meshpacs.mesh.engine_driver import Clock, EngineDriver
from meshpacs.mesh.membership.authentication import Authenticator, RosterCrypto
from meshpacs.mesh.membership.gossip import RosterGossip
from meshpacs.mesh.protocol.effects import Effect
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import LinkPurpose, RosterItems
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.mesh.roster_store import RosterLog, RosterStore
from meshpacs.mesh.transport.call_acceptor import CallAcceptor
from meshpacs.mesh.transport.calls import Connector
from meshpacs.mesh.transport.connection_manager import ConnectionManager
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.hole_punching import Punches
from meshpacs.mesh.transport.link import Link, Precedence
from meshpacs.mesh.transport.listener import Listener
from meshpacs.mesh.transport.local_network import LocalNetwork
from meshpacs.mesh.transport.metrics import Meters
from meshpacs.mesh.transport.pacing.pacer import CopyPacer
from meshpacs.mesh.transport.relay import Relay
from meshpacs.mesh.transport.relay_quotas import RelayLimits, RelayQuotas
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import Home
from meshpacs.node.core.listed_clinics import ListedClinics
from meshpacs.node.core.member_requests import MemberRequests
from meshpacs.node.core.own_addresses import advertised, on_this_host
from meshpacs.node.core.stored_identity import StoredIdentity
from meshpacs.node.membership.membership import Membership
from meshpacs.typed.speed_limits import read_limits, speed_at

ADMIT_S = 60.0
"""Seconds that a joining node has to ask for admission and read the roster, on both sides."""

JOIN_CLOSE_S = 1.0
"""Seconds to close the link of a node that has joined."""


class Network:
    """The parts that features build on. `lifecycle.py` starts them."""

    def __init__(
        self,
        home: Home,
        config: ConfigFile,
        stored_identity: StoredIdentity,
        executor: ArchiveExecutor,
        boots: dict[NodeId, int],
        settings: Settings | None,
    ) -> None:
        self.nursery: trio.Nursery
        identity = stored_identity.identity
        roster = stored_identity.roster
        boot = home.next_boot()
        clock = Clock()
        authenticator = Authenticator(
            identity,
            roster,
            stored_identity.secret,
            boot=boot,
            version=__version__,
            wall_s=clock.wall_s,
            boots=boots,
            learnt=self._on_roster_news,
        )
        self.listener = Listener(authenticator, self._serve_link)
        self.local_network = LocalNetwork(roster.mesh)
        requests = MemberRequests(self._report_fault)
        typed_addresses: dict[NodeId, str] = {}

        def further_addresses(node: NodeId) -> tuple[str, ...]:
            typed = typed_addresses.get(node)
            return (*([typed] if typed else ()), *self.local_network.addresses(node))

        self.dialer = Dialer(authenticator, further_addresses, self._own_addresses)
        self.punches = Punches(lambda: config.config.hole_punching)
        self.relay = Relay(
            roster.members,
            self.dialer,
            RelayQuotas(partial(_relay_limits, config), partial(_relay_speed, config)),
            self.punches,
            self._control,
        )
        self.connector = Connector(
            authenticator,
            roster.members,
            self.dialer,
            self.relay,
            lambda: self.context.engine_driver,
            self.punches,
        )
        connections = ConnectionManager(
            members=roster.members,
            dial=self.connector,
            precedence=Precedence(identity.node),
            meters=Meters(clock.wall),
            on_bulk=requests.accept,
            pacer=CopyPacer(partial(_copy_speed, config)),
        )
        self.crypto = RosterCrypto(identity, roster)
        gossip = RosterGossip(roster)
        engine = Engine(
            node=identity.node,
            mesh=roster.mesh,
            boot=boot,
            seed=int.from_bytes(os.urandom(7), "big"),
            crypto=self.crypto,
            members=roster.members(),
            roster_head=roster.head(),
            boots=boots,
            settings=settings,
            gossip=gossip,
        )
        roster_store = RosterStore(
            RosterLog(home.roster_log), executor.keep_boots, roster.everything
        )
        listed_clinics = ListedClinics(home, roster, stored_identity.identity.node)
        listed_clinics.meanings(config.config)  # before any member's new name arrives
        self.context = NodeContext(
            home=home,
            config=config,
            stored_identity=stored_identity,
            boot=boot,
            clock=clock,
            executor=executor,
            requests=requests,
            listed_clinics=listed_clinics,
            typed_addresses=typed_addresses,
            called_through=self.connector.through,
            roster_store=roster_store,
            connections=connections,
            engine_driver=EngineDriver(engine, clock, connections, executor, roster_store),
        )
        engine.answer_cache.follow(self.context.revision.now)
        self.membership = Membership(self.context, gossip)
        self.acceptor = CallAcceptor(
            authenticator, roster.members, self.dialer, connections.serve, self.punches
        )

    def _report_fault(self, node: NodeId, what: str) -> None:
        self.context.connections.report_fault(node, what)

    def _control(self, node: NodeId) -> Link | None:
        return self.context.connections.control(node)

    def _own_addresses(self) -> tuple[str, ...]:
        """The addresses on this host at which this node itself answers."""
        listening = self.context.listening
        return (*on_this_host(listening), *advertised(listening, ()))

    async def _serve_link(self, link: Link) -> None:
        if link.purpose is not LinkPurpose.JOIN:
            await self.context.connections.serve(link)
            return
        try:
            with trio.move_on_after(ADMIT_S):
                await self.membership.admit(link)
        finally:
            self.context.connections.meters.counters.ended(link)
            with trio.move_on_after(JOIN_CLOSE_S, shield=True):
                await link.aclose()

    def _on_roster_news(self, news: RosterItems) -> None:
        """Pass on the roster entries that a handshake has added."""

        def turn(engine: Engine, now: Micros) -> list[Effect]:
            return engine.roster_extended(news, now)

        self.nursery.start_soon(self.context.engine_driver.tell, turn)


def _copy_speed(config: ConfigFile) -> float:
    """Bytes per second that copies may use at this time."""
    return _speed_now(config.config.copies_limits)


def _relay_speed(config: ConfigFile) -> float:
    """Bytes per second that relayed connections may use at this time."""
    return _speed_now(config.config.relay_limits)


def _speed_now(limits: tuple[str, ...]) -> float:
    now = time.localtime()
    return speed_at(read_limits(limits), now.tm_wday, 60 * now.tm_hour + now.tm_min)


def _relay_limits(config: ConfigFile) -> RelayLimits:
    values = config.config
    return RelayLimits(values.relay_connections, values.relay_day_gib << 30)
