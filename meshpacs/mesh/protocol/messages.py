"""All messages between members (PROTOCOL 3).

A message is sent as its type in one byte and an array of its fields in this order. Types below 128
need a reply: a node that does not know such a type replies `Unsupported`. Unknown types from 128 on
are ignored. New fields are added at the end with a default, and unknown ones at the end are
ignored. Signed structures are `bytes` fields and are forwarded byte for byte.

Nothing changes a message. Still, the four that a query needs for every link are not frozen, because
creating a frozen object takes twice as long.
"""

from dataclasses import dataclass, field
from enum import IntEnum
from typing import ClassVar

from meshpacs.common.addresses import IceServer
from meshpacs.common.ids import Digest, Micros, NodeId, QueryId
from meshpacs.common.limits import MAX_ROSTER_NEWS_BYTES
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult
from meshpacs.query.query import Query


class LinkPurpose(IntEnum):
    """The purpose of a link (PROTOCOL 2.3)."""

    CONTROL = 1
    """A link of the overlay: queries are forwarded over it."""
    BULK = 2
    """Transfers of studies, and nothing else."""
    DIRECT = 3
    """Control messages, such as Recall, between members that are not neighbours."""
    JOIN = 4
    """A node with an invite asks to be admitted, and nothing else."""
    DELIVERY = 5
    """One order to send studies to an AE that the other side shares (PROTOCOL 12)."""
    COPIES = 6
    """Offers, leases and transfers of copies, at a lower priority than users' traffic (10)."""
    RELAY = 7
    """Calls to members that nobody can dial, and the connections that answer them (14)."""
    VIEWER = 8
    """Messages between a browser and the clinic that shares a study with it (15)."""


@dataclass(frozen=True, slots=True)
class Hello:
    """The first encrypted frame in each direction."""

    TYPE: ClassVar[int] = 1
    purpose: int
    boot: int
    version: str
    aes: bool = False
    """Whether AES-256-GCM is faster for the sender than ChaCha20-Poly1305 (PROTOCOL 2.3)."""
    roster: bytes = b""
    """Digest of the sender's `Heads`; empty from joiners and releases before 0.4.0 (PROTOCOL 1.7).
    """


@dataclass(slots=True)
class Ask:
    """One copy of a query (PROTOCOL 4)."""

    TYPE: ClassVar[int] = 2
    token: int
    """Identifies this copy on this link in Got, Part and Closed; chosen by the sender."""
    ttl: int
    """Hops that this copy can still go after the receiver; 0 for everyone."""
    hops: int
    """Links from the origin to the receiver, at least 1."""
    remaining_ms: int
    """Time until the origin stops waiting; it falls at every hop."""
    body: bytes
    """A packed `AskBody`, as its origin signed it."""
    signature: bytes
    again: bytes = b""
    """In the second flood of a pruned query: the origin's signature for it (PROTOCOL 5.9)."""

    @property
    def reach(self) -> int:
        """The copy's range. It is a duplicate unless this exceeds that of all earlier copies."""
        return self.ttl or int(bool(self.again))


@dataclass(frozen=True, slots=True)
class Recall:
    """Asks for the answer to a query directly; it is never evaluated twice (PROTOCOL 5.3)."""

    TYPE: ClassVar[int] = 3
    token: int
    remaining_ms: int
    body: bytes
    signature: bytes


@dataclass(frozen=True, slots=True)
class Ping:
    """Checks that the other side responds (PROTOCOL 2.5)."""

    TYPE: ClassVar[int] = 4
    nonce: int


@dataclass(slots=True)
class Got:
    """Acknowledges an Ask or Recall before it is answered (PROTOCOL 2.5)."""

    TYPE: ClassVar[int] = 128
    token: int
    prune: bool = False
    """The sender gets this origin's queries over another link (PROTOCOL 4.8)."""


