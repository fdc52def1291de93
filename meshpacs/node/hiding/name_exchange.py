"""Gives a member a patient's name only if it already has that patient (PROTOCOL 5.15). No I/O.

This is Diffie-Hellman private set intersection (Meadows 1986; Huberman, Franklin and Hogg 1999),
with the name as its payload. The sets consist of *tokens*: a birth date with two words of a name.
P maps a token to a point of Curve25519, and products are X25519.

    asker, with the scalar a                      non-partner, with a fresh scalar b
    1. `seek`: group, a·P(t) for its tokens  -->
                                             <--  2. `offer`: Q = b·P(s) for its tokens of the group
    3. `lock`: the name in a box, and its
       key masked with a·Q for each Q        -->  4. `unlock`: b·a·P(t) unmasks the key if t = s

Every hash includes the `pair`: the mesh, the asker and the non-partner. Otherwise a member could
return an asker's messages to it, or pass them to a third member, and get the name without a guess.

Whoever only reads the messages can test no guess. A member that takes part can test one patient for
each point that it sends, so the number of points is limited.

A request for emergency access is the payload of the same exchange (11.8).
"""

import hashlib
import hmac
import secrets
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from datetime import date
from itertools import product
from typing import NewType

from nacl import bindings
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import MeshId, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.dataset.ages import UNKNOWN_DATE
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.mesh.protocol.messages import DeclareEmergency, EmergencyBox, NameBox, SoughtPatient
from meshpacs.query.name_tokens import asked_tokens
from meshpacs.query.naming import birth_day, exact_values, is_whole
from meshpacs.query.query import NamedPatient, Query

GROUPS = 1024
"""The number of groups of birth dates. Each has about 45 dates since 1900, 2.8 years apart."""

LAST_BIRTH_DAY = date(2099, 12, 31).toordinal()
"""Birth dates in the future occur where a system has misread a two-digit year."""

PERIOD_S = 15 * 24 * 3600
"""Seconds for which an asker's message about one patient stays equal, so that it counts once."""

PATIENTS_AT_ONCE = 16

POINT_BYTES = KEY_BYTES = 32

SOUGHT_STEP = 8
OFFERED_STEP = 16
BOX_STEP = 256
"""Points and the contents of a box are padded to multiples of these, to hide their number."""

MAX_SOUGHT_POINTS = 144
"""A name has three groups of up to ten words: 45 pairs and the whole name for each, padded."""

MAX_OFFERED_POINTS = 1024

MAX_BOX_BYTES = 17 * BOX_STEP + SecretBox.NONCE_SIZE + SecretBox.MACBYTES
"""The longest name of a query in UTF-8, with its birth date."""

_LENGTH_BYTES = 4

Pair = NewType("Pair", bytes)


def pair_of(mesh: MeshId, *, asker: NodeId, non_partner: NodeId) -> Pair:
    """The parties of an exchange. The other one's id must be the one that the link has proved."""
    return Pair(mesh + asker + non_partner)


def group_of(patient: NamedPatient) -> int:
    return (birth_day(patient.birth_date) or 0) % GROUPS


def can_be_offered(patient: NamedPatient) -> bool:
    """Whether a patient's birth day is among the `days_of` her group."""
    return (birth_day(patient.birth_date) or 0) <= LAST_BIRTH_DAY


def days_of(group: int) -> range:
    """The birth days of a group for which a non-partner offers tokens."""
    first = UNKNOWN_DATE.toordinal() + 1
    return range(first + (group - first) % GROUPS, LAST_BIRTH_DAY + 1, GROUPS)


# ---------------------------------------------------------------- the asker


class Seeking(Frozen):
    """What the asker keeps from step 1 to step 3."""

    scalar: bytes
    sought: SoughtPatient
    """The message of step 1."""


def seek(secret: bytes, pair: Pair, patient: NamedPatient, now_s: int) -> Seeking:
    """Step 1. `secret` is known only to the asker's node."""
    return _seek(secret, pair, group_of(patient), asked_tokens(patient), now_s)


