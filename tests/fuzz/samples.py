"""A small mesh with fixed keys, and a valid example of everything that its members send."""

import hashlib
import sqlite3
import struct
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from meshpacs.archive.archive import Archive
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.ice_server import IceServer
from meshpacs.common.ids import SECOND, Digest, MeshId, NodeId, QueryId
from meshpacs.common.instances import InstanceEntry, StudyState, content_root, leaf
from meshpacs.common.members import Role
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.encoding import LONG_VRS
from meshpacs.mesh.fetching.manifest import (
    MANIFEST_CONTEXT,
    SignedManifest,
    draft,
    read_body,
    read_signed,
    write_body,
    write_signed,
)
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.mesh.membership.authentication import (
    JOIN_CONTEXT,
    Authenticator,
    Claim,
    HandshakeCredentials,
    JoinClaim,
    Proof,
    RosterCrypto,
    join_tag,
)
from meshpacs.mesh.membership.founder_chains import (
    Add,
    Assign,
    Close,
    Founder,
    Remove,
    Revoke,
    found,
    read_entry,
    write_entry,
)
from meshpacs.mesh.membership.grants import admit, read_admission
from meshpacs.mesh.membership.invite import Invite, make_invite, read_invite, write_invite
from meshpacs.mesh.membership.keys import FounderKey, Identity, SignedBody, read_chain, sign
from meshpacs.mesh.membership.node_record import HOURS_BYTES, read_record, write_record
from meshpacs.mesh.membership.roster import Roster
from meshpacs.mesh.protocol.answers import Answer, AskBody, Done, Piece, Rows
from meshpacs.mesh.protocol.answers import read as read_piece
from meshpacs.mesh.protocol.codec import encode, pack, unpack
from meshpacs.mesh.protocol.messages import (
    AcceptCall,
    Ask,
    AskCondition,
    AskConsents,
    AskDialBack,
    AskEcho,
    AskedStudy,
    AskHealth,
    AskOffered,
    AskPopular,
    AskSpace,
    AskTrace,
    AskUnreleased,
    AwaitCalls,
    Busy,
    Call,
    CallAnswer,
    Called,
    CallResult,
    Cancel,
    CaseRow,
    Chunk,
    ClinicHealth,
    Closed,
    CollectionState,
    CollectionStatus,
    CompareNotes,
    CompressedChunk,
    Confirmation,
    Confirmations,
    ConfirmCopies,
    ConfirmHeld,
    ConnectViewer,
    ConsentStates,
    CopyReason,
    Count,
    DeclareEmergency,
    Deliver,
    Delivered,
    Delivering,
    DialledBack,
    DifferingGroups,
    Digests,
    Echo,
    EmergencyAccess,
    EmergencyBox,
    ExchangeNotes,
    FindCases,
    FoundAccesses,
    FoundCases,
    FoundMetadata,
    FoundRows,
    Goodbye,
    Got,
    Graft,
    HealthNoted,
    HealthReport,
    Held,
    Hello,
    HiddenPart,
    Hint,
    Hints,
    Knock,
    LeasedStudy,
    Leaves,
    LinkPurpose,
    Manifests,
    Message,
    Missing,
    MissingNotes,
    NameBox,
    NameBoxes,
    Noted,
    NoteNames,
    OfferAnswer,
    OfferAnswers,
    OfferCopies,
    Offered,
    OfferedPoints,
    OpenCollection,
    OwnCondition,
    Part,
    Ping,
    Pong,
    Popular,
    PopularStudy,
    Prefetch,
    ProblemCode,
    Promises,
    Proofs,
    ProveCopies,
    Question,
    QuestionAnswer,
    QuestionNoted,
    QuestionRefusal,
    QuestionState,
    Reachability,
    ReadHidden,
    Recall,
    Receipts,
    ReleaseCopies,
    Released,
    RenewPromises,
    ReportAnswer,
    ReportRetrievals,
    RosterItems,
    RosterNews,
    RunsTwice,
    SeekEmergency,
    SeekPatients,
    SendQuestion,
    Sorry,
    SoughtPatient,
    Space,
    StopDelivering,
    StudyKeys,
    SubmitReport,
    Trace,
    Unreleased,
    Unsupported,
    UpdateQuestion,
    ViewerData,
    WantAccesses,
    WantChunks,
    WantCount,
    WantKeys,
    WantLeaves,
    WantManifests,
    WantMetadata,
    WantRows,
    Welcome,
)
from meshpacs.mesh.signed_notes.note_sync import answer
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import (
    Act,
    SignedNote,
    StudyNote,
    read_note,
    write_note,
)
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult
from meshpacs.query.query import Query, Row, Rules

