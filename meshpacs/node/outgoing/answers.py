"""`QueryAnswers`: applies the gate's rules and the owners' lists to the queries of the mesh."""

from collections.abc import Awaitable, Callable, Collection, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, OtherMember
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.readers.activity import MemberActivity
from meshpacs.node.readers.patient_naming import AUTOMATIC_SHARE
from meshpacs.query.naming import exact_values, named_by_keys, named_in
from meshpacs.query.query import Query, QueryRefused, Row

BIRTH_DATES_OF_ONE = 2
"""Birth dates that a search for one patient can have, as when a linked record has a typo."""


class QueryAnswers(Component):
    """The `Answering` of the engine's driver."""

    _context: NodeContext
    _gate: Gate
    _access: ReadAccess
    _activity: MemberActivity
    _catch_up: Callable[[], Awaitable[None]]
    """Catches up with the signed notes, so that no erasure is missed."""
    _count_lost: Callable[[Query, NodeId | None], Awaitable[int]]

    async def withheld(self, query: Query, asker: NodeId | None) -> Collection[str]:
        if asker is None:
            return self._access.filter(self._context.node)
        await self._context.requests.started.wait()
        await self._catch_up()
        if self._access.lists.limits(asker) is not None and (
            not await self._grant_names(query, asker) or await self._would_mislead(query, asker)
        ):
            raise QueryRefused("The query names no patient, or too many.")
        return await self._gate.left_out(OtherMember(asker))

    async def _grant_names(self, query: Query, asker: NodeId) -> bool:
        """Grant the patients whom a query names; False if they exceed the daily limit.

        A worklist's names count again after each restart of this node, so they must leave a part
        of the limit for the search for one patient.
        """
        named = named_in(query)
        is_worklist = len({patient.birth_date for patient in named}) > BIRTH_DATES_OF_ONE
        return await self._access.name(asker, named, AUTOMATIC_SHARE if is_worklist else 1)

    async def _would_mislead(self, query: Query, asker: NodeId) -> bool:
        """Whether a release without reader lists would take a limited answer for a full one."""
        context = self._context
        limits = self._access.lists.limits(asker)
        members = context.roster.members()
        if limits is None or asker not in members or members[asker].obeys_reader_lists:
            return False
        if uids := exact_values(query, STUDY_INSTANCE_UID):
            return bool(await self._access.unreadable(asker, uids))
        owners = limits.blocked_by + (() if named_by_keys(query) else limits.named_only)
        return context.node in owners  # while an owner is off, the answer is incomplete anyway

    async def answered(self, query: Query, asker: NodeId | None, rows: Sequence[Row]) -> int:
        if asker is not None:
            self._activity.note_rows(asker, query, rows)
            is_by_uid = len(query.keys) == 1 and exact_values(query, STUDY_INSTANCE_UID)
            if self._access.lists.limits(asker) and not (is_by_uid or named_by_keys(query)):
                return 0  # the number would tell the names of lost studies, letter by letter
        return await self._count_lost(query, asker)
