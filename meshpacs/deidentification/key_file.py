"""The key of `meshpacs deidentify` in a file, as 64 hexadecimal digits.

Any 32 bytes are a key, so a mistyped one would give other pseudonyms without an error. A new key
therefore begins with a mark and ends with a checksum: if only one of the two is right, the key is
mistyped. Keys with neither come from release 0.3.0 or from other programs, and are used as they
are.
"""

import hashlib
import re
import secrets
from pathlib import Path

from meshpacs.common import disk
from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import decoded, read_bytes
from meshpacs.common.typed_keys import plain_key
from meshpacs.deidentification.pseudonyms import KEY_BYTES

MARK = bytes.fromhex("de1d0001")
CHECKSUM_BYTES = 4


def new_key() -> bytes:
    """A key with 192 random bits."""
    secret = secrets.token_bytes(KEY_BYTES - len(MARK) - CHECKSUM_BYTES)
    return MARK + secret + _checksum(secret)


def write_key(file: Path, key: bytes) -> None:
    with disk.disk_faults(file):
        disk.write_secret(file, key.hex().encode() + b"\n")


def read_key(file: Path) -> bytes:
    """The key in a file.

    Raises:
        LocalFault: it has none, or a mistyped one.
    """
    if (key := parse_key(decoded(read_bytes(file), str(file)))) is None:
        raise LocalFault(
            f"{file} has no key of {2 * KEY_BYTES} hexadecimal digits.",
            "Name an earlier key, or a file that does not exist.",
        )
    secret = key[len(MARK) : -CHECKSUM_BYTES]
    checksum = key[-CHECKSUM_BYTES:]
    if key.startswith(MARK) != (checksum == _checksum(secret)):
        raise LocalFault(
            f"The key in {file} is mistyped, and would give other pseudonyms.",
            "Compare it with the original.",
        )
    return key


def parse_key(text: str) -> bytes | None:
    """The bytes of a text that has the form of a key, or None."""
    digits = plain_key(text).replace("-", "")
    return bytes.fromhex(digits) if re.fullmatch("[0-9a-fA-F]{2}" * KEY_BYTES, digits) else None


def _checksum(secret: bytes) -> bytes:
    return hashlib.sha256(b"meshpacs/pseudonym-key/1\0" + secret).digest()[:CHECKSUM_BYTES]
