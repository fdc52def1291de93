"""Keys of nodes and founders, and signatures (PROTOCOL 1.1, 1.4).

A node states its public keys in a signed *key statement*. Its id is the SHA-256 of the first one,
so it keeps its id when its keys change: the previous signing key signs each later statement too.
Founders have keys of their own, which are not node keys. Private keys leave this file only by
`pack`, for files of mode 0600, and by `paper`. No class shows them in its representation.
"""

import base64
import binascii
import hashlib
import hmac
from functools import lru_cache
from typing import TypeVar

from nacl import bindings
from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey
from nacl.utils import random as random_bytes

from meshpacs.common.errors import Damaged, LocalFault, MeshError, PeerFault
from meshpacs.common.ids import Digest, MeshId, NodeId
from meshpacs.common.limits import MAX_KEY_STATEMENTS
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, Secret
from meshpacs.common.typed_keys import plain_key
from meshpacs.mesh.protocol.codec import pack, unpack

STATEMENT_CONTEXT = b"meshpacs/keys/1"
VOUCH_CONTEXT = b"meshpacs/vouch/1"

NO_MESH = MeshId(bytes(32))
"""The mesh id in signatures that do not depend on a mesh: key statements and the genesis."""

NO_PREVIOUS = Digest(bytes(32))
"""The previous digest in the first element of a hash chain."""

KEY_BYTES = 32
FINGERPRINT_BYTES = 16

IDENTITY_MAGIC = b"meshpacs identity 1\n"
FOUNDER_MAGIC = b"meshpacs founder 1\n"

RECOVERY_PREFIX = "MPFK"
REQUEST_PREFIX = "MPFR"
RECOVERY_GROUP = 4
"""Characters per hyphen-separated group of a recovery key."""

T = TypeVar("T")


class BadKeys(PeerFault):
    """Key statements that are inconsistent or not signed correctly."""


# ---------------------------------------------------------------- signatures


def _signed_bytes(context: bytes, mesh: MeshId, body: bytes) -> bytes:
    # Contexts have no zero byte and mesh ids have one length, so no two triples give equal bytes.
    return context + b"\0" + mesh + body


def sign(key: SigningKey, context: bytes, mesh: MeshId, body: bytes) -> bytes:
    """An Ed25519 signature of 64 bytes over context, mesh and body."""
    return key.sign(_signed_bytes(context, mesh, body)).signature


def verify(public: bytes, context: bytes, mesh: MeshId, body: bytes, signature: bytes) -> bool:
    """Whether the holder of this Ed25519 key signed the body in this context and mesh."""
    try:
        VerifyKey(public).verify(_signed_bytes(context, mesh, body), signature)
    except (BadSignatureError, ValueError):  # ValueError: a key or signature of another length
        return False
    return True


class SignedBody(Frozen):
    """A body, which is forwarded byte for byte, and a signature over it."""

    body: bytes
    signature: bytes

    @property
    def digest(self) -> Digest:
        """SHA-256 of the body alone, because one body can have several valid signatures."""
        return Digest(hashlib.sha256(self.body).digest())


def fingerprint(founder: bytes) -> bytes:
    """Sixteen bytes that identify a founder's public key."""
    return hashlib.sha256(b"meshpacs/founder/1\0" + founder).digest()[:FINGERPRINT_BYTES]


# ---------------------------------------------------------------- key statements


class KeyPair(Frozen):
    """An X25519 key pair."""

    private: Secret[bytes]
    public: bytes

    @classmethod
    def of(cls, private: bytes) -> "KeyPair":
        """Derive the key pair from a private key, which is 32 random bytes."""
        return cls(private, bindings.crypto_scalarmult_base(private))

    def __repr__(self) -> str:
        """Omit the private key, so that it never reaches a log."""
        return f"KeyPair(public={self.public.hex()})"


class KeyStatement(Frozen):
    """A node's public keys."""

    number: int
    """The statement's position in the node's chain, from 1."""
    signing: bytes
    """The Ed25519 signing key."""
    link: bytes
    """The X25519 static key for handshakes."""
    previous: Digest
    """SHA-256 of the previous statement's body; zeros in the first."""


class Statement(Frozen):
    """A packed `KeyStatement` with its signatures."""

    body: bytes
    signature: bytes
    """Signature by the statement's own signing key, which proves that the node has it."""
    vouched: bytes = b""
    """Signature by the previous signing key; empty in the first statement."""


StatementChain = tuple[bytes, ...]
"""All packed `Statement`s of one node, in their order."""


class Keys(Frozen):
    """A node's public keys, from its verified statements."""

    node: NodeId
    number: int
    signing: bytes
    link: bytes
    signers: tuple[bytes, ...]
    """All signing keys that the node has had, the newest last. Old signatures remain valid."""
    chain: StatementChain


