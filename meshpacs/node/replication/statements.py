"""`Statements`: publishes this node's holder sets, and confirms others' (PROTOCOL 10.13)."""

from collections.abc import Awaitable, Callable, Collection
from functools import partial

import trio

from meshpacs.common.cache import Cache
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_CONFIRMATIONS, MAX_MONITORED_MEMBERS
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import Confirmation, Confirmations, ConfirmCopies
from meshpacs.mesh.replication.holder_sets import HolderSets, read_holder_sets
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.outgoing.gate import Gate, OtherMember
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.signed_notes.store import NoteStore

FIRST_S, LONGEST_S = 30.0, 3600.0
"""The first and the longest pause, in seconds, between two counts of the sets. It doubles."""

CHECKED_S = 30.0
"""Seconds for which a check is not repeated, unless the lease table has changed."""


def statement_of(context: NodeContext, node: NodeId) -> HolderSets | None:
    """The statement in a member's newest record."""
    known = context.roster.record(node)
    return read_holder_sets(known and known.record.holder_sets)


class Statements(Component):
    _context: NodeContext
    _membership: Membership
    _gate: Gate
    _notes: NoteStore
    _apply_notes: Callable[[], Awaitable[None]]
    _copies: Replicator

    def __post_init__(self) -> None:
        self._started_s = self._published_s = trio.current_time()
        self.worker = Worker("holder_sets", self._keep_up, FIRST_S, delay_s=FIRST_S)
        self._has_stopped = False
        self._checked = Cache[Confirmation](
            MAX_CONFIRMATIONS, CHECKED_S, self._context.revision.now, trio.current_time
        )
        self._context.requests.serve(ConfirmCopies, self.confirm)

    def _members(self) -> dict[NodeId, HolderSets | None]:
        members = self._context.roster.members().values()
        return {
            each.node: statement_of(self._context, each.node) for each in members if each.answers
        }

    def _corrections(self, signer: NodeId) -> int:
        return sum(each.note.by == signer for each in self._notes.table.notes.all(Act.CORRECT))

    async def _keep_up(self) -> float:
        if (parts := self._copies.parts) is None or (lag_s := parts.watcher.lag_s) is None:
            return FIRST_S
        await self.publish(parts.store, int(self._context.clock.wall_s() - lag_s))
        return min(trio.current_time() - self._started_s, LONGEST_S)

    async def publish(self, store: CopyStore, made_s: int, *, stopped: bool = False) -> None:
        """State the studies that were received up to `made_s`, if that tells the members enough."""
        members, corrections = self._members(), self._corrections(self._context.node)
        if len(members) > MAX_MONITORED_MEMBERS:  # the gossip grows with the square of their number
            return
        new = await store.do(
            lambda _: store.shared.state(members, made_s, stopped=stopped, corrections=corrections)
        )
        old, now_s = members.get(self._context.node), trio.current_time()
        is_due = old is None or old.is_outdated_by(new, now_s - self._published_s)
        if stopped or (is_due and not self._has_stopped):
            self._published_s, self._has_stopped = now_s, stopped
            await self._membership.publish_holder_sets(new)

    async def confirm(self, asker: NodeId, request: ConfirmCopies) -> Confirmations:
        """Check the statements of absent members, for a member or for this node itself."""
        context = self._context
        await self._apply_notes()
        withheld = () if asker == context.node else await self._gate.withheld(OtherMember(asker))
        found = [await self._check(*each, withheld) for each in request.absent[:MAX_CONFIRMATIONS]]
        return Confirmations(tuple(found))

    async def _check(self, absent: NodeId, number: int, withheld: Collection[str]) -> Confirmation:
        context, store, members = self._context, self._copies.store, self._members()
        known, stated = context.roster.record(absent), members.get(absent)
        if store is None or known is None or stated is None or context.home.restored.exists():
            return Confirmation()
        # A newer record shows that the member has run since. A lacking correction hides a name.
        if known.record.number != number or self._corrections(absent) < stated.corrections:
            return Confirmation()
        check = partial(store.shared.confirm, absent, stated, members, withheld)
        if withheld:  # they are no key for the cache, as listing them may read the whole archive
            return await store.call(check)
        revision = context.revision.now()
        key = absent, number, await store.call(store.shared.changes)
        if (found := self._checked.get(key)) is None:
            found = await store.call(check)
            self._checked.add(key, found, 1, revision)
        return found