@dataclass(slots=True)
class Closed:
    """The last message for a token; there is exactly one for each (PROTOCOL 4.4)."""

    TYPE: ClassVar[int] = 129
    token: int
    unreached: tuple[NodeId, ...] = ()
    """Members downstream of the sender that the query did not reach: a hint, not a proof."""
    receipts: tuple[bytes, ...] = ()
    """Sealed receipts of the sender and the members downstream of it (PROTOCOL 5.8)."""


@dataclass(frozen=True, slots=True)
class Receipts:
    """Sealed receipts that are too many or too old to wait for `Closed` (PROTOCOL 5.8)."""

    TYPE: ClassVar[int] = 138
    token: int
    receipts: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class AskTrace:
    """Asks on a bulk link how a query of the sender has arrived (PROTOCOL 4.9)."""

    TYPE: ClassVar[int] = 39
    query_id: QueryId


@dataclass(frozen=True, slots=True)
class Trace:
    """Answers `AskTrace`."""

    TYPE: ClassVar[int] = 171
    parents: tuple[NodeId, ...]
    """The senders of the accepted copies, in the order of arrival."""
    neighbours: tuple[NodeId, ...]


@dataclass(frozen=True, slots=True)
class Graft:
    """Asks a neighbour to send the queries of some origins again (PROTOCOL 4.8)."""

    TYPE: ClassVar[int] = 139
    origins: bytes
    """The first 4 bytes of each origin's id, concatenated."""


@dataclass(slots=True)
class Part:
    """A part of a holder's sealed answer, on the Ask's path back to the origin (PROTOCOL 5.1)."""

    TYPE: ClassVar[int] = 130
    token: int
    sealed: bytes


@dataclass(frozen=True, slots=True)
class Pong:
    """Answers a Ping, with the sender's wall clock."""

    TYPE: ClassVar[int] = 131
    nonce: int
    wall_us: Micros


@dataclass(frozen=True, slots=True)
class Unsupported:
    """Answers a message of an unknown type below 128."""

    TYPE: ClassVar[int] = 132
    type: int


@dataclass(frozen=True, slots=True)
class RunsTwice:
    """The receiver's home runs in another process, too (PROTOCOL 2.6)."""

    TYPE: ClassVar[int] = 137
    host: str
    """The IP address of the other process; empty if it is not known."""


@dataclass(frozen=True, slots=True)
class Cancel:
    """The origin does not need answers any more; follows the Ask's path (PROTOCOL 5.2)."""

    TYPE: ClassVar[int] = 133
    query_id: QueryId


# ---------------------------------------------------------------- roster (PROTOCOL 1.7)


@dataclass(frozen=True, slots=True)
class ChainHead:
    """The known part of one founder's chain: its number of entries, and the last one's digest."""

    founder: bytes
    length: int
    last: Digest


@dataclass(frozen=True, slots=True)
class Heads:
    """Summary of the known roster, sent first on every control link and after every change."""

    TYPE: ClassVar[int] = 5
    chains: tuple[ChainHead, ...]
    admissions: Digest
    """SHA-256 of the sorted digests of all known admissions."""
    records: Digest
    """SHA-256 of the sorted (node, number) of all known node records."""


@dataclass(frozen=True, slots=True)
class Digests:
    """Lists the known admissions and node records after a `Heads` that differed."""

    TYPE: ClassVar[int] = 6
    admissions: tuple[Digest, ...]
    records: tuple[tuple[NodeId, int], ...]
    part: int = 0
    parts: int = 1
    """Large rosters are compared in parts. This message has the names whose first byte, times
    `parts` and divided by 256, is `part`."""


@dataclass(frozen=True, slots=True)
class RosterNews:
    """Signed entries, admissions and node records that the receiver lacks."""

    TYPE: ClassVar[int] = 134
    entries: tuple[bytes, ...]
    admissions: tuple[bytes, ...]
    records: tuple[bytes, ...]
    last: bool = True
    """Whether this ends the answer to a `Heads` or `Digests`; then it may be empty."""