SECRET = bytes(range(100, 132))
"""The mesh's shared secret."""

NOW_S = 1_790_000_000
ADDRESS = "127.0.0.1:7117"
"""Only a text in records and invites: all streams are in memory."""


def fixed_bytes(name: str, size: int) -> bytes:
    """The same bytes for the same name: keys that do not change between runs."""
    return hashlib.shake_256(name.encode()).digest(size)


# ---------------------------------------------------------------- the mesh


@dataclass(frozen=True, slots=True)
class SampleMesh:
    """A mesh of three members; the other two have valid keys and send anything."""

    founder: FounderKey
    mesh: MeshId
    items: RosterItems
    node: Identity
    """The node under test."""
    member: Identity
    """Added by the founder."""
    invited: Identity
    """Admitted with an invite."""
    outsider: Identity
    """No member."""
    invite: Invite
    """An invite that is not used yet."""

    def roster(self) -> Roster:
        """A new copy of the roster."""
        roster = Roster(self.mesh)
        roster.merge(self.items.entries, self.items.admissions, self.items.records)
        return roster

    def authenticator(self, identity: Identity, boot: int = 7) -> Authenticator:
        """A new authenticator for one of the members."""
        return Authenticator(
            identity, self.roster(), SECRET, boot=boot, version="1.0", wall_s=lambda: NOW_S
        )


def sample_mesh() -> SampleMesh:
    """Create the mesh; it is the same each time."""
    founder = FounderKey.create(fixed_bytes("founder", 32))
    node, member, invited, outsider = (
        Identity.create(fixed_bytes(name, 64)) for name in ("node", "member", "invited", "outsider")
    )
    mesh, genesis = found(founder, "Sample mesh", fixed_bytes("mesh", 32))
    roster = Roster(mesh)
    roster.merge([genesis])
    for identity in (node, member):
        number, previous = roster.next_entry(founder.public)
        terms = Add(identity.chain[0], Role.MEMBER.value)
        roster.merge([write_entry(founder, mesh, number, previous, terms)])
    used, unused = (
        make_invite(
            founder, mesh, SECRET, role=Role.MEMBER, expires_s=NOW_S + 86_400,
            addresses=(ADDRESS,), seed=fixed_bytes(name, 16),
        )
        for name in ("used invite", "unused invite")
    )  # fmt: skip
    statement = invited.chain[0]
    admission = admit(
        node, mesh, grant=pack(used.granted), statement=statement,
        redemption=used.redeem(statement), at_s=NOW_S,
    )  # fmt: skip
    roster.merge(admissions=[admission])
    for number, identity in enumerate((node, member, invited), start=1):
        record = write_record(
            identity, mesh, number=number, name=f"node {number}", addresses=(ADDRESS,),
            version="1.0", hours=bytes(HOURS_BYTES), away_until_s=NOW_S,
        )  # fmt: skip
        roster.merge(records=[record])
    assert len(roster.members()) == 3
    return SampleMesh(
        founder, mesh, roster.everything(), node, member, invited, outsider, unused
    )  # fmt: skip


# ---------------------------------------------------------------- the archive


STUDY = "1.2.826.0.1.3680043.10.1"
CONTENT = b"one content of one leaf"
ROOT = content_root(len(CONTENT), leaf(CONTENT))
ENTRY = InstanceEntry(
    "1.2.826.0.1.3680043.10.1.1", "1.2.840.10008.5.1.4.1.1.2", "1.2.826.0.1.3680043.10.2", "CT",
    "1.2.840.10008.1.2.1", len(CONTENT), ROOT,
)  # fmt: skip


def element(tag: int, vr: bytes, value: bytes) -> bytes:
    """A data element in explicit VR little endian, padded to an even length."""
    value += (b"\0" if vr == b"UI" else b" ") * (len(value) % 2)
    length = struct.pack("<2xL" if vr in LONG_VRS else "<H", len(value))
    return struct.pack("<HH", tag >> 16, tag & 0xFFFF) + vr + length + value


