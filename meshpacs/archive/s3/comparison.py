"""Makes the index agree with the bucket: after a restore, a lost index, or a change of bucket.

| found | done |
|---|---|
| an object without a row | read, verified and added to the index; a damaged one is left alone |
| the same, if the store does not return it | listed as unreadable, and added once it does |
| the same, if its instance is hidden or its deletion is due | deleted |
| a row without an object | its local file is uploaded again; without one it is listed as lost |

A restored node does not know who owns a copy that it finds only in the bucket, until it fetches
that study again.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial

from meshpacs.archive.context import Storage
from meshpacs.archive.erased_instances import ErasedInstances
from meshpacs.archive.files.blob_store import BlobName, RemoteBlob
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reader import find_content
from meshpacs.archive.index.writer import WrittenInstance, add_content_row, add_row, date_back
from meshpacs.archive.recovery import examine_blob
from meshpacs.archive.s3.bucket import Bucket, ObjectLost
from meshpacs.archive.s3.encryption import ObjectId
from meshpacs.archive.s3.threads import S3Threads
from meshpacs.archive.s3.transfers import UNWANTED, note_unwanted
from meshpacs.common.disk import ObjectUnavailable, disk_fault
from meshpacs.common.errors import Refused
from meshpacs.common.ids import SECOND, Digest

BATCH = 128

LISTING = """
CREATE TABLE objects (root, syntax, size_bytes, uploaded_s, PRIMARY KEY (root, syntax))
WITHOUT ROWID
"""


def compare_bucket(
    storage: Storage,
    bucket: Bucket,
    hidden: ErasedInstances,
    workers: S3Threads,
    verify: Callable[[BlobName], None],
    on_found: Callable[[str], None],
) -> Iterator[None]:
    """Compare index and bucket in short steps. Nothing is uploaded or deleted meanwhile.

    Before an instance that this clinic owns is added, `on_found` is called with its study.

    Raises:
        MeshError: the bucket or the disk fails. Begin again.
    """
    bucket.require_marked()
    try:  # a temporary file, as there may be millions
        with closing(sqlite3.connect("", check_same_thread=False)) as listing:
            listing.execute(LISTING)
            objects = ((*content, size, at_s) for content, size, at_s in bucket.listing())
            listing.executemany("INSERT OR REPLACE INTO objects VALUES (?, ?, ?, ?)", objects)
            # In the order of arrival, so that of two versions the same one is active as before.
            rows = listing.execute(
                "SELECT root, syntax, size_bytes, uploaded_s FROM objects ORDER BY uploaded_s"
            )
            hidden_roots = {root for name in hidden.names() for root in hidden.files(name)}
            while batch := rows.fetchmany(BATCH):
                listed = {
                    ObjectId(root, syntax): (size, at_s) for root, syntax, size, at_s in batch
                }
                _add_objects(storage, bucket, workers, listed, hidden_roots, on_found)
                yield
            for names in _uploaded(storage):
                query = "SELECT 1 FROM objects WHERE root = ? AND syntax = ?"
                for name in names:
                    if not listing.execute(query, (name.root, name.transfer_syntax)).fetchone():
                        verify(name)
                yield
    except sqlite3.Error as error:
        raise disk_fault(error, storage.index.path) from error


def _uploaded(storage: Storage) -> Iterator[list[BlobName]]:
    last = 0
    while True:
        with storage.index.reader() as con:
            rows = con.execute(
                "SELECT content, root, transfer_syntax, fetched FROM uploaded"
                " WHERE content > ? ORDER BY content LIMIT ?",
                (last, 8 * BATCH),
            ).fetchall()
        if not rows:
            return
        last = rows[-1][0]
        yield [BlobName(root, syntax, bool(fetched)) for _, root, syntax, fetched in rows]


def _add_objects(
    storage: Storage,
    bucket: Bucket,
    workers: S3Threads,
    listed: dict[ObjectId, tuple[int, float]],
    hidden_roots: set[Digest],
    on_found: Callable[[str], None],
) -> None:
    """Bring the index up to date with a batch of the bucket's objects, by size and upload time."""
    with storage.index.reading() as con:
        known = {content: find_content(con, *content) for content in listed}
    resized = []
    hidden = []
    new = []
    for content, found in known.items():
        if found:
            # It may have been uploaded again since a backup, with other file meta information.
            size, _ = listed[content]
            is_resized = found.offset + found.content.size_bytes != size
            if is_resized and (written := _examine(storage, bucket, content)):
                resized.append((written.offset, found.number))
        elif content.root in hidden_roots:
            hidden.append(content)
        else:
            new.append(content)
    examined = workers.each(partial(_examine, storage, bucket), new)
    instances = {content: future.result() for content, future in examined.items()}
    intact = filter(None, instances.values())
    for study_uid in {instance.header.study_uid for instance in intact if instance.own}:
        on_found(study_uid)

    def add(tx: IndexTransaction) -> None:
        note_unwanted(tx, hidden)
        for offset, number in resized:
            if tx.con.execute("SELECT 1 FROM uploaded WHERE content = ?", (number,)).fetchone():
                tx.con.execute("UPDATE contents SET offset = ? WHERE content = ?", (offset, number))
                tx.con.execute("DELETE FROM local_files WHERE content = ?", (number,))
        for content, written in instances.items():
            if not written or tx.con.execute(UNWANTED, content).fetchone():
                continue  # it cannot be read, or its deletion is due
            if row := add_content_row(tx, written):
                tx.con.execute("DELETE FROM local_files WHERE content = ?", (row,))
                add_row(tx, written.header, row, own=written.own, came_from=written.came_from)
                _, uploaded_s = listed[content]
                date_back(tx, written, int(uploaded_s * SECOND))

    if hidden or resized or instances:
        storage.index.write(add)


def _examine(storage: Storage, bucket: Bucket, content: ObjectId) -> WrittenInstance | None:
    try:
        with bucket.open(content) as file:
            assert isinstance(file, RemoteBlob)
            name = BlobName(*content, file.fetched)
            return examine_blob(storage, file, storage.blobs.path(name), name)
    except (ObjectLost, Refused):
        return None
    except ObjectUnavailable as fault:
        if not storage.unreadable.add({content: fault}, is_indexed=False):
            raise
        return None
