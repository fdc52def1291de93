"""Node records: a node's signed addresses and capabilities (PROTOCOL 1.1).

Of several records of one node the one with the highest rank is valid.
"""

from meshpacs.common import limits
from meshpacs.common.addresses import is_address, is_ae_title
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest, MeshId, NodeId
from meshpacs.common.structs import Frozen, OmittedIfNone
from meshpacs.mesh.membership.founder_chains import readable
from meshpacs.mesh.membership.keys import (
    Identity,
    Keys,
    SignedBody,
    StatementChain,
    read_chain,
    verify,
)
from meshpacs.mesh.protocol.codec import pack, unpack

RECORD_CONTEXT = b"meshpacs/record/1"

HOURS_BYTES = 21
"""Size of a node's usual hours: one bit for each hour of the week."""

LARGEST_NUMBER = 2**48 - 1
"""Maximum record number: 48 bits, so that a rank fits into 63. Unix seconds need 31."""

LISTS_STEP = 2**32
"""The rise of the record number with each new version of the lists. No clock catches up with it."""

BrowsersAndBlocked = tuple[tuple[NodeId, ...], tuple[NodeId, ...]]


class BadRecord(PeerFault):
    """A node record that is invalid or not signed correctly."""


class NodeRecord(Frozen):
    """The signed part of a record."""

    node: NodeId
    number: int
    """The record's number, which rises with each new record.

    It is at least the Unix time in seconds, so that a node that has lost its files still publishes
    a higher one. See `next_number`.
    """
    chain: StatementChain
    name: str
    addresses: tuple[str, ...]
    """The node's addresses as `host:port`, best first."""
    version: str
    destinations: tuple[str, ...] = ()
    """AE titles to which the node sends for other members, sorted, without their addresses
    (PROTOCOL 12.1)."""
    hours: bytes = b""
    """When the node is usually online: 168 bits from Monday, 00:00 UTC, lowest last. Empty: it
    neither takes nor gives copies (PROTOCOL 10.1)."""
    away_until_s: int = 0
    """Unix time until which the node has announced that it is away."""
    relays: tuple[NodeId, ...] = ()
    """Relays through which the node can be called if it cannot be dialled, best first (14)."""
    relaying: bool = False
    """Whether the node is a relay for others."""
    issuer: str = ""
    """Issuer of Patient ID for instances that were received there without one (5.6)."""
    meeting_place: str = ""
    """The web address at which the node connects browsers with sharing clinics (15.2)."""
    copy_holders: tuple[NodeId, ...] = ()
    """The members that may keep copies of its studies, including itself; empty: all (10.8)."""
    browsers: tuple[NodeId, ...] = ()
    """The members that may browse its studies, including itself; empty: all (5.12)."""
    blocked: tuple[NodeId, ...] = ()
    """The members that get none of this node's studies."""
    holder_sets: OmittedIfNone[bytes] = None
    """The node's packed `HolderSets` (10.13). One that cannot be read leaves the record valid."""
    lists_version: OmittedIfNone[int] = None
    """The number of the newest `list` note that `copy_holders`, `browsers` and `blocked` follow."""


def next_number(old: int, now_s: int, *, has_new_lists: bool) -> int:
    """The number of the record that replaces the one with the number `old`.

    Its upper bits count the versions of the lists. So the records of a node that was set back to a
    snapshot do not replace one with newer lists, even at members that know nothing of this rule.
    """
    versions = min(old // LISTS_STEP + has_new_lists, LARGEST_NUMBER // LISTS_STEP)
    return max(versions * LISTS_STEP + now_s, old + 1)


class KnownRecord(Frozen):
    """A verified record."""

    packed: bytes
    digest: Digest
    record: NodeRecord
    keys: Keys
    addresses: tuple[str, ...]
    """Those of the record's addresses that have the form `host:port`.

    Malformed addresses do not invalidate the record, because stored records may have them.
    """

    @property
    def rank(self) -> int:
        """The record's rank: the number of the newest key statement, then the record's number.

        So a record signed with a stolen old key never replaces one with newer keys.
        """
        return self.keys.number << 48 | self.record.number


def write_record(
    identity: Identity,
    mesh: MeshId,
    *,
    number: int,
    name: str,
    addresses: tuple[str, ...],
    version: str,
    destinations: tuple[str, ...] = (),
    hours: bytes = b"",
    away_until_s: int = 0,
) -> bytes:
    """Write and sign this node's record."""
    record = NodeRecord(
        node=identity.node,
        number=number,
        chain=identity.chain,
        name=name,
        addresses=addresses,
        version=version,
        destinations=destinations,
        hours=hours,
        away_until_s=away_until_s,
    )
    return sign_record(identity, mesh, record)


def sign_record(identity: Identity, mesh: MeshId, record: NodeRecord) -> bytes:
    """Sign this node's record."""
    body = pack(record)
    return pack(SignedBody(body, identity.sign(RECORD_CONTEXT, mesh, body)))


def read_record(packed: bytes, mesh: MeshId) -> KnownRecord:
    """Read and verify a record. The roster checks whether its node is a member.

    Raises:
        BadRecord: the signature or a field is invalid.
        BadKeys: a key statement is invalid.
        Malformed: the record cannot be decoded.
    """
    if len(packed) > limits.MAX_ROSTER_ITEM_BYTES:
        raise BadRecord(f"A node record has {len(packed)} bytes.")
    signed = unpack(SignedBody, packed)
    record = unpack(NodeRecord, signed.body)
    if record.number > LARGEST_NUMBER or len(record.addresses) > limits.MAX_ADDRESSES:
        raise BadRecord("A node record has too large a number or too many addresses.")
    if not (
        readable(record.name, limits.MAX_NAME_CHARACTERS)
        and (not record.version or readable(record.version, limits.MAX_VERSION_CHARACTERS))
        and all(readable(address, limits.MAX_ADDRESS_CHARACTERS) for address in record.addresses)
    ):
        raise BadRecord("A node record has a name, version or address that cannot be shown.")
    titles = record.destinations
    if len(titles) > limits.MAX_SHARED_DESTINATIONS or list(titles) != sorted(set(titles)):
        raise BadRecord("A node record has too many destinations, or they are not sorted.")
    if not all(is_ae_title(title) for title in titles):
        raise BadRecord("A node record has a destination that is not an AE title.")
    if record.issuer and not readable(record.issuer, limits.MAX_NAME_CHARACTERS):
        raise BadRecord("A node record has an Issuer of Patient ID that cannot be shown.")
    meeting_place = record.meeting_place
    if meeting_place and not readable(meeting_place, limits.MAX_WEB_ADDRESS_CHARACTERS):
        raise BadRecord("A node record has the address of a meeting place that cannot be shown.")
    if len(record.hours) not in {0, HOURS_BYTES}:
        raise BadRecord("A node record has usual hours that are not those of a week.")
    if len(record.relays) > limits.MAX_RELAYS:
        raise BadRecord("A node record has too many relays.")
    keys = read_chain(record.chain)
    if keys.node != record.node:
        raise BadRecord("A node record has the keys of another node.")
    if not verify(keys.signing, RECORD_CONTEXT, mesh, signed.body, signed.signature):
        raise BadRecord("A node record is not signed by its node.")
    addresses = tuple(filter(is_address, record.addresses))
    return KnownRecord(packed, signed.digest, record, keys, addresses)
