"""An invite: one line of text that lets one node join (PROTOCOL 1.5).

    meshpacs:<length><base58 of the bytes below>

| bytes | what |
|---|---|
| 1 | version, 1 |
| 32 | the mesh's id |
| 16 | the fingerprint of the founder who granted it |
| 1 | the role, by its index in `ROLE_CODES` |
| 4 | expiry, Unix seconds |
| 16 | the secret from which the psk of the join handshake is derived |
| 16 | the seed of the invite's one-time key, which may begin with `SEPARATE_MARK` |
| 64 | the founder's signature over the grant |
| 1 and more | number of addresses, then each: kind, host, port |
| 4 | the first bytes of the SHA-256 of everything before |

Base58 has no characters that look alike, and none that mail or chat programs break, format or take
for the end of a link. The length, two characters that count the whole text, tells a text that was
cut off from one that was mistyped.
"""

import hashlib
import hmac
import ipaddress
import re
from contextlib import suppress

from nacl.signing import SigningKey
from nacl.utils import random as random_bytes

from meshpacs.common.addresses import parse_address, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MeshId
from meshpacs.common.limits import MAX_ADDRESSES, MAX_INVITE_CHARACTERS
from meshpacs.common.members import Role
from meshpacs.common.structs import Frozen, Mutable, Secret, replace
from meshpacs.common.typed_keys import QUOTES, plain_key
from meshpacs.mesh.membership.grants import REDEEM_CONTEXT, Grant, make_grant
from meshpacs.mesh.membership.keys import FounderKey, SignedBody, fingerprint, sign
from meshpacs.mesh.protocol.codec import pack

PREFIX = "meshpacs:"
VERSION = 1
ALPHABET = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"
LENGTH_CHARACTERS = 2
SECRET_BYTES = 16
SEED_BYTES = 16
"""Length of an invite's seed. 128 bits cannot be guessed within 72 hours.

A longer seed would leave no space for an address.
"""
SEPARATE_MARK = b"sep"
"""The prefix of the seed in an invite from a separate practice. It leaves 104 random bits."""
CHECKSUM_BYTES = 4

ROLE_CODES = (Role.MEMBER, Role.CUSTODIAN, Role.RELAY, Role.RESEARCHER, Role.OBSERVER)
"""The roles, indexed by their number in an invite. New roles must be appended."""

IPV4 = 4
"""The byte that precedes an IPv4 address in an invite."""

IPV6 = 6
"""The byte that precedes an IPv6 address."""

HOST_NAME = 1
"""The byte that precedes a host name."""

SURROUNDINGS = "<>()[]{}*_.,;!?|" + QUOTES
"""Characters that users and mail programs put around a text."""

REMEDY = "Ask for it again, or copy the whole line, from `meshpacs:` to its last character."


class BadInvite(LocalFault):
    """A text that is not a valid invite; the message says what is wrong with it."""


class Invite(Frozen):
    """The contents of an invite. Whoever has seed and secret can join: never log them."""

    mesh: MeshId
    founder: bytes
    """The founder's fingerprint."""
    role: Role
    expires_s: int
    secret: Secret[bytes]
    seed: Secret[bytes]
    grant_signature: bytes
    addresses: tuple[str, ...]

    @property
    def separate_practices(self) -> bool:
        """Whether the joining clinic lets no member browse its studies by default."""
        return self.seed.startswith(SEPARATE_MARK)

    @property
    def key(self) -> SigningKey:
        """The one-time key, derived from the seed."""
        return SigningKey(hashlib.sha256(b"meshpacs/invite-key/1\0" + self.seed).digest())

    @property
    def public(self) -> bytes:
        """The public half of the one-time key, which identifies the invite."""
        return bytes(self.key.verify_key)

    @property
    def granted(self) -> SignedBody:
        """The grant with the founder's signature."""
        grant = Grant(self.founder, self.public, self.role.value, self.expires_s)
        return SignedBody(pack(grant), self.grant_signature)

    @property
    def psk(self) -> bytes:
        """The pre-shared key of the join handshake."""
        return _join_psk(self.secret, self.mesh)

    def redeem(self, statement: bytes) -> bytes:
        """Sign the joiner's key statement with the one-time key."""
        return sign(self.key, REDEEM_CONTEXT, self.mesh, statement)

    def __repr__(self) -> str:
        """Omit seed and secret, so that they never reach a log."""
        return f"Invite({self.public.hex()[:8]})"


# ---------------------------------------------------------------- secrets


def invite_secret(mesh_secret: bytes, invite: bytes) -> bytes:
    """The secret of an invite, by its public key. Every member can derive it."""
    return hmac.digest(mesh_secret, b"meshpacs/invite/1\0" + invite, "sha256")[:SECRET_BYTES]