def data_set(comment: bytes) -> bytes:
    """A CT instance of a patient whose name has two component groups."""
    return b"".join(
        (
            element(0x0008_0005, b"CS", b"ISO_IR 192"),
            element(0x0008_0016, b"UI", ENTRY.sop_class.encode()),
            element(0x0008_0018, b"UI", ENTRY.sop_uid.encode()),
            element(0x0008_0020, b"DA", b"20200229"),
            element(0x0008_0030, b"TM", b"101500.5"),
            element(0x0008_0060, b"CS", b"CT"),
            element(0x0010_0010, b"PN", "Meier^Anna=梅^安娜".encode()),
            element(0x0010_0020, b"LO", b"4711"),
            element(0x0010_0030, b"DA", b"19600101"),
            element(0x0010_4000, b"LT", comment),
            element(0x0020_000D, b"UI", STUDY.encode()),
            element(0x0020_000E, b"UI", ENTRY.series_uid.encode()),
        )
    )


def signed_note(mesh: SampleMesh) -> bytes:
    """An erasure by another member."""
    note = StudyNote(mesh.member.node, Act.ERASE, Digest(bytes(32)), NOW_S, 1, "test")
    return write_note(note, lambda context, body: mesh.member.sign(context, mesh.mesh, body)).packed


class NotesInMemory:
    """Answers requests about notes."""

    def __init__(self, mesh: SampleMesh) -> None:
        roster = mesh.roster()
        self._mesh, self._founders = mesh.mesh, roster.state.founders
        self._crypto = RosterCrypto(mesh.node, roster)
        self._table = NoteTable(sqlite3.connect(":memory:"))

    def read(self, packed: bytes) -> SignedNote | None:
        return read_note(packed, self._mesh, self._founders, self._crypto.ever_signed)

    async def answer(self, message: Message) -> Message:
        return answer(self._table, self.read, message, NOW_S)[0]

    async def catch_up(self) -> None:
        pass


class ManifestsInMemory:
    """The archive as `ManifestStore` uses it, but manifests are forgotten with each target."""

    def __init__(self, archive: Archive) -> None:
        self.own_entries = archive.own_entries
        self.program_results = archive.program_results
        self.study_entries = archive.study_entries
        self._manifests: dict[str, dict[bytes, tuple[int, bytes]]] = {}

    @property
    def manifests(self):
        return self

    def of(self, study_uid: str) -> Mapping[bytes, tuple[int, bytes]]:
        return self._manifests.get(study_uid, {})

    def keep(
        self, study_uid: str, origin: bytes, version: int, signed: bytes, *, again: bool = False
    ) -> None:
        self._manifests.setdefault(study_uid, {})[origin] = version, signed


@dataclass(frozen=True, slots=True)
class SampleNode:
    """What the targets share: the mesh, and the archive of the node under test."""

    mesh: SampleMesh
    archive: Archive
    folder: Path
    """For the files of a target."""

    def contributions(self) -> ManifestStore:
        """The node's contributions to studies, without manifests of others."""
        roster, identity = self.mesh.roster(), self.mesh.node
        crypto = RosterCrypto(identity, roster)
        return ManifestStore(identity.node, ManifestsInMemory(self.archive), crypto, roster.head)


@contextmanager
def sample_node(parent: Path) -> Iterator[SampleNode]:
    """A node whose archive has one instance, in a temporary folder below `parent`."""
    with (
        tempfile.TemporaryDirectory(dir=parent) as folder,
        Archive.open(Path(folder) / "archive") as archive,
    ):
        announced = AnnouncedInstance(
            ENTRY.sop_class, ENTRY.sop_uid, ENTRY.transfer_syntax, "MODALITY"
        )
        with archive.write_instance(announced) as arrival:
            arrival.write(data_set(CONTENT))
            arrival.commit()
        yield SampleNode(sample_mesh(), archive, Path(folder))


# ---------------------------------------------------------------- messages


QUERIES = (
    Query(Level.STUDY, ((0x00080060, ("CT",)),)),
    Query(Level.PATIENT, ((0x00100010, ("MEI*^ANNA",)), (0x00100030, ("19500101-20001231",)))),
    Query(
        Level.SERIES,
        ((0x00080020, ("20200101-",)), (0x00080030, ("0800-1200",)), (0x0020000D, (STUDY, "1.2"))),
        returns=(0x00080060, 0x0020000E),
        rules=Rules(True, True, True, True),
    ),
    Query(
        Level.IMAGE,
        ((0x00080018, ()), (0x00400275, ({0x00321060: ("CHEST",), 0x00400007: ("*",)},))),
        limit=3,
    ),
)
ROWS = Rows(
    (
        Row({0x00080052: ("STUDY",), 0x0020000D: (STUDY,), 0x00100010: ("Mei^Anna=梅^安娜",)},
            (StudyState(STUDY, ROOT, 7),)),
        Row({0x00400275: ({0x00321060: ("CHEST",)},)}, ()),
    )
)  # fmt: skip


