"""`Clinic`: a node with the lease tables of real nodes, which works on their schedule.

`CopyHost` and `UsingHost` exchange the messages. This class adds the details that the verification
leaves to chance: usual hours, partners, the hourly contact, and the time that images take.
"""

from collections.abc import Iterable
from typing import Protocol

from meshpacs.common.ids import DAY_S, HOUR_S, NodeId
from meshpacs.mesh.protocol.messages import AskSpace, Message, Promises, Space
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy
from meshpacs.mesh.replication.lease_table import StudyHolders
from meshpacs.mesh.replication.lru import IN_USE_S
from meshpacs.mesh.replication.placement import NEARLY_FULL, Candidate
from meshpacs.mesh.replication.presence import Attendance, OwnHours, count_hour
from meshpacs.mesh.replication.simultaneous_copies import may_begin
from meshpacs_sim.replication.copy_hosts import (
    ANY_BYTES,
    RENEW_S,
    CopyChecks,
    CopyHost,
    CopyMesh,
    Task,
    leased_study,
)
from meshpacs_sim.replication.using_hosts import UsingHost

CONTACTS = 20
"""In a mesh with up to this many members, a node contacts all of them.

The value is that of `node/replication/hourly_contacts.py`.
"""


class Surroundings(Protocol):
    """The part of `ClinicMesh` that a clinic uses, besides the links of a `CopyMesh`."""

    hours: dict[NodeId, int]
    away_until_hour: dict[NodeId, int]

    def wake(self, clinic: "Clinic") -> None: ...
    def note_hour(self, clinic: "Clinic", hour: int) -> None: ...
    def sent(self, request: Message, answer: Message) -> None: ...
    def add(self, clinic: CopyHost, uid: str, instances: int) -> None: ...
    def copy(self, clinic: "Clinic", accepted: AcceptedStudy) -> bool: ...