def _join_psk(secret: bytes, mesh: MeshId) -> bytes:
    return hmac.digest(secret, b"meshpacs/join-psk/1\0" + mesh, "sha256")


def invite_psk(mesh_secret: bytes, mesh: MeshId, invite: bytes) -> bytes:
    """The pre-shared key of the join handshake, as a member derives it from the invite's key."""
    return _join_psk(invite_secret(mesh_secret, invite), mesh)


def mesh_psk(mesh_secret: bytes, mesh: MeshId) -> bytes:
    """The pre-shared key of handshakes between members."""
    return hmac.digest(mesh_secret, b"meshpacs/member-psk/1\0" + mesh, "sha256")


# ---------------------------------------------------------------- writing


def make_invite(
    founder: FounderKey,
    mesh: MeshId,
    mesh_secret: bytes,
    *,
    role: Role,
    expires_s: int,
    addresses: tuple[str, ...],
    separate_practices: bool = False,
    seed: bytes | None = None,
) -> Invite:
    """Make a new invite; tests pass a `seed`.

    `Membership.invite` in node/membership/membership.py chooses the addresses.

    Raises:
        LocalFault: an address is invalid.
    """
    for address in addresses:
        parse_address(address)
    founder_id = fingerprint(founder.public)
    mark = SEPARATE_MARK if separate_practices else b""
    seed = seed or mark + random_bytes(SEED_BYTES - len(mark))
    invite = Invite(mesh, founder_id, role, expires_s, b"", seed, b"", addresses)
    grant = Grant(founder_id, invite.public, role.value, expires_s)
    return replace(
        invite,
        secret=invite_secret(mesh_secret, invite.public),
        grant_signature=make_grant(founder, mesh, grant).signature,
    )


def write_invite(invite: Invite) -> str:
    """Write an invite as text, with as many of its addresses as fit, starting with the first.

    Raises:
        LocalFault: not even the first address fits, or there is none.
    """
    fixed = b"".join(
        (
            bytes((VERSION,)),
            invite.mesh,
            invite.founder,
            bytes((ROLE_CODES.index(invite.role),)),
            invite.expires_s.to_bytes(4, "big"),
            invite.secret,
            invite.seed,
            invite.grant_signature,
        )
    )
    packed = [_pack_address(address) for address in invite.addresses[:MAX_ADDRESSES]]
    for count in range(len(packed), 0, -1):
        body = fixed + bytes((count,)) + b"".join(packed[:count])
        text = _write_body(body)
        if len(text) <= MAX_INVITE_CHARACTERS:
            return text
    raise LocalFault(
        "No address fits into an invite."
        if packed
        else "An invite needs an address at which a member can be reached.",
        "Advertise one, by mesh.advertise or --advertise, as an IP address or a short name.",
    )


def _write_body(body: bytes) -> str:
    # The first byte is the version, so no zero is lost.
    number = int.from_bytes(body + _checksum(body), "big")
    digits: list[str] = []
    while number:
        number, digit = divmod(number, len(ALPHABET))
        digits.append(ALPHABET[digit])
    length = len(PREFIX) + LENGTH_CHARACTERS + len(digits)
    high, low = divmod(length, len(ALPHABET))
    return "".join((PREFIX, ALPHABET[high], ALPHABET[low], *reversed(digits)))


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(b"meshpacs/invite-text/1\0" + body).digest()[:CHECKSUM_BYTES]


def _pack_address(address: str) -> bytes:
    host, port = parse_address(address)
    try:
        parsed = ipaddress.ip_address(host)
    except ValueError:
        try:
            name = host.encode() if host.isascii() else host.encode("idna")
            return bytes((HOST_NAME, len(name))) + name + port.to_bytes(2, "big")
        except ValueError as error:  # longer than 255 bytes, or a label that no domain name has
            raise LocalFault("The address {address!r} cannot be part of an invite.").format(
                address=address
            ) from error
    return bytes((parsed.version,)) + parsed.packed + port.to_bytes(2, "big")


# ---------------------------------------------------------------- reading


def invite_in(text: str) -> str:
    """The invite within a command or a mail, or else the part of the text that is most like one."""
    letters = plain_key(text.replace(">", ""))  # a mail may wrap and quote its lines
    after_prefix = f"(?i:{PREFIX})(?=([{ALPHABET}]{{{LENGTH_CHARACTERS},}}))"
    runs: list[str] = re.findall(after_prefix, letters)
    for run in runs:
        invite = (PREFIX + run)[: _stated_length(run)]
        with suppress(BadInvite):
            read_invite(invite)
            return invite
    is_surrounded = runs and not letters.startswith(PREFIX)
    return PREFIX + max(runs, key=len) if is_surrounded else text


