"""Which members may keep copies of a clinic's studies: its `copies.members` (PROTOCOL 10.8)."""

from meshpacs.common.ids import NodeId
from meshpacs.node.core.context import NodeContext


def allowed_holders(context: NodeContext, origin: NodeId, owner: NodeId) -> tuple[NodeId, ...]:
    """The members that may keep the studies of an origin, which `owner` now owns; empty: all.

    The list is in the owner's node record, so it applies even after the owner has left.
    """
    if owner == context.node:
        allowed = context.own_allowed_holders()
    else:
        known = context.roster.record(owner)
        allowed = () if known is None else known.record.copy_holders
    return tuple(sorted({*allowed, origin, owner})) if allowed else ()
