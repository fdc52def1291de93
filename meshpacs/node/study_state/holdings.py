"""`Holdings`: the instances of a study that each member reports when it is asked."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.instances import Content, InstanceEntry
from meshpacs.common.structs import Frozen
from meshpacs.mesh.fetching.fetch_services import Located
from meshpacs.mesh.fetching.manifest import contents_of
from meshpacs.mesh.pending_query import AskHolders
from meshpacs.query.query import Row

AT_ONCE = 128
"""Studies whose instances are asked for in one call, which has a time limit."""


class Holdings(Frozen):
    """The answers about one study."""

    held: Mapping[NodeId, tuple[InstanceEntry, ...]]
    """The instances of each member that has any."""
    unheard: tuple[NodeId, ...] = ()
    """Members that did not answer completely."""
    lost_at: tuple[NodeId, ...] = ()
    """Members that have lost instances of the study."""

    def elsewhere(self, node: NodeId) -> set[tuple[str, Content]]:
        """The instances that members other than `node` have."""
        return contents_of(
            entry for holder, some in self.held.items() if holder != node for entry in some
        )

    def only_at(self, node: NodeId) -> tuple[InstanceEntry, ...]:
        """The instances that only the member `node` has."""
        others = self.elsewhere(node)
        return tuple(
            entry
            for entry in self.held.get(node, ())
            if (entry.sop_uid, entry.content) not in others
        )


async def ask_holdings(
    node: NodeId, study_uid: str, locate: Callable[[str], Awaitable[Located]], ask: AskHolders
) -> Holdings:
    """Ask all members, including this node, which instances of a study they have."""
    located = await locate(study_uid)
    answers = await ask([(study_uid, (node, *located.holders))])
    silent = [holder for holder in located.holders if (holder, study_uid) not in answers]
    members = () if located.report is None else located.report.members
    return Holdings(
        {holder: held for (holder, _), held in sorted(answers.items()) if held},
        tuple(sorted({*located.unheard, *silent})),
        tuple(member.node for member in members if member.lost),
    )


async def studies_only_at(
    node: NodeId, rows: Mapping[NodeId, Collection[Row]], ask: AskHolders
) -> list[str]:
    """The studies of which a member has instances that none of the others has.

    `rows` are the answers to a query. Holders whose states differ are asked for their instances.
    """
    roots: dict[str, dict[NodeId, bytes]] = {}
    for holder, some in rows.items():
        for state in (state for row in some for state in row.studies):
            roots.setdefault(state.study_uid, {})[holder] = state.root
    unique = {
        uid: held
        for uid, held in roots.items()
        if node in held and list(held.values()).count(held[node]) == 1
    }
    differing: list[tuple[str, Sequence[NodeId]]] = [
        (uid, tuple(held)) for uid, held in unique.items() if len(held) > 1
    ]
    for at in range(0, len(differing), AT_ONCE):
        answers = await ask(differing[at : at + AT_ONCE])
        for uid, holders in differing[at : at + AT_ONCE]:
            found = Holdings({one: answers[one, uid] for one in holders if (one, uid) in answers})
            if found.held.get(node) and not found.only_at(node):
                del unique[uid]
    return list(unique)