class Clinic(UsingHost):
    """One simulated node. Each megabyte of a study counts as one instance."""

    def __init__(self, world: CopyMesh, index: int, rules: CopyChecks, mesh: Surroundings) -> None:
        """The node is down until `start`."""
        super().__init__(world, index, rules)
        self._mesh = mesh
        self.own_hours = OwnHours()
        self.fetching: set[str] = set()
        """Studies that a user waits for."""
        self.copying: dict[str, NodeId] = {}
        """The offerer of each study that is being copied."""
        self._due: dict[CopyHost, None] = {}
        """Members to be contacted at once."""
        self._space = (-1, Space(0, 0))
        """The database's change count, and the answer to `AskSpace` cached at that count."""
        self._counted_hour = 0
        self._trim_s: int | None = None
        """When a cached copy that was just fetched can be dropped."""

    def start(self) -> None:
        """Start the process."""
        super().start()
        self.disk.renewed_s.clear()
        self._space = (-1, Space(0, 0))

    # ------------------------------------------------------------ users

    def store(self, uid: str, instances: int) -> None:
        """Receive a new study, even while the node is down."""
        self._mesh.add(self, uid, instances)
        self.disk.owned.add(uid)
        today = self.world.days[uid] = self.now_s // DAY_S
        if self.running:
            self.table.hold_own(leased_study(uid, self.node, instances), self.now_s)
            self.demand.ages.note_dates({uid: today})
            self.demand.decide(uid, self.most, today)
            self._mesh.wake(self)

    def use(self, uid: str, instances: int = 0) -> None:
        """A user opens a study, after fetching `instances` of it."""
        super().use(uid, instances)
        if instances:
            self._mesh.add(self, uid, instances)
            self._trim_s = self.now_s + IN_USE_S
        self._mesh.wake(self)

    # ------------------------------------------------------------ other members

    def answer(self, asker: CopyHost, request: Message) -> Message:
        """Answer another member, and note the work that follows from its request."""
        if isinstance(request, AskSpace):
            changes = self.disk.con.total_changes
            if self._space[0] != changes:
                self._space = changes, self.space()
            answer: Message = self.age_reports.answer(
                asker.node, request, self._space[1], self.now_s
            )
        else:
            answer = super().answer(asker, request)
            self._mesh.wake(self)
        if isinstance(request, Promises):
            uids = [study.study_uid for study, _ in request.studies]
            self.offers.offers_fulfilled(asker.node, uids)
        if asker is not self:
            self._mesh.sent(request, answer)
            if asker.node not in self.spaces:
                self._due[asker] = None
                self._mesh.wake(self)
        return answer

    def _reached(self, peer: CopyHost) -> bool:
        if peer.node not in self.spaces:
            self.offers.repeat_offers(peer.node)
        return self.disk.renewed_s.get(peer.node, 0) < max(self.now_s - RENEW_S, peer.started_s)

    def _prove(self, peer: CopyHost) -> None:
        """Do nothing: proofs are not modelled."""

    # ------------------------------------------------------------ tasks

    def hourly(self) -> Task:
        """See who is online, renew leases, decide whose copies count as lost, and free space."""
        mesh = self._mesh
        hour = self.now_s // HOUR_S
        mesh.note_hour(self, hour)
        self._space = (-1, Space(0, 0))  # the claim for a refused study may have expired
        contacts = self._contacts()
        for peer in contacts:
            yield from self._contact(peer)
        attendance = self.disk.attendance
        for peer in contacts:
            member = attendance.setdefault(peer.node, Attendance())
            member.hours = mesh.hours[peer.node]
            member.away_until_hour = mesh.away_until_hour.get(peer.node, 0)
        if hour != self._counted_hour:
            self._counted_hour = hour
            count_hour({peer.node: attendance[peer.node] for peer in contacts}, self.spaces, hour)
        self.table.set_gone([node for node, member in attendance.items() if member.gone])
        self.update_wanted()
        yield from self._make_space()
        self._trim_s = self.now_s
        mesh.wake(self)

    def work(self) -> Task:
        """Do the work that is due: contacts, reports of uses, offers, copies and the cache."""
        owners = (self.world.by_node[self.world.origins[uid]] for uid in self.disk.unreported)
        due = self._due | {owner: None for owner in owners if owner is not self}
        self._due = {}
        for peer in due:
            yield from self._contact(peer)
        yield from self.report_uses()
        if not self._due:  # else a member may have a cached copy, and its space is not known yet
            yield from self._offer()
        yield from self._begin_copies()
        if self._trim_s is not None and self._trim_s > self.now_s:
            self._mesh.wake(self)
        elif self._trim_s is not None:
            self._trim_s = None
            if sum(map(self.size_of, self._used_here())) > self.cache_bytes:
                yield from self.trim_cache()

    def _used_here(self) -> Iterable[str]:
        """Other clinics' studies that were used here and are still in the archive.

        This is a superset of the cache that is quick to compute.
        """
        return (self.disk.used_s.keys() - self.disk.owned) & self.disk.archive.keys()

    def _contacts(self) -> list[CopyHost]:
        others = self.world.others(self)
        if len(others) <= CONTACTS:
            return others
        sharing = self.disk.con.execute(
            "SELECT holder FROM copies UNION SELECT origin FROM studies"
        )
        present = self._present(host.node for host in others)
        able = {node: its for node, its in present.items() if not self._is_nearly_full(node)}
        partners = self.world.policy.choose_partners(self.node, self._mesh.hours[self.node], able)
        nodes = dict.fromkeys([*(node for (node,) in sharing), *partners])
        return [self.world.by_node[node] for node in nodes if node != self.node]

    def _present(self, members: Iterable[NodeId]) -> dict[NodeId, int]:
        """The usual hours of those members that are neither gone nor away."""
        mesh = self._mesh
        known = self.disk.attendance
        hour = self.now_s // HOUR_S
        return {
            node: mesh.hours[node]
            for node in members
            if hour >= mesh.away_until_hour.get(node, 0)
            and not (node in known and known[node].gone)
        }

    def _is_nearly_full(self, node: NodeId) -> bool:
        space = self.spaces.get(node)
        return space is not None and space.used_bytes >= NEARLY_FULL * space.offered_bytes

    def _online(self) -> dict[NodeId, Candidate]:
        present = self._present(self.spaces)
        return {node: member for node, member in super()._online().items() if node in present}

    def _plan_offers(self) -> dict[NodeId, tuple[StudyHolders, ...]]:
        if not self.table.owed(1) and not self.disk.con.execute("SELECT 1 FROM moving").fetchone():
            return {}
        hours = self._mesh.hours
        online = self._online()
        able = {node: member.hours for node, member in online.items() if member.free_bytes > 0}
        roomy = {node: its for node, its in able.items() if not self._is_nearly_full(node)}
        partners = self.world.policy.choose_partners(self.node, hours[self.node], roomy or able)
        members = [Candidate(self.node, hours[self.node], ANY_BYTES, 0)]
        members += [online[node] for node in partners]
        return self.offers.plan_offers(
            members, hours, self.now_s, online.values(), self.moves.would_soon_be_moved
        )

    def _begin_copies(self) -> Task:
        """Begin to copy accepted studies. One that is in the cache gets its lease at once."""
        for accepted in self.accepted.due_copies(self.now_s):
            uid = accepted.study.study_uid
            if uid in self.copying:
                continue
            if uid in self.disk.archive:
                yield from self.copied(accepted)
            elif self._may_begin(accepted) and not self._mesh.copy(self, accepted):
                self.accepted.copy_failed(accepted, self.now_s)

    def _may_begin(self, accepted: AcceptedStudy) -> bool:
        return may_begin(accepted, self.copying.values(), node=self.node, least=self.table.least)

    def copied(self, accepted: AcceptedStudy) -> Task:
        """Give a lease for an accepted study whose transfer has finished."""
        uid = accepted.study.study_uid
        self._mesh.add(self, uid, accepted.study.instances)
        self._mesh.wake(self)
        yield from self._lease(accepted)
