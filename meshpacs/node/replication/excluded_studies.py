"""`ExcludedStudies`: a clinic outside an owner's `copies.members` passes none of its studies on.

That clinic's users may fetch the owner's studies. Other members neither find nor get them here,
except the owner, and an allowed member that takes over a lease (PROTOCOL 10.8).
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from math import inf

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import Changed, StudyChanges
from meshpacs.node.outgoing.gate import CopyHolder, OtherMember, Recipient
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.replication.replication_state import ReplicationState
from meshpacs.node.study_state.allowed_holders import allowed_holders

ROSTER_S = 1.0
"""Seconds for which the owners' lists are cached, as each query and chunk needs them."""


class ExcludedStudies:
    """The gate's rule for these studies. It applies even while this node's replication is off."""

    def __init__(
        self, context: NodeContext, ownership: Ownership, replication: ReplicationState
    ) -> None:
        self._context = context
        self._ownership = ownership
        self._replication = replication
        self._lists: Mapping[NodeId, tuple[NodeId, ...]] = {}
        """For each origin whose owner excludes this node, the members that the owner allows."""
        self._lists_s = -inf
        self._studies: dict[str, tuple[NodeId, ...]] = {}
        """The studies whose origins are all in `_lists`, each with its origins."""
        self._origins: frozenset[NodeId] = frozenset()
        """The origins for which `_studies` is valid."""
        self._changes = StudyChanges(context.executor, self._note_changed)
        self._listing = trio.Lock()

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The studies that a member must not get from here."""
        if not isinstance(to, OtherMember | CopyHolder) or not (lists := self._excluding()):
            return ()
        if isinstance(to, OtherMember) and to.delivery:
            return ()
        await self._list_studies(lists.keys())
        owned = {origin for origin in lists if self._ownership.owner_of(origin) == to.node}
        allowing = {origin for origin, allowed in lists.items() if to.node in allowed}
        given, leased = (
            (allowing, ()) if isinstance(to, CopyHolder) else (owned, await self._leased(allowing))
        )
        return [
            uid
            for uid, origins in self._studies.items()
            if given.isdisjoint(origins) and not (uid in leased and allowing.intersection(origins))
        ]

    def _excluding(self) -> Mapping[NodeId, tuple[NodeId, ...]]:
        context = self._context
        if trio.current_time() >= self._lists_s + ROSTER_S:
            self._lists_s = trio.current_time()
            self._lists = {
                origin: allowed
                for origin in context.names()
                if (allowed := allowed_holders(context, origin, self._ownership.owner_of(origin)))
                and context.node not in allowed
            }
        return self._lists

    async def _leased(self, origins: Collection[NodeId]) -> Collection[str]:
        """The studies of these origins that have a lease here.

        Such a lease remains if the owner has changed its list, or has left.
        """
        store = self._replication.store
        if store is not None and origins and self._studies:
            with suppress(MeshError):
                return await store.call(store.studies_from, origins)
        return ()

    async def _list_studies(self, origins: Collection[NodeId]) -> None:
        archive = self._context.archive
        excluding = frozenset(origins)

        def read_all() -> dict[str, tuple[NodeId, ...]]:
            uids = (uid for origin in excluding for uid in archive.studies_from(origin))
            return self._read(excluding, uids)

        async with self._listing:
            if self._origins != excluding:
                _, ended = archive.transactions  # before the read, so that no change is missed
                self._studies = await self._context.executor.read(read_all)
                self._origins = excluding
                self._changes.seek((ended, 0))
            await self._changes.poll()

    async def _note_changed(self, changed: Changed) -> None:
        if changed:
            found = await self._context.executor.read(self._read, self._origins, changed)
            for uid in changed:
                self._studies.pop(uid, None)
            self._studies |= found

    def _read(
        self, excluding: frozenset[NodeId], uids: Iterable[str]
    ) -> dict[str, tuple[NodeId, ...]]:
        """The given studies whose origins all exclude this node. For worker threads."""
        origins = ((uid, self._ownership.listed_origins(uid)) for uid in uids)
        return {
            uid: its
            for uid, its in origins
            if its
            and excluding.issuperset(its)
            and (not self._ownership.looks_after(uid) or self._ownership.added_to(uid))
        }
