"""The Noise handshake and ciphers, without I/O (PROTOCOL 2.1 to 2.3).

`Noise_XXpsk0_25519_ChaChaPoly_SHA256` of the Noise Protocol Framework, revision 34 (2018-07-11).
Section numbers and short names are those of the specification: `ck` is the chaining key, `h` the
handshake hash, `n` the nonce, `e` and `s` are ephemeral and static keys. The pattern:

    XXpsk0:
      -> psk, e
      <- e, ee, s, es
      -> s, se

Without the psk nobody can write a valid first message. Section 11.3 leaves it to applications when
to call REKEY(): here after a number of messages.
"""

import hashlib
import hmac
from functools import cache
from timeit import repeat
from typing import Literal

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from nacl import bindings
from nacl.exceptions import RuntimeError as SodiumError

from meshpacs.common.errors import LocalFault, PeerFault
from meshpacs.mesh.membership.keys import KeyPair

Buffer = bytes | bytearray | memoryview

PROTOCOL_NAME = b"Noise_XXpsk0_25519_ChaChaPoly_SHA256"

KEY_BYTES = 32
"""Size of keys and hashes: DHLEN, HASHLEN and the cipher's key. Sections 12.1, 12.5."""

TAG_BYTES = 16
"""Size of the authentication tag of both ciphers. Sections 12.3, 12.4."""

MESSAGE_BYTES = 65_535
"""The longest Noise message. Section 3."""

MAX_NONCE = 2**64 - 1
"""The largest nonce, which is reserved for REKEY. Section 5.1."""

REKEY_RECORDS = 2**16
"""Number of records that are encrypted with one key: 4 GiB. PROTOCOL 2.2.

That is at most 2^28 blocks, which is safe for AES-GCM.
"""


class Forged(PeerFault):
    """A message that was not encrypted with the right key, was changed, or came twice."""


class Exhausted(LocalFault):
    """A key cannot encrypt more messages. A new link is needed."""


@cache
def is_aes_faster() -> bool:
    """Whether this processor encrypts a record faster with AES-256-GCM than with ChaCha20-Poly1305.

    That depends on its instructions. The first call measures it, which takes 0.3 ms if it has them.
    """

    def least_s(aead: AESGCM | ChaCha20Poly1305) -> float:
        sealed = bytearray(MESSAGE_BYTES)
        plain = bytes(MESSAGE_BYTES - TAG_BYTES)
        return min(repeat(lambda: aead.encrypt_into(bytes(12), plain, None, sealed), number=1))

    return least_s(AESGCM(bytes(KEY_BYTES))) < least_s(ChaCha20Poly1305(bytes(KEY_BYTES)))


