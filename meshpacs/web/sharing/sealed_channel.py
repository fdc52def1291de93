"""The encrypted channel between a browser and the clinic that shares a study (PROTOCOL 15.3).

Both know the key in the link. Each sends a new P-256 key, authenticated by that key, so a recording
cannot be decrypted with a link that becomes known later. Browsers do all of this by WebCrypto.
Whoever passes the messages on sees only their sizes.
"""

import base64
import hashlib
import hmac
import secrets

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen

KEY_BYTES = 16
"""The key in a link. Only the clinic can check a guess."""

NODE_BYTES = 8
"""The beginning of the clinic's NodeId in a link, by which the meeting place finds it."""

SHARE_ID_BYTES = 8
POINT_BYTES = 65
"""An uncompressed point of P-256."""
TAG_BYTES = 32

VIEWER = b"meshpacs/viewer/1\0"
HOLDER = b"meshpacs/holder/1\0"
SECRET = b"meshpacs/share/1\0"


class LinkSecret(Frozen):
    """The part after the `#` of a link. Browsers send it to nobody."""

    clinic: bytes
    """The beginning of the sharing clinic's NodeId."""
    key: bytes

    @classmethod
    def new(cls, clinic: NodeId) -> "LinkSecret":
        """A new secret for a study of this clinic."""
        return cls(clinic[:NODE_BYTES], secrets.token_bytes(KEY_BYTES))

    def __str__(self) -> str:
        """The secret as 32 characters that need no escaping in a link."""
        return base64.urlsafe_b64encode(self.clinic + self.key).decode()


def share_id(key: bytes) -> bytes:
    """The id by which the clinic finds a link's key."""
    return hmac.digest(key, b"meshpacs/share-id/1", "sha256")[:SHARE_ID_BYTES]


class SealedChannel:
    """Encrypts and decrypts messages; each must be sent once and in order."""

    def __init__(self, send_key: bytes, receive_key: bytes) -> None:
        """The keys come from the handshake."""
        self._send = AESGCM(send_key)
        self._receive = AESGCM(receive_key)
        self._sent = self._received = 0

    def seal(self, message: bytes) -> bytes:
        """Encrypt the next message."""
        self._sent += 1
        return self._send.encrypt(_nonce(self._sent), message, None)

    def open(self, sealed: bytes) -> bytes:
        """Decrypt the next message.

        Raises:
            PeerFault: it was changed, repeated or left out on its way.
        """
        self._received += 1
        try:
            return self._receive.decrypt(_nonce(self._received), sealed, None)
        except (InvalidTag, ValueError) as error:
            raise PeerFault("A viewer's message was changed in transit.") from error


def _nonce(number: int) -> bytes:
    return number.to_bytes(12, "big")


def requested_share(first: bytes) -> bytes:
    """The id of the share that a viewer's first message is about.

    Raises:
        PeerFault: the message is malformed.
    """
    if len(first) != SHARE_ID_BYTES + POINT_BYTES + TAG_BYTES:
        raise PeerFault("A viewer's first message has the wrong length.")
    return first[:SHARE_ID_BYTES]


def answer_viewer(key: bytes, first: bytes) -> tuple[bytes, SealedChannel]:
    """Return the clinic's answer to a viewer's first message, and the channel.

    Raises:
        PeerFault: the viewer does not have the key.
    """
    point = first[SHARE_ID_BYTES:-TAG_BYTES]
    _check(key, VIEWER + first[:-TAG_BYTES], first[-TAG_BYTES:])
    own = ec.generate_private_key(ec.SECP256R1())
    public = _public_bytes(own)
    answer = public + hmac.digest(key, HOLDER + first + public, "sha256")
    to_holder, to_viewer = _derive(own, point, key, first + answer)
    return answer, SealedChannel(to_viewer, to_holder)


def _public_bytes(private: ec.EllipticCurvePrivateKey) -> bytes:
    return private.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)


def _check(key: bytes, message: bytes, tag: bytes) -> None:
    if not hmac.compare_digest(hmac.digest(key, message, "sha256"), tag):
        raise PeerFault("The other side does not have the link's key.")


def _derive(
    own: ec.EllipticCurvePrivateKey, other: bytes, key: bytes, transcript: bytes
) -> tuple[bytes, bytes]:
    """The keys for messages to the holder, and for those to the viewer."""
    try:
        public = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), other)
    except ValueError as error:
        raise PeerFault("The other side has sent no valid key.") from error
    info = SECRET + hashlib.sha256(transcript).digest()
    keys = HKDF(hashes.SHA256(), 64, salt=key, info=info).derive(own.exchange(ec.ECDH(), public))
    return keys[:32], keys[32:]