@lru_cache(maxsize=4096)
def read_chain(chain: StatementChain) -> Keys:
    """Verify all statements of a node and return its newest keys.

    Raises:
        BadKeys: a statement does not follow the previous one, or a signature is wrong.
        Malformed: one of them cannot be read.
    """
    if not 1 <= len(chain) <= MAX_KEY_STATEMENTS:
        raise BadKeys(
            f"A node shows {len(chain)} key statements; 1 to {MAX_KEY_STATEMENTS} are read."
        )
    node = NodeId(NO_PREVIOUS)
    last: KeyStatement | None = None
    previous = NO_PREVIOUS
    signers: list[bytes] = []
    for number, packed in enumerate(chain, start=1):
        outer = unpack(Statement, packed)
        inner = unpack(KeyStatement, outer.body)
        if inner.number != number or inner.previous != previous:
            raise BadKeys(f"Key statement {number} does not follow the previous one.")
        if len(inner.link) != KEY_BYTES:
            raise BadKeys(f"Key statement {number} has no link key.")
        if not verify(inner.signing, STATEMENT_CONTEXT, NO_MESH, outer.body, outer.signature):
            raise BadKeys(f"Key statement {number} is not signed by the key in it.")
        if last is None:
            node = NodeId(hashlib.sha256(outer.body).digest())
        elif not verify(last.signing, VOUCH_CONTEXT, NO_MESH, outer.body, outer.vouched):
            raise BadKeys(f"Key statement {number} is not signed by the previous key.")
        signers.append(inner.signing)
        last = inner
        previous = Digest(hashlib.sha256(outer.body).digest())
    assert last is not None
    return Keys(node, last.number, last.signing, last.link, tuple(signers), chain)


# ---------------------------------------------------------------- private keys


class _IdentityFile(Frozen):
    seed: Secret[bytes]
    link: Secret[bytes]
    chain: StatementChain


class Identity:
    """A node's private keys, and the statements of its public keys."""

    __slots__ = ("_seed", "_signing", "chain", "keys", "link")

    def __init__(self, seed: bytes, link: bytes, chain: StatementChain) -> None:
        """Use an Ed25519 seed and an X25519 private key, 32 bytes each.

        Raises:
            BadKeys: the newest statement has other keys.
        """
        self._seed = seed
        self._signing = SigningKey(seed)
        self.link = KeyPair.of(link)
        self.chain = chain
        self.keys = read_chain(chain)
        stated = (self.keys.signing, self.keys.link)
        if stated != (bytes(self._signing.verify_key), self.link.public):
            raise BadKeys("The newest key statement does not have the public halves of these keys.")

    @classmethod
    def create(cls, entropy: bytes | None = None) -> "Identity":
        """Create a new node's identity; tests pass 64 bytes of `entropy`."""
        return cls._with_new_keys(entropy or random_bytes(64), (), None)

    @classmethod
    def _with_new_keys(
        cls, entropy: bytes, chain: StatementChain, previous_key: SigningKey | None
    ) -> "Identity":
        signing = SigningKey(entropy[:KEY_BYTES])
        link = KeyPair.of(entropy[KEY_BYTES:])
        previous = NO_PREVIOUS
        if chain:
            last = unpack(Statement, chain[-1]).body
            previous = Digest(hashlib.sha256(last).digest())
        body = pack(KeyStatement(len(chain) + 1, bytes(signing.verify_key), link.public, previous))
        statement = Statement(
            body,
            sign(signing, STATEMENT_CONTEXT, NO_MESH, body),
            b"" if previous_key is None else sign(previous_key, VOUCH_CONTEXT, NO_MESH, body),
        )
        return cls(bytes(signing), link.private, (*chain, pack(statement)))

    @property
    def node(self) -> NodeId:
        return self.keys.node

    def sign(self, context: bytes, mesh: MeshId, body: bytes) -> bytes:
        """Sign with this node's newest key."""
        return sign(self._signing, context, mesh, body)

    def secret_key(self, purpose: bytes) -> bytes:
        """A symmetric key that only this node has. It changes when the keys are rotated."""
        return hmac.digest(self._seed, purpose, "sha256")

    def rotated(self, entropy: bytes | None = None) -> "Identity":
        """The same node with new keys. Store it durably, then publish a new node record."""
        return self._with_new_keys(entropy or random_bytes(64), self.chain, self._signing)

    def pack(self) -> bytes:
        """The contents of the identity file, private keys included."""
        return IDENTITY_MAGIC + pack(_IdentityFile(self._seed, self.link.private, self.chain))

    @classmethod
    def unpack(cls, data: bytes) -> "Identity":
        """Read the contents of an identity file.

        Raises:
            Damaged: the file is no identity file, or has changed.
        """
        stored = _read_file(data, IDENTITY_MAGIC, _IdentityFile, "identity")
        try:
            return cls(stored.seed, stored.link, stored.chain)
        except (MeshError, ValueError) as error:
            raise _damaged("identity") from error

    def __repr__(self) -> str:
        """Omit the private keys, so that they never reach a log."""
        return f"Identity({self.node.hex()[:8]})"


