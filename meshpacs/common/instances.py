"""Digests that identify the content of instances and studies (PROTOCOL 9)."""

import hashlib
from collections.abc import Iterable
from hashlib import sha256
from pathlib import PurePath
from re import compile as regex
from typing import NamedTuple

from meshpacs.common.ids import Digest
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.common.structs import Frozen

DIGEST_BYTES = 32


def leaf(chunk: bytes | bytearray | memoryview) -> Digest:
    """The digest of one chunk, of at most `LEAF_BYTES`."""
    return Digest(hashlib.sha256(chunk).digest())


def content_root(size_bytes: int, leaves: bytes) -> Digest:
    """The digest of a data set, from its length and the concatenated digests of its leaves.

    It identifies the content and also verifies the list of leaves, with which each chunk can then
    be verified alone (9.1).
    """
    digest = hashlib.sha256(b"meshpacs/content/1")
    digest.update(size_bytes.to_bytes(8, "big"))
    digest.update(leaves)
    return Digest(digest.digest())


class LeafDigests:
    """The digests of a data set's leaves, computed while its bytes are received (protocol 9.1)."""

    def __init__(self) -> None:
        self.size = 0
        self._complete: list[bytes] = []
        self._current = hashlib.sha256()

    def update(self, data: memoryview) -> None:
        """Hash the next bytes, however many."""
        while data:
            piece = data[: LEAF_BYTES - self.size % LEAF_BYTES]
            self._current.update(piece)
            self.size += len(piece)
            data = data[len(piece) :]
            if self.size % LEAF_BYTES == 0:
                self._complete.append(self._current.digest())
                self._current = hashlib.sha256()

    def finish(self) -> tuple[bytes, Digest]:
        """The leaf list, and the root over it and the size."""
        leaves = b"".join(self._complete)
        if self.size % LEAF_BYTES:
            leaves += self._current.digest()
        return leaves, content_root(self.size, leaves)


def leaf_count(size_bytes: int) -> int:
    """Number of leaves of a data set of this size."""
    return -(-size_bytes // LEAF_BYTES)


# A study has thousands of these. As tuples they are hashed faster than structs.


class Content(NamedTuple):
    """Identifies the bytes of a data set: two instances are equal exactly if their `Content` is."""

    transfer_syntax: str
    size_bytes: int
    """Size of the data set, without preamble and file meta information."""
    root: Digest


class InstanceEntry(NamedTuple):
    """One instance in a manifest, with the facts needed to count a study and to fetch it."""

    sop_uid: str
    sop_class: str
    series_uid: str
    modality: str
    transfer_syntax: str
    size_bytes: int
    root: Digest

    @property
    def content(self) -> Content:
        return Content(self.transfer_syntax, self.size_bytes, self.root)

    def leaf_bytes(self, index: int) -> int:
        """The size of one chunk; the last may be shorter."""
        return min(LEAF_BYTES, self.size_bytes - index * LEAF_BYTES)


class VersionPair(Frozen):
    """The active and an inactive version of an image."""

    names: dict[str, str]
    """The values by which staff recognise the image, by keyword."""
    active: InstanceEntry
    inactive: InstanceEntry
    is_first_active: bool
    is_undecided: bool


class InstanceReference(Frozen, order=True):
    """One instance in a request for storage commitment."""

    sop_class: str
    """The SOP Class UID as stated in the request."""
    sop_uid: str


class StudyState(Frozen):
    """The state of one study at one holder. Equal roots mean equal instances (5.6)."""

    study_uid: str
    root: Digest
    count: int


def study_root(entries: Iterable[InstanceEntry]) -> Digest:
    """The digest of a set of instances, in any order."""
    digest = hashlib.sha256(b"meshpacs/study/1")
    for entry in sorted(entries):
        for text in (entry.sop_uid, entry.transfer_syntax):
            digest.update(text.encode() + b"\0")
        digest.update(entry.root)
    return Digest(digest.digest())


_UID = regex(r"[0-9]+(\.[0-9]+)*")


def exported_name(entry: InstanceEntry) -> PurePath:
    """The name of an instance's file in the folder of an export."""
    return PurePath(_file_name(entry.series_uid), f"{_file_name(entry.sop_uid)}.dcm")


def _file_name(uid: str) -> str:
    """A UID as a file name. A malformed one is hashed, so that it cannot be a path."""
    if _UID.fullmatch(uid) and len(uid) <= 64:
        return uid
    return f"uid-{sha256(uid.encode()).hexdigest()[:32]}"


def is_leaf(
    content: Content, leaves: bytes, index: int, data: bytes | bytearray | memoryview
) -> bool:
    """Whether `data` is the chunk of a content with this index.

    `leaves` is the content's leaf list, if it has several chunks.
    """
    if len(data) != min(LEAF_BYTES, content.size_bytes - index * LEAF_BYTES):
        return False
    digest = leaf(data)
    if leaf_count(content.size_bytes) == 1:
        return content_root(len(data), digest) == content.root
    return digest == leaves[index * DIGEST_BYTES : (index + 1) * DIGEST_BYTES]