def ask_body(
    mesh: SampleMesh,
    query: Query,
    *,
    origin: Identity | None = None,
    counter: int = 1,
    ttl0: int = 0,
    at_us: int = NOW_S * SECOND,
) -> AskBody:
    """A query before it is signed; `member` asks unless another origin is given."""
    return AskBody(
        mesh.mesh, (origin or mesh.member).node, 5, counter, at_us, ttl0, 5_000,
        mesh.roster().head(), 0, query, fixed_bytes("reply", 32),
    )  # fmt: skip


def done_body(query_id: QueryId, responder: NodeId, rows: bytes, count: int) -> Done:
    """What a responder says of its answer."""
    digest = Digest(hashlib.sha256(rows).digest())
    return Done(query_id, responder, "answered", 1, count, digest, NOW_S * SECOND)


def manifest_body(mesh: SampleMesh) -> bytes:
    """The manifest of `member` for the study, before it is signed."""
    head = mesh.roster().head()
    return write_body(draft(mesh.member.node, STUDY, (ENTRY,), roster_head=head))


def signed_manifest(mesh: SampleMesh, body: bytes) -> bytes:
    """Any body, signed by `member`."""
    return write_signed(
        SignedManifest(body, mesh.member.sign(MANIFEST_CONTEXT, mesh.mesh, body))
    )  # fmt: skip


def roster_entries(mesh: SampleMesh) -> list[bytes]:
    """Each entry that the founder can add next."""
    number, previous = mesh.roster().next_entry(mesh.founder.public)
    other_founder = fixed_bytes("another founder", 32)
    terms = (
        Founder(other_founder),
        Assign(mesh.invited.node, "relay"),
        Revoke(mesh.invited.node),
        Remove(other_founder, 1),
        Close(mesh.invite.public),
    )
    return [write_entry(mesh.founder, mesh.mesh, number, previous, one) for one in terms]


def join_request(mesh: SampleMesh) -> Knock:
    """What `outsider` sends to become a member."""
    statement = mesh.outsider.chain[0]
    return Knock(
        pack(mesh.invite.granted), statement, mesh.invite.redeem(statement), mesh.items.records[1]
    )


def join_claim(mesh: SampleMesh, ephemeral: bytes) -> bytes:
    """What `outsider` says in handshake message 1, signed with the invite's key."""
    tag = join_tag(mesh.invite.public, mesh.outsider.node)
    proof = sign(mesh.invite.key, JOIN_CONTEXT, mesh.mesh, ephemeral + tag)
    return pack(JoinClaim(pack(mesh.invite.granted), tag, proof))


