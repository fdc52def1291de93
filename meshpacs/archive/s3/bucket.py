"""`Bucket`: the encrypted objects of one archive.

It does not use the index, and threads may share it.
"""

import io
import os
import secrets
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, BinaryIO, cast

from meshpacs.archive.files.blob_store import BlobName, RemoteBlob
from meshpacs.archive.index.reader import StoredContent
from meshpacs.archive.s3 import encryption
from meshpacs.archive.s3.client import MARKER, S3Client
from meshpacs.common.disk import BucketUnavailable, ObjectUnavailable
from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import LeafDigests

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

PART_SEGMENTS = 4
"""Segments in a part of a multipart upload. S3 allows 10,000 parts: a file of 80 GB."""


class ObjectLost(FileNotFoundError):
    """An object is missing from the archive's bucket, or its bytes have changed."""


class FileDamaged(Exception):
    """A local file does not match the digest in its name, so it was not uploaded."""


def object_id(name: BlobName) -> encryption.ObjectId:
    return encryption.ObjectId(name.root, name.transfer_syntax)


class Bucket:
    """The objects of one archive. All methods raise `BucketUnavailable` if a request fails.

    It is an `ObjectUnavailable` if only the object in question is affected.
    """

    def __init__(self, client: S3Client, key: encryption.BucketKey) -> None:
        self._client = client
        self._key = key
        self.abort_uploads = client.abort_uploads

    def writer(self) -> str | None:
        """The id of the home that writes to this folder, read from the marker object.

        It is empty if the marker names no home, and None if there is no marker.
        """
        found = self._client.get(MARKER, 0, 64)
        return None if found is None else found[0].decode("ascii", "replace").partition(" ")[2]

    def is_marked(self) -> bool:
        """Whether the bucket has the marker of an archive with this key."""
        return self.writer() is not None

    def mark(self, writer: str) -> None:
        """Write the marker, with the id of the home that writes here from now on."""
        self._client.put(MARKER, [f"{self._key.fingerprint} {writer}".encode()])

    def require_marked(self) -> str:
        """Check that the bucket has this archive's folder, and return its `writer`."""
        if (writer := self.writer()) is None:
            raise BucketUnavailable(
                "The S3 bucket does not have this archive's folder.",
                "Correct archive.s3. If the images there are lost, run `meshpacs s3 move URL "
                "--new`.",
            )
        return writer

    def try_out(self) -> None:
        """Make each kind of request that an archive needs, and leave nothing behind."""
        name = f"probe-{secrets.token_hex(8)}"
        data = os.urandom(64)
        self._client.put(name, [data])
        found = self._client.get(name, 16, 16)
        self._client.delete(name)
        next(self._client.objects(), None)
        if found != (data[16:32], len(data)) or self._client.get(name, 0, 1) is not None:
            raise LocalFault(
                "The S3 store does not return or delete what it was given.", "Use another one."
            )

    def segment(self, content: encryption.ObjectId, number: int) -> encryption.Segment:
        """Download and verify a segment.

        Raises:
            ObjectLost: the segment is missing or damaged, also at a second attempt.
        """
        for _ in range(2):
            found = self._client.get(
                self._key.name(content), number * encryption.SEALED_BYTES, encryption.SEALED_BYTES
            )
            if found and (segment := self._key.unseal(content, number, *found)):
                return segment
            self.require_marked()
        raise ObjectLost

    def segments(self, content: encryption.ObjectId) -> Iterator[encryption.Segment]:
        """All segments of an object, in order."""
        yield (first := self.segment(content, 0))
        for number in range(1, encryption.segment_count(first.file_bytes)):
            yield self.segment(content, number)

    def open(self, content: encryption.ObjectId) -> BinaryIO:
        """Read an object like its file."""
        return object_file(partial(self.segment, content))

    def upload(self, found: StoredContent, file: BinaryIO) -> None:
        """Upload a blob if it is intact, and read all of it back.

        Raises:
            FileDamaged: the blob is not intact.
        """
        content = object_id(found.name)
        size = found.offset + found.content.size_bytes
        sealed = self._sealed(found, file)
        parts = iter(lambda: b"".join(islice(sealed, PART_SEGMENTS)), b"")
        self._client.put(self._key.name(content), parts)
        try:
            is_same = all(segment.file_bytes == size for segment in self.segments(content))
        except ObjectLost:
            is_same = False
        if not is_same:
            raise ObjectUnavailable(
                "The S3 store does not return what it was given.", "Check the store's state."
            )

    def _sealed(self, found: StoredContent, file: BinaryIO) -> Iterator[bytes]:
        content = object_id(found.name)
        size = found.offset + found.content.size_bytes
        digests = LeafDigests()
        last = encryption.segment_count(size) - 1
        for number in range(last + 1):
            data = file.read(encryption.SEGMENT_BYTES)
            digests.update(
                memoryview(data)[max(found.offset - number * encryption.SEGMENT_BYTES, 0) :]
            )
            if number == last and digests.finish()[1] != content.root:
                raise FileDamaged
            yield self._key.seal(
                content, number, encryption.Segment(data, size, found.name.fetched)
            )

    def delete(self, content: encryption.ObjectId) -> None:
        self._client.delete(self._key.name(content))

    def listing(self) -> Iterator[tuple[encryption.ObjectId, int, float]]:
        """List the objects made with this key, each with content, file size and upload time."""
        for name, size, uploaded in self._client.objects():
            if content := self._key.content(name):
                yield content, encryption.file_size(size), uploaded.timestamp()


def object_file(segment: Callable[[int], encryption.Segment]) -> BinaryIO:
    """Open an object as a file that downloads each segment when it is read.

    The first segment is downloaded at once.
    """
    return cast("BinaryIO", ObjectFile(segment))


class ObjectFile(RemoteBlob):
    """The plain bytes of an object, from a function that gives each segment by its number."""

    def __init__(self, segment: Callable[[int], encryption.Segment]) -> None:
        self._segment = segment
        self._number = 0
        self._present = segment(0)
        self._position = 0
        self.size_bytes = self._present.file_bytes
        self.fetched = self._present.fetched

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        self._position = offset + (0, self._position, self.size_bytes)[whence]
        return self._position

    def readinto(self, buffer: "WriteableBuffer", /) -> int:
        view = memoryview(buffer)
        wanted = min(len(view), self.size_bytes - self._position)
        count = 0
        while count < wanted:
            number, start = divmod(self._position, encryption.SEGMENT_BYTES)
            if number != self._number:
                self._present = self._segment(number)  # first, since the download may fail
                self._number = number
            if self._present.file_bytes != self.size_bytes:
                raise ObjectUnavailable("An image was replaced while it was read.", "Try again.")
            piece = memoryview(self._present.data)[start : start + wanted - count]
            view[count : count + len(piece)] = piece
            count += len(piece)
            self._position += len(piece)
        return count
