"""`Statements`: publishes this node's holder sets, and confirms others' (PROTOCOL 10.13)."""

from collections.abc import Awaitable, Callable, Collection, Iterator

import trio

from meshpacs.common.any_of import AnyOf
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_CONFIRMATIONS, MAX_MONITORED_MEMBERS
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import Confirmation, Confirmations, ConfirmCopies
from meshpacs.mesh.replication.holder_sets import HolderSets, read_holder_sets
from meshpacs.mesh.replication.shared_studies import Check
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.membership.membership import Membership
from meshpacs.node.outgoing.gate import Gate, OtherMember
from meshpacs.node.replication.copy_store import CopyStore
from meshpacs.node.replication.replicator import Replicator
from meshpacs.node.restrictions.patient_studies import OwnStudiesWhere
from meshpacs.node.signed_notes.store import NoteStore

FIRST_S = 30.0
"""The first pause, in seconds, between two counts of the sets. It doubles."""

LONGEST_S = 3600.0
"""The longest pause, in seconds, between two counts of the sets."""

CHECK_S = 10.0
"""Seconds between two looks for statements that are not checked yet."""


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
        self.checker = Worker("confirmations", self._check_stops, CHECK_S)
        self._has_stopped = False

    def _members(self) -> dict[NodeId, HolderSets | None]:
        members = self._context.roster.members().values()
        return {
            member.node: statement_of(self._context, member.node)
            for member in members
            if member.answers
        }

    def _corrections(self, signer: NodeId) -> int:
        return sum(signed.note.by == signer for signed in self._notes.table.notes.all(Act.CORRECT))

    async def _keep_up(self) -> float:
        if (parts := self._copies.parts) is None or (lag_s := parts.watcher.lag_s) is None:
            return FIRST_S
        await self.publish(parts.store, int(self._context.clock.wall_s() - lag_s))
        return min(trio.current_time() - self._started_s, LONGEST_S)

    async def publish(self, store: CopyStore, made_s: int, *, stopped: bool = False) -> None:
        """State the studies that were received up to `made_s`, if that tells the members enough."""
        members = self._members()
        corrections = self._corrections(self._context.node)
        if len(members) > MAX_MONITORED_MEMBERS:  # the gossip grows with the square of their number
            return
        if (parts := self._copies.parts) is None:
            return
        await store.complete_totals()
        unaccounted = await parts.watcher.unaccounted()
        new = await store.call(
            store.shared.state, members, made_s,
            stopped=stopped, corrections=corrections, unaccounted=unaccounted,
        )  # fmt: skip
        if stopped and (waits := self._context.hooks.addendum_waits) and await waits():
            new = replace(new, addendum_waits=True)
        if stopped and (needs := self._context.hooks.report_needs):
            new = replace(new, needs=await needs() or None)
        old = members.get(self._context.node)
        now_s = trio.current_time()
        is_due = old is None or old.is_outdated_by(new, now_s - self._published_s)
        if stopped or (is_due and not self._has_stopped):
            self._published_s = now_s
            self._has_stopped = stopped
            await self._membership.publish_holder_sets(new)

    async def _check_stops(self) -> None:
        """Check the statements of stopped members, so that searches only read the results."""
        if (store := self._copies.store) is None:
            return
        await store.complete_totals()
        for node, stated in self._members().items():
            if stated is not None and stated.stopped and stated.partner(self._context.node):
                await self._checked(store, node, stated)

    async def confirm(self, asker: NodeId, request: ConfirmCopies) -> Confirmations:
        """Confirm the statements of absent members, to a member or to this node itself."""
        await self._apply_notes()
        is_own = asker == self._context.node
        withheld = () if is_own else await self._gate.withheld(OtherMember(asker))
        if locked := self._context.archive.visibility.locked:  # no search has found them here
            withheld = AnyOf(withheld, locked)
        absent = request.absent[:MAX_CONFIRMATIONS]
        return Confirmations(tuple([await self._confirm(*pair, withheld) for pair in absent]))

    async def _confirm(
        self, absent: NodeId, number: int, withheld: Collection[str]
    ) -> Confirmation:
        context = self._context
        parts = self._copies.parts
        known = context.roster.record(absent)
        stated = self._members().get(absent)
        if parts is None or known is None or stated is None or context.home.restored.exists():
            return Confirmation()
        # A newer record shows that the member has run since. A lacking correction hides a name.
        if known.record.number != number or self._corrections(absent) < stated.corrections:
            return Confirmation()
        if not withheld:
            return (await self._checked(parts.store, absent, stated)).confirmation
        # In this order, a study that becomes ours meanwhile is in one of the two lists.
        own = await parts.watcher.unrecorded()
        own += (await self._checked(parts.store, absent, stated)).also_owned
        listed = await context.executor.read(lambda: frozenset(_listed(withheld, own)))
        return (await self._checked(parts.store, absent, stated, listed)).confirmation

    async def _checked(
        self,
        store: CopyStore,
        absent: NodeId,
        stated: HolderSets,
        withheld: frozenset[str] = frozenset(),
    ) -> Check:
        if known := store.shared.known(absent, stated, withheld):
            return known
        await store.complete_totals()
        return await store.call(store.shared.check, absent, stated, self._members(), withheld)


def _listed(studies: Collection[str], own: Collection[str]) -> Iterator[str]:
    """List withheld studies. A rule that would test the whole archive only tests the `own` ones."""
    if isinstance(studies, AnyOf):
        for part in studies.parts:
            yield from _listed(part, own)
    elif isinstance(studies, OwnStudiesWhere):
        yield from (uid for uid in own if uid in studies)
    else:
        yield from studies
