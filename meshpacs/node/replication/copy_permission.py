"""`OfferCheck`: a link for copies carries a study only to a member to which it was offered.

Copies are not checked against the owners' lists and are not audited, so without this check any
member could read any study unnoticed. A holder that has not made the offer asks the coordinator
(PROTOCOL 10.12).
"""

import sqlite3

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.mesh.protocol.messages import AskOffered, Offered
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import NoAnswer, ask_members, request
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.replication.replication_state import ReplicationState

ANSWER_S = 5.0


class OfferCheck(Component):
    _context: NodeContext
    _access: ReadAccess
    _ownership: Ownership
    _replication: ReplicationState

    def __post_init__(self) -> None:
        self._context.requests.serve(AskOffered, self._answer)

    async def may_copy(self, member: NodeId, study_uid: str) -> bool:
        """Whether a member owns a study, has a lease for it, or was offered it."""
        context = self._context
        access = self._access
        owners = await context.executor.read(self._ownership.known_owners, study_uid)
        if member in owners and not await access.unreadable(member, [study_uid]):
            return True
        if any(context.is_shut_out(member, owner) for owner in owners):
            return False
        is_offered, coordinators = await self._look_up(member, study_uid)
        if is_offered:
            return True
        asked = (owners | coordinators).intersection(context.other_archives()) - {member}
        query = AskOffered(study_uid, member)
        answers = await ask_members(
            context.connections, asked, lambda link: request(link, query, Offered), ANSWER_S,
            "offer_unconfirmed",
        )  # fmt: skip
        if Offered(offered=True) in answers.values():
            return True
        # A coordinator that is off cannot say it. Browsing is enough then.
        is_unknown = any(isinstance(answer, NoAnswer) for answer in answers.values())
        limits = access.lists.limits(member)
        return is_unknown and (limits is None or owners <= limits.open_origins)

    async def _answer(self, _peer: NodeId, query: AskOffered) -> Offered:
        return Offered((await self._look_up(query.member, query.study_uid))[0])

    async def _look_up(self, member: NodeId, study_uid: str) -> tuple[bool, set[NodeId]]:
        """Whether this node knows of an offer or a lease, and the coordinator if it knows one."""

        def read(con: sqlite3.Connection) -> tuple[bool, set[NodeId]]:
            offered = con.execute(
                "SELECT 1 FROM offers WHERE study_uid = ?1 AND holder = ?2 UNION ALL SELECT 1"
                " FROM studies JOIN copies USING (study) WHERE study_uid = ?1 AND holder = ?2",
                (study_uid, member),
            ).fetchall()
            rows = con.execute("SELECT decider FROM studies WHERE study_uid = ?", (study_uid,))
            return bool(offered), {NodeId(node) for (node,) in rows}

        store = self._replication.store
        return (False, set()) if store is None else await store.do(read)