@dataclass(frozen=True, slots=True)
class RosterItems:
    """Packed items of the roster, in an order in which they can be merged."""

    entries: tuple[bytes, ...] = ()
    admissions: tuple[bytes, ...] = ()
    records: tuple[bytes, ...] = ()
    refused: tuple[str, ...] = ()
    """Why other items were not merged, one sentence for each."""

    def __bool__(self) -> bool:
        return bool(self.entries or self.admissions or self.records)

    def messages(self, most_bytes: int = MAX_ROSTER_NEWS_BYTES) -> tuple[RosterNews, ...]:
        """Return the items in messages of about `most_bytes` each; at least one, perhaps empty."""
        batches: list[tuple[list[bytes], list[bytes], list[bytes]]] = [([], [], [])]
        free = most_bytes
        for kind, items in enumerate((self.entries, self.admissions, self.records)):
            for item in items:
                if len(item) > free and any(batches[-1]):
                    batches.append(([], [], []))
                    free = most_bytes
                batches[-1][kind].append(item)
                free -= len(item)
        return tuple(
            RosterNews(
                tuple(entries), tuple(admissions), tuple(records), last=number == len(batches)
            )
            for number, (entries, admissions, records) in enumerate(batches, start=1)
        )


# ---------------------------------------------------------------- join links (PROTOCOL 1.5)


@dataclass(frozen=True, slots=True)
class Knock:
    """A node asks to be admitted, with the grant of its invite."""

    TYPE: ClassVar[int] = 7
    grant: bytes
    statement: bytes
    """The new node's key statement."""
    redemption: bytes
    """The invite key's signature over the statement (context "meshpacs/redeem/1")."""
    record: bytes = b""
    """The new node's first node record, so that its name is known from the start."""


@dataclass(frozen=True, slots=True)
class Welcome:
    """Tells a joiner that it is admitted."""

    TYPE: ClassVar[int] = 135
    mesh_secret: bytes = field(repr=False)
    admission: bytes


@dataclass(frozen=True, slots=True)
class Sorry:
    """Tells a joiner that it is not admitted; only a node that has an invite learns why."""

    TYPE: ClassVar[int] = 136
    reason: str


# ---------------------------------------------------------------- bulk links (PROTOCOL 9)


@dataclass(frozen=True, slots=True)
class Prefetch:
    """Begins a bulk link over which priors are fetched before anybody opens them (9.7)."""

    TYPE: ClassVar[int] = 190


@dataclass(frozen=True, slots=True)
class WantManifests:
    """Asks for all known manifests of these studies; the holder updates its own first."""

    TYPE: ClassVar[int] = 16
    request: int
    studies: tuple[str, ...]
    user: str = ""
    """The user who will read the images, if the studies are fetched."""


@dataclass(frozen=True, slots=True)
class Manifests:
    """Signed manifests of one study. The studies are answered in the order of the request."""

    TYPE: ClassVar[int] = 144
    request: int
    study: str
    signed: tuple[bytes, ...]
    more: bool
    """Whether further messages for this study follow."""
    unfinished: bool = False
    """Whether the last of `signed` continues with the first of the next message."""
    held: bytes = b""
    """In the last message: which entries the sender has. One bit for each distinct entry of these
    manifests, sorted, lowest bit first. If empty, it has all."""


@dataclass(frozen=True, slots=True)
class WantLeaves:
    """Asks for the leaf digests of these contents, which have more than one leaf."""

    TYPE: ClassVar[int] = 17
    request: int
    roots: tuple[Digest, ...]


@dataclass(frozen=True, slots=True)
class Leaves:
    """The leaf digests of one content, 32 bytes each; empty if the sender does not have it."""

    TYPE: ClassVar[int] = 145
    request: int
    root: Digest
    leaves: bytes


