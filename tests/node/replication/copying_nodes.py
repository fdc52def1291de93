"""Nodes that copy each other's studies, in one process and in simulated time.

Archives and databases are real. Links are in memory, and tasks do the work of threads. So a day
takes less than a second, and nothing depends on how busy the machine is.
"""

from contextlib import asynccontextmanager
from math import inf
from types import SimpleNamespace
from unittest.mock import AsyncMock

import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.errors import Unavailable
from meshpacs.common.members import Member, Role
from meshpacs.common.workers import Workers
from meshpacs.mesh.engine_driver import Clock
from meshpacs.mesh.replication.presence import ALWAYS, pack_hours
from meshpacs.mesh.transport.pacing.pacer import CopyPacer
from meshpacs.node.core.hooks import Hooks, StudyEvents
from meshpacs.node.core.member_requests import MemberRequests
from meshpacs.node.core.seen_states import SeenStates
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.replication.copy_permission import OfferCheck
from meshpacs.node.replication.excluded_studies import ExcludedStudies
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.replication.study_rules import StudyRules
from tests.mesh.fetching.fetch_nodes import STUDY, FetchNode, FetchNodes
from tests.mesh.fetching.memory_link import pipe
from tests.mesh.replication.mesh_of_tables import NOW


class SimpleOwnership(Ownership):
    """Ownership without signed notes or additions. The test names the successors."""

    def __init__(self, node):
        super().__init__(context=node, manifests=None, notes=None)

    def owner_of(self, origin):
        return self._context.nodes.successors.get(origin, origin)

    def remaining_owners(self, study_uid):
        return self.known_owners(study_uid)

    def owns(self, study_uid):
        return self._context.node in self.known_owners(study_uid)

    def added_to(self, _study_uid):
        return None

    def is_incomplete(self, _study_uid):
        return False


