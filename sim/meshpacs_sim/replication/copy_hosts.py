"""Simulated nodes that make and keep copies, using the decision code of real nodes.

A node's replication work is a set of tasks that run at the same time. Here a task is a generator
that pauses after each transaction and message. So the tasks of all nodes interleave in any order,
and a node can crash between any two steps. The state on its disk survives a crash.
"""

import hashlib
import sqlite3
from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Protocol

from meshpacs.common.ids import HOUR_S, Digest, NodeId
from meshpacs.mesh.protocol.messages import (
    AskSpace,
    CompareNotes,
    ExchangeNotes,
    LeasedStudy,
    Message,
    OfferAnswer,
    OfferAnswers,
    OfferCopies,
    RenewPromises,
    Space,
)
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.mesh.replication import exchange
from meshpacs.mesh.replication.accepted_offers import AcceptedOffers, AcceptedStudy
from meshpacs.mesh.replication.lease_table import LeaseTable, StudyHolders
from meshpacs.mesh.replication.own_offers import OwnOffers
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import POLICY
from meshpacs.mesh.replication.presence import ALWAYS, Attendance, count_hour
from meshpacs.mesh.replication.shared_studies import SharedStudies

BEGIN_S = 1_800_000_000


RENEW_S = 20 * HOUR_S
"""Age at which a lease is renewed, as in `node/replication/intervals.py`."""

INSTANCE_BYTES = 1_000_000

ANY_BYTES = 1 << 50
"""Practically unlimited space, as a node has for copies of its own studies."""

Task = Generator[None, None, None]


class Unreached(Exception):
    """The other node is down, or the link is cut."""


def database() -> sqlite3.Connection:
    """A database in memory."""
    return sqlite3.connect(":memory:", isolation_level=None)


def _copied(con: sqlite3.Connection) -> sqlite3.Connection:
    copy = database()
    copy.deserialize(con.serialize())
    return copy


@dataclass(slots=True)
class Disk:
    """The state of a node that survives a crash."""

    con: sqlite3.Connection = field(default_factory=database)
    """The node's database for copies."""
    notes: sqlite3.Connection | None = None
    """The node's database for notes about studies, if the simulation includes erasures."""
    archive: dict[str, int] = field(default_factory=dict)
    """Number of instances by study. A version with more instances includes all those with fewer."""
    owned: set[str] = field(default_factory=set)
    """Studies that the node owns."""
    hidden: dict[str, int] = field(default_factory=dict)
    """Erased studies that can be restored."""
    attendance: dict[NodeId, Attendance] = field(default_factory=dict)
    removals: set[str] = field(default_factory=set)
    """Released copies whose data is being deleted."""
    renewed_s: dict[NodeId, int] = field(default_factory=dict)
    """When the leases with each member were renewed."""
    used_s: dict[str, int] = field(default_factory=dict)
    """When a user here last used each study. Released copies of these stay, as cached ones."""
    unreported: dict[str, int] = field(default_factory=dict)
    """By study, the day of a use that has not been reported to the coordinator yet."""

    def copy(self) -> "Disk":
        """A deep copy of the disk, as a backup."""
        return deepcopy(self, {id(con): _copied(con) for con in (self.con, self.notes) if con})


class CopyChecks(Protocol):
    """The events that a node reports to `CopyRules`."""

    def leased(self, host: "CopyHost", message: Message) -> None: ...
    def removes(self, host: "CopyHost", uid: str) -> None: ...
    def lost(self, host: "CopyHost") -> None: ...


class MoveCounts:
    """Counts the moves of all studies, apart from the counts that their owners keep."""

    def __init__(self) -> None:
        self.total = 0
        self.most = 0
        """The most moves of one study without a use between them."""
        self._since_use = Counter[str]()

    def note_move(self, uid: str) -> None:
        """Count a finished move."""
        self.total += 1
        self._since_use[uid] += 1
        self.most = max(self.most, self._since_use[uid])

    def note_use(self, uid: str) -> None:
        """Count a study's moves anew, because its coordinator has heard of a use."""
        del self._since_use[uid]


