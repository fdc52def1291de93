"""`S3Storage`: the bucket of one archive, and the steps that move its images there or back."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from threading import Lock
from typing import BinaryIO

from meshpacs.archive.contents import Contents
from meshpacs.archive.context import Storage
from meshpacs.archive.erased_instances import ErasedInstances
from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.files.folder_id import ArchiveMissing
from meshpacs.archive.index.database import S3_SCHEMA_VERSION, SCHEMA_VERSION, IndexTransaction
from meshpacs.archive.index.reader import find_content, is_uploaded, losses, not_done
from meshpacs.archive.s3 import local_files
from meshpacs.archive.s3.bucket import Bucket, ObjectLost, object_id
from meshpacs.archive.s3.comparison import compare_bucket
from meshpacs.archive.s3.downloads import Downloads
from meshpacs.archive.s3.encryption import ObjectId
from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.archive.s3.transfers import Transfers, note_unwanted
from meshpacs.archive.unreadable import ContentKey, is_store_down
from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.common.tally import NotDone, Tally


class Backlog(Frozen):
    """The local files, and the objects that are still to be deleted."""

    waiting: int = 0
    """Images that are only on the local disk."""
    waiting_bytes: int = 0
    cached_bytes: int = 0
    """The size of the local files that are also in the bucket."""
    deletions: int = 0


class S3Storage:
    """Moves images to and from the bucket.

    It is idle until `step` is given a bucket. Call it in worker threads.
    """

    def __init__(
        self,
        storage: Storage,
        hidden: ErasedInstances,
        contents: Contents,
        files: S3HomeFiles | None,
    ) -> None:
        """Without `files` the archive cannot have a bucket."""
        self._storage = storage
        self._hidden = hidden
        self._contents = contents
        self._files = files
        self._connected: tuple[BucketAddress, object, Bucket] | None = None
        self._connecting = Lock()
        self._downloads = Downloads(storage, self._bucket)
        self._transfers = Transfers(
            storage, hidden, self._check, self._downloads.forget, self._may_write
        )
        self._is_writer: bool | None = None
        """The last result of `_ask_writer`."""
        self._comparison: Iterator[None] | None = None
        self._has_aborted = self._is_leaving = False
        self.on_found: Callable[[str], None] = lambda _study_uid: None
        """The callback for `compare_bucket`.

        `Archive.open` may set it for a rebuilt index; later the node sets it.
        """
        self.deletion_fault: MeshError | None = None
        self.is_on = False
        """Whether images may be in a bucket."""

    @property
    def files(self) -> S3HomeFiles:
        assert self._files is not None
        return self._files

    def start(self, *, is_new_index: bool) -> bool:
        """Read the state. Add the objects to a new index; returns whether that was necessary.

        Raises:
            ArchiveMissing: that is not possible now. An index without them would mislead.
        """
        if self._storage.index.fetch_one("SELECT 1 FROM facts WHERE name = 's3'"):
            self._switch(on=True)
        if self._files is None or not is_new_index or not self.files.address().url:
            return False
        try:
            self._begin()
            for _ in self._compare():
                pass
        except MeshError as fault:
            raise ArchiveMissing(
                "The index must be rebuilt from the S3 bucket. {cause}",
                "{remedy} Then restart the node.",
            ).format(cause=fault.what, remedy=fault.mend) from fault
        return True

    def _switch(self, *, on: bool) -> None:
        blobs = self._storage.blobs
        self.is_on = on
        blobs.open = self._downloads.open if on else blobs.open_local

    def _bucket(self, *, anew: bool = False) -> Bucket:
        """The bucket in use. `anew` checks whether its address or the credentials have changed."""
        with self._connecting:
            if self._connected is None or anew:
                if self._files is None or not (address := self.files.address()).url:
                    raise BucketUnavailable(
                        "The archive has images in S3, but not the address of their bucket.",
                        "Run `meshpacs s3 move URL`.",
                    )
                try:
                    login = self.files.credentials()
                    access = login, self.files.trusted
                    if self._connected is None or self._connected[:2] != (address, access):
                        self._connected = address, access, self.files.bucket(address, login=login)
                        self._comparison = None
                        self._has_aborted = False
                except LocalFault as fault:
                    raise BucketUnavailable(fault.what, fault.mend) from fault
            return self._connected[2]

    # ------------------------------------------------------------ steps

    def step(self, wanted: BucketAddress) -> bool:
        """Move a batch of images to the `wanted` bucket; returns whether there was work.

        If the address is empty, images are moved back to the disk.

        Raises:
            MeshError: the bucket or the disk fails.
        """
        self._is_leaving = not wanted.url
        if wanted.url and wanted != self.files.address():
            self._change_bucket(wanted)
        if not self.is_on:
            if not self.files.address().url:
                return False
            self._begin()
        bucket = self._bucket(anew=True)
        if self.files.needs_comparison:
            if not self._is_writer:  # a takeover asks for a comparison
                self._ask_writer(bucket)
            self._compare_some()
            return True
        if not self._has_aborted:
            if self._ask_writer(bucket):
                with suppress(BucketUnavailable):  # not every store or policy allows it
                    bucket.abort_uploads()
            self._has_aborted = True
        try:
            deleted = self._transfers.delete(bucket, is_leaving=self._is_leaving)
            self.deletion_fault = self._transfers.failed_deletions.first()
        except MeshError as fault:  # a missing permission must not stop the uploads
            deleted = False
            self.deletion_fault = fault
        if wanted.url:
            return self._transfers.upload(bucket) or deleted
        moved = self._transfers.move_back(bucket) or deleted
        if moved or self.deletion_fault or self._storage.index.fetch_one("SELECT 1 FROM uploaded"):
            return moved
        return self._end(bucket)

    def _ask_writer(self, bucket: Bucket) -> bool:
        """Read from the folder's marker whether this home is its writer.

        If the marker names no writer and this home may write, it claims the folder.
        """
        writer = bucket.require_marked()
        is_writer = self.files.is_writer(writer)
        if is_writer and not writer:
            self.files.claim(bucket)
        if is_writer and self._is_writer is False:  # the other home may have written until now
            self._comparison = None
            self._has_aborted = False
            self.files.needs_comparison = True
        self._is_writer = is_writer
        return is_writer

    def _may_write(self, bucket: Bucket) -> bool:
        return not self.is_read_only and self._ask_writer(bucket)

    @property
    def is_read_only(self) -> bool:
        """Whether another home writes to the bucket's folder, or may still do so."""
        if self._is_writer is None:
            return self._files is not None and self._files.s3_restored.exists()
        return not self._is_writer

    def _change_bucket(self, wanted: BucketAddress) -> None:
        """Start to use the first bucket, or switch to another address of the same objects."""
        is_first = not self.is_on and not self.files.address().url
        bucket = self.files.bucket(wanted, self.files.key(create=is_first))
        if is_first and not bucket.is_marked():
            bucket.try_out()
            self.files.claim(bucket)
        else:
            bucket.require_marked()
            self.files.needs_comparison = True
        self.files.keep_address(wanted)

    def _begin(self) -> None:
        def begin(tx: IndexTransaction) -> None:
            if tx.con.execute("INSERT OR IGNORE INTO facts VALUES ('s3', x'')").rowcount:
                tx.con.execute(f"PRAGMA user_version = {S3_SCHEMA_VERSION}")
                tx.con.execute(
                    "INSERT OR REPLACE INTO local_files"
                    " SELECT content, offset + size_bytes, 0, 0 FROM contents"
                )

        self._storage.index.write(begin)
        self._switch(on=True)

    def _end(self, bucket: Bucket) -> bool:
        """Stop using the bucket, once it no longer has any image that the index lists."""
        index = self._storage.index
        left = []
        # Such as uploads that a kill kept from the index.
        for content, _, _ in bucket.listing() if self._may_write(bucket) else ():
            with index.reader() as con:
                left += [content] if find_content(con, *content) else []

        def end(tx: IndexTransaction) -> bool:
            note_unwanted(tx, left)
            if tx.con.execute("SELECT 1 FROM unwanted_objects").fetchone():
                return False
            tx.con.execute("DELETE FROM facts WHERE name = 's3'")
            tx.con.execute("DELETE FROM local_files")
            tx.con.execute(f"PRAGMA user_version = {SCHEMA_VERSION}")
            return True

        if index.write(end):
            self.files.keep_address(BucketAddress())
            self._switch(on=False)
        return True

    def _compare(self) -> Iterator[None]:
        workers = self._transfers.workers
        return compare_bucket(
            self._storage, self._bucket(), self._hidden, workers, self._check, self.on_found
        )

    def _compare_some(self) -> None:
        steps = self._comparison or self._compare()
        self._comparison = None
        if next(steps, False) is None:
            self._comparison = steps
        else:
            self.files.needs_comparison = False

    def forget_local_state(self) -> None:
        """Prepare a restored index: it has no cached files, and its deletions may be outdated."""

        def forget(tx: IndexTransaction) -> None:
            tx.con.execute("DELETE FROM local_files WHERE uploaded")
            tx.con.execute("DELETE FROM unwanted_objects")

        self._storage.index.write(forget)
        self.files.needs_comparison = True

    def check_bucket(self) -> None:
        """Between steps, raise a `MeshError` unless the bucket answers and is this archive's."""
        self._ask_writer(self._bucket())
        self._downloads.fault = None

    @property
    def read_fault(self) -> MeshError | None:
        """The fault of a download since the last successful `check_bucket`, if any.

        Otherwise, if this home may only read the bucket, a fault that says so.
        """
        if self.is_on and self.is_read_only and not self._is_leaving:
            return self._downloads.fault or LocalFault(
                "This node only reads the S3 bucket, because another home may write there. New "
                "images stay on the local disk, and deleted ones in the bucket.",
                "If this is not a trial, and the other node will never run again, run `meshpacs "
                "s3 move --take-over`.",
            )
        return self._downloads.fault if self.is_on else None

    # ------------------------------------------------------------ verification

    def verify(self, root: Digest, transfer_syntax: str) -> None:
        """Read a content's object, or else its local file, without filling the cache.

        If only the object is damaged or unreadable, the local file is uploaded again.

        Raises:
            Unavailable, Damaged: see `Contents.verify`.
        """
        index = self._storage.index
        with index.reading() as con:
            found = find_content(con, root, transfer_syntax) if self.is_on else None
            has_object = found is not None and is_uploaded(con, found.name)
        if found is not None and has_object:
            size = found.offset + found.content.size_bytes
            try:
                segments = self._bucket().segments(object_id(found.name))
                if all(segment.file_bytes == size for segment in segments):
                    return
            except ObjectLost:
                pass
            except ObjectUnavailable as fault:
                if not self._storage.blobs.has_local(found.name):
                    self._storage.unreadable.add({object_id(found.name): fault})
                    raise

            def keep_file(tx: IndexTransaction) -> None:
                if find_content(tx.con, root, transfer_syntax) == found:
                    row = found.number, size
                    tx.con.execute("INSERT OR REPLACE INTO local_files VALUES (?, ?, 0, 0)", row)

            index.write(keep_file)
            self._downloads.forget(found.name)
        self._contents.verify(root, transfer_syntax)

    def _check(self, name: BlobName) -> None:
        try:
            self.verify(name.root, name.transfer_syntax)
        except (Damaged, Unavailable) as fault:  # listed as lost or unreadable; or just deleted
            if is_store_down(fault):
                raise

    def give_up(self, content: ContentKey) -> None:
        """List an unreadable image as lost. Its object stays, and its file goes to `damaged/`."""
        with self._storage.index.reading() as con:
            found = find_content(con, *content)
        if found is not None:
            self._contents.remove_lost(found, phrase("it cannot be read"))

    def open_lost(self, name: BlobName) -> BinaryIO:
        """Open a lost image wherever it may have reappeared.

        Its usual path, the bucket and `damaged/` are tried in this order.
        """
        blobs = self._storage.blobs
        with suppress(FileNotFoundError):
            return blobs.open_local(name)
        if blobs.has_local(BlobName(name.root, name.transfer_syntax, not name.fetched)):
            raise FileNotFoundError
        if self.is_on:
            with suppress(ObjectLost):
                return self._bucket().open(object_id(name))
        return (blobs.damaged / name.file).open("rb")

    def look_for(self, content: ContentKey) -> None:
        """Try again to read an object that the last comparison could not read.

        If the store answers now, a new comparison is requested to add the object. Otherwise the
        error is raised.
        """
        if self.is_on:
            with suppress(ObjectLost):
                for _ in self._bucket().segments(ObjectId(*content)):
                    pass
                self.files.needs_comparison = True

    # ------------------------------------------------------------ the count

    def retry(self) -> None:
        """Try the failed transfers again at the next step."""
        self._transfers.failed.clear()
        self._transfers.failed_deletions.clear()

    def failed(self, *, to_bucket: bool) -> list[NotDone]:
        """The images whose transfer in this direction has failed individually."""
        with self._storage.index.reading() as con:
            return [
                not_done(con, content, str(fault))
                for content, fault in self._transfers.failed.all().items()
                if find_content(con, *content)
                if is_uploaded(con, BlobName(*content, fetched=False)) != to_bucket
            ]

    def tally(self, *, to_bucket: bool) -> Tally:
        """Count the images that have reached their destination: the bucket, or else the disk."""
        with self._storage.index.reading() as con:
            total, uploaded = con.execute(
                "SELECT count(*), (SELECT count(*) FROM uploaded) FROM contents"
            ).fetchone()
            lost = [loss.not_done() for loss in losses(con)]
        failed = self.failed(to_bucket=to_bucket)
        done = uploaded if to_bucket else total - uploaded
        waiting = NotDone("", "Not moved yet.", max(total - done - len(failed), 0), is_fault=False)
        return Tally.of(total + len(lost), done, [*failed, *lost, waiting])

    # ------------------------------------------------------------ the cache

    def uploaded(self) -> tuple[int, int]:
        """The number of images in the bucket, and their bytes. Reads all rows."""
        row = self._storage.index.fetch_one("SELECT count(*), total(size_bytes) FROM uploaded")
        assert row is not None
        return row[0], int(row[1])

    def backlog(self) -> Backlog:
        with self._storage.index.reading() as con:
            waiting, *sizes = con.execute(
                "SELECT total(NOT uploaded), total(size_bytes * NOT uploaded),"
                " total(size_bytes * uploaded) FROM local_files"
            ).fetchone()
            (deletions,) = con.execute("SELECT count(*) FROM unwanted_objects").fetchone()
        return Backlog(int(waiting), int(sizes[0]), int(sizes[1]), deletions)

    def fill_cache(self) -> None:
        """Keep the files that were downloaded since the last call."""
        local_files.add_files(self._storage, *self._downloads.take())

    def shrink_cache(self, size_bytes: int) -> None:
        """Remove `size_bytes` of uploaded files, if the key is safe and the bucket is available."""
        if self.files.is_key_saved() and not self.files.needs_comparison:
            self._bucket().require_marked()
            local_files.remove_files(self._storage, size_bytes)
