"""Study keys: encrypt a note's content for the clinics that have the study (PROTOCOL 11.12).

Every member can derive the common key of `study_notes.seal`, and learn the UID of any study. So a
clinic that limits its readers uses a key for each study, which it derives from a secret of its own.
"""

import hmac
from collections.abc import Iterator

from meshpacs.common.ids import Digest
from meshpacs.mesh.signed_notes import study_notes
from meshpacs.mesh.signed_notes.study_notes import UNDER_STUDY_KEY

SECRET_PURPOSE = b"meshpacs/study-keys/1"

KEY_BYTES = 32

PADDED_BYTES = 256
"""Contents are padded to a multiple of this, so that their length says little of a name."""

LABEL_BYTES = 8

ENTRY_BYTES = LABEL_BYTES + KEY_BYTES + 48
"""One recipient in a `key` note: its label, and the key in a sealed box."""

ENTRIES_A_NOTE = 18
"""So many fit into `MAX_NOTE_BYTES`."""

_END_MARK = b"\x80"


def study_key(secret: bytes, study: Digest) -> bytes:
    """A signer's key for one study."""
    return hmac.digest(secret, study, "sha256")


def seal(key: bytes, study_uid: str, content: bytes) -> bytes:
    """Pad a note's content as ISO/IEC 7816-4 does, and encrypt it under a study key."""
    padded = content + _END_MARK + bytes(-(len(content) + 1) % PADDED_BYTES)
    return UNDER_STUDY_KEY + study_notes.seal(key, study_uid, padded)


def unseal(key: bytes, study_uid: str, sealed: bytes) -> bytes | None:
    """Decrypt the result of `seal`; None if it has another key, or is about another study."""
    padded = study_notes.unseal(key, study_uid, sealed.removeprefix(UNDER_STUDY_KEY))
    return None if padded is None else padded.rstrip(b"\0").removesuffix(_END_MARK)


def label(link_key: bytes, key: bytes) -> bytes:
    """Tells the signer that a recipient with this public link key has been sent this study key."""
    return hmac.digest(key, b"label\0" + link_key, "sha256")[:LABEL_BYTES]


def entries(sealed: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The label and the sealed box of each recipient of a `key` note."""
    for at in range(0, len(sealed), ENTRY_BYTES):
        yield sealed[at : at + LABEL_BYTES], sealed[at + LABEL_BYTES : at + ENTRY_BYTES]