class CopyHost:
    """One simulated node that makes and keeps copies."""

    def __init__(self, world: "CopyMesh", index: int, rules: CopyChecks) -> None:
        """The node is down until `start`."""
        self.world = world
        self.index = index
        self.rules = rules
        self.node = NodeId(hashlib.sha256(b"%d" % index).digest())
        self.disk = Disk()
        self.running = False
        self.started_s = 0
        self.destroyed = False
        self.clock_error_s = 0
        self.space_bytes = 0
        """Space that the node offers for the studies of others."""
        self.lying = False
        """Whether the node has removed the studies of others, and still renews their leases."""
        self.lied_until_s = 0
        """The time until which others may still believe this node's lies."""
        self.deleted: set[str] = set()
        """Studies that a user has deleted here."""
        self.spaces: dict[NodeId, Space] = {}
        self.table: LeaseTable
        self.offers: OwnOffers
        self.accepted: AcceptedOffers
        self.shared: SharedStudies

    @property
    def now_s(self) -> int:
        """The Unix time by this node's clock."""
        return self.world.now_s + self.clock_error_s

    def start(self) -> None:
        """Start the process."""
        self.running = True
        self.started_s = self.world.now_s
        self.spaces = {}
        self.table = LeaseTable(self.disk.con, self.node, self.world.least, self.now_s)
        self.offers = OwnOffers(self.disk.con, self.node, self.table, self.world.policy)
        self.accepted = AcceptedOffers(self.disk.con, self.node, self.table, self.offers)
        self.shared = SharedStudies(self.disk.con, self.node, self.table)
        self.compare_archive()
        self.offers.repeat_offers()

    # ------------------------------------------------------------ the archive

    def compare_archive(self) -> None:
        """Record the archive's changes in the lease table. No lease is renewed before this."""
        if self.lying:
            return
        archive = self.disk.archive
        noted = dict(self.leases_until(0))
        for uid, instances in noted.items():
            if archive.get(uid, 0) < instances:
                self.table.forget_own(uid)
        for uid in sorted(self.disk.owned & archive.keys()):
            if archive[uid] != noted.get(uid):
                self.table.hold_own(leased_study(uid, self.node, archive[uid]), self.now_s)

    # ------------------------------------------------------------ what the rules look at

    def leases_until(self, until_s: int) -> list[tuple[str, int]]:
        """The studies that this node's leases cover until `until_s`, with their instance counts."""
        return self.disk.con.execute(
            "SELECT study_uid, held FROM copies JOIN studies USING (study)"
            " WHERE holder = ? AND until_s >= ?",
            (self.node, until_s),
        ).fetchall()

    def coordinator(self, uid: str) -> NodeId | None:
        """The member that this node believes to be the coordinator of a study."""
        found = self.disk.con.execute(
            "SELECT decider FROM studies WHERE study_uid = ?", (uid,)
        ).fetchone()
        return None if found is None else NodeId(found[0])

    def counts(self, holder: "CopyHost", uid: str, until_s: int) -> bool:
        """Whether this node knows a lease of `holder` for a study that lasts until `until_s`."""
        found = self.disk.con.execute(
            "SELECT 1 FROM copies JOIN studies USING (study) WHERE study_uid = ? AND holder = ?"
            " AND copies.root = studies.root AND NOT leaving AND NOT failed"
            " AND (until_s >= ? OR holder = decider)",
            (uid, holder.node, until_s),
        ).fetchone()
        return found is not None

    # ------------------------------------------------------------ other members

    def ask(self, peer: "CopyHost", request: Message) -> Generator[None, None, Message]:
        """Send a request and wait for the answer. Either message can be lost."""
        yield
        self.world.check_link(self, peer)
        answer = peer.answer(self, request)
        self.world.count(request)
        yield
        self.world.check_link(self, peer)
        return answer

    def answer(self, asker: "CopyHost", request: Message) -> Message:
        """Answer another member."""
        match request:
            case AskSpace():
                return self.space()
            case OfferCopies(studies):
                refused = dict.fromkeys(self.disk.removals, OfferAnswer.NO_SPACE)
                return OfferAnswers(
                    self.accepted.answer_offers(
                        asker.node, studies, self.space_bytes, self.now_s, refused
                    )
                )
            case _:
                self.rules.leased(asker, request)
                return exchange.answer(self.table, asker.node, request, self.now_s)

    def space(self) -> Space:
        """The space that this node reports to others."""
        used = self.accepted.held_bytes() + self.accepted.awaited_bytes(self.now_s)
        return Space(self.space_bytes, used)

    def converse(self, peer: "CopyHost", steps: exchange.Conversation) -> Task:
        """Carry out a conversation. Each of its steps is durable before it is sent."""
        with suppress(StopIteration):
            request = next(steps)
            while True:
                request = steps.send((yield from self.ask(peer, request)))

    # ------------------------------------------------------------ tasks

    def tasks(self) -> Iterator[Task]:
        """The concurrent tasks of a node in each round."""
        yield self._contact_members()
        yield self._offer()
        yield self._copy()
        yield self._make_space()

    def _contact_members(self) -> Task:
        """See who is online, and renew the leases. Then decide whose copies count as lost."""
        self.compare_archive()
        others = self.world.others(self)
        for peer in others:
            yield from self._contact(peer)
        attendance = self.disk.attendance
        for peer in others:
            attendance.setdefault(peer.node, Attendance(ALWAYS))
        hours = self.world.round_hours if len(self.spaces) < len(others) else 1
        for hour in range(hours):
            count_hour(attendance, self.spaces, hour)
        gone = [node for node, member in attendance.items() if member.gone]
        self.table.set_gone(gone)

    def _contact(self, peer: "CopyHost") -> Task:
        """Ask a member for its space, and renew the leases with it if that is due."""
        try:
            space = yield from self.ask(peer, AskSpace())
            assert isinstance(space, Space)
            is_due = self._reached(peer)
            self._note_space(peer.node, space)
            if is_due:
                steps = exchange.renew_leases(self.table, peer.node, self.now_s)
                yield from self.converse(peer, steps)
                self.disk.renewed_s[peer.node] = self.now_s
                self._prove(peer)
            yield from self._report_ages(peer)
        except Unreached:
            self.spaces.pop(peer.node, None)

    def _report_ages(self, _peer: "CopyHost") -> Task:
        """Do nothing: only the copies of a `UsingHost` move."""
        yield from ()

    def _note_space(self, member: NodeId, space: Space) -> None:
        self.spaces[member] = space

    def _reached(self, peer: "CopyHost") -> bool:
        """A member has answered; returns whether the leases with it must be renewed."""
        return not 0 <= self.now_s - self.disk.renewed_s.get(peer.node, 0) < RENEW_S

    def _prove(self, peer: "CopyHost") -> None:
        """Check that a member has the copies of its leases."""
        rows = self.disk.con.execute(
            "SELECT study_uid, failed FROM studies JOIN copies USING (study)"
            " WHERE decider = ? AND holder = ? AND NOT leaving",
            (self.node, peer.node),
        ).fetchall()
        for uid, failed in rows:
            proved = uid in peer.disk.archive
            if proved == bool(failed):
                self.table.set_proved(peer.node, uid, proved=proved)

    def _plan_offers(self) -> dict[NodeId, tuple[StudyHolders, ...]]:
        hours = self.world.hours
        candidates = [
            Candidate(node, hours.get(node, ALWAYS), space.offered_bytes, space.used_bytes)
            for node, space in self.spaces.items()
        ]
        candidates.append(Candidate(self.node, ALWAYS, ANY_BYTES, 0))
        return self.offers.plan_offers(candidates, hours, self.now_s)

    def _offer(self) -> Task:
        """Offer the studies that lack copies."""
        yield from self._send_offers(self._plan_offers())

    def _send_offers(self, offers: dict[NodeId, tuple[StudyHolders, ...]]) -> Task:
        for node, studies in offers.items():
            if node == self.node:
                self.answer(self, OfferCopies(studies))
                continue
            try:
                answers = yield from self.ask(self.world.by_node[node], OfferCopies(studies))
            except Unreached:
                self.offers.offers_unanswered(node, self.now_s)
                continue
            assert isinstance(answers, OfferAnswers)
            uids = [study.study_uid for study, _ in studies]
            self.offers.offers_answered(node, zip(uids, answers.answers, strict=True), self.now_s)
            yield
            held = [
                uid
                for uid, answer in zip(uids, answers.answers, strict=True)
                if answer is OfferAnswer.HELD
            ]
            if held:
                peer = self.world.by_node[node]
                self.world.spawn(peer, peer.report(self, held))

    def report(self, offerer: "CopyHost", uids: list[str]) -> Task:
        """Send an offerer the leases of studies."""
        try:
            steps = exchange.report_copies(self.table, offerer.node, uids)
            yield from self.converse(offerer, steps)
        except Unreached:
            pass  # it offers them again

    def _copy(self) -> Task:
        """Copy the accepted studies."""
        for accepted in self.accepted.next_accepted(8, self.now_s):
            yield from self._fetch(accepted)
            uid = accepted.study.study_uid
            pretends = self.lying and uid not in self.disk.owned
            incomplete = self.disk.archive.get(uid, 0) < accepted.study.instances and not pretends
            if incomplete or uid in self.disk.removals:
                self.accepted.copy_failed(accepted, self.now_s)
            else:
                yield from self._lease(accepted)

    def _lease(self, accepted: AcceptedStudy) -> Task:
        """Give a complete copy a lease, and report it."""
        held = accepted.study
        uid = held.study_uid
        if uid in self.disk.archive:
            held = leased_study(uid, held.origin, self.disk.archive[uid])
        self.accepted.copy_made(accepted, held, self.now_s)
        yield
        if accepted.offerer != self.node:
            yield from self.report(self.world.by_node[accepted.offerer], [uid])

    def _fetch(self, accepted: AcceptedStudy) -> Task:
        uid = accepted.study.study_uid
        for holder in accepted.holders:
            yield
            source = self.world.by_node[holder]
            if source is self or not self.world.linked(self, source):
                continue
            instances = source.serve(uid)
            known = max(accepted.study.instances, self.disk.archive.get(uid, 0) + 1)
            size = INSTANCE_BYTES * instances
            if (
                instances >= known
                and not self.is_erased(uid, instances)
                and (not self.lying or uid in self.disk.owned)
                and self.accepted.reserve(uid, size, self.space_bytes)
            ):
                self.disk.archive[uid] = instances  # visible only when it is complete

    def serve(self, uid: str) -> int:
        """Give a study to another member; returns the number of instances."""
        return self.disk.archive.get(uid, 0)

    def is_erased(self, _uid: str, _instances: int) -> bool:
        """Whether this version of a study is erased: never, as users of this class do not erase."""
        return False

    def _make_space(self) -> Task:
        """Remove copies if more space is used than offered."""
        self.table.forget_lost(self.now_s)
        self.table.make_space(self.accepted.held_bytes() - self.space_bytes)
        yield
        for node, uids in self.table.releasable(self.now_s).items():
            released: list[str] = []
            try:
                steps = exchange.ask_release(self.table, uids, released, self.now_s)
                yield from self.converse(self.world.by_node[node], steps)
            except Unreached:
                continue
            # Others may have been offered again meanwhile.
            for uid in [uid for uid in released if self.table.is_releasable(uid, self.now_s)]:
                self.rules.removes(self, uid)
                self.table.forget_own(uid)
                if uid not in self.disk.used_s:
                    self.disk.removals.add(uid)
        yield
        archive = self.disk.archive
        removals = self.disk.removals
        self.disk.archive = {uid: archive[uid] for uid in archive if uid not in removals}
        removals.clear()