def messages(mesh: SampleMesh) -> list[Message]:
    """At least one message of each type."""
    items, member = mesh.items, mesh.member.node
    body = pack(ask_body(mesh, QUERIES[0]))
    promised = LeasedStudy(STUDY, member, ROOT, 1, len(CONTENT))
    return [
        Hello(int(LinkPurpose.CONTROL), 5, "1.0"),
        Ask(1, 0, 1, 5_000, body, bytes(64)),
        Ask(2, 3, 2, 5_000, pack(ask_body(mesh, QUERIES[1], ttl0=5)), bytes(64)),
        Recall(3, 5_000, body, bytes(64)),
        Ping(4),
        Got(1),
        Closed(1, (member,), (bytes(168),)),
        Receipts(1, (bytes(168),)),
        Graft(member[:4]),
        Part(1, bytes(1072)),
        Pong(4, NOW_S * SECOND),
        Unsupported(99),
        RunsTwice("192.0.2.7"),
        Hints((Hint(bytes(32), 1, 5000, bytes(32)),)),
        Goodbye(stops=True),
        AskCondition(bytes(32)),
        OwnCondition(4, 5000, 1_700_000_000_000_000, (bytes(32),)),
        AskHealth(bytes(32), bytes(64)),
        HealthReport(True, ClinicHealth((ProblemCode(29, 1, bytes(32)),), 10**12, 90, 1, 2, 3), 5),
        HealthNoted(),
        AskEcho(bytes(9), 4000, has_lost=True),
        Echo(bytes(9), 1_700_000_000_000_000),
        AskDialBack(),
        DialledBack(7, "192.0.2.7:7117"),
        AwaitCalls(),
        Reachability("192.0.2.7:7117"),
        Call(member, bytes(16)),
        CallAnswer(CallResult.BUSY),
        Called(member, bytes(16)),
        AcceptCall(bytes(16)),
        ConnectViewer("192.0.2.7", (IceServer("turn:192.0.2.8", "eva", "secret"),)),
        ViewerData(b"sealed"),
        Cancel(QueryId(bytes(16))),
        mesh.roster().heads(),
        Digests((Digest(bytes(32)),), ((member, 1 << 48 | 2),), 0, 2),
        RosterNews(tuple(roster_entries(mesh)), items.admissions, items.records),
        join_request(mesh),
        Welcome(fixed_bytes("secret", 32), items.admissions[0]),
        Sorry("no"),
        WantManifests(1, (STUDY, "1.2")),
        Manifests(1, STUDY, (signed_manifest(mesh, manifest_body(mesh)),), more=False, held=b"\1"),
        WantLeaves(1, (ROOT,)),
        Leaves(1, ROOT, leaf(CONTENT)),
        WantChunks(1, ((ROOT, 0, 1), (Digest(bytes(32)), 5, 2**62))),
        WantChunks(1, ((ROOT, 0, 1),), (1, 2, 3), 2_400_000),
        WantChunks(1, ((ROOT, 0, 1),) * 3, (1, 2, 4), 0, (1, 2**62, 1)),
        Chunk(1, ROOT, 0, CONTENT),
        CompressedChunk(1, ROOT, 0, 2, CONTENT),
        Missing(1, ROOT),
        Busy(),
        WantRows(1, QUERIES[0], ("1.2", 7)),
        FoundRows(1, pack(ROWS), more=False, end=("1.2", 7)),
        WantMetadata(1, STUDY, f"{STUDY}.1"),
        FoundMetadata(1, CONTENT, more=True),
        SubmitReport(STUDY, "1.2.9", b"Normal.", "Dr. Eva", "eva", 1, (("1.2.3", 2),), "1.2.8"),
        ReportAnswer(stored=True),
        WantAccesses(1, (STUDY,), "4711^^^NORTH", "Eva"),
        FoundAccesses(1, shared=True, entries=b"[]"),
        DeclareEmergency(QUERIES[0], "an accident", "Eva"),
        SeekPatients((SoughtPatient(7, bytes(256)),)),
        OfferedPoints((bytes(512), b"")),
        NameBoxes((NameBox(bytes(512), bytes(296)),)),
        SeekEmergency(SoughtPatient(0, bytes(256)), STUDY),
        EmergencyBox(NameBox(bytes(512), bytes(72)), bytes(296)),
        EmergencyAccess((STUDY,)),
        ConfirmCopies(((member, 7),)),
        Confirmations((Confirmation(holds=True),)),
        ConfirmHeld(STUDY, (bytes(32),)),
        Held((bytes(32),)),
        ReadHidden(bytes(32), bytes(32), 5),
        HiddenPart(STUDY, b"DICM"),
        Deliver(DeliveryOrder("CT1", (STUDY,), (f"{STUDY}.1",), (f"{STUDY}.1.1",), "VIEWER", 7, 1)),
        Delivering(3, 1, 0, (f"{STUDY}.1.1",)),
        Delivered(DeliveryResult(0xA702, "it is off")),
        StopDelivering(),
        Prefetch(),
        AskSpace(),
        Space(2**40, 2**30),
        OfferCopies(((promised, (member,)),)),
        OfferAnswers((OfferAnswer.ACCEPTED, OfferAnswer.NO_SPACE)),
        RenewPromises(NOW_S, (bytes(8), bytes(8))),
        DifferingGroups((1,)),
        Promises(NOW_S, ((promised, (member,)),), 1, 2),
        Noted(((member,),)),
        ReleaseCopies((promised,)),
        Released((STUDY,)),
        ProveCopies(bytes(32), ((ROOT, 0),)),
        Proofs((bytes(32),)),
        ReportRetrievals(((STUDY, member, 20_000),), ((STUDY, 3),)),
        AskPopular(),
        SendQuestion(
            Question(bytes(16), (AskedStudy("1.2.3", bytes(32), 0),), b"Torn?", True, "eva", 1),
            QuestionState.WAITING,
            ("1.2.3",),
        ),
        UpdateQuestion(
            bytes(16), QuestionState.ANSWERED, (QuestionAnswer(b"No.", "eva", 2, ("1.2.4",)),)
        ),
        QuestionNoted(QuestionRefusal.NONE, QuestionState.DELIVERED),
        AskOffered("1.2.3", bytes(32)),
        Offered(offered=True),
        WantKeys("1.2.3", (("1.2.3.4", bytes(32)),)),
        StudyKeys((bytes(32),)),
        AskConsents(bytes(32), ("1.2.3",), (4, 5)),
        ConsentStates(("1.2.3",), ("1.2.4",), (6, 7), more=True),
        AskUnreleased(),
        Unreleased(3),
        WantCount("lung"),
        Count(140, 99),
        FindCases("lung", b"like", (900, "1.2")),
        FoundCases(
            (
                CaseRow(
                    study_uid="1.2",
                    rank=900,
                    diagnosis="Pneumonia",
                    discussion="",
                    modality="CT",
                    age="063Y",
                    sex="F",
                    jpeg=b"jpeg",
                ),
            )
        ),
        OpenCollection(b"signed", b"digest"),
        CollectionState(CollectionStatus.OPEN, "", b"release"),
        AskTrace(bytes(16)),
        Trace((member,), (member,)),
        Popular((PopularStudy(STUDY, 300, 3, 0, 3, 3, 1, CopyReason.DEMAND),)),
        CompareNotes((bytes(8),)),
        NoteNames(((0, bytes(16)),)),
        ExchangeNotes((signed_note(mesh),), (bytes(16),)),
        MissingNotes((signed_note(mesh),)),
    ]


