"""`PartialContent`: which leaves of a content have arrived, and which are requested."""

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import leaf_count
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import Mutable, field

RUN_LEAVES = 4
"""Maximum consecutive leaves of a content in one request. Other holders get the next run."""

SPREAD_LEAVES = 64
"""Maximum distance of a requested leaf from the first missing one. A resumed fetch keeps only the
leaves before the first missing one, so a crash can lose this many."""


class PartialContent(Mutable):
    """A content that is being fetched."""

    position: int
    root: Digest
    size_bytes: int
    count: int = 0
    """Number of leaves; follows from the size."""
    prefix: int = 0
    """Number of leaves before the first missing one."""
    beyond: set[int] = field(default_factory=set)
    """The leaves after the first missing one that have already arrived."""
    listed: bool = False
    """Whether the leaf list has arrived, or is not needed."""
    asked: dict[int, NodeId] = field(default_factory=dict)
    """Leaves that are requested or not verified yet, each with the holder that it is due from."""
    holders: set[NodeId] = field(default_factory=set)
    """The content's holders. Never iterated, because a set's order differs between processes."""
    gaps: dict[NodeId, set[int]] = field(default_factory=dict)
    """The leaves that some of the `holders` lack, usually because they are damaged there."""

    def __post_init__(self) -> None:
        self.count = leaf_count(self.size_bytes)
        self.listed = self.count == 1

    @property
    def whole(self) -> bool:
        """Whether every leaf has arrived."""
        return self.prefix == self.count

    @property
    def settled(self) -> bool:
        """Whether every leaf has arrived or is requested."""
        return self.prefix + len(self.beyond) + len(self.asked) == self.count

    @property
    def is_obtainable(self) -> bool:
        """Whether leaves are missing, and the holders together have all of them."""
        if self.whole or not self.holders:
            return False
        if len(self.gaps) < len(self.holders):
            return True
        return not any(map(self.lacks, set.intersection(*self.gaps.values())))

    def is_at(self, node: NodeId, index: int) -> bool:
        """Whether a node can be asked for a leaf."""
        return node in self.holders and index not in self.gaps.get(node, ())

    def lacks(self, index: int) -> bool:
        """Whether the content has a leaf with this index that has not arrived."""
        return self.prefix <= index < self.count and index not in self.beyond

    def add(self, index: int) -> None:
        """Record that a leaf has arrived."""
        self.asked.pop(index, None)
        self.beyond.add(index)
        while self.prefix in self.beyond:
            self.beyond.remove(self.prefix)
            self.prefix += 1

    def leaf_bytes(self, index: int) -> int:
        """The size of one leaf; the last may be shorter."""
        return min(LEAF_BYTES, self.size_bytes - index * LEAF_BYTES)

    def free_run(self, node: NodeId) -> range:
        """The first consecutive leaves to request from a holder, at most `RUN_LEAVES`."""
        end = min(self.count, self.prefix + SPREAD_LEAVES)
        first = next((i for i in range(self.prefix, end) if self._free(node, i)), end)
        last = first
        while last < min(end, first + RUN_LEAVES) and self._free(node, last):
            last += 1
        return range(first, last)

    def _free(self, node: NodeId, index: int) -> bool:
        return index not in self.asked and index not in self.beyond and self.is_at(node, index)
