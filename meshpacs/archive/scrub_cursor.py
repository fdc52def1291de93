"""`Rereading`: goes through all stored images, and remembers how far it came.

Disks change bytes unnoticed. Whoever reads an image verifies it, but many are not read for years.
"""

from dataclasses import dataclass

import msgspec

from meshpacs.archive.context import Storage
from meshpacs.common.ids import Digest, Micros


class RereadProgress(msgspec.Struct, frozen=True):
    """How far the images have been read again."""

    began_us: Micros
    content: int = 0
    """Row of the last one that was read."""
    damaged: int = 0
    """Images that were found damaged, in all."""
    damaged_us: Micros = 0
    """When the last one was found."""
    completed_us: Micros = 0
    """When all had been read for the last time."""


@dataclass(frozen=True, slots=True)
class NextImage:
    """The image that is to be read."""

    content: int
    root: Digest
    transfer_syntax: str
    share: float
    """Share of the images before it."""


class Rereading:
    """The images of one archive, in the order of their arrival. Call it in worker threads."""

    def __init__(self, storage: Storage) -> None:
        self._index = storage.index

    def progress(self, now_us: Micros) -> RereadProgress:
        """The stored position; the beginning if none is stored."""
        row = self._index.fetch_one("SELECT value FROM facts WHERE name = 'reread'")
        if row is None:
            return RereadProgress(now_us)
        return msgspec.msgpack.decode(row[0], type=RereadProgress)

    def keep(self, progress: RereadProgress) -> None:
        """Store it durably."""
        packed = msgspec.msgpack.encode(progress)
        self._index.write(
            lambda tx: tx.con.execute(
                "INSERT OR REPLACE INTO facts VALUES ('reread', ?)", (packed,)
            )
        )

    def next(self, after: int) -> NextImage | None:
        """The first image after this row; None if there is none."""
        row = self._index.fetch_one(
            "SELECT content, root, transfer_syntax, (SELECT max(content) FROM contents)"
            " FROM contents WHERE content > ? ORDER BY content LIMIT 1",
            after,
        )
        if row is None:
            return None
        content, root, syntax, last = row
        return NextImage(content, Digest(root), syntax, (content - 1) / last)
