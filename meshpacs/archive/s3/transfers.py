"""`Transfers`: uploads, deletions of objects, and permanent downloads, one batch at a time.

Only one batch runs at a time, so an object is never written and deleted at once. An object is
deleted only if the table `unwanted_objects` names it, never because the index lacks it. Before each
batch that writes, the bucket is asked whether this home may do so. An object that fails by itself
is put off, so that it blocks no others.
"""

import time
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

from meshpacs.archive.context import Storage
from meshpacs.archive.erased_instances import ErasedInstances
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.index.database import IndexTransaction
from meshpacs.archive.index.reader import StoredContent, find_content, is_uploaded
from meshpacs.archive.s3.bucket import Bucket, FileDamaged, ObjectLost, object_id
from meshpacs.archive.s3.encryption import ObjectId
from meshpacs.archive.s3.threads import S3Threads
from meshpacs.archive.unreadable import FileUnreadable, file_fault
from meshpacs.common.disk import ObjectUnavailable, disk_fault, disk_faults, write_all
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_UNREADABLE_IMAGES, MIB
from meshpacs.common.structs import Component

T = TypeVar("T")

REQUESTS = 4
"""Maximum concurrent requests. An upload has up to three parts of 8 MiB in memory."""

BATCH = 64
BATCH_BYTES = 64 * MIB

UNWANTED = "SELECT 1 FROM unwanted_objects WHERE root = ? AND transfer_syntax = ?"


RETRY_S = 30.0
"""Seconds for which a failed object is postponed, plus one for each other failed object."""


class Failures:
    """The objects whose last transfer has failed, while the store works for others."""

    def __init__(self) -> None:
        self._faults: dict[ObjectId, tuple[MeshError, float]] = {}
        self.clear = self._faults.clear

    def all(self) -> dict[ObjectId, MeshError]:
        return {content: fault for content, (fault, _) in self._faults.copy().items()}

    def first(self) -> MeshError | None:
        return next(iter(self.all().values()), None)

    def put_off(self) -> set[ObjectId]:
        now_s = time.monotonic()
        return {content for content, (_, due_s) in self._faults.copy().items() if now_s < due_s}

    def note(self, futures: Mapping[ObjectId, Future[T]], folder: Path) -> None:
        """Note the results of a batch. A fault that affects more than one object is raised."""
        for content, future in futures.items():
            self._faults.pop(content, None)
            try:
                future.result()
            except (ObjectUnavailable, FileUnreadable) as fault:
                if (count := len(self._faults)) >= MAX_UNREADABLE_IMAGES:
                    raise
                self._faults[content] = fault, time.monotonic() + RETRY_S + count
            except OSError as error:
                raise disk_fault(error, folder) from error