def payloads(mesh: SampleMesh) -> list[bytes]:
    """The same messages, encoded: a byte for the type, then msgpack."""
    return [encode(message) for message in messages(mesh)]


def bodies(mesh: SampleMesh) -> list[tuple[bytes, Callable[[bytes], object]]]:
    """What is signed, encrypted or stored inside messages, each with the function that reads it."""
    items, authenticator = mesh.items, mesh.authenticator(mesh.member)
    rows = pack(ROWS)
    done = pack(done_body(QueryId(bytes(16)), mesh.member.node, rows, 2))
    answer = pack(Answer(done, bytes(64), rows))
    piece = pack(Piece(mesh.member.node, 0, 1, answer))
    manifest = manifest_body(mesh)
    proof = mesh.roster().proof(mesh.member.node)
    read: list[tuple[bytes, Callable[[bytes], object]]] = [
        (pack(ask_body(mesh, query)), lambda data: unpack(AskBody, data)) for query in QUERIES
    ]
    read += [(entry, lambda data: read_entry(data, mesh.mesh)) for entry in roster_entries(mesh)]
    read += [
        (rows, lambda data: unpack(Rows, data)),
        (done, lambda data: unpack(Done, data)),
        (answer, lambda data: unpack(Answer, data)),
        (piece, lambda data: read_piece(len(data).to_bytes(4, "big") + data + bytes(99))),
        (len(piece).to_bytes(4, "big") + piece + bytes(99), read_piece),
        (items.admissions[0], lambda data: read_admission(data, mesh.mesh)),
        (items.records[0], lambda data: read_record(data, mesh.mesh)),
        (mesh.member.chain[0], lambda data: read_chain((data,))),
        (manifest, read_body),
        (signed_note(mesh), NotesInMemory(mesh).read),
        (signed_manifest(mesh, manifest), read_signed),
        (authenticator.claim(mesh.node.node, bytes(32)), lambda data: unpack(Claim, data)),
        (
            authenticator.credentials(),
            lambda data: read_chain(unpack(HandshakeCredentials, data).chain),
        ),
        (join_claim(mesh, bytes(32)), lambda data: unpack(JoinClaim, data)),
        (pack(Proof(mesh.member.chain, proof.entries, proof.admissions, proof.records)),
         lambda data: unpack(Proof, data)),
        (pack(mesh.invite.granted), lambda data: unpack(SignedBody, data)),
        (write_invite(mesh.invite).encode(), lambda data: read_invite(data.decode("latin_1"))),
    ]  # fmt: skip
    return read