class Cipher:
    """A CipherState with a key (section 5.1), rekeyed every `REKEY_RECORDS` messages.

    Its functions are those of ChaChaPoly (section 12.3), after `use_aes` those of AESGCM (12.4).
    """

    __slots__ = ("_aead", "_byte_order", "n")

    def __init__(self, key: bytes) -> None:
        """Set the key (InitializeKey). Unlike a CipherState, a `Cipher` always has one."""
        self._aead: ChaCha20Poly1305 | AESGCM = ChaCha20Poly1305(key)
        self._byte_order: Literal["little", "big"] = "little"
        self.n = 0
        """The nonce of the next message."""

    def encrypt(self, plain: bytes, ad: bytes = b"") -> bytes:
        """Encrypt a message (EncryptWithAd). The result is `TAG_BYTES` longer.

        Raises:
            Exhausted: the nonces are used up.
        """
        sealed = self._aead.encrypt(self._nonce(), plain, ad)
        self._advance()
        return sealed

    def encrypt_into(self, plain: Buffer, sealed: memoryview) -> None:
        """Encrypt without associated data into a buffer that is exactly `TAG_BYTES` longer.

        A copy would take a tenth of the time of the encryption.

        Raises:
            Exhausted: the nonces are used up.
        """
        self._aead.encrypt_into(self._nonce(), plain, None, sealed)
        self._advance()

    def decrypt(self, sealed: Buffer, ad: bytes = b"") -> bytes:
        """Decrypt a message (DecryptWithAd). An error leaves the state unchanged.

        Raises:
            Forged: the tag does not fit.
            Exhausted: the nonces are used up.
        """
        nonce = self._nonce()
        try:
            plain = self._aead.decrypt(nonce, sealed, ad)
        except InvalidTag:
            raise _forged(sealed) from None
        self._advance()
        return plain

    def decrypt_into(self, sealed: Buffer, plain: memoryview) -> None:
        """Decrypt without associated data into a buffer that is exactly `TAG_BYTES` shorter.

        After an error its content is undefined.

        Raises:
            Forged: the tag does not fit.
            Exhausted: the nonces are used up.
        """
        try:
            self._aead.decrypt_into(self._nonce(), sealed, None, plain)
        except InvalidTag:
            raise _forged(sealed) from None
        self._advance()

    def use_aes(self) -> None:
        """Use AES-256-GCM from the next message on, with the key that REKEY gives."""
        self._aead = AESGCM(self._next_key())
        self._byte_order = "big"

    def _next_key(self) -> bytes:
        """The result of REKEY (section 4.2): a key that does not reveal the present one."""
        return self._aead.encrypt(b"\0\0\0\0" + b"\xff" * 8, bytes(KEY_BYTES), b"")[:KEY_BYTES]

    def _nonce(self) -> bytes:
        """The nonce as bytes: 32 zero bits, then `n` as 64 bits."""
        if self.n >= MAX_NONCE:
            raise Exhausted("The key of a link cannot encrypt more messages.", "Dial again.")
        return b"\0\0\0\0" + self.n.to_bytes(8, self._byte_order)

    def _advance(self) -> None:
        self.n += 1
        if self.n % REKEY_RECORDS == 0:
            self._aead = type(self._aead)(self._next_key())


def _forged(sealed: Buffer) -> Forged:
    if len(sealed) < TAG_BYTES:
        return Forged(f"An encrypted message has {len(sealed)} bytes, less than its tag.")
    return Forged("An encrypted message does not match its tag.")


def _hash(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(parts)).digest()


def hkdf(chaining_key: bytes, material: bytes, count: int) -> tuple[bytes, ...]:
    """HKDF (section 4.3) with two or three outputs of 32 bytes."""
    temporary = hmac.digest(chaining_key, material, "sha256")
    outputs: list[bytes] = []
    last = b""
    for number in range(1, count + 1):
        last = hmac.digest(temporary, last + bytes((number,)), "sha256")
        outputs.append(last)
    return tuple(outputs)


def agree(private: bytes, public: bytes) -> bytes:
    """The X25519 shared secret of a private key and a peer's public key.

    Raises:
        Forged: the result is zero, because the public key has a low order.
    """
    try:
        shared = bindings.crypto_scalarmult(private, public)
    except SodiumError:  # libsodium refuses a result of zero itself
        shared = bytes(KEY_BYTES)
    if not any(shared):
        raise Forged("A peer's public key is of low order.")
    return shared


