"""`ScrubCursor`: scrubs all stored images in turn, and remembers its position.

Disks can corrupt bytes silently. Every read verifies an image, but many images are not read for
years. The stored progress also counts damaged images, whichever reader has found them.
"""

import sqlite3

import msgspec

from meshpacs.archive.context import Storage
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reader import find_content, losses, not_done
from meshpacs.common.clock import wall_us
from meshpacs.common.ids import Digest, Micros
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.tally import NotDone, Tally


class RereadProgress(Frozen):
    """The progress of the scrub, which reads and verifies all images."""

    began_us: Micros
    content: int = 0
    """Row of the last content that was verified."""
    damaged: int = 0
    """The total number of images that were found damaged."""
    damaged_us: Micros = 0
    """When the last damaged image was found."""
    completed_us: Micros = 0
    """When the last full pass was completed."""
    tally: Tally | None = None
    """The closing count of that pass."""


class NextImage(Frozen):
    """The image that the scrub verifies next."""

    content: int
    root: Digest
    transfer_syntax: str
    share: float
    """The fraction of all images that comes before this one."""


def count_damage(tx: IndexTransaction) -> None:
    """Count an image that was found damaged. The count outlasts its repair."""
    now_us = wall_us()
    stored = _read(tx.con, now_us)
    _write(tx, replace(stored, damaged=stored.damaged + 1, damaged_us=now_us))


def _read(con: sqlite3.Connection, now_us: Micros) -> RereadProgress:
    row = con.execute("SELECT value FROM facts WHERE name = 'reread'").fetchone()
    if row is None:
        return RereadProgress(now_us)
    return msgspec.msgpack.decode(row[0], type=RereadProgress)


def _write(tx: IndexTransaction, progress: RereadProgress) -> None:
    packed = msgspec.msgpack.encode(progress)
    tx.con.execute("INSERT OR REPLACE INTO facts VALUES ('reread', ?)", (packed,))


class ScrubCursor:
    """The images of one archive, in the order of their arrival. Call it in worker threads."""

    def __init__(self, storage: Storage) -> None:
        self._index = storage.index
        self._unreadable = storage.unreadable

    def progress(self, now_us: Micros) -> RereadProgress:
        """The stored position; the beginning if none is stored."""
        with self._index.reader() as con:
            return _read(con, now_us)

    def keep(self, progress: RereadProgress) -> None:
        """Store the progress durably, except for the fields that `count_damage` sets."""

        def keep(tx: IndexTransaction) -> None:
            stored = _read(tx.con, progress.began_us)
            _write(tx, replace(progress, damaged=stored.damaged, damaged_us=stored.damaged_us))

        self._index.write(keep)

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

    def tally(self, last: int) -> Tally:
        """The closing count of a pass that has read all contents up to the row `last`."""
        unreadable = self._unreadable.all()
        with self._index.reading() as con:
            query = "SELECT count(*), total(content <= ?) FROM contents"
            total, read = con.execute(query, (last,)).fetchone()
            failed = [
                not_done(con, content, str(fault))
                for content, fault in unreadable.items()
                if (found := find_content(con, *content)) and found.number <= last
            ]
            lost = [loss.not_done() for loss in losses(con)]
        new = NotDone("", "Stored after the check ended.", total - int(read), is_fault=False)
        return Tally.of(total + len(lost), int(read) - len(failed), [*failed, *lost, new])
