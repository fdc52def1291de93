"""`HolderSets`: a node's statement of where else the studies in its archive are (PROTOCOL 10.13).

A statement speaks for three kinds of studies. The node's own ones are in its *sets*, and so are
*orphans*, which their owner no longer has. Copies for an owner count as being at that owner. For
each member the statement has digests of the studies that the two share. The member computes them
from its own lease table, and so confirms that it has not lost any. `shared_studies.py` does both.
"""

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen, OmittedIfNone, replace
from meshpacs.mesh.protocol.codec import Malformed, unpack

PREFIX_BYTES = 8

MAX_PARTNERS = 62
"""Maximum members that a statement names: a set is a bit mask of them."""

MAX_SETS = 24
"""Further sets are reduced to one of their members, which understates where their studies are."""

RESTATE_PERCENT = 5
"""Change in a set's share of the studies at which a running node makes a new statement at once."""

RESTATE_S = 12 * 3600
"""Seconds after which a running node states new studies, even if its sets are the same."""


class Partner(Frozen):
    """A member with which the node shares studies. A digest of no studies is 0."""

    prefix: bytes
    """The beginning of the member's id."""
    uids: int
    """The digest of the UIDs of the studies in the sets that the member holds."""
    versions: int
    """The digest of the member's versions of these studies."""
    kept: int
    """The digest of the copies that the node keeps for the member."""
    vouched: int
    """The value of the member's `kept` for which the node has all studies."""


StatedNeeds = tuple[tuple[bytes, int], ...]
"""The beginning of a study's digest, with 0 if it needs no report, else 1 or its `Reopening`."""


class HolderSets(Frozen):
    """One statement. It names no patient."""

    made_s: int
    """Studies that were received after this time may be left out."""
    stopped: bool
    """Whether it was made at a clean stop, so that no study has been received since."""
    corrections: int
    """The number of corrections that the node has signed. A holder must know them all."""
    partners: tuple[Partner, ...]
    sets: tuple[tuple[int, int], ...]
    """Each set as a bit mask of `partners`, with the rounded number of its studies."""
    addendum_waits: OmittedIfNone[bool] = None
    """At a clean stop: whether the node has yet to deliver an addendum to a study's owner."""
    needs: OmittedIfNone[StatedNeeds] = None
    """At a clean stop: the node's marked and reopened studies; see `reports/stated_needs.py`."""

    def partner(self, node: NodeId) -> Partner | None:
        return next((entry for entry in self.partners if node[:PREFIX_BYTES] == entry.prefix), None)

    def holders(self, members: Iterable[NodeId]) -> list[tuple[list[NodeId], int]]:
        """Each set's holders among these members, with the number of its studies."""
        bits = {
            entry.prefix: 1 << index for index, entry in enumerate(self.partners[:MAX_PARTNERS])
        }
        member_bits = {node: bits[key] for node in members if (key := node[:PREFIX_BYTES]) in bits}
        return [
            ([node for node in member_bits if member_bits[node] & mask], count)
            for mask, count in self.sets
        ]

    def is_outdated_by(self, new: "HolderSets", age_s: float) -> bool:
        """Whether a running node replaces this statement, which it published `age_s` ago.

        Each publication goes to all members. So new studies, and sets of under 5 % of the studies,
        wait for `RESTATE_S`.
        """
        if age_s >= RESTATE_S:
            return replace(new, made_s=self.made_s) != self
        old_shares = self.shares()
        new_shares = new.shares()
        changes = (new_shares - old_shares) + (old_shares - new_shares)
        return any(percent >= RESTATE_PERCENT for percent in changes.values())

    def shares(self) -> Counter[frozenset[bytes]]:
        """The percentage of the studies in each set."""
        total = sum(count for _, count in self.sets)
        shares = Counter[frozenset[bytes]]()
        for mask, count in self.sets:
            members = (entry.prefix for bit, entry in enumerate(self.partners) if mask >> bit & 1)
            shares[frozenset(members)] = 100 * count // max(1, total)
        return shares


@lru_cache(256)
def read_holder_sets(packed: bytes | None) -> HolderSets | None:
    """The statement in a node record; None if there is none that can be read."""
    try:
        return None if packed is None else unpack(HolderSets, packed)
    except Malformed:
        return None


def as_masks(
    sets: Counter[tuple[NodeId, ...]], partners: list[NodeId]
) -> tuple[tuple[int, int], ...]:
    """The sets as bit masks, with counts that are rounded up to two digits."""
    bits = {node: 1 << index for index, node in enumerate(partners[:MAX_PARTNERS])}
    masks = Counter[int]()
    for rank, (holders, count) in enumerate(sets.most_common()):
        named_holders = holders if rank < MAX_SETS else holders[:1]
        mask = sum(bits.get(node, 0) for node in named_holders)
        masks[mask] += count
    return tuple((mask, _round_up(count)) for mask, count in sorted(masks.items()))


def _round_up(count: int) -> int:
    """Round up to two significant digits: 1,234 becomes 1,300."""
    step: int = 10 ** max(0, len(str(count)) - 2)
    return (count + step - 1) // step * step