@dataclass(frozen=True, slots=True)
class WantChunks:
    """Asks for leaves, in this order."""

    TYPE: ClassVar[int] = 18
    request: int
    ranges: tuple[tuple[Digest, int, int], ...]
    """Root, first leaf and number of leaves."""
    codecs: tuple[int, ...] = ()
    """The codecs with which the leaves may be compressed (9.8)."""
    link_bytes_s: int = 0
    """How fast the sender has received from this member; 0 if it does not know."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """The data of one leaf, at most 1 MiB."""

    TYPE: ClassVar[int] = 146
    request: int
    root: Digest
    index: int
    data: bytes | bytearray | memoryview
    """A view of the buffer into which the chunk was read or received, to avoid a copy."""


@dataclass(frozen=True, slots=True)
class CompressedChunk:
    """A compressed `Chunk`. It has no size field, because the manifest has the size (9.8)."""

    TYPE: ClassVar[int] = 174
    request: int
    root: Digest
    index: int
    codec: int
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class Missing:
    """The holder does not have this content any more."""

    TYPE: ClassVar[int] = 147
    request: int
    root: Digest
    unreadable: bool = False
    """The holder has the content, but cannot read it now: its S3 store fails."""


@dataclass(frozen=True, slots=True)
class WantRows:
    """Asks for a page of a list that is too long for an answer (5.7)."""

    TYPE: ClassVar[int] = 29
    request: int
    query: Query
    after: tuple[str, int]
    """The `end` of the page before; for the first page "" and 0."""


@dataclass(frozen=True, slots=True)
class FoundRows:
    """Rows of this page, in the order of their unique keys."""

    TYPE: ClassVar[int] = 159
    request: int
    rows: bytes
    """A packed `Rows`."""
    more: bool
    """Whether further messages for this page follow."""
    end: tuple[str, int] = ("", 0)
    """In the last message: unique key and number of the last row; "" and 0 if there are no more."""
    truncated: bool = False
    """In the last message: whether rows of this page were left out."""


@dataclass(frozen=True, slots=True)
class WantMetadata:
    """Asks for the metadata of a series, without pixel data (9.5)."""

    TYPE: ClassVar[int] = 32
    request: int
    study: str
    series: str
    user: str = ""
    """The user who will read the metadata."""


@dataclass(frozen=True, slots=True)
class FoundMetadata:
    """A piece of the metadata of this series."""

    TYPE: ClassVar[int] = 164
    request: int
    data: bytes = field(repr=False)
    """The metadata, compressed as `archive/metadata.py` stores it."""
    more: bool
    """Whether further pieces follow."""


@dataclass(frozen=True, slots=True)
class WantAccesses:
    """Asks who has opened studies at the receiver (9.6)."""

    TYPE: ClassVar[int] = 33
    request: int
    studies: tuple[str, ...]
    patient: str = ""
    """Patient ID and issuer of the studies' patient, such as `4711^^^CLINIC-NORTH`, if known."""
    user: str = ""
    """The user who asks."""


@dataclass(frozen=True, slots=True)
class FoundAccesses:
    """Entries of the receiver's audit log, if it shares them with the sender."""

    TYPE: ClassVar[int] = 165
    request: int
    shared: bool
    entries: bytes = field(default=b"", repr=False)
    """A JSON list, in the order of time."""
    truncated: bool = False
    """Whether older entries were left out."""


@dataclass(frozen=True, slots=True)
class DeclareEmergency:
    """Asks to open the studies of a restricted patient (11.8)."""

    TYPE: ClassVar[int] = 34
    query: Query
    """Finds the patient's studies."""
    reason: str = field(repr=False)
    user: str
    """The user who has stated the reason."""


@dataclass(frozen=True, slots=True)
class EmergencyAccess:
    """The restricted studies that the sender of `DeclareEmergency` may access for a day."""

    TYPE: ClassVar[int] = 166
    studies: tuple[str, ...]
    unclear: bool = False
    """Whether nothing was opened because too many patients match."""