class Transfers(Component):
    """Each method runs a batch, returns whether it had work, and raises `MeshError` if it fails."""

    _storage: Storage
    _hidden: ErasedInstances
    _verify: Callable[[BlobName], None]
    """Reads a content, and lists it as lost or unreadable if that fails."""
    _on_upload: Callable[[BlobName], None]
    _may_write: Callable[[Bucket], bool]

    def __post_init__(self) -> None:
        self.workers = S3Threads(REQUESTS)
        self._moved_back = 0
        """The row of the last content that `move_back` has handled."""
        self.failed = Failures()
        self.failed_deletions = Failures()

    def _batch(self, query: str, *values: object) -> list[StoredContent]:
        batch = list[StoredContent]()
        size = 0
        put_off = self.failed.put_off()
        with self._storage.index.reading() as con:
            for row in con.execute(f"{query} LIMIT {BATCH + len(put_off)}", values).fetchall():
                has_room = size < BATCH_BYTES and len(batch) < BATCH
                if has_room and row not in put_off and (found := find_content(con, *row)):
                    batch.append(found)
                    size += found.content.size_bytes
        return batch

    def _note(self, futures: Mapping[StoredContent, Future[T]]) -> None:
        by_object = {object_id(found.name): future for found, future in futures.items()}
        self.failed.note(by_object, self._storage.blobs.folder)

    def upload(self, bucket: Bucket) -> bool:
        """Upload the files that have waited longest. Those of running fetches wait."""
        self._moved_back = 0
        batch = self._batch(
            "SELECT root, transfer_syntax FROM local_files JOIN contents c USING (content)"
            " WHERE uploaded = 0 AND NOT EXISTS (SELECT 1 FROM staged WHERE content = c.content)"
            " AND (root, transfer_syntax) NOT IN unwanted_objects ORDER BY used_s"
        )
        if not batch or not self._may_write(bucket):
            return False

        def upload(found: StoredContent) -> bool:
            try:
                with self._storage.blobs.open_local(found.name) as file:
                    bucket.upload(found, file)
            except (FileDamaged, FileNotFoundError):
                self._verify(found.name)
                return False
            except OSError as error:
                self._verify(found.name)
                raise file_fault(error) from error
            self._on_upload(found.name)
            return True

        def note(tx: IndexTransaction) -> None:
            for found, future in futures.items():
                if not _is_unchanged(tx, found):
                    continue
                is_done = not future.exception() and future.result()
                is_done &= not tx.con.execute(UNWANTED, object_id(found.name)).fetchone()
                tx.con.execute(  # one that fails goes to the end, so that it blocks no others
                    "UPDATE local_files SET uploaded = ?1,"
                    " used_s = CASE WHEN ?1 THEN used_s ELSE strftime('%s', 'now') + 1 END"
                    " WHERE content = ?2",
                    (is_done, found.number),
                )

        futures = self.workers.each(upload, batch)
        self._storage.index.write(note)
        self._note(futures)
        return any(future.exception() or future.result() for future in futures.values())

    def delete(self, bucket: Bucket, *, is_leaving: bool) -> bool:
        """Delete the objects of deleted contents. Hidden instances are downloaded first.

        A home that may not write to the bucket waits until it has taken the folder over. If it
        `is_leaving` the bucket, it forgets the objects instead.
        """
        index = self._storage.index
        put_off = self.failed_deletions.put_off()
        with index.reading() as con:
            rows = con.execute("SELECT * FROM unwanted_objects LIMIT ?", (BATCH + len(put_off),))
            batch = [ObjectId(*row) for row in rows.fetchall() if row not in put_off][:BATCH]
            used = {blob for blob in batch if is_uploaded(con, BlobName(*blob, fetched=False))}
        may_write = bool(batch) and self._may_write(bucket)
        if not (may_write or (batch and is_leaving)):
            return False

        def delete(content: ObjectId) -> None:
            if content not in used:
                for path in self._hidden.paths_of(*content):
                    with suppress(ObjectLost):  # restoring it will say that it is damaged
                        self._hidden.fill(path, self._download(bucket, content)[0])
                if may_write:
                    bucket.delete(content)

        futures = self.workers.each(delete, batch)
        done = [content for content, future in futures.items() if not future.exception()]
        query = "DELETE FROM unwanted_objects WHERE root = ? AND transfer_syntax = ?"
        index.write(lambda tx: tx.con.executemany(query, done))
        self.failed_deletions.note(futures, self._storage.blobs.folder)
        return True

    def _download(self, bucket: Bucket, content: ObjectId) -> tuple[Path, int]:
        """Download an object into a durable temporary file; returns the file and its size."""
        blobs = self._storage.blobs
        path, file = blobs.new_file()
        try:
            with file:
                for segment in bucket.segments(content):
                    blobs.space.require(len(segment.data), "an image from S3")
                    write_all(file, segment.data)
                size = file.tell()
                blobs.make_durable(file)
        except BaseException:
            blobs.remove_temporary(path)
            raise
        return path, size

    def move_back(self, bucket: Bucket) -> bool:
        """Download the next batch of contents into durable local files.

        Their objects are then left to `delete`.
        """
        blobs = self._storage.blobs
        query = "SELECT root, transfer_syntax FROM uploaded"
        query += " WHERE content > ? ORDER BY content"
        batch = self._batch(query, self._moved_back) or self._batch(query, 0)
        if not self._moved_back:  # else it would fill the disk, and stop C-STORE
            row = self._storage.index.fetch_one(
                "SELECT total(size_bytes) FROM uploaded"
                " WHERE content NOT IN (SELECT content FROM local_files)"
            )
            with disk_faults(blobs.folder):
                blobs.space.require(int(row[0]) if row else 0, "the images from S3")

        def download(found: StoredContent) -> Path | None:
            try:
                path, size = self._download(bucket, object_id(found.name))
                if size == found.offset + found.content.size_bytes:
                    return path
                blobs.remove_temporary(path)
            except ObjectLost:
                pass
            except ObjectUnavailable:
                self._verify(found.name)  # which falls back on a cached file
                raise
            self._verify(found.name)
            return None

        def place(tx: IndexTransaction) -> None:
            for found, path in files.items():
                if _is_unchanged(tx, found):
                    tx.folders[blobs.add(path, found.name)] = None
                    row = found.number, found.offset + found.content.size_bytes
                    tx.con.execute("INSERT OR REPLACE INTO local_files VALUES (?, ?, 0, 0)", row)
                    note_unwanted(tx, [object_id(found.name)])

        if not (futures := self.workers.each(download, batch)):
            return False
        files = {c: path for c, f in futures.items() if not f.exception() and (path := f.result())}
        try:
            self._storage.index.write(place)
        finally:
            for path in files.values():
                with suppress(OSError):
                    blobs.remove_temporary(path)
        self._note(futures)
        self._moved_back = batch[-1].number
        return True


def note_unwanted(tx: IndexTransaction, contents: Collection[ObjectId]) -> None:
    tx.con.executemany("INSERT OR IGNORE INTO unwanted_objects VALUES (?, ?)", contents)


def _is_unchanged(tx: IndexTransaction, found: StoredContent) -> bool:
    return find_content(tx.con, found.name.root, found.name.transfer_syntax) == found
