"""`DataSet`: the bytes of one instance as a receiver gets them, in pieces of up to 1 MiB."""

from collections.abc import Sequence
from typing import NamedTuple

from meshpacs.common.instances import InstanceEntry, leaf_count
from meshpacs.common.limits import LEAF_BYTES, MAX_CONVERTED_BYTES
from meshpacs.dataset.part10 import make_file_meta

Leaf = tuple[InstanceEntry, int]
"""A stored chunk that is still to be read: its instance and its number."""

Piece = memoryview | Leaf


class DataSet(NamedTuple):
    size: int
    pieces: Sequence[Piece]

    def as_file(self, entry: InstanceEntry, syntax: str) -> "DataSet":
        """The instance as a Part 10 file: these pieces after preamble and file meta information."""
        meta = make_file_meta(entry.sop_class, entry.sop_uid, syntax)
        return DataSet(len(meta) + self.size, [memoryview(meta), *self.pieces])


def data_set_of(entry: InstanceEntry, beginning: bytes = b"", first_leaf: int = 0) -> DataSet:
    """A data set made of `beginning` in memory, then the stored chunks from `first_leaf` on."""
    leaves = [(entry, index) for index in range(first_leaf, leaf_count(entry.size_bytes))]
    size, pieces = in_memory(beginning)
    return DataSet(size + max(entry.size_bytes - first_leaf * LEAF_BYTES, 0), [*pieces, *leaves])


def in_memory(data: bytes | bytearray) -> DataSet:
    """A data set that has no stored chunks."""
    view = memoryview(data)
    return DataSet(
        len(data), [view[at : at + LEAF_BYTES] for at in range(0, len(data), LEAF_BYTES)]
    )


def piece_size(piece: Piece) -> int:
    if isinstance(piece, memoryview):
        return len(piece)
    return min(piece[0].size_bytes - piece[1] * LEAF_BYTES, LEAF_BYTES)


def needs_padding(entry: InstanceEntry, found: DataSet) -> bool:
    """Whether a data set has an odd length, which DIMSE forbids, and a conversion can fix that."""
    return bool((entry.size_bytes | found.size) % 2) and entry.size_bytes <= MAX_CONVERTED_BYTES