def _seek(secret: bytes, pair: Pair, group: int, tokens: list[bytes], now_s: int) -> Seeking:
    period = (now_s // PERIOD_S).to_bytes(8, "big")
    scalar = hmac.digest(secret, pair + period + b"\0".join(tokens), "sha256")
    # The padding follows from the scalar, or a repeated message would differ from the first.
    padding = (hmac.digest(scalar, bytes([n]), "sha256") for n in range(-len(tokens) % SOUGHT_STEP))
    points = sorted(_times(scalar, _point(pair, token)) for token in (*tokens, *padding))
    return Seeking(scalar, SoughtPatient(group, b"".join(points)))


def lock(pair: Pair, seeking: Seeking, offered: bytes, patient: NamedPatient) -> NameBox:
    """Step 3: put the patient into a box, and mask its key for each offered point.

    Raises:
        PeerFault: the points are too many, or one is invalid.
    """
    content = f"{patient.birth_date}\n{patient.name}".encode(errors="replace")
    return _lock(pair, seeking, offered, content + bytes(-len(content) % BOX_STEP))


def _lock(pair: Pair, seeking: Seeking, offered: bytes, content: bytes) -> NameBox:
    key = secrets.token_bytes(KEY_BYTES)
    masked_keys = [
        _masked(pair, key, _times(seeking.scalar, point))
        for point in _split(offered, OFFERED_STEP, MAX_OFFERED_POINTS)
    ]
    return NameBox(b"".join(masked_keys), bytes(SecretBox(key).encrypt(content)))


# ---------------------------------------------------------------- the non-partner


class Offer(Frozen):
    """What the non-partner keeps from step 2 to step 4."""

    points: bytes
    """The message of step 2."""
    tokens: Sequence[bytes]
    """The token of each of these points."""
    shared: Sequence[bytes]
    """Its scalar times each of the asker's points."""


def sought_points(sought: SoughtPatient) -> list[bytes]:
    """The points of step 1.

    Raises:
        PeerFault: there is no such group, or the points are too many.
    """
    if sought.group >= GROUPS:
        raise PeerFault("It has sought a patient in a group that does not exist.")
    return _split(sought.points, SOUGHT_STEP, MAX_SOUGHT_POINTS)


def offered_count(tokens: Collection[bytes]) -> int:
    """The number of points for these tokens. Even none are padded, to look like a few."""
    return max(OFFERED_STEP, len(tokens) + -len(tokens) % OFFERED_STEP)


def offer(pair: Pair, sought: SoughtPatient, tokens: Collection[bytes]) -> Offer:
    """Step 2, with at most `MAX_OFFERED_POINTS` tokens of the sought group.

    Raises:
        PeerFault: the asker's points are too many, or one is invalid.
    """
    scalar = secrets.token_bytes(KEY_BYTES)
    shared = [_times(scalar, point) for point in sought_points(sought)]
    padding = [secrets.token_bytes(KEY_BYTES) for _ in range(offered_count(tokens) - len(tokens))]
    # Sorted by point, so that the order says nothing about the tokens.
    blinded = sorted((_times(scalar, _point(pair, token)), token) for token in (*tokens, *padding))
    return Offer(
        points=b"".join(point for point, _ in blinded),
        tokens=[token for _, token in blinded],
        shared=shared,
    )


def unlock(pair: Pair, offered: Offer, box: NameBox) -> NamedPatient | None:
    """Step 4: the patient in the box, if one of the offered tokens is hers.

    Raises:
        PeerFault: the box is too large, or does not have a key for each offered point.
    """
    for token, content in _opened(pair, offered, box):
        birth_date, _, name = content.rstrip(b"\0").decode(errors="replace").partition("\n")
        patient = NamedPatient(name, birth_date)
        # Otherwise a member could test for one patient, and be audited for another.
        if is_whole(patient) and token in asked_tokens(patient):
            return patient
    return None


def _opened(pair: Pair, offered: Offer, box: NameBox) -> Iterator[tuple[bytes, bytes]]:
    """Each offered token that opens a box, with the content."""
    if len(box.keys) != len(offered.points) or len(box.box) > MAX_BOX_BYTES:
        raise PeerFault("The box with a name has the wrong size.")
    masked_keys = _split(box.keys, OFFERED_STEP, MAX_OFFERED_POINTS)
    of_tokens = zip(offered.tokens, masked_keys, strict=True)
    for (token, masked_key), shared in product(of_tokens, offered.shared):
        try:
            content = SecretBox(_masked(pair, masked_key, shared)).decrypt(box.box)
        except CryptoError:
            continue
        yield token, content


# ---------------------------------------------------------------- emergency access


def study_token(study_uid: str) -> bytes:
    """The token of a request by UID. Those of names begin with a digit."""
    return f"study {study_uid}".encode(errors="replace")


def _requested_tokens(request: Query) -> list[bytes]:
    """The tokens of the patient in a request's `named`, or else that of its study."""
    if request.named:
        return asked_tokens(request.named[0]) if is_whole(request.named[0]) else []
    uids = exact_values(request, STUDY_INSTANCE_UID)
    return [study_token(uids[0])] if len(uids) == 1 else []


def seek_emergency(secret: bytes, pair: Pair, request: Query, now_s: int) -> Seeking:
    """Step 1 for one of the `hidden_queries.emergency_requests`."""
    group = group_of(request.named[0]) if request.named else 0
    return _seek(secret, pair, group, _requested_tokens(request), now_s)


def lock_emergency(
    pair: Pair, seeking: Seeking, offered: bytes, declaration: DeclareEmergency
) -> EmergencyBox:
    """Step 3. The box has only a key, because the non-partner tries it many times.

    Raises:
        PeerFault: the points are too many, or one is invalid.
    """
    key = secrets.token_bytes(KEY_BYTES)
    encrypted = SecretBox(key).encrypt(padded(pack(declaration)))
    return EmergencyBox(_lock(pair, seeking, offered, key), bytes(encrypted))


def unlock_emergency(pair: Pair, offered: Offer, box: EmergencyBox) -> DeclareEmergency | None:
    """Step 4: the request in the box, if one of the offered tokens is its patient's or study's.

    An invalid request is no fault, since that would tell its sender that the box has opened.

    Raises:
        PeerFault: the box is too large, or does not have a key for each offered point.
    """
    for token, key in _opened(pair, offered, box.key):
        with suppress(CryptoError, PeerFault):
            content = unpadded(SecretBox(key).decrypt(box.declaration))
            declaration = unpack(DeclareEmergency, content)
            if token in _requested_tokens(declaration.query):
                return declaration
        break  # each try decrypts the whole request
    return None


# ---------------------------------------------------------------- the primitives


def padded(content: bytes, prefix: bytes = b"") -> bytes:
    """The prefix, the length of the content and the content, with zeros up to a `BOX_STEP`."""
    whole = prefix + len(content).to_bytes(_LENGTH_BYTES) + content
    return whole + bytes(-len(whole) % BOX_STEP)


def unpadded(data: bytes) -> bytes:
    """The content of what `padded` has returned, once the prefix is removed."""
    return data[_LENGTH_BYTES:][: int.from_bytes(data[:_LENGTH_BYTES])]


def _point(pair: Pair, token: bytes) -> bytes:
    """P(token), by Elligator 2. Nobody knows its discrete logarithm."""
    uniform = hashlib.sha256(b"meshpacs/name/1\0" + pair + token).digest()
    edwards = bindings.crypto_core_ed25519_from_uniform(uniform)
    return bindings.crypto_sign_ed25519_pk_to_curve25519(edwards)


def _times(scalar: bytes, point: bytes) -> bytes:
    try:
        return bindings.crypto_scalarmult(scalar, point)
    except CryptoError as error:  # libsodium refuses points of small order
        raise PeerFault("It has sent an invalid point.") from error


def _masked(pair: Pair, key: bytes, shared: bytes) -> bytes:
    """Mask a key with a shared point, or unmask it."""
    mask = hashlib.sha256(b"meshpacs/name-key/1\0" + pair + shared).digest()
    return (int.from_bytes(key) ^ int.from_bytes(mask)).to_bytes(KEY_BYTES)


def _split(data: bytes, step: int, limit: int) -> list[bytes]:
    """The points or keys in a message. There must be a multiple of `step`, and at most `limit`."""
    if len(data) % (step * POINT_BYTES) or not 0 < len(data) <= limit * POINT_BYTES:
        raise PeerFault("It has sent a wrong number of points.")
    return [data[at : at + POINT_BYTES] for at in range(0, len(data), POINT_BYTES)]
