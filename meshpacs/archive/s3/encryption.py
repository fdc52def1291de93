"""`BucketKey`: the names and the bytes of objects.

An object is a blob's file in segments that are encrypted one by one, so that a range can be read
and verified alone.

- The key has 32 bytes. A subkey is HMAC-SHA-256 of `meshpacs/s3/1/` and its purpose.
- The objects' folder is named by the first 8 bytes of the subkey `fingerprint`, in hexadecimal.
- The object `archive.id` marks it as the archive; while that is missing, no image counts as lost.
  It has the folder's name, a space, and the id of the home that may write (`s3/writer` there).
  If it has no id, the first home that was not restored from a backup adds its own.
- A name is the instance's root and transfer syntax, padded with zeros to a multiple of 32 bytes,
  encrypted by AES-SIV with the subkey `names`, in lower-case base32.
- A segment is a flag byte (1 if the image was fetched), a nonce of 12 bytes, and 2 MiB of the file
  encrypted by AES-256-GCM. Its subkey's purpose is `object/`, the root and the transfer syntax. The
  associated data is the flag, the segment's number and the file's size, in decimal, joined by `/`.
"""

import base64
import binascii
import hmac
import os
import re
from typing import NamedTuple, Self

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, AESSIV

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Digest
from meshpacs.common.limits import MIB
from meshpacs.common.typed_keys import plain_key

KEY_BYTES = 32

SEGMENT_BYTES = 2 * MIB
"""Bytes of a file in one segment. Most CT and MR images need one request."""

NONCE_BYTES = 12
TAG_BYTES = 16

OVERHEAD = 1 + NONCE_BYTES + TAG_BYTES

SEALED_BYTES = SEGMENT_BYTES + OVERHEAD


class ObjectId(NamedTuple):
    """The content that an object stores. The object's name does not say whether it was fetched."""

    root: Digest
    transfer_syntax: str


class Segment(NamedTuple):
    """A verified part of a file, with the size of the whole file and whether it was fetched."""

    data: bytes
    file_bytes: int
    fetched: bool


def segment_count(file_bytes: int) -> int:
    return -(-file_bytes // SEGMENT_BYTES)


def file_size(object_bytes: int) -> int:
    """The size of the file in an object of this size."""
    return object_bytes - -(-object_bytes // SEALED_BYTES) * OVERHEAD


class BucketKey:
    """The secret of one archive's objects, and of its encrypted backups."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self._names = AESSIV(self._derived(b"names"))
        self.fingerprint = self._derived(b"fingerprint")[:8].hex()
        """The key's public fingerprint. It names the archive's folder in the bucket."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a key in the format of `text`, as a user types it.

        Raises:
            LocalFault: the text is mistyped.
        """
        letters = plain_key(text).upper().replace("-", "").translate(str.maketrans("018", "OIB"))
        try:
            data = base64.b32decode(letters)
        except (binascii.Error, ValueError):
            data = b""
        key = cls(data[:KEY_BYTES])
        if len(data) <= KEY_BYTES or data != key._checked():
            raise LocalFault(
                "This is not a backup key or a bucket key.",
                "Compare it with the key that you wrote down.",
            )
        return key

    @property
    def text(self) -> str:
        """The key with a checksum, in groups for a sheet of paper."""
        return "-".join(re.findall("....", base64.b32encode(self._checked()).decode()))

    def _checked(self) -> bytes:
        return self._secret + self._derived(b"checksum")[:3]

    def _derived(self, purpose: bytes) -> bytes:
        return hmac.digest(self._secret, b"meshpacs/s3/1/" + purpose, "sha256")

    def name(self, content: ObjectId) -> str:
        """The name of a content's object. It is deterministic, and readable only with this key."""
        syntax = content.transfer_syntax.encode()
        plain = content.root + syntax + bytes(-len(syntax) % 32)
        return base64.b32encode(self._names.encrypt(plain, None)).decode().rstrip("=").lower()

    def content(self, name: str) -> ObjectId | None:
        """The content that an object name stands for; None if this key did not make the name."""
        try:
            sealed = base64.b32decode(name.upper() + "=" * (-len(name) % 8))
            plain = self._names.decrypt(sealed, None)
        except (ValueError, InvalidTag):
            return None
        return ObjectId(Digest(plain[:32]), plain[32:].rstrip(b"\0").decode())

    def seal(self, content: ObjectId, number: int, segment: Segment) -> bytes:
        """Encrypt one segment."""
        head = bytes((segment.fetched,)) + os.urandom(NONCE_BYTES)
        bound = _associated(head, number, segment.file_bytes)
        return head + self._cipher(content).encrypt(head[1:], segment.data, bound)

    def unseal(
        self, content: ObjectId, number: int, sealed: bytes, object_bytes: int
    ) -> Segment | None:
        """Decrypt a segment.

        Returns None if it was changed, if it is not the expected segment, or if the object was
        truncated.
        """
        if len(sealed) <= OVERHEAD:
            return None
        head = sealed[: 1 + NONCE_BYTES]
        size = file_size(object_bytes)
        try:
            data = self._cipher(content).decrypt(
                head[1:], memoryview(sealed)[len(head) :], _associated(head, number, size)
            )
        except InvalidTag:
            return None
        return Segment(data, size, bool(head[0]))

    def _cipher(self, content: ObjectId) -> AESGCM:
        """Each object has a key of its own, so random nonces never repeat."""
        return AESGCM(self._derived(b"object/" + content.root + content.transfer_syntax.encode()))


def _associated(head: bytes, number: int, file_bytes: int) -> bytes:
    return b"%d/%d/%d" % (head[0], number, file_bytes)