@dataclass(frozen=True, slots=True)
class ConfirmHeld:
    """Asks the owner of a restricted study which of these contents it has (11.8)."""

    TYPE: ClassVar[int] = 36
    study_uid: str
    roots: tuple[Digest, ...]


@dataclass(frozen=True, slots=True)
class Held:
    """The contents of `ConfirmHeld` that the owner has read and verified."""

    TYPE: ClassVar[int] = 168
    roots: tuple[Digest, ...]


@dataclass(frozen=True, slots=True)
class ReadHidden:
    """The owner of a restricted study asks for a part of a copy that is withheld (11.8)."""

    TYPE: ClassVar[int] = 37
    study: Digest
    """The study's digest as in notes: after a restore the owner may not know the UID."""
    root: bytes = b""
    """The content whose file is wanted. Empty: the manifests."""
    offset: int = 0


@dataclass(frozen=True, slots=True)
class HiddenPart:
    """The answer to `ReadHidden`. It is empty after the end, and if nothing is hidden."""

    TYPE: ClassVar[int] = 169
    study_uid: str
    data: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class AskUnreleased:
    """Asks a member that is to leave how many migrated studies it has not released (9.9)."""

    TYPE: ClassVar[int] = 44


@dataclass(frozen=True, slots=True)
class Unreleased:
    """The number of unreleased studies. Their UIDs stay inside the sender's clinic."""

    TYPE: ClassVar[int] = 176
    studies: int


# ---------------------------------------------------------------- delivery links (PROTOCOL 12)


@dataclass(frozen=True, slots=True)
class Deliver:
    """Orders to send instances to an AE; the first message on the link."""

    TYPE: ClassVar[int] = 19
    order: DeliveryOrder


@dataclass(frozen=True, slots=True)
class Delivering:
    """Progress of a `Deliver`. It is repeated unchanged to show that the sender is alive."""

    TYPE: ClassVar[int] = 148
    total: int
    """Number of instances to send: 0 until it is known, then fixed."""
    completed: int
    warning: int
    failed: tuple[str, ...] = ()
    """SOP Instance UIDs that failed since the last of these messages."""


@dataclass(frozen=True, slots=True)
class Delivered:
    """The result of a `Deliver`."""

    TYPE: ClassVar[int] = 149
    ending: DeliveryResult


@dataclass(frozen=True, slots=True)
class StopDelivering:
    """Ends the order after the current instance; `Delivered` follows."""

    TYPE: ClassVar[int] = 150


# ---------------------------------------------------------------- copies links (PROTOCOL 10)


@dataclass(frozen=True, slots=True)
class LeasedStudy:
    """One version of a study, as it is replicated and leased."""

    study_uid: str
    origin: NodeId
    """The study's owner."""
    root: Digest
    """`study_root` of its instances."""
    instances: int
    bytes: int


@dataclass(frozen=True, slots=True)
class AskSpace:
    """Asks how much space there is for copies; sent every hour, also to see who is online."""

    TYPE: ClassVar[int] = 20


@dataclass(frozen=True, slots=True)
class Space:
    """The disk space that the sender offers for other members' studies."""

    TYPE: ClassVar[int] = 151
    offered_bytes: int
    used_bytes: int
    failing: bool = False
    """Whether the sender offers no space because its archive's disk is missing."""


class OfferAnswer(IntEnum):
    """A member's answer to an offered study."""

    ACCEPTED = 0
    """The study is being copied, or queued for copying."""
    HELD = 1
    """The copy is complete and has a lease."""
    NO_SPACE = 2
    REFUSED = 3
    """The member takes no copies, or none from the sender."""


@dataclass(frozen=True, slots=True)
class OfferCopies:
    """Offers studies to be copied. The same offer can be repeated."""

    TYPE: ClassVar[int] = 21
    studies: tuple[tuple[LeasedStudy, tuple[NodeId, ...]], ...]
    """Each study with the members that hold it."""


@dataclass(frozen=True, slots=True)
class OfferAnswers:
    """An answer to each offered study."""

    TYPE: ClassVar[int] = 152
    answers: tuple[OfferAnswer, ...]


