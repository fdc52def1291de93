"""A simulated host: its protocol engine, clock and disk, and the state that survives a crash.

`FakeCrypto` replaces cryptography. A signature is a keyed digest of signer, context and body, so
changed or forged data is refused as with real signatures. Signatures and sealed boxes have their
real sizes, so message sizes are right. It is fast and repeatable, and protects nothing.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from meshpacs.common.ids import MILLISECOND, MeshId, Micros, NodeId, QueryId
from meshpacs.common.members import Member
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import Message
from meshpacs.query.query import CompletenessReport, Query, Row, Scope
from meshpacs_sim.simulation.events import ScheduledEvent, SearchFinished
from meshpacs_sim.simulation.fake_archive import FakeArchive


def simulated_node_id(seed: int, index: int) -> NodeId:
    """The id of a simulated node: a digest, so that ids are not in the order of host numbers."""
    return NodeId(hashlib.sha256(b"meshpacs/sim/node/%d/%d" % (seed, index)).digest())


def simulated_mesh_id(seed: int) -> MeshId:
    """The id of a simulated mesh."""
    return MeshId(hashlib.sha256(b"meshpacs/sim/mesh/%d" % seed).digest())


@dataclass(slots=True)
class SimulatedQuery:
    """A query and its result, as its origin sees them."""

    origin: int
    query_id: QueryId
    query: Query
    scope: Scope
    asked_at: Micros
    deadline: Micros
    rows: dict[NodeId, tuple[Row, ...]] = field(default_factory=dict)
    report: CompletenessReport | None = None
    """The final report; None while the query runs."""
    finished_at: Micros = 0
    lost: bool = False
    """The origin crashed before the final report."""
    frozen: bool = False
    """The origin was frozen before the final report."""

    @property
    def took_us(self) -> Micros:
        """Time from the query to its final report."""
        return self.finished_at - self.asked_at


@dataclass(slots=True)
class SimulatedDisk:
    """How an archive answers searches."""

    delay_us: Micros = 2 * MILLISECOND
    """Duration of an indexed search. Not measured."""
    broken: bool = False
    """Searches fail."""
    stuck: bool = False
    """Searches do not end until the disk is repaired."""
    pending: list[SearchFinished] = field(default_factory=list)
    """Results that a stuck disk holds back."""


class MessageFilter(Protocol):
    """Changes the messages that a malicious member sends."""

    def incoming(self, src: int, message: Message) -> None:
        """Observe a message before the engine receives it."""
        ...

    def outgoing(self, dst: int, message: Message) -> Sequence[Message]:
        """The messages to send instead of this one."""
        ...


@dataclass(frozen=True, slots=True)
class Backup:
    """A copy of a node's durable protocol state."""

    stored_boot: int
    saved_boots: dict[NodeId, int]
    saved_roster: tuple[tuple[bytes, ...], ...]