class Handshake:
    """A HandshakeState (section 5.3) for the pattern above, including its SymmetricState.

    Call `write` and `read` in turn; the initiator writes first. After the third message `finished`
    is true and `split` returns the two ciphers. After an error the handshake cannot continue.
    """

    def __init__(
        self, *, initiator: bool, static: KeyPair, ephemeral: KeyPair, psk: bytes, prologue: bytes
    ) -> None:
        """`ephemeral` must be new for each handshake; `psk` has 32 bytes."""
        self.initiator = initiator
        self.remote_static = b""
        """The other side's static key, once it was received."""
        self.remote_ephemeral = b""
        self._s = static
        self._e = ephemeral
        self._psk = psk
        self._step = 0
        self._failed = False
        self._cipher: Cipher | None = None
        # PROTOCOL_NAME is longer than HASHLEN, so it is hashed (section 5.2, InitializeSymmetric).
        self._h = _hash(PROTOCOL_NAME)
        self._ck = self._h
        self._mix_hash(prologue)

    @property
    def finished(self) -> bool:
        """Whether all three messages have been written and read."""
        return self._step == 3

    @property
    def hash(self) -> bytes:
        """`h`, which is equal on both sides and unique to this handshake."""
        return self._h

    def write(self, payload: bytes = b"") -> bytes:
        """Write the next message, which contains this payload."""
        self._begin_step(writing=True)
        parts: list[bytes] = []
        match self._step:
            case 0:
                self._mix_psk()
                parts.append(self._write_e())
            case 1:
                parts.append(self._write_e())
                self._mix_key(agree(self._e.private, self.remote_ephemeral))  # ee
                parts.append(self._seal(self._s.public))
                self._mix_key(agree(self._s.private, self.remote_ephemeral))  # es
            case _:
                parts.append(self._seal(self._s.public))
                self._mix_key(agree(self._s.private, self.remote_ephemeral))  # se
        parts.append(self._seal(payload))
        message = b"".join(parts)
        if len(message) > MESSAGE_BYTES:
            raise LocalFault(f"A handshake message of {len(message)} bytes is too long.")
        self._end_step()
        return message

    def read(self, message: bytes) -> bytes:
        """Read the other side's message and return its payload.

        Raises:
            Forged: its psk, prologue or previous messages differ, or it was changed.
        """
        self._begin_step(writing=False)
        if len(message) > MESSAGE_BYTES:
            raise Forged(f"A handshake message of {len(message)} bytes is too long.")
        match self._step:
            case 0:
                self._mix_psk()
                rest = self._read_e(message)
            case 1:
                rest = self._read_e(message)
                self._mix_key(agree(self._e.private, self.remote_ephemeral))  # ee
                rest = self._read_s(rest)
                self._mix_key(agree(self._e.private, self.remote_static))  # es
            case _:
                rest = self._read_s(message)
                self._mix_key(agree(self._e.private, self.remote_static))  # se
        payload = self._open(rest)
        self._end_step()
        return payload

    def split(self) -> tuple[Cipher, Cipher]:
        """Split (section 5.2): the ciphers for (what we send, what we receive)."""
        if not self.finished:
            raise LocalFault("A handshake is not finished yet.")
        first, second = (Cipher(key) for key in hkdf(self._ck, b"", 2))
        return (first, second) if self.initiator else (second, first)

    def _begin_step(self, *, writing: bool) -> None:
        if self._failed or self.finished or writing != (self.initiator == (self._step != 1)):
            raise LocalFault("The messages of a handshake are in the wrong order.")
        self._failed = True  # until the step is complete: any error ends a handshake (section 5.3)

    def _end_step(self) -> None:
        self._failed = False
        self._step += 1

    # ------------------------------------------------------------ tokens

    def _write_e(self) -> bytes:
        self._mix_e(self._e.public)
        return self._e.public

    def _read_e(self, message: bytes) -> bytes:
        if len(message) < KEY_BYTES:
            raise Forged("A handshake message is too short.")
        self.remote_ephemeral = message[:KEY_BYTES]
        self._mix_e(self.remote_ephemeral)
        return message[KEY_BYTES:]

    def _mix_e(self, public: bytes) -> None:
        # Handshakes with a psk also mix the ephemeral keys into ck (section 9.2).
        self._mix_hash(public)
        self._mix_key(public)

    def _read_s(self, message: bytes) -> bytes:
        length = KEY_BYTES + TAG_BYTES
        self.remote_static = self._open(message[:length])
        return message[length:]

    # ------------------------------------------------------------ the SymmetricState

    def _mix_hash(self, data: bytes) -> None:
        self._h = _hash(self._h, data)

    def _mix_key(self, material: bytes) -> None:
        self._ck, key = hkdf(self._ck, material, 2)
        self._cipher = Cipher(key)

    def _mix_psk(self) -> None:
        """Mix the pre-shared key into the state (MixKeyAndHash)."""
        self._ck, middle, key = hkdf(self._ck, self._psk, 3)
        self._mix_hash(middle)
        self._cipher = Cipher(key)

    def _seal(self, plain: bytes) -> bytes:
        """Encrypt and hash data (EncryptAndHash). With psk0 there is a key from the first token."""
        assert self._cipher is not None
        sealed = self._cipher.encrypt(plain, self._h)
        self._mix_hash(sealed)
        return sealed

    def _open(self, sealed: bytes) -> bytes:
        """Decrypt and hash data (DecryptAndHash)."""
        assert self._cipher is not None
        plain = self._cipher.decrypt(sealed, self._h)
        self._mix_hash(sealed)
        return plain