@dataclass(frozen=True, slots=True)
class RenewPromises:
    """Renews the leases of all copies that the receiver coordinates, even if there are none."""

    TYPE: ClassVar[int] = 22
    until_s: int
    digests: tuple[bytes, ...]
    """One for each group of studies (10.3)."""


@dataclass(frozen=True, slots=True)
class DifferingGroups:
    """The groups whose leases are recorded differently."""

    TYPE: ClassVar[int] = 153
    groups: tuple[int, ...]
    surplus: tuple[str, ...] = ()
    """Studies whose leases need no renewal any more, because their demand has fallen."""


@dataclass(frozen=True, slots=True)
class Promises:
    """Leases of the sender's copies of these studies."""

    TYPE: ClassVar[int] = 23
    until_s: int
    studies: tuple[tuple[LeasedStudy, tuple[NodeId, ...]], ...]
    """Each study with the members that hold it."""
    group: int = 0
    groups: int = 0
    """If not 0, these are all leases in that group."""


@dataclass(frozen=True, slots=True)
class Noted:
    """Acknowledges that the previous message has been stored durably."""

    TYPE: ClassVar[int] = 154
    holders: tuple[tuple[NodeId, ...], ...] = ()
    """After `Promises`: who holds each study. Empty if the sender has no record of it."""


@dataclass(frozen=True, slots=True)
class ReleaseCopies:
    """Asks which of these copies may be removed."""

    TYPE: ClassVar[int] = 24
    studies: tuple[LeasedStudy, ...]
    cached: bool = False
    """The copies are cached: they have no leases, and nothing that these versions lack."""


@dataclass(frozen=True, slots=True)
class Released:
    """The copies that may be removed."""

    TYPE: ClassVar[int] = 155
    studies: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ProveCopies:
    """Asks for keyed hashes of parts of contents, to see that they are still there (10.5)."""

    TYPE: ClassVar[int] = 25
    key: bytes
    parts: tuple[tuple[Digest, int], ...]
    """Root of a content, and the number of the leaf."""


@dataclass(frozen=True, slots=True)
class Proofs:
    """`HMAC(key, leaf)` for each part; empty if it cannot be read."""

    TYPE: ClassVar[int] = 156
    proofs: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ReportRetrievals:
    """Uses of studies: at the sender, or by clinics that do not report their own."""

    TYPE: ClassVar[int] = 26
    retrievals: tuple[tuple[str, NodeId, int], ...]
    """Study Instance UID, clinic, and the day since 1970."""
    cached: tuple[tuple[str, int], ...] = ()
    """How many instances the sender has of the studies that it has used."""


class CopyReason(IntEnum):
    """Why a study has its number of copies."""

    LEAST = 0
    """The study's demand is too low for more than `least` copies."""
    DEMAND = 1
    MOST = 2
    """The study's demand would give more than `most` copies."""
    COPYING = 3
    """Further copies are being made."""
    NO_PLACE = 4
    """The study lacks copies, and no allowed member that is online can take one."""
    SURPLUS = 5
    """The study has more copies than it needs."""


@dataclass(frozen=True, slots=True)
class PopularStudy:
    """The demand for a study and its copies, as its coordinator knows them."""

    study_uid: str
    demand: int
    """The demand, in hundredths."""
    clinics: int
    days_ago: int
    """Days since the study's last use."""
    wanted: int
    copies: int
    """The copies that count: the owner's, and leased ones."""
    cached: int
    reason: CopyReason


@dataclass(frozen=True, slots=True)
class AskPopular:
    """Asks on a bulk link for the most used studies that the receiver coordinates (10.10)."""

    TYPE: ClassVar[int] = 38
    study_uid: str = ""
    """If not empty, asks only for this study."""


@dataclass(frozen=True, slots=True)
class Popular:
    """The most used studies, by descending demand."""

    TYPE: ClassVar[int] = 170
    studies: tuple[PopularStudy, ...]


