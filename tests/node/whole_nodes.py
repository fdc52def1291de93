"""Whole nodes in one trio test: real homes, real archives, real sockets on loopback."""

import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio
import trio.testing

from meshpacs.archive.file_import.views import ImportSummary
from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import NodeId
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import ConfigFile
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.founding import FoundedMesh, found
from meshpacs.node.core.home import Home
from meshpacs.node.core.joining import JoinedMesh, join
from meshpacs.node.membership.relay_links import RelayTimes
from meshpacs.node.replication.intervals import Intervals
from meshpacs.node.service import NodeService
from meshpacs.node.startup import open_node
from meshpacs.operation.health.views import PeerState, PeerView
from meshpacs.operation.operated_node import OperatedNode
from meshpacs.query.merge import QueryResult
from meshpacs.query.query import Query
from meshpacs.upgrades.steps import NODE_STEPS, run_steps
from testbed.nodes import free_ports
from tests.campaigns.lifecycle.hosts import CLOSED_PORT, Host, Simulation, on
from tests.mesh.fetching.fetch_nodes import instance
from tests.one_processor import one_processor
from tests.waiting import until

ANY_PORT = ("127.0.0.1:0",)
ALL_STUDIES = Query(Level.STUDY)


def own_address() -> tuple[str]:
    """An address that nothing else takes while its node is stopped."""
    return (f"127.0.0.1:{free_ports(1)[0]}",)


@dataclass
class LocalNode:
    """One clinic's home, and its node while it runs."""

    home: Home
    name: str
    nursery: trio.Nursery
    flags: dict[str, Any] = field(default_factory=lambda: {"mesh_listen": own_address()})
    copy_intervals: Intervals | None = None
    relay_times: RelayTimes | None = None
    only_neighbours: tuple[NodeId, ...] = ()
    kind: type[NodeService] = WholeNode
    host: Host | None = None
    """Its own simulated host, if a test cuts its line."""
    running: NodeService | None = None
    closed: trio.Event = field(default_factory=trio.Event)

    @property
    def service(self) -> NodeService:
        """The running node."""
        assert self.running is not None
        return self.running

    @property
    def context(self) -> NodeContext:
        """The parts of the running node."""
        return self.service.context

    @property
    def config(self) -> Config:
        return Config(self.name, mesh_listen=ANY_PORT)

    def found_mesh(self) -> FoundedMesh:
        return found(self.home, self.config, "Verbund")

    async def join(self, invite: str, issuer: str = "") -> JoinedMesh:
        """Only with an `issuer` may it have the name of a member."""
        return await join(self.home, invite, replace(self.config, issuer=issuer))

    async def start(self) -> NodeService:
        self.closed = trio.Event()
        with on(self.host) if self.host else nullcontext():
            node: NodeService = await self.nursery.start(self._run)
        self.running = node
        # After a restart it has the same address, as real nodes have.
        self.flags = self.flags | {"mesh_listen": node.context.listening}
        return node

    async def _run(self, *, task_status: trio.TaskStatus[NodeService]) -> None:
        try:
            config = ConfigFile(self.home.config, self.flags)
            async with open_node(
                self.kind,
                self.home,
                config,
                only_neighbours=self.only_neighbours,
                copy_intervals=self.copy_intervals,
                relay_times=self.relay_times,
                upgrade=run_steps,
                before_serving=NODE_STEPS if issubclass(self.kind, WholeNode) else (),
            ) as node:
                task_status.started(node)
                await node.stopping.wait()
        finally:
            self.closed.set()

    async def stop(self) -> None:
        self.service.stop()
        await self.closed.wait()
        self.running = None

    async def invite(self) -> str:
        return self.service.membership.invite(local=True).text

    async def take_in(self, folder: Path, files: dict[str, bytes]) -> ImportSummary:
        """Write these files into the folder and import it."""
        folder.mkdir(parents=True, exist_ok=True)
        for name, data in files.items():
            (folder / name).write_bytes(data)
        async with self.service.import_paths([folder]) as importing:
            outcomes = [outcome async for group in importing for outcome in group]
        assert len(outcomes) == importing.summary.seen
        return importing.summary

    async def fetch(self, study_uid: str) -> FetchDone:
        async with self.service.retrievals.fetch(study_uid) as following:
            events = [event async for event in following]
        assert isinstance(events[-1], FetchDone)
        return events[-1]

    async def find(self, query: Query = ALL_STUDIES, **options: Any) -> QueryResult:
        async with self.service.finder.find(query, None, **options) as pending:
            return await pending.result()


