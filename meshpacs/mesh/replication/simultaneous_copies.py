"""Decides which accepted studies a node copies at the same time (PROTOCOL 10.3)."""

from collections.abc import Collection

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.accepted_offers import AcceptedStudy

COPIES_AT_ONCE = 4
"""Studies that are copied at the same time, so that small ones do not wait for round trips."""

FURTHER_AT_ONCE = 2
"""Running copies from which no move or extra copy begins, so that a needed one need not wait."""

MAX_RUNNING = 16
"""Running copies up to which an offerer that has none running may begin one. Otherwise the copies
from one thin internet connection would keep those of all other clinics waiting for hours."""


def may_begin(
    accepted: AcceptedStudy, offerers: Collection[NodeId], *, node: NodeId, least: int
) -> bool:
    """Whether `node` may copy a study beside its running copies.

    `offerers` has the offerer of each running copy, and `least` is the node's `copies.least`.
    """
    is_further = node not in accepted.holders and len(accepted.holders) >= max(2, least)
    if is_further:
        return len(offerers) < FURTHER_AT_ONCE
    if accepted.offerer in offerers:
        return len(offerers) < COPIES_AT_ONCE
    return len(offerers) < MAX_RUNNING
