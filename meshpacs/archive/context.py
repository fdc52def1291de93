"""`Storage`: the files, index and settings that all operations of one archive share."""

from collections import deque
from collections.abc import Callable, Collection
from enum import StrEnum
from sqlite3 import Connection
from threading import Lock
from typing import Concatenate, ParamSpec, Protocol, TypeVar

from meshpacs.archive.files.blob_store import BlobStore
from meshpacs.archive.index.database import IndexDatabase
from meshpacs.archive.unreadable import UnreadableImages
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.structs import Mutable, field

P = ParamSpec("P")
T = TypeVar("T")

MAX_RECEIVED = 50_000
"""Roots in `Storage.received`. They are needed until a restored node has learnt its erasures."""


class CorrectionPolicy(StrEnum):
    """The policy for a duplicate instance with a corrected name, other metadata or new pixels."""

    NEWER = "newer"
    """The newer version is used, if the same AE has sent both."""
    FIRST = "first"
    """The first version stays active."""
    ASK = "ask"
    """The first version stays active until a user decides."""


Decode = Callable[[bytes, str], bytes | bytearray | None]
"""Converts a data set with compressed pixels, in this transfer syntax, to explicit little endian.
Returns None if that is not possible. For worker threads."""


class Storage(Mutable):
    """The files and the index of an archive, and its settings."""

    blobs: BlobStore
    index: IndexDatabase
    codec: str
    """The codec for bytes beyond ASCII whose character set is not declared."""
    corrections: CorrectionPolicy = CorrectionPolicy.NEWER
    decode: Decode = lambda _data, _syntax: None
    """The pixel decoder. It is set by the node, which has the decoders."""
    resent: dict[str, None] = field(default_factory=dict)
    """Studies that a modality has resent with different metadata, and that await examination."""
    received: deque[Digest] = field(default_factory=lambda: deque(maxlen=MAX_RECEIVED))
    """The roots of the latest instances that were received directly since the archive was opened.

    If the clock is wrong, this tells them from those of an erasure that the index does not know.
    """
    correcting: Lock = field(default_factory=Lock)
    """Held while the studies in `resent` are corrected."""
    unreadable: UnreadableImages = field(default_factory=UnreadableImages)
    node: NodeId = NodeId(b"")
    """The node whose archive this is, once it runs."""
    is_held: Callable[[str], bool] = lambda _study_uid: False
    """Returns whether a study has a legal hold. It is set by the node."""
    issuer_of: Callable[[Collection[NodeId]], str] = lambda _origins: ""
    """Returns the default Issuer of Patient ID that these origins share, if any."""


class _Part(Protocol):
    """`Archive`, or one of its parts."""

    @property
    def _storage(self) -> Storage: ...


def on_index(
    read: Callable[Concatenate[Connection, P], T],
) -> Callable[Concatenate[_Part, P], T]:
    """Make a method that calls `read` with a snapshot of the index."""

    def method(part: _Part, /, *arguments: P.args, **keywords: P.kwargs) -> T:
        with part._storage.index.reading() as con:  # noqa: SLF001
            return read(con, *arguments, **keywords)

    return method


def on_storage(
    work: Callable[Concatenate[Storage, P], T],
) -> Callable[Concatenate[_Part, P], T]:
    """Make a method that calls `work` with the archive's storage."""
    return lambda part, /, *args, **keywords: work(part._storage, *args, **keywords)  # noqa: SLF001