# ---------------------------------------------------------------- notes about studies (PROTOCOL 11)


@dataclass(frozen=True, slots=True)
class CompareNotes:
    """Compares the notes about studies that both sides have."""

    TYPE: ClassVar[int] = 27
    digests: tuple[bytes, ...]
    """One digest for each group of notes; their number is a power of 2."""


@dataclass(frozen=True, slots=True)
class NoteNames:
    """The notes in groups that differ."""

    TYPE: ClassVar[int] = 157
    groups: tuple[tuple[int, bytes], ...]
    """Number of the group, and the joined names of its notes."""


@dataclass(frozen=True, slots=True)
class ExchangeNotes:
    """Notes that the receiver lacks, and the names of those that the sender lacks."""

    TYPE: ClassVar[int] = 28
    notes: tuple[bytes, ...]
    wanted: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class MissingNotes:
    """The notes that `ExchangeNotes` has asked for."""

    TYPE: ClassVar[int] = 158
    notes: tuple[bytes, ...]


# ---------------------------------------------------------------- relays (PROTOCOL 14)


@dataclass(frozen=True, slots=True)
class AwaitCalls:
    """Asks a relay to pass calls on over this link, and to try the sender's own addresses."""

    TYPE: ClassVar[int] = 30


@dataclass(frozen=True, slots=True)
class Reachability:
    """Answers `AwaitCalls`: how the relay sees the sender."""

    TYPE: ClassVar[int] = 160
    reached: str
    """Where the relay could dial the sender: at an address of its node record, or at the host from
    which the link came, with the port of such an address. Empty: nowhere."""


@dataclass(frozen=True, slots=True)
class Call:
    """Asks a relay to call a member that cannot be dialled, so that it connects."""

    TYPE: ClassVar[int] = 31
    target: NodeId
    token: bytes
    """Chosen by the caller. The target sends it back in `AcceptCall`."""


class CallResult(IntEnum):
    """The outcome of a call."""

    CONNECTED = 0
    """Everything after this message is passed on unchanged, in both directions."""
    ABSENT = 1
    """The member does not wait for calls at this relay."""
    BUSY = 2
    """The relay has reached a limit."""
    UNANSWERED = 3


@dataclass(frozen=True, slots=True)
class CallAnswer:
    """Answers a `Call`. It is omitted if the target has dialled the caller itself."""

    TYPE: ClassVar[int] = 161
    result: int


@dataclass(frozen=True, slots=True)
class Called:
    """Tells a member that waits for calls who wants to reach it."""

    TYPE: ClassVar[int] = 162
    caller: NodeId
    token: bytes


@dataclass(frozen=True, slots=True)
class AcceptCall:
    """The first message to the caller or the relay. Everything after it belongs to the caller."""

    TYPE: ClassVar[int] = 163
    token: bytes


# ---------------------------------------------------------------- browsers (PROTOCOL 15)


@dataclass(frozen=True, slots=True)
class ConnectViewer:
    """The first message of a meeting place: a browser wants to open a link of the receiver."""

    TYPE: ClassVar[int] = 35
    address: str
    """The browser's network address."""
    ice: tuple[IceServer, ...] = ()


@dataclass(frozen=True, slots=True)
class ViewerData:
    """A message from the browser or to it, encrypted for the other side."""

    TYPE: ClassVar[int] = 167
    data: bytes


# ---------------------------------------------------------------- collections (PROTOCOL 16)


@dataclass(frozen=True, slots=True)
class WantCount:
    """Asks how many patients match; the only request on its link."""

    TYPE: ClassVar[int] = 40
    text: str


@dataclass(frozen=True, slots=True)
class Count:
    """A number with noise, rounded to 10. 0: fewer than 10."""

    TYPE: ClassVar[int] = 172
    patients: int = 0
    left: int = 0
    """The number of counts that the asker has left in this month."""
    is_partial: bool = False
    """The text index is still being filled."""
    refusal: str = ""