class CopyingNode(FetchNode):
    """A node with a `Replicator`."""

    def __init__(self, name, folder, mesh, nodes, times):
        super().__init__(name, folder, mesh, nodes)
        self.times = times
        self.boot = 0
        self.usual_hours = ALWAYS
        self.settings = SimpleNamespace(
            copies_least=2,
            copies_most=4,
            copies_policy="",
            copies_moves=True,
            copies_space_gib=1,
            copies_members=("*",),
            copies_cache_gib=inf,
        )
        self.ended = trio.Event()
        self.rules = StudyRules(
            ownership=SimpleOwnership(self),
            is_held=lambda _: False,
            is_erased=lambda _: False,
            restricted=tuple,
            still_lost=tuple,
            sign=lambda _: None,
            verified_by=AsyncMock(side_effect=lambda _member, _study_uid, roots: roots),
        )

    def allowed_holders(self):
        names = self.settings.copies_members
        return () if "*" in names else (self.node, *(self.nodes.by_name[n].node for n in names))

    async def run(self, task_status):
        """Run until `kill`."""
        self.boot += 1
        self.pacer = CopyPacer()
        self.context = SimpleNamespace(
            node=self.node,
            home=SimpleNamespace(folder=self.folder, copies=self.folder / "copies.sqlite"),
            config=SimpleNamespace(config=self.settings),
            roster=self.nodes,
            called_through={},
            names=self.nodes.names,
            name_of=lambda node: self.nodes.names()[node],
            own_allowed_holders=self.allowed_holders,
            other_archives=lambda: [node for node in self.nodes.members() if node != self.node],
            outdated_archives=list,
            is_shut_out=lambda *_: False,
            archive=self.archive,
            executor=ArchiveExecutor(self.archive),
            clock=Clock(lambda: int((self.nodes.start_s + trio.current_time()) * 1_000_000)),
            connections=self,
            engine_driver=SimpleNamespace(heard_s=lambda _: -inf),
            requests=MemberRequests(self.report_fault),
            hooks=Hooks(),
            events=StudyEvents(),
            seen_states=SeenStates(),
            workers=Workers(),
        )
        self.context.requests.started.set()
        no_lists = SimpleNamespace(limits=lambda _: None)
        access = ReadAccess(self.context, no_lists, None, self.rules.ownership, lambda _: ())
        state = ReplicationState()
        self.copying = Replicator(
            self.context,
            membership=self,
            fetcher=self.fetcher,
            bulk_server=self.serving,
            sources=self.sources,
            manifests=self.manifest_store,
            rules=self.rules,
            access=access,
            repair_links=self.bulk,
            state=state,
            times=self.times,
        )
        self.copying.listen(self.context.events)
        ownership = self.rules.ownership
        self.sources.may_copy = OfferCheck(self.context, access, ownership, state).may_copy
        self.sources.gate.rules = (ExcludedStudies(self.context, ownership, state).withheld,)
        self.scope, self.ended = trio.CancelScope(), trio.Event()
        with self.scope:
            async with trio.open_nursery() as self.nursery:
                await self.nursery.start(self.fetcher.run)
                self.nursery.start_soon(self.copying.worker.run)
                task_status.started()
        self.ended.set()

    async def stop(self):
        """Stop, and wait until everything is closed."""
        self.kill()
        await self.ended.wait()

    async def publish_hours(self, hours):
        """As `Membership`. The test sets the hours, instead of weeks of learning."""
        self.nodes.hours[self.node] = pack_hours(self.usual_hours) if hours else b""

    def unreachable_since(self, _peer):
        return None

    def control(self, _peer):
        """As `ConnectionManager`; these nodes have no neighbours."""

    @asynccontextmanager
    async def _dialled(self, peer, purpose):
        node = self.nodes.of(peer)
        await trio.lowlevel.checkpoint()
        is_hidden = self.nodes.relays.get(peer) == ()
        if is_hidden or node.scope.cancel_called or peer not in self.nodes.members():
            raise Unavailable(f"{node.name} cannot be reached.")
        ours, theirs = pipe()
        ours.peer, theirs.peer = peer, self.node
        ours.boot, theirs.boot = node.boot, self.boot
        ours.purpose = theirs.purpose = purpose
        node.nursery.start_soon(node._serve, theirs)
        try:
            yield ours
        finally:
            ours.cut()

    async def _serve(self, link):
        try:
            await self.context.requests.accept(link)
        finally:
            link.cut()

    @property
    def parts(self):
        """The running parts of the service."""
        return self.copying._parts

    def counted(self):
        """By study, how many copies count, as this node has it."""
        return dict(self.parts.store._con.execute("SELECT study_uid, good FROM studies"))

    async def use(self, selection=STUDY):
        """A user here fetches a study, as through `Retrievals`."""
        uid = getattr(selection, "study_uid", selection)
        await self.context.events.used.tell(uid)
        await self.fetch(selection)
        await self.context.events.opened.tell(uid)

    def lose(self, study_uid=STUDY):
        """The archive loses a study."""
        self.archive.remove_study(study_uid, self.entries(study_uid))


class CopyingNodes(FetchNodes):
    """All nodes of one test, and their roster."""

    def __init__(self, nursery):
        super().__init__(nursery)
        self.start_s = NOW
        self.hours = {}
        """When each node is usually online, as published."""
        self.left = set()
        """Nodes that are no members any more."""
        self.successors = {}
        self.relays = {}
        """The published relays of nodes that cannot be dialled."""

    def record(self, node):
        """As `Roster`."""
        allowed = self.of(node).allowed_holders()
        return SimpleNamespace(record=SimpleNamespace(copy_holders=allowed, holder_sets=None))

    def members(self):
        """As `Roster`."""
        return {
            node.node: Member(
                node.node,
                name,
                Role.MEMBER,
                hours=self.hours.get(node.node, b""),
                relays=self.relays.get(node.node, ()),
            )
            for name, node in self.by_name.items()
            if node not in self.left
        }

    def with_study(self, uid=STUDY):
        """Names of the nodes that have any of a study."""
        return [node.name for node in self if node.entries(uid)]


async def eventually(condition, hours=1):
    """Wait until a condition holds, in simulated time."""
    with trio.fail_after(3600 * hours):
        while not condition():
            await trio.sleep(10 * hours)
