"""Simulated nodes whose users fetch studies: demand, moves and cache, as in `node/replication/`."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import (
    AskSpace,
    DifferingGroups,
    Message,
    Noted,
    ReleaseCopies,
    Released,
    ReportRetrievals,
    Space,
)
from meshpacs.mesh.replication.demand_table import DemandTable
from meshpacs.mesh.replication.displaced_copies import AgeReports
from meshpacs.mesh.replication.lru import CachedCopy, choose_dropped
from meshpacs.mesh.replication.move_table import MoveTable
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs_sim.replication.copy_hosts import (
    ANY_BYTES,
    INSTANCE_BYTES,
    CopyHost,
    Task,
    Unreached,
    leased_study,
)


class UsingHost(CopyHost):
    """One node, with the `DemandTable`, the `MoveTable` and a cache."""

    most = 4
    cache_bytes = ANY_BYTES
    decides_unused = False
    """Whether the policy may want more than `least` copies of a study that nobody has used."""
    moves_copies = False
    demand: DemandTable
    moves: MoveTable
    _decided_day = 0

    def start(self) -> None:
        super().start()
        self.demand = DemandTable(self.disk.con, self.node, self.table, self.world.policy)
        self.moves = MoveTable(
            self.disk.con, self.node, self.table, self.offers, self.demand, self.world.policy
        )
        self.moves.configure(is_on=self.moves_copies, most=self.most)
        self.age_reports = AgeReports()
        self._decided_day = 0
        self.update_wanted()

    def usual_hours(self) -> Mapping[NodeId, int]:
        """The usual hours of all members."""
        return self.world.hours or dict.fromkeys(self.world.by_node, ALWAYS)

    def size_of(self, uid: str) -> int:
        """The bytes that a study takes here."""
        return INSTANCE_BYTES * self.disk.archive[uid]

    def tasks(self) -> Iterator[Task]:
        self.update_wanted()
        yield from super().tasks()
        yield self.report_uses()
        yield self.trim_cache()

    def answer(self, asker: CopyHost, request: Message) -> Message:
        if isinstance(request, ReportRetrievals):
            today = self.now_s // DAY_S
            self.demand.note_uses(asker.node, request.retrievals, request.cached, self.most, today)
            for uid, _, _ in request.retrievals:
                self.world.moved.note_use(uid)
            return Noted()
        if isinstance(request, AskSpace):
            return self.age_reports.answer(asker.node, request, self.space(), self.now_s)
        answer = super().answer(asker, request)
        if isinstance(answer, DifferingGroups):
            return replace(answer, surplus=self.demand.surplus(asker.node, self.usual_hours()))
        if isinstance(answer, Released) and isinstance(request, ReleaseCopies) and request.cached:
            self.demand.forget_cached(asker.node, answer.studies)
        return answer

    def _note_space(self, member: NodeId, space: Space) -> None:
        if space != self.spaces.get(member):
            self.demand.note_space(member, space)
        self.moves.displaced.note_space(member, space)
        super()._note_space(member, space)

    # ------------------------------------------------------------ moves

    def _report_ages(self, peer: CopyHost) -> Task:
        steps = self.moves.contact(peer.node, self.usual_hours(), self.now_s)
        yield from self.converse(peer, steps)

    def _online(self) -> dict[NodeId, Candidate]:
        """The members that can be offered studies."""
        hours = self.usual_hours()
        return {
            node: Candidate(node, hours[node], space.offered_bytes, space.used_bytes)
            for node, space in self.spaces.items()
        }

    def _offer(self) -> Task:
        """Offer the studies that lack copies, and then those that move."""
        for uid in self.moves.end_moves(self.now_s):
            self.world.moved.note_move(uid)
        yield from super()._offer()
        offers = self.moves.plan_moves(self._online().values(), self.usual_hours(), self.now_s)
        yield from self._send_offers(offers)
        for node in offers:
            with suppress(Unreached):
                space = yield from self.ask(self.world.by_node[node], AskSpace())
                assert isinstance(space, Space)
                self._note_space(node, space)

    # ------------------------------------------------------------ demand

    def use(self, uid: str, instances: int = 0) -> None:
        """A user opens a study, after fetching `instances` of it. `report_uses` reports that."""
        disk = self.disk
        today = self.now_s // DAY_S
        is_new = instances > disk.archive.get(uid, 0)
        if is_new:
            disk.archive[uid] = instances
        if is_new or disk.used_s.get(uid, 0) // DAY_S != today:
            disk.unreported[uid] = today
        disk.used_s[uid] = self.now_s

    def update_wanted(self) -> None:
        """Once a day, age the demand for all studies and update their wanted numbers of copies."""
        if self._decided_day != (today := self.now_s // DAY_S):
            self._decided_day = today
            ages = self.demand.ages
            ages.note_dates({uid: self.world.days.get(uid) for uid in ages.undated()})
            self.demand.update_wanted(self.most, today)
            for uid in self.disk.archive if self.decides_unused else ():
                self.demand.decide(uid, self.most, today)

    def report_uses(self) -> Task:
        """Tell the coordinators which studies were used here."""
        disk = self.disk
        due = dict[NodeId, dict[str, int]]()
        for uid, day in disk.unreported.items():
            for member in self._coordinators(uid):
                due.setdefault(member, {})[uid] = day
        for member, days in due.items():
            report = ReportRetrievals(
                tuple((uid, self.node, day) for uid, day in days.items()),
                tuple((uid, disk.archive[uid]) for uid in days if uid in disk.archive),
            )
            try:
                if member == self.node:
                    self.answer(self, report)
                else:
                    yield from self.ask(self.world.by_node[member], report)
            except Unreached:
                continue
            for uid, day in days.items():
                if disk.unreported.get(uid) == day:
                    del disk.unreported[uid]

    def _coordinators(self, uid: str) -> list[NodeId]:
        """The members that may coordinate a study: if its owner is gone, all that are online."""
        if (known := self.coordinator(uid)) is not None:
            return [known]
        owner = self.world.origins[uid]
        attendance = self.disk.attendance.get(owner)
        return list(self.spaces) if attendance is not None and attendance.gone else [owner]

    # ------------------------------------------------------------ the cache

    def cached(self) -> list[CachedCopy]:
        """The cached copies, the least recently used first."""
        return sorted(
            CachedCopy(used_s, uid, self.size_of(uid))
            for uid, used_s in self.disk.used_s.items()
            if self._is_cached(uid)
        )

    def _is_cached(self, uid: str) -> bool:
        return (
            uid in self.disk.archive
            and uid not in self.disk.owned
            and not self.table.held([uid])
            and self.accepted.get(uid) is None
        )

    def trim_cache(self) -> Task:
        """Drop the copies that exceed `cache_bytes`, if their coordinators confirm other copies."""
        tried = set[str]()
        while self.cache_bytes < ANY_BYTES:
            cached = self.cached()
            excess = sum(copy.bytes for copy in cached) - self.cache_bytes
            order = self.world.policy.drop_order(cached)
            if not (chosen := choose_dropped(order, excess, self.now_s, tried.__contains__)):
                return
            for copy in chosen:
                tried.add(copy.study_uid)
                yield from self._drop(copy)

    def _drop(self, copy: CachedCopy) -> Task:
        disk = self.disk
        uid = copy.study_uid
        for member in self._coordinators(uid):
            peer = self.world.by_node[member]
            held = peer.serve(uid) or disk.archive.get(uid, 0)
            request = ReleaseCopies((leased_study(uid, self.world.origins[uid], held),), True)
            try:
                answer = yield from self.ask(peer, request)
            except Unreached:
                continue
            is_unchanged = self._is_cached(uid) and disk.used_s[uid] == copy.used_s
            if answer == Released((uid,)) and is_unchanged and disk.archive[uid] <= held:
                self.rules.removes(self, uid)
                del disk.archive[uid], disk.used_s[uid]
                return