def _stated_length(text: str) -> int:
    """The length of a whole invite, according to its first characters after the prefix."""
    high, low = (ALPHABET.index(character) for character in text[:LENGTH_CHARACTERS])
    return high * len(ALPHABET) + low


def read_invite(text: str) -> Invite:
    """Read an invite as a user has pasted it.

    Raises:
        BadInvite: the text is no invite, was cut off or mistyped, or has a later version.
    """
    text = plain_key(text).strip(SURROUNDINGS)
    has_prefix = text[: len(PREFIX)].lower() == PREFIX
    text = text[len(PREFIX) :] if has_prefix else text
    if not text:
        raise BadInvite("There is no invite here: the text is empty.", REMEDY)
    for position, character in enumerate(text, start=len(PREFIX) + 1):
        if character not in ALPHABET and not has_prefix:
            raise BadInvite(
                "This is not an invite: it does not begin with `{prefix}`.", REMEDY
            ).format(prefix=PREFIX)
        if character not in ALPHABET:
            raise BadInvite(
                "This is not an invite: its character {position} is {character!r}.", REMEDY
            ).format(position=position, character=character)
    if len(text) <= LENGTH_CHARACTERS:
        raise BadInvite("This is not an invite: it is too short.", REMEDY)
    expected = _stated_length(text)
    length = len(PREFIX) + len(text)
    if length > MAX_INVITE_CHARACTERS:
        raise BadInvite("This is not an invite: it is too long.", REMEDY)
    if expected > MAX_INVITE_CHARACTERS:
        raise BadInvite("This is not an invite, or its beginning was mistyped.", REMEDY)
    if length < expected:
        raise BadInvite(
            "This invite was cut off: it has {length} of {expected} characters.", REMEDY
        ).format(length=length, expected=expected)
    data = _from_base58(text[LENGTH_CHARACTERS:])
    body = data[:-CHECKSUM_BYTES]
    if length > expected or data[-CHECKSUM_BYTES:] != _checksum(body):
        raise BadInvite("This invite was mistyped, or something was added to it.", REMEDY)
    if body[0] != VERSION:
        raise BadInvite(
            "This invite has version {body}; this meshpacs reads version {version}.",
            "Install a newer meshpacs.",
        ).format(body=body[0], version=VERSION)
    return _read_body(body)


def _from_base58(digits: str) -> bytes:
    number = 0
    for digit in digits:
        number = number * len(ALPHABET) + ALPHABET.index(digit)
    return number.to_bytes((number.bit_length() + 7) // 8, "big")


def _read_body(body: bytes) -> Invite:
    # The checksum is right, so errors from here on were made by the program that wrote the invite.
    reader = _Reader(body)
    reader.take(1)
    mesh = MeshId(reader.take(32))
    founder = reader.take(16)
    role = reader.number(1)
    expires_s = reader.number(4)
    secret = reader.take(SECRET_BYTES)
    seed = reader.take(SEED_BYTES)
    signature = reader.take(64)
    addresses = tuple(_read_address(reader) for _ in range(reader.number(1)))
    if role >= len(ROLE_CODES) or not 1 <= len(addresses) <= MAX_ADDRESSES or reader.data:
        raise BadInvite("This invite is invalid.", REMEDY)
    return Invite(mesh, founder, ROLE_CODES[role], expires_s, secret, seed, signature, addresses)


def _read_address(reader: "_Reader") -> str:
    kind = reader.number(1)
    if kind == IPV4:
        host = str(ipaddress.IPv4Address(reader.take(4)))
    elif kind == IPV6:
        host = str(ipaddress.IPv6Address(reader.take(16)))
    elif kind == HOST_NAME:
        host = reader.take(reader.number(1)).decode("ascii", errors="replace")
    else:
        raise BadInvite("This invite has an address of an unknown kind.", "Update meshpacs.")
    address = write_address(host, reader.number(2))
    try:
        parse_address(address)
    except LocalFault as fault:
        raise BadInvite("This invite is invalid: {cause}", REMEDY).format(
            cause=fault.what
        ) from fault
    return address


class _Reader(Mutable):
    """Reads an invite's bytes sequentially."""

    data: bytes
    """The remaining bytes."""

    def take(self, count: int) -> bytes:
        if len(self.data) < count:
            raise BadInvite("This invite is invalid: it ends too early.", REMEDY)
        part = self.data[:count]
        self.data = self.data[count:]
        return part

    def number(self, count: int) -> int:
        return int.from_bytes(self.take(count), "big")
