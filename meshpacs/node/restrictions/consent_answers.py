"""`ConsentAnswers`: tells a holder which of this clinic's studies have a consent (PROTOCOL 11.8).

The owner answers about the UIDs that a member names; a study without consent looks like an unknown
one. Only partners also get the studies with a consent that have changed since their last request.
"""

from meshpacs.archive.index.reader import ChangedStudy
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.mesh.protocol.messages import AskConsents, ConsentStates
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import Gate, LinkVisitor, OtherMember
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.earlier_copies import AT_ONCE, START
from meshpacs.node.signed_notes.exchange import NoteExchange


class ConsentAnswers(Component):
    _context: NodeContext
    _exchange: NoteExchange
    _ownership: Ownership
    _gate: Gate

    def __post_init__(self) -> None:
        self._context.requests.serve(AskConsents, self._answer)

    async def _answer(self, peer: NodeId, asked: AskConsents) -> ConsentStates:
        context = self._context
        archive = context.archive
        if len(asked.studies) > AT_ONCE:
            raise PeerFault("It asks about too many consents.")
        if peer not in context.other_archives():
            return ConsentStates((), ())
        await self._exchange.catch_up_for_members()
        self._gate.check_current(OtherMember(peer))
        if self._exchange.store.table.notes.get(asked.note) is None:  # as after a snapshot
            raise Unavailable("This node still lacks its own note about opt-in.")
        withheld = await self._gate.withheld(LinkVisitor())
        after = None if peer in context.non_partners() else asked.after

        def is_ours(uid: str) -> bool:
            return any(map(self._ownership.is_ours, self._ownership.known_origins(uid)))

        def read() -> ConsentStates:
            position, changes = after, tuple[ChangedStudy, ...]()
            if after is not None:
                # A position in the future is from before a restore.
                position = after if after[0] <= archive.transactions[0] else START
                changes = archive.changed_studies(position, AT_ONCE)
            own = set(filter(is_ours, (*asked.studies, *(new.study_uid for new in changes))))
            deleted = archive.absent_studies(sorted(own))
            return ConsentStates(
                consented=tuple(uid for uid in sorted(own - set(deleted)) if uid not in withheld),
                deleted=deleted,
                position=changes[-1].position if changes else position,
                more=len(changes) == AT_ONCE,
            )

        return await context.executor.read(read)
