"""`Takeover`: keeps the lease table in step with the owners of studies.

It notes their successors and allowed holders. A fetched study whose owners have left may exist only
here, without a lease: so each clinic that has fetched it grants one, and coordinates its copies.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import study_root
from meshpacs.common.logger import log
from meshpacs.common.structs import Component
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.study_state.allowed_holders import allowed_holders

BATCH = 1_000
"""Studies that are examined in one transaction."""

MEMBERS = "members"
"""Key in the store for the last known members, to notice departures during a downtime."""


class Takeover(Component):
    """Watches the roster and the handovers."""

    _context: NodeContext
    _store: CopyStore
    _ownership: Ownership
    _on_change: Callable[[], Awaitable[None]]
    """Recounts the copies."""

    def __post_init__(self) -> None:
        self._owners: tuple[Mapping[NodeId, NodeId], Mapping[NodeId, Collection[NodeId]]] = {}, {}
        """By origin, the successors and allowed holders that were last stored."""
        self._changes = self._counted = 0
        self._compared: frozenset[NodeId] | None = None
        """The members without a successor at the last comparison."""

    async def keep_up(self) -> None:
        """Note new owners, and take over the studies of members that have left."""
        members = frozenset(self._context.roster.members())
        if self._context.node in members:
            await self.note_owners()
            if (changes := self._changes) != self._counted:
                await self._on_change()
                self._counted = changes
            if (active := members - self._owners[0].keys()) != self._compared:
                await self._compare(active)
                self._compared = active

    async def note_owners(self) -> None:
        """Store the current successors and allowed holders.

        Another member may act on a change before this node's worker has seen it, so this is also
        called for each request.
        """
        context = self._context
        owners = {origin: self._ownership.owner_of(origin) for origin in context.names()}
        successors = {origin: owner for origin, owner in owners.items() if owner != origin}
        allowed = {o: allowed_holders(context, o, owner) for o, owner in owners.items()}

        others = context.other_archives()

        def note() -> None:
            for uid in self._store.table.stranded(others, allowed.get(context.node) or others):
                self._store.undo_deletion(uid)
            if self._store.table.set_owners(successors, allowed):
                self._store.accepted.count_kept()
                self._store.accepted.drop_excluded()
                self._changes += 1

        if (successors, allowed) != self._owners:
            await self._store.call(note)
            self._owners = successors, allowed

    async def _compare(self, members: Collection[NodeId]) -> None:
        known = await self._store.call(self._store.fact, MEMBERS, None)
        now = sorted(node.hex() for node in members)
        if known is None or not set(known) <= set(now):
            left = None if known is None else {bytes.fromhex(node) for node in known} - set(members)
            uids = await self._context.executor.read(self._context.archive.study_uids)
            for at in range(0, len(uids), BATCH):
                await self._take_over(uids[at : at + BATCH], members, left)
            await self._on_change()
        await self._store.call(self._store.keep_fact, MEMBERS, now)

    async def _take_over(
        self, uids: Sequence[str], members: Collection[bytes], left: Collection[bytes] | None
    ) -> None:
        """Take over the given studies whose owners are all former members.

        One of the owners must be in `left`, unless that is None.
        """
        store = self._store
        archive = self._context.archive

        def is_unknown(uid: str) -> bool:
            return not store.knows(uid) and store.accepted.get(uid) is None

        def read(unknown: Sequence[str]) -> list[LeasedStudy]:
            found = []
            for uid in unknown:
                origins = set(self._ownership.listed_origins(uid))
                if (
                    origins
                    and origins.isdisjoint(members)
                    and (left is None or not origins.isdisjoint(left))
                    and not archive.own_entries(uid)
                    and (entries := archive.study_entries(uid))
                ):
                    size = sum(entry.size_bytes for entry in entries)
                    origin = NodeId(min(origins))
                    root = study_root(entries)
                    found.append(LeasedStudy(uid, origin, root, len(entries), size))
            return found

        unknown = await store.do(lambda _: [uid for uid in uids if is_unknown(uid)])
        studies = await self._context.executor.read(read, unknown)
        now_s = self._context.clock.wall_s()

        def note() -> None:
            for study in studies:
                store.table.hold_copy(study, [study.origin], now_s)
                store.note_fetched(study.study_uid)

        if studies:
            await store.call(note)
            log.info("studies_taken_over", studies=len(studies))
