"""Restores instances from a backup, with their ownership, visibility and time of arrival.

An import would treat them as new instances, which this clinic owns and no earlier erasure covers.
"""

import os
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack, suppress
from typing import BinaryIO, NamedTuple

from meshpacs.archive.context import Storage
from meshpacs.archive.files.blob_store import COPY_BYTES, BlobName, RemoteBlob
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reader import find_content, image_of
from meshpacs.archive.index.returned_instances import RESTORED, recover_returned
from meshpacs.archive.index.writer import StoreOutcome, add_content, add_row
from meshpacs.archive.unreadable import ContentKey
from meshpacs.archive.versions.reindexing import reindex_study
from meshpacs.archive.writers.instance_writer import InstanceWriter
from meshpacs.common.disk import ObjectUnavailable
from meshpacs.common.errors import Refused
from meshpacs.common.ids import Micros
from meshpacs.common.structs import Frozen

ImageSource = Callable[[BlobName], BinaryIO]


class SavedInstance(Frozen):
    """An instance as the index had it."""

    name: BlobName
    sop_uid: str
    own: bool
    arrived_us: Micros
    active: bool = True
    settled: bool = False
    """Whether the instance is an inactive version whose conflict was decided."""
    number: int = 0
    """The content's row. Of two versions the newer has the higher one."""
    came_from: str = ""
    """The sender of an inactive version, or of an instance that has returned after an erasure."""


class SavedCorrection(NamedTuple):
    """A row of the table `corrections`."""

    correction: bytes
    applies: int
    came_from: str
    at_us: Micros
    published: int


def restore_correction(storage: Storage, study_uid: str, saved: SavedCorrection) -> None:
    """Store a study's correction, unless the archive has one."""
    if storage.index.fetch_one("SELECT 1 FROM corrections WHERE study_uid = ?", study_uid):
        return
    insert = (
        "INSERT OR IGNORE INTO corrections"
        " (study_uid, correction, applies, came_from, at_us, published) VALUES (?, ?, ?, ?, ?, ?)"
    )
    reindex_study(storage, study_uid, lambda tx, _: tx.con.execute(insert, (study_uid, *saved)))


def has_content(storage: Storage, name: BlobName) -> bool:
    """Whether a visible or inactive instance has this content."""
    with storage.index.reading() as con:
        found = find_content(con, name.root, name.transfer_syntax)
        return found is not None and bool(
            con.execute(
                "SELECT 1 FROM instances WHERE content = ?1"
                " UNION ALL SELECT 1 FROM conflicts WHERE content = ?1",
                (found.number,),
            ).fetchone()
        )


def was_deleted(storage: Storage, name: BlobName) -> bool:
    """Whether a content was deleted on purpose, unless it was stored again and lost since."""
    return bool(
        storage.index.fetch_one(
            "SELECT 1 FROM deletions WHERE root = ?1 AND transfer_syntax = ?2"
            " AND NOT EXISTS (SELECT 1 FROM losses WHERE root = ?1)",
            name.root,
            name.transfer_syntax,
        )
    )


def restore_instances(
    storage: Storage, instances: Collection[SavedInstance], source: ImageSource
) -> Collection[SavedInstance]:
    """Store instances of one study in one transaction; returns those whose files are intact.

    Raises:
        MeshError: the archive's disk is full or failing. Nothing was stored.
    """
    writers: dict[SavedInstance, InstanceWriter] = {}
    with ExitStack() as stack:
        for saved in sorted(instances, key=lambda instance: instance.number):
            writer = stack.enter_context(InstanceWriter(storage, own=saved.own))
            if _copy(source, saved.name, writer):
                writers[saved] = writer
        if writers:
            storage.index.write(lambda tx: _add(storage, tx, writers))
        for writer in writers.values():
            writer.stored = True
    storage.unreadable.remove((writer.name.root, writer.name.transfer_syntax) for writer in writers)
    return writers.keys()


def replace_image(storage: Storage, content: ContentKey, source: ImageSource) -> bool:
    """Store a lost or unreadable image again, if the source has it intact.

    The image keeps its ownership and its time of arrival.
    """
    with storage.index.reading() as con:
        image = image_of(con, content)
        query = "SELECT sop_uid, own, found_us FROM losses WHERE root = ? AND transfer_syntax = ?"
        loss = con.execute(query, content).fetchone()
    name = BlobName(*content, fetched=False)
    if image is not None:
        saved = SavedInstance(
            name, image.sop_uid, image.own, image.arrived_us, came_from=image.came_from
        )
    elif loss is not None:
        saved = SavedInstance(name, loss[0], bool(loss[1]), loss[2])
    else:
        return False

    def in_either_folder(_: BlobName) -> BinaryIO:
        with suppress(FileNotFoundError):
            return source(name)
        return source(BlobName(*content, fetched=True))

    return bool(restore_instances(storage, [saved], in_either_folder))


def _copy(source: ImageSource, name: BlobName, writer: InstanceWriter) -> bool:
    """Copy a file durably through `writer`.

    Returns False if the file is unreadable or damaged, or was stored meanwhile.
    """
    try:
        with source(name) as file:
            is_remote = isinstance(file, RemoteBlob)
            modified_ns = time.time_ns() if is_remote else os.fstat(file.fileno()).st_mtime_ns
            while piece := file.read(COPY_BYTES):
                writer.write(piece)
        unchanged = writer.finish()
    except (OSError, Refused, ObjectUnavailable):  # the writer raises other errors for its disk
        writer.discard()
        return False
    if unchanged or writer.written is None or writer.written.content.root != name.root:
        writer.discard()
        return False
    writer.make_durable()
    # A rebuilt index takes the order of duplicate instances from these times.
    os.utime(writer.written.file, ns=(modified_ns, modified_ns))
    return True


def _add(
    storage: Storage, tx: IndexTransaction, writers: Mapping[SavedInstance, InstanceWriter]
) -> None:
    rows = [
        (saved, writer.written.header, add_content(tx, storage.blobs, writer.written))
        for saved, writer in writers.items()
        if writer.written is not None
    ]
    for saved, header, content in sorted(rows, key=lambda row: not row[0].active):
        outcome = add_row(tx, header, content, own=saved.own, came_from=saved.came_from)
        table = "conflicts" if outcome is StoreOutcome.CONFLICT else "instances"
        tx.con.execute(
            f"UPDATE {table} SET arrived_us = ? WHERE sop_uid = ? AND content = ?",  # noqa: S608
            (saved.arrived_us, header.sop_uid, content),
        )
        if (
            outcome is StoreOutcome.STORED
            and saved.active
            and saved.came_from not in ("", RESTORED)
        ):
            recover_returned(tx.con, {header.sop_uid: saved.came_from})
        if saved.settled and outcome is StoreOutcome.CONFLICT:
            tx.con.execute(
                "INSERT OR IGNORE INTO settled VALUES (?, ?, 0)", (header.sop_uid, saved.name.root)
            )