@dataclass(frozen=True, slots=True)
class OpenCollection:
    """The first message of a link that serves one collection, and nothing else."""

    TYPE: ClassVar[int] = 41
    definition: bytes
    applied: bytes = b""
    """The digest of the receiver's release whose withdrawals the sender has carried out."""
    news: bool = False
    """The sender has a new release or decision, for which the receiver should ask."""
    ended: bool = False
    newest: bytes = b""
    """After `BEHIND`: the receiver's own release, which it has lost."""
    accepted: bool = False
    """The sender has accepted the community, and not declined it since."""


class CollectionStatus(IntEnum):
    """A member's status in a collection."""

    OPEN = 0
    WAITING = 1
    DECLINED = 2
    REFUSED = 3
    """The definition is not accepted, whatever an administrator would say."""
    ENDED = 4
    BEHIND = 5
    """The member does not know the applied release: it has been restored from a backup."""


@dataclass(frozen=True, slots=True)
class CollectionState:
    """Answers `OpenCollection`."""

    TYPE: ClassVar[int] = 173
    status: CollectionStatus
    reason: str = ""
    release: bytes = b""
    """The current release, for a reader that has not applied it."""
    key: bytes = field(default=b"", repr=False)
    """The project's key, for another source of the project."""


@dataclass(frozen=True, slots=True)
class FindCases:
    """Asks a clinic for its cases, on a link on which a community is open."""

    TYPE: ClassVar[int] = 43
    text: str = ""
    like: bytes = b""
    """The descriptor of an image; cases are ranked by their similarity to it."""
    after: tuple[int, str] | None = None
    """Rank and study UID of the last case that the asker has."""
    study_uid: str = ""
    """If not empty, asks only for this case, with its full key image."""
    user: str = ""


@dataclass(frozen=True, slots=True)
class CaseRow:
    """A teaching case."""

    study_uid: str
    rank: int
    """1 plus the similarity, in thousandths; or else the Unix time of its publication."""
    diagnosis: str
    discussion: str
    modality: str
    age: str
    sex: str
    jpeg: bytes
    descriptor: bytes = b""
    """The key image's descriptor; only if this single case was asked for."""


@dataclass(frozen=True, slots=True)
class FoundCases:
    """Answers `FindCases`, the highest rank first."""

    TYPE: ClassVar[int] = 175
    cases: tuple[CaseRow, ...]
    more: bool = False
    not_compared: int = 0
    """Matches without a descriptor of the asker's kind."""


Message = (
    Hello | Ask | Recall | Ping | Got | Closed | Part | Pong | Unsupported | RunsTwice | Cancel
    | Receipts | Graft | Heads | Digests | RosterNews | Knock | Welcome | Sorry
    | WantManifests | Manifests | WantLeaves | Leaves | WantChunks | Chunk | Missing
    | CompressedChunk
    | WantRows | FoundRows | WantMetadata | FoundMetadata | WantAccesses | FoundAccesses
    | DeclareEmergency | EmergencyAccess | ConfirmHeld | Held | ReadHidden | HiddenPart
    | Deliver | Delivering | Delivered | StopDelivering | Prefetch
    | AskSpace | Space | OfferCopies | OfferAnswers | RenewPromises | DifferingGroups | Promises
    | Noted | ReleaseCopies | Released | ProveCopies | Proofs | ReportRetrievals
    | AskPopular | Popular | AskTrace | Trace | AskUnreleased | Unreleased
    | CompareNotes | NoteNames | ExchangeNotes | MissingNotes
    | ConnectViewer | ViewerData | WantCount | Count | OpenCollection | CollectionState
    | FindCases | FoundCases
    | AwaitCalls | Reachability | Call | CallAnswer | Called | AcceptCall
)  # fmt: skip

FIRST_IGNORABLE_TYPE = 128
"""Receivers ignore unknown types from this number on."""
