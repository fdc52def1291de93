"""Decides whether a link can still be opened, given its own history and that of its study."""

from meshpacs.common.ids import SECOND
from meshpacs.common.workers import logged
from meshpacs.features.whole_node import WholeNode
from meshpacs.node.outgoing.gate import LinkVisitor
from meshpacs.web.sharing.shares import ENDED, Share, Shares, ShareState


async def present_state(node: WholeNode, shares: Shares, share: Share) -> ShareState:
    """The current state of a link.

    If the link must end because of a later decision or a change to its study, it is revoked for
    good.
    """
    present = shares.find(bytes.fromhex(share.id))
    if present is None:
        return ShareState.REVOKED
    state = shares.state(present)
    if state in ENDED or not await _has_ended(node, present):
        return state
    with logged("link_not_revoked"):
        await shares.mark_revoked(present)
        await node.access_changes.remove(present.credential)
    return ShareState.REVOKED


async def _has_ended(node: WholeNode, share: Share) -> bool:
    study = share.study_uid
    rules = node.share_rules
    decisions = rules.decisions(study)
    if share.decisions is None:
        decided = any(at_s >= share.created_us // SECOND for at_s in decisions.values())
    else:
        decided = not share.decisions.issuperset(decisions)
    return (
        decided
        or node.access_changes.is_removed(share.credential)
        or study in await node.gate.withheld(LinkVisitor())
        or bool(await node.access.unreadable(node.node, [study]))
        or (share.patients is not None and not await rules.patients(study) <= share.patients)
    )