class _FounderFile(Frozen):
    seed: Secret[bytes]
    public: bytes


class FounderKey:
    """A founder's private key. Founders decide who is a member."""

    __slots__ = ("_signing", "public")

    def __init__(self, seed: bytes) -> None:
        """Use an Ed25519 seed of 32 bytes."""
        self._signing = SigningKey(seed)
        self.public = bytes(self._signing.verify_key)

    @classmethod
    def create(cls, entropy: bytes | None = None) -> "FounderKey":
        """Create a new founder's key; tests pass 32 bytes of `entropy`."""
        return cls(entropy or random_bytes(KEY_BYTES))

    def sign(self, context: bytes, mesh: MeshId, body: bytes) -> bytes:
        return sign(self._signing, context, mesh, body)

    def pack(self) -> bytes:
        """The contents of the founder's key file."""
        return FOUNDER_MAGIC + pack(_FounderFile(bytes(self._signing), self.public))

    @classmethod
    def unpack(cls, data: bytes) -> "FounderKey":
        """Read the contents of a founder's key file.

        Raises:
            Damaged: the file is no founder's key, or has changed.
        """
        stored = _read_file(data, FOUNDER_MAGIC, _FounderFile, phrase("founder's key"))
        try:
            key = cls(stored.seed)
        except ValueError as error:
            raise _damaged(phrase("founder's key")) from error
        if key.public != stored.public:
            raise _damaged(phrase("founder's key"))
        return key

    def paper(self) -> str:
        """The recovery key: the private key as text that can be printed and typed in again."""
        return _on_paper(RECOVERY_PREFIX, bytes(self._signing))

    @classmethod
    def from_paper(cls, text: str) -> "FounderKey":
        """Read a recovery key as a user has typed it; case, spaces and hyphens do not matter.

        Raises:
            LocalFault: the text is incomplete or mistyped.
        """
        seed = _from_paper(RECOVERY_PREFIX, text)
        if seed is None:
            raise LocalFault(
                "This is not a recovery key: it is incomplete or mistyped.",
                "Type all of its groups of letters, from {prefix} on.",
            ).format(prefix=RECOVERY_PREFIX)
        return cls(seed)

    def __repr__(self) -> str:
        """Omit the private key, so that it never reaches a log."""
        return f"FounderKey({fingerprint(self.public).hex()[:8]})"


def write_founder_request(public: bytes) -> str:
    """A new founder's public key as text, for an existing founder."""
    return _on_paper(REQUEST_PREFIX, public)


def read_founder_request(text: str) -> bytes:
    """Read a new founder's public key from the text of `write_founder_request`.

    Raises:
        LocalFault: the text is incomplete or mistyped.
    """
    public = _from_paper(REQUEST_PREFIX, text)
    if public is None:
        raise LocalFault(
            "This is not a request to become a founder: it is incomplete or mistyped.",
            "Copy the whole line that begins with {prefix}.",
        ).format(prefix=REQUEST_PREFIX)
    return public


def _on_paper(prefix: str, key: bytes) -> str:
    """A key as text that can be printed and typed in again."""
    text = base64.b32encode(key + _checksum(key)).decode().rstrip("=")
    groups = [text[at : at + RECOVERY_GROUP] for at in range(0, len(text), RECOVERY_GROUP)]
    return "-".join([prefix, *groups])


def _from_paper(prefix: str, text: str) -> bytes | None:
    """Read a key as a user has typed it, or None; case, spaces and hyphens do not matter."""
    # No key has the digits 0, 1 and 8, which look like the letters O, I and B.
    text = plain_key(text).upper().replace("-", "").translate(str.maketrans("018", "OIB"))
    text = text.removeprefix(prefix)
    try:
        data = base64.b32decode(text + "=" * (-len(text) % 8))
    except (binascii.Error, ValueError):
        return None
    key = data[:KEY_BYTES]
    return key if len(data) == KEY_BYTES + 4 and data[KEY_BYTES:] == _checksum(key) else None


def _checksum(key: bytes) -> bytes:
    return hashlib.sha256(b"meshpacs/paper/1\0" + key).digest()[:4]


def _damaged(what: str) -> Damaged:
    return Damaged("The {what} cannot be read.", "Restore the file from a backup.").format(
        what=what
    )


def _read_file(data: bytes, magic: bytes, cls: type[T], what: str) -> T:
    if not data.startswith(magic):
        raise _damaged(what)
    try:
        return unpack(cls, data[len(magic) :])
    except MeshError as error:
        raise _damaged(what) from error