@dataclass(slots=True)
class Host:
    """One host with one node."""

    index: int
    node: NodeId
    archive: FakeArchive
    engine: Engine | None = None
    """The node's protocol engine; None while the node is down."""
    powered_off: bool = False
    """Whether the whole host is off, not just the node, so that its kernel answers nobody."""
    frozen: bool = False
    """The node's process is stopped (SIGSTOP); the kernel still accepts data."""
    incarnation: int = 0
    """Number of starts of this node."""
    inbox: list[ScheduledEvent] = field(default_factory=list)
    """Events that arrived while the node was frozen, in order."""
    unread: dict[int, int] = field(default_factory=dict)
    """Messages in `inbox` by sender. Once a frozen reader's TCP window is full, the sender's outbox
    fills."""
    links: dict[int, int] = field(default_factory=dict)
    """The peers to which this host believes it has a control link, and the serial of each link."""
    dials: dict[int, int] = field(default_factory=dict)
    """Peers to which this host is opening a control link, and the attempt number of each."""
    direct_dials: dict[int, int] = field(default_factory=dict)
    """Attempts to open a direct link, and the peer of each."""
    disk: SimulatedDisk = field(default_factory=SimulatedDisk)
    wall_offset_us: Micros = 0
    """Wall clock minus true time."""
    clock_set_at: Micros = -1
    """When the wall clock was last set; negative if never."""
    stored_boot: int = 0
    """Boot number, durable."""
    saved_boots: dict[NodeId, int] = field(default_factory=dict)
    """Boot numbers of others, durable."""
    saved_roster: list[tuple[bytes, ...]] = field(default_factory=list)
    """Roster items, durable."""
    backup: Backup | None = None
    """The latest backup of the boot numbers and the roster."""
    seen_boots: dict[NodeId, int] = field(default_factory=dict)
    """Highest boot number of each node that connected, beginning with `saved_boots`."""
    message_filter: MessageFilter | None = None
    """The filter that changes this member's messages while it is malicious."""
    malicious: bool = False
    """The member is or was malicious, so no rule protects it."""
    dropped_parts: dict[tuple[int, int], None] = field(default_factory=dict)
    """(peer, token) of answers of which a full outbox has dropped a part."""
    timer_at: Micros | None = None
    """When the timer expires."""
    timer: int = 0
    """Number of the timer that was set last; earlier ones are ignored."""
    sequence: int = 0
    """Sequence number of this host's own events."""
    queries: dict[QueryId, SimulatedQuery] = field(default_factory=dict)

    @property
    def running(self) -> bool:
        """Whether the node is up and not frozen."""
        return self.engine is not None and not self.frozen

    def window_full(self, src: int, slots: int) -> bool:
        """Whether this frozen host's TCP window for a sender is full.

        If it is not, the message is counted as unread.
        """
        count = self.unread.get(src, 0)
        if count >= slots:
            return True
        self.unread[src] = count + 1
        return False


SIGNATURE_BYTES = 64
"""Ed25519 (RFC 8032)."""

EPHEMERAL_BYTES = 32
TAG_BYTES = 16
"""A sealed box is an ephemeral X25519 key, the cipher text and a Poly1305 tag (libsodium)."""


class FakeCrypto:
    """Fake cryptography of one node; implements `MessageCrypto`."""

    def __init__(self, node: NodeId, members: Mapping[NodeId, Member], seed: int) -> None:
        """`members` is shared, not copied: signatures of removed members become invalid."""
        self._node = node
        self._members = members
        self._seed = seed
        self._key_pairs = 0

    def sign(self, context: bytes, body: bytes) -> bytes:
        return _signature(self._node, context, body)

    def verify(self, signer: NodeId, context: bytes, body: bytes, signature: bytes) -> bool:
        return signer in self._members and signature == _signature(signer, context, body)

    def reply_keys(self) -> tuple[bytes, bytes]:
        """A new key pair (public, private), derived from a counter."""
        self._key_pairs += 1
        name = b"%d/%d/" % (self._seed, self._key_pairs) + self._node
        private = hashlib.sha256(b"private" + name).digest()
        return _public(private), private

    def seal(self, public: bytes, plain: bytes) -> bytes:
        """The plain text, with a prefix and a suffix of the sizes of an ephemeral key and a tag."""
        return public[::-1] + plain + _tag(public, plain)

    def unseal(self, public: bytes, private: bytes, sealed: bytes) -> bytes | None:
        """The plain text; None if the key is wrong or a byte was changed."""
        if len(sealed) < EPHEMERAL_BYTES + TAG_BYTES or _public(private) != public:
            return None
        head = sealed[:EPHEMERAL_BYTES]
        plain = sealed[EPHEMERAL_BYTES:-TAG_BYTES]
        if head != public[::-1] or sealed[-TAG_BYTES:] != _tag(public, plain):
            return None
        return plain


def _signature(signer: NodeId, context: bytes, body: bytes) -> bytes:
    digest = hashlib.blake2b(body, digest_size=SIGNATURE_BYTES, key=signer)
    digest.update(len(context).to_bytes(2, "big") + context)
    return digest.digest()


def _public(private: bytes) -> bytes:
    return hashlib.sha256(b"public" + private).digest()


def _tag(public: bytes, plain: bytes) -> bytes:
    return hashlib.blake2b(plain, digest_size=TAG_BYTES, key=public).digest()
