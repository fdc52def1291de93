"""How a backup names and stores its files: as they are, or encrypted like the objects in S3.

While an encrypted backup is in use, `backup.work/` takes about twice the size of the index.
"""

import errno
import os
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path
from typing import BinaryIO, cast

from meshpacs.archive.files.blob_store import SUBFOLDERS, BlobName
from meshpacs.archive.s3 import encryption
from meshpacs.archive.s3.bucket import ObjectFile, object_id
from meshpacs.archive.s3.encryption import BucketKey, ObjectId, Segment
from meshpacs.common.disk import open_private, write_all
from meshpacs.common.ids import Digest

Write = Callable[[bytes], None]

BackupKey = BucketKey
"""Backups and the bucket share one key, so that only one key has to be kept on paper."""


def file_id(digest: str) -> ObjectId:
    """The id of a file of the home, by its SHA-256 digest. No image has this transfer syntax."""
    return ObjectId(Digest(bytes.fromhex(digest)), "file")


class Undecryptable(OSError):
    """An encrypted file was changed, cut short or exchanged."""


class Coding:
    """The coding of a plain backup."""

    key: BucketKey | None = None
    fingerprint = ""

    def subfolder(self, name: str) -> str:
        """The backup's name for one of the archive's `SUBFOLDERS`."""
        return name

    def image_file(self, name: BlobName) -> str:
        return name.file

    def parse_image(self, file: str, *, fetched: bool) -> BlobName | None:
        """The inverse of `image_file`; None for any other file."""
        return BlobName.parse(file, fetched=fetched)

    def home_file(self, digest: str) -> str:
        return digest

    def plain_size(self, stored_bytes: int) -> int:
        return stored_bytes

    def open(self, path: Path, _content: ObjectId, /) -> BinaryIO:
        """Open a stored file, to read its plain bytes."""
        return open_private(path, "rb")

    def writer(self, file: BinaryIO, _content: ObjectId, _size: int, /) -> Write:
        """A function that stores a content of this size in `file`, piece by piece."""
        return partial(write_all, file)


PLAIN = Coding()


class Encrypted(Coding):
    """The coding of an encrypted backup. It hides contents and names, but not sizes and times."""

    key: BucketKey

    def __init__(self, key: BucketKey) -> None:
        self.key = key
        self.fingerprint = key.fingerprint
        # Shuffled, because the name of a subfolder is the first byte of its images' digests.
        self._subfolders = sorted(SUBFOLDERS, key=self.home_file)

    def subfolder(self, name: str) -> str:
        return self._subfolders[int(name, 16)]

    def image_file(self, name: BlobName) -> str:
        return self.key.name(object_id(name))

    def parse_image(self, file: str, *, fetched: bool) -> BlobName | None:
        content = self.key.content(file)
        return None if content is None else BlobName(*content, fetched)

    def home_file(self, digest: str) -> str:
        return self.key.name(file_id(digest))

    def plain_size(self, stored_bytes: int) -> int:
        return encryption.file_size(stored_bytes)

    def open(self, path: Path, content: ObjectId, /) -> BinaryIO:
        file = path.open("rb")
        try:
            size = os.fstat(file.fileno()).st_size  # an empty file has no segment
            return cast("BinaryIO", _Decrypting(file, size, self.key, content)) if size else file
        except OSError:
            file.close()
            raise

    def writer(self, file: BinaryIO, content: ObjectId, size: int, /) -> Write:
        waiting = bytearray()
        numbers = count()
        left = size

        def write(piece: bytes) -> None:
            nonlocal left
            waiting.extend(piece)
            while 0 < (length := min(left, encryption.SEGMENT_BYTES)) <= len(waiting):
                segment = Segment(bytes(waiting[:length]), size, fetched=False)
                write_all(file, self.key.seal(content, next(numbers), segment))
                del waiting[:length]
                left -= length

        return write


class _Decrypting(ObjectFile):
    def __init__(self, file: BinaryIO, size: int, key: BucketKey, content: ObjectId) -> None:
        def segment(number: int) -> Segment:
            start = file.seek(number * encryption.SEALED_BYTES)
            sealed = file.read(min(encryption.SEALED_BYTES, size - start))
            if (found := key.unseal(content, number, sealed, size)) is None:
                raise Undecryptable(errno.EIO, os.strerror(errno.EIO))
            return found

        self._file = file
        super().__init__(segment)

    def fileno(self) -> int:
        """The descriptor of the encrypted file, for callers that need the file's time."""
        return self._file.fileno()

    def close(self) -> None:
        self._file.close()
        super().close()
