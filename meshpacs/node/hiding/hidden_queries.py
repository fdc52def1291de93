"""Takes all that identifies a patient out of a query, and puts it into an envelope (5.15). No I/O.

Non-partners answer the *outer* query, which finds more than the true one. The asker then matches
the secret keys on their rows. Partners find the true query in the envelope.
"""

import secrets
from collections.abc import Iterable, Sequence
from contextlib import suppress

from nacl import bindings
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, tag_of
from meshpacs.mesh.protocol.codec import pack, unpack
from meshpacs.node.hiding.name_exchange import can_be_offered, padded, unpadded
from meshpacs.query.matching import Matcher, Predicate, search_level, universal
from meshpacs.query.naming import BIRTH_DATE, exact_values, named_in
from meshpacs.query.query import NamedPatient, Query

_OPEN_KEYWORDS = (
    "StudyInstanceUID SeriesInstanceUID SOPInstanceUID SOPClassUID StudyDate StudyTime Modality"
    " ModalitiesInStudy SeriesNumber InstanceNumber"
)
_CHARACTER_SET = 0x0008_0005
_TIMEZONE_OFFSET = 0x0008_0201

OPEN_KEYS = frozenset({*map(tag_of, _OPEN_KEYWORDS.split()), _CHARACTER_SET, _TIMEZONE_OFFSET})
"""The keys whose values every member may read."""

_DESCRIBING_KEYWORDS = "StudyDescription SeriesDescription BodyPartExamined ReferringPhysicianName"

DESCRIBING_KEYS = frozenset(map(tag_of, _DESCRIBING_KEYWORDS.split()))
"""The keys that are secret only beside a patient, about whom they would tell something."""

SECRET_COLUMNS = ("patient", "accession")
"""The orders in which a position has a patient's name or an accession number."""

DESCRIBING_COLUMNS = ("description", "referrer")
"""The orders in which a position has the value of one of the `DESCRIBING_KEYS`."""

NOBODY = ("00010102",)
"""A birth date that nobody has, as the placeholder that a non-partner replaces."""


def has_secrets(query: Query) -> bool:
    """Whether any part of a query must be kept from non-partners."""
    return _is_about_patients(query) or _has_secret_position(query)


def _is_about_patients(query: Query) -> bool:
    tags = {tag for tag, value in query.keys if not universal(value)}
    has_secret_key = bool(tags - OPEN_KEYS - DESCRIBING_KEYS)
    return has_secret_key or query.text is not None or bool(query.named)


def _has_secret_position(query: Query) -> bool:
    order = query.order
    if order is None or order.after is None:
        return False
    if order.column in DESCRIBING_COLUMNS:
        return _is_about_patients(query)
    return order.column in SECRET_COLUMNS


def secret_part(query: Query) -> Query:
    """A query with only the keys that non-partners do not get."""
    keys = (key for key in query.keys if key[0] not in OPEN_KEYS and not universal(key[1]))
    return Query(query.level, tuple(keys) if _is_about_patients(query) else (), rules=query.rules)


def selects_by_secret(query: Query) -> bool:
    """Whether a query finds its studies by secret values, and not by their UIDs."""
    has_secret = bool(secret_part(query).keys) or query.text is not None
    return has_secret and not exact_values(query, STUDY_INSTANCE_UID)


def outer_query(query: Query) -> Query:
    """The query that all members may read. Secret keys stay as empty ones, which return values."""
    keys = dict(query.keys) | {tag: () for tag, _ in secret_part(query).keys}
    if selects_by_secret(query):
        keys[BIRTH_DATE] = NOBODY
    order = query.order
    if order is not None and _has_secret_position(query):
        order = replace(order, after=None)
    return replace(query, keys=tuple(sorted(keys.items())), named=None, text=None, order=order)


def can_match_rows(query: Query) -> bool:
    """Whether rows have the values of all secret keys. They lack those below the query's level."""
    return search_level(secret_part(query), query.rules) is query.level


def row_matcher(query: Query) -> Predicate:
    """Tell which of a non-partner's rows match the true query. None can match a text."""
    if query.text is not None or not can_match_rows(query):
        return lambda _record: False
    return Matcher(secret_part(query), query.rules).matches


def named_patients(query: Query) -> tuple[NamedPatient, ...]:
    """The patients whom non-partners are asked about. A text query names nobody to them."""
    return () if query.text is not None else tuple(dict.fromkeys(named_in(query)))


def emergency_requests(request: Query) -> list[Query]:
    """A request for emergency access as non-partners get it: for each named patient, or by UID.

    One by UID loses its other keys, because any member can claim to have that study.
    """
    if patients := list(filter(can_be_offered, named_patients(request))):
        return [replace(request, named=(patient,)) for patient in patients]
    uids = exact_values(request, STUDY_INSTANCE_UID)
    return [Query(request.level, ((STUDY_INSTANCE_UID, uids),))] if len(uids) == 1 else []


def envelope_content(origin: NodeId, query: Query) -> bytes:
    """The true query, padded. It has its origin, or a forwarder could send it as its own."""
    return padded(pack(query), prefix=origin)


def seal(content: bytes, public_keys: Iterable[bytes]) -> tuple[bytes, ...]:
    """An envelope: the encrypted content, and then its key in a sealed box for each partner."""
    key = secrets.token_bytes(SecretBox.KEY_SIZE)
    sealed_keys = (bindings.crypto_box_seal(key, public_key) for public_key in public_keys)
    return bytes(SecretBox(key).encrypt(content)), *sealed_keys


def open_envelope(
    envelope: Sequence[bytes], position: int, origin: NodeId, *, public: bytes, private: bytes
) -> Query | None:
    """The true query, for the partner at this position; None if it cannot be opened."""
    with suppress(CryptoError, IndexError, PeerFault):
        key = bindings.crypto_box_seal_open(envelope[1 + position], public, private)
        content = SecretBox(key).decrypt(envelope[0])
        if content.startswith(origin):
            return replace(unpack(Query, unpadded(content[len(origin) :])), hidden=None)
    return None