@asynccontextmanager
async def local_mesh(folder: Path, *, simulated: bool = False) -> AsyncIterator["LocalMesh"]:
    """A mesh whose nodes all end with the context.

    If it is `simulated`, the clock jumps whenever all tasks wait. It then has no threads, which
    hides their races, and only trio's TCP clients in this process can reach it. Work that calls
    the event loop, as receiving an addition does, needs `hosts.with_threads`.
    """
    with ExitStack() as stack:
        simulation = Simulation(int(os.environ.get("SCHEDULE", "0"))) if simulated else None
        if simulation:
            stack.enter_context(simulation.installed())
            stack.enter_context(on(Host()))
        else:
            stack.enter_context(one_processor())
        async with trio.open_nursery() as nursery:
            yield LocalMesh(folder, nursery, simulation)
            nursery.cancel_scope.cancel()


@dataclass
class LocalMesh:
    """Creates nodes of one mesh."""

    folder: Path
    nursery: trio.Nursery
    simulation: Simulation | None = None

    def new_node(self, name: str, **flags: Any) -> LocalNode:
        """A node that has neither founded nor joined a mesh, and does not run."""
        node = LocalNode(Home(self.folder / name), name, self.nursery)
        node.copy_intervals = flags.pop("copy_intervals", None)
        node.relay_times = flags.pop("relay_times", None)
        node.kind = flags.pop("kind", WholeNode)
        node.host = flags.pop("host", None)
        node.flags |= flags
        return node

    async def founder(self, name: str = "Nord", **flags: Any) -> LocalNode:
        """A running node that has founded the mesh."""
        node = self.new_node(name, **flags)
        node.found_mesh()
        await node.start()
        return node

    async def member(self, name: str, through: LocalNode, **flags: Any) -> LocalNode:
        """A running node that has joined with an invite of the running founder."""
        node = self.new_node(name, **flags)
        await node.join(await through.invite())
        await node.start()
        for one, other in ((through, node), (node, through)):
            if issubclass(one.kind, OperatedNode):
                await wait_for_state(one, other.name, PeerState.LINKED)
            else:  # the core alone reports no status
                await until(partial(one.context.connections.control, other.context.node))
        while not through.context.roster.members()[node.context.node].addresses:
            await trio.sleep(0.01)
        return node

    async def behind_routers(self, *names: str, **flags: Any) -> list[LocalNode]:
        """A relay, and clinics that nobody can dial, of which the first is the founder."""
        founder = await self.founder(names[0], host=Host(), **flags)
        relay = self.new_node("Relay", host=Host())
        await relay.join(founder.service.membership.invite(Role.RELAY, local=True).text)
        await relay.start()
        await until(lambda: founder.context.roster.members()[relay.context.node].addresses)
        clinics = [founder, *(self.new_node(name, host=Host(), **flags) for name in names[1:])]
        for clinic in clinics[1:]:
            await clinic.join(await founder.invite())
        await founder.stop()
        for clinic in clinics:
            clinic.flags |= {"mesh_listen": own_address(), "advertise": (CLOSED_PORT,)}
            await clinic.start()

        def knows_all_relays(clinic: LocalNode) -> bool:
            members = clinic.context.roster.members().values()
            return len([member for member in members if member.relays]) == len(clinics)

        await until(lambda: all(map(knows_all_relays, clinics)))
        return [relay, *clinics]

    def cut_off(self, node: LocalNode) -> None:
        """Cut the line of a node with a simulated host of its own."""
        node.host.side = id(node)
        self.simulation.cut_connections()

    def reconnect(self, node: LocalNode) -> None:
        node.host.side = 0


async def wait_for_state(node: LocalNode, name: str, state: PeerState) -> PeerView:
    """Wait until a node sees a peer in this state."""
    with trio.fail_after(60):
        while True:
            for peer in await node.service.status.peers():
                if peer.name == name and peer.state is state:
                    return peer
            if isinstance(trio.lowlevel.current_clock(), trio.testing.MockClock):
                await trio.sleep(0.05)  # its time may stand still during the wait below
            with trio.move_on_after(0.1):  # some nodes always have something to do
                await trio.testing.wait_all_tasks_blocked(0.01)


def study(number: int, **options: Any) -> bytes:
    """An instance in a study of its own."""
    return instance(1, study=f"1.2.826.0.1.{number}", **options)


def uids(found: QueryResult) -> list[str]:
    """The Study Instance UIDs that were found, sorted."""
    return sorted(str(match.record[0x0020_000D][0]) for match in found.matches)