class CopyMesh:
    """Some nodes, the links between them, and the time."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.draws = Draws(seed, b"copies")
        self.now_s = BEGIN_S
        self.least = 3 if self.draws.below("least", 4) == 0 else 2
        self.policy = POLICY
        self.hosts: list[CopyHost] = []
        self.by_node: dict[NodeId, CopyHost] = {}
        self.origins: dict[str, NodeId] = {}
        """The owner of each study."""
        self.days: dict[str, int] = {}
        """The date of each study, in days since 1970."""
        self.hours: dict[NodeId, int] = {}
        """The usual hours that the members have published."""
        self.moved = MoveCounts()
        self.round_hours = 0
        self.news = Counter[str]()
        """Counts of the last round's messages that a settled mesh would not need to send."""
        self._linked_since_s: dict[tuple[NodeId, NodeId], int] = {}
        """When two nodes could reach each other again after a partition."""
        self._sides: dict[CopyHost, int] = {}
        """While the mesh is partitioned, the side that each node is on."""
        self._tasks: list[tuple[CopyHost, Task]] = []

    @property
    def hour(self) -> int:
        """Hours since the beginning."""
        return (self.now_s - BEGIN_S) // HOUR_S

    def others(self, host: CopyHost) -> list[CopyHost]:
        """All other members."""
        return [other for other in self.hosts if other is not host]

    def linked(self, one: CopyHost, other: CopyHost) -> bool:
        """Whether two nodes can reach each other."""
        return one.running and other.running and self._sides.get(one) == self._sides.get(other)

    def linked_since_s(self, one: CopyHost, other: CopyHost) -> int:
        """Since when two nodes have been linked."""
        healed_s = self._linked_since_s.get((one.node, other.node), 0)
        return max(one.started_s, other.started_s, healed_s)

    def check_link(self, one: CopyHost, other: CopyHost) -> None:
        """Raise `Unreached` if two nodes cannot reach each other."""
        if not self.linked(one, other):
            raise Unreached

    def count(self, message: Message) -> None:
        """Count a message in `news`, unless it is routine upkeep."""
        if not isinstance(message, AskSpace | RenewPromises | CompareNotes | ExchangeNotes):
            self.news[type(message).__name__] += 1

    def spawn(self, host: CopyHost, task: Task) -> None:
        """Begin a task of a node."""
        self._tasks.append((host, task))


def leased_study(uid: str, origin: NodeId, instances: int) -> LeasedStudy:
    """A study in the version with this number of instances."""
    root = Digest(hashlib.sha256(f"{uid} {instances}".encode()).digest())
    return LeasedStudy(uid, origin, root, instances, INSTANCE_BYTES * instances)
