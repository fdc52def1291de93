"""Lets marks and reopenings hold at other clinics after their owner's clean stop (PROTOCOL 10.13).

The statement of the stop names these studies by their digests, and the next start drops them. Every
member gets the statement, and can test it for a UID. So it has no restricted study, and none at all
if the owner limits who may browse. Holders do not apply it: it corrects the rows that a list has
found, but adds none to the filter *Unread*.

An unread image costs more than a needless look, so a statement that is full leaves out the studies
that need no report.
"""

from collections.abc import Collection
from contextlib import suppress

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_STATED_NEEDS
from meshpacs.common.structs import replace
from meshpacs.mesh.replication.holder_sets import PREFIX_BYTES, StatedNeeds
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.replication.statements import statement_of
from meshpacs.node.service import NodeService
from meshpacs.query.merge import Match
from meshpacs.query.reported_images import Reopening

READ_S = 1.0
"""Seconds that a clean stop waits for the needs. Its statement matters more than they do."""


async def needs_to_state(node: NodeService) -> StatedNeeds:
    context = node.context
    if context.config.config.limits_readers:
        return ()
    with trio.move_on_after(READ_S), suppress(MeshError):
        restricted = await node.finder.restricted()

        def read() -> StatedNeeds:
            owned = context.archive.visibility.issuers().is_owned
            rows = context.archive.needs_unknown_to_holders(owned)
            public = [(uid, need) for uid, need in rows if uid not in restricted]
            return tuple((_key(node, uid), need) for uid, need in public[:MAX_STATED_NEEDS])

        return await context.executor.read(read)
    return ()


def with_stated_needs(node: NodeService, matches: Collection[Match]) -> Collection[Match]:
    """The matches of a sorted list. Where no owner has answered, a stopped one's word counts."""
    statements = (statement_of(node.context, member) for member in node.context.other_archives())
    needs = {key: need for stated in statements if stated for key, need in stated.needs or ()}

    def as_stated(match: Match) -> Match:
        if match.owners or (need := needs.get(_key(node, study_uid_of(match)))) is None:
            return match
        if not need:
            return replace(match, needs_report=False)
        is_late = need == Reopening.IMAGE or match.has_late_images
        return replace(match, needs_report=True, reported=False, has_late_images=is_late)

    return [*map(as_stated, matches)] if needs else matches


def _key(node: NodeService, study_uid: str) -> bytes:
    return node.note_exchange.store.digest(study_uid)[:PREFIX_BYTES]
