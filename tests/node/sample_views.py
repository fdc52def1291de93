"""Results of a node's operations, for tests of what shows them."""

from pathlib import Path

from meshpacs.common.fetch_results import FetchDone
from meshpacs.common.ids import Digest, MeshId, NodeId, QueryId
from meshpacs.common.members import Role
from meshpacs.common.problems import Health, Problem
from meshpacs.common.tally import NotDone, Tally
from meshpacs.dataset.attributes import Record
from meshpacs.mesh.transport.metrics import CounterView
from meshpacs.node.audit.views import (
    AccessCheckView,
    AccessClinicView,
    AccessState,
    AccessView,
    AuditEntriesView,
)
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.core.own_addresses import ListenerView
from meshpacs.node.corrections.views import ConflictView, DifferenceView, VersionsView
from meshpacs.node.erasure.views import DeleteView, ErasureView, HoldView
from meshpacs.node.membership.views import DepartureView, InviteView
from meshpacs.node.replication.views import (
    CopiesView,
    CopyMemberView,
    DiskExportView,
    DiskImportView,
    PopularStudyView,
    PopularView,
)
from meshpacs.node.study_state.views import (
    CopyState,
    CopyView,
    OwnerView,
    ReceiptState,
    ReceiptView,
    StudyStateView,
)
from meshpacs.operation.health.views import (
    ArchiveView,
    HealthView,
    PeerState,
    PeerView,
    QueryCopyView,
    QueryTraceView,
    RosterView,
    StatusView,
    Verdict,
)
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import CompletenessReport, MemberAnswer, Status

NORD = NodeId(b"\x0a" * 32)

SUED = NodeId(b"\x0b" * 32)

NAMES = {NORD: "Nord", SUED: "Süd"}

STUDY = "1.2.826.0.1"

RECORD: Record = {
    0x0010_0010: ("Yamada^Tarou=山田^太郎",),
    0x0010_0020: ("12345678",),
    0x0008_0020: ("20240131",),
    0x0008_0061: ("CT", "SR"),
    0x0008_1030: ("Abdomen",),
    0x0020_000D: (STUDY,),
    0x0020_1206: ("2",),
    0x0020_1208: ("30",),
}

REPORT = CompletenessReport(
    query_id=QueryId(b"q" * 16),
    members=(
        MemberAnswer(NORD, Status.ANSWERED, rows=1, hops=0, took_us=900),
        MemberAnswer(SUED, Status.UNREACHABLE, since_us=1_700_000_000_000_000),
    ),
    took_us=12_300,
)

FOUND = QueryResult(
    matches=(Match(RECORD, (NORD, SUED)),),
    report=REPORT,
    truncated=False,
    unresolved=0,
    names=NAMES,
)

STATUS = StatusView(
    level=Health.DEGRADED,
    troubles=(Problem(Health.DEGRADED, "Süd cannot be reached.", "Look whether it is up."),),
    node=NORD,
    name="Nord",
    version="0.10.0",
    home=Path("home"),
    mesh=MeshId(b"m" * 32),
    mesh_name="Küste",
    role=Role.MEMBER,
    founder=True,
    listening=("127.0.0.1:7117",),
    advertised=("127.0.0.1:7117",),
    reach=(ListenerView("mesh", "127.0.0.1:7117", "this host only"),),
    uptime_us=3_700_000_000,
    boot=7,
    neighbours=0,
    archive=ArchiveView(
        1,
        2,
        3,
        40,
        1,
        5_000_000,
        10**11,
        ("2 torn files were removed.",),
        disk_keep_free_bytes=256 * 1024**2,
        disk_sync_p95_us=12_000,
    ),
    roster=RosterView(members=2, head=Digest(b"h" * 32), suspended=(SUED,), forks=("A fork.",)),
    config=ConfigView(
        Path("config.toml"), 1_700_000_000_000_000, "It is wrong.", "Mend it.", ("mesh.listen",)
    ),
)

HEALTH = HealthView(
    level=Health.DEGRADED,
    name="Nord",
    troubles=(Problem(Health.DEGRADED, "3 studies exist only here.", "Ask Süd."),),
    notes=(Problem(Health.FINE, "Süd is away."),),
)

PEER = PeerView(
    node=SUED,
    name="Süd",
    role=Role.MEMBER,
    verdict=Verdict.SILENT,
    since_us=1_700_000_000_000_000,
    finding=Problem(Health.DEGRADED, "Süd: connection refused", "Is it up?"),
    state=PeerState.UNREACHABLE,
    address="192.0.2.7:7117",
    addresses=("192.0.2.7:7117",),
    outbound=True,
    version="0.10.0",
    round_trip_us=None,
    last_seen_us=1_700_000_000_000_000,
    bytes_in=1_500,
    bytes_out=20,
    messages_in=3,
    messages_out=1,
    messages_dropped=2,
    clock_offset_us=-1_250_000,
    last_error="connection refused",
    mend="Is it up?",
    blamed=0,
)

COUNTER = CounterView("control", "Ask", 3, 900, 2, 600)

TRAILS = (
    QueryTraceView(
        query_id=QueryId(b"q" * 16),
        origin=NORD,
        ball=False,
        heard_us=1_700_000_000_000_000,
        passes=(QueryCopyView(parent=None, hops=0, ttl=0, children=(SUED,)),),
    ),
    QueryTraceView(
        query_id=QueryId(b"r" * 16),
        origin=SUED,
        ball=True,
        heard_us=1_700_000_000_000_000,
        passes=(QueryCopyView(SUED, 2, 0, ()), QueryCopyView(SUED, 1, 1, (SUED,), (NORD,), 4)),
        duplicates=(NORD,),
    ),
)

CONFLICT = ConflictView(
    study_uid=STUDY,
    series_uid=STUDY + ".1",
    sop_uid=STUDY + ".1.1",
    kept_root=Digest(b"k" * 32),
    kept_transfer_syntax="1.2.840.10008.1.2.1",
    kept_bytes=10,
    aside_root=Digest(b"a" * 32),
    aside_transfer_syntax="1.2.840.10008.1.2.1",
    aside_bytes=12,
    arrived_us=1_700_000_000_000_000,
    origin="import",
)

DISK_EXPORT = DiskExportView(
    folder=Path("/media/disk/meshpacs-copies-01234567"),
    node=SUED,
    name="Süd",
    studies=40,
    bytes=80_000_000,
    present=2,
    removed=3,
    left=4,
    left_bytes=8_000_000,
    others=5,
    other_disks=6,
    no_space=0,
    unreadable=0,
    tally=Tally.of(57, 42, [NotDone("", "The disk is full.", 15, is_fault=False)], "studies"),
)

DISK_IMPORT = DiskImportView(
    folder=Path("/media/disk"),
    studies=39,
    bytes=78_000_000,
    held=2,
    no_space=0,
    declined=1,
    erased=1,
    damaged=0,
    unusable=(),
    tally=Tally.of(43, 41, [NotDone("1.2.3", "It was erased.", 2, is_fault=False)], "studies"),
)

POPULAR = PopularView(
    (
        PopularStudyView(
            study_uid="1.2.3.1",
            coordinator="Nord",
            demand=2.96,
            clinics=3,
            days_ago=0,
            wanted=3,
            copies=3,
            cached=1,
            reason="demand",
        ),
        PopularStudyView(
            study_uid="1.2.3.2",
            coordinator="Süd",
            demand=0.5,
            clinics=1,
            days_ago=14,
            wanted=2,
            copies=2,
            cached=0,
            reason="least",
        ),
    ),
    unheard=("West",),
    outdated=("Ost",),
)

COPIES = CopiesView(
    on=True,
    least=2,
    most=4,
    studies=200,
    only_here=3,
    owed=5,
    owed_bytes=10_000_000,
    ready_s=60,
    held=40,
    held_bytes=80_000_000,
    offered_bytes=1_000_000_000,
    away_until_us=0,
    members=(
        CopyMemberView(
            node=SUED,
            name="Süd",
            takes_part=True,
            gone=False,
            absent_hours=0,
            away_until_us=0,
            offered_bytes=2_000_000_000,
            used_bytes=500_000_000,
            holds=197,
            held_for_it=40,
        ),
    ),
)

STUDY_COPIES = StudyStateView(
    study_uid=STUDY,
    origin=NORD,
    decider=NORD,
    instances=3,
    bytes=1_000_000,
    wanted=2,
    copies=(
        CopyView(NORD, "Nord", CopyState.ORIGIN),
        CopyView(SUED, "Süd", CopyState.OUTDATED, 1_800_000_000_000_000),
    ),
    plan="1 more copy is needed: being made at Süd.",
    owners=(OwnerView(NORD, "Nord", 3),),
)

DONE = FetchDone(
    study_uid=STUDY,
    instances=3,
    bytes=1_000_000,
    from_members={SUED: 3},
    already_here=False,
    partial=False,
    missing=(),
    missing_total=0,
    conflicts=0,
    took_us=25_000,
    names=NAMES,
)

VERSIONS = VersionsView(
    study_uid=STUDY,
    undecided=1,
    kept=0,
    corrected=False,
    same_image=True,
    differences=(DifferenceView("PatientName", "Mutser^Eva", "Muster^Eva"),),
    arrived_us=1_700_000_000_000_000,
    origin="from CT1",
)

ERASURE = ErasureView(
    id="0123456789abcdef",
    study_uid=STUDY,
    node=NORD,
    name="Nord",
    reason="wrong-patient",
    at_us=1_700_000_000_000_000,
    delete_us=1_700_600_000_000_000,
    state="applies",
    receipts=(
        ReceiptView(NORD, "Nord", ReceiptState.HIDDEN, 3, 1_700_000_001_000_000),
        ReceiptView(SUED, "Süd", ReceiptState.OPEN),
    ),
)

HOLD = HoldView(STUDY, SUED, "Süd", "legal", 1_700_000_000_000_000)

ACCESS = AccessView(
    at_us=1_700_000_000_000_000,
    event="DICOM Instances Accessed",
    user="Eva Muster",
    clinic="",
    address="192.0.2.7",
    study_uid=STUDY,
    patient_id="4711",
    issuer="NORD",
    detail="",
    failed=False,
    record_of="Nord",
)

DEPARTURE = DepartureView(
    SUED, "Süd", retired=False, copied=True, complete=True, only_there=(STUDY,)
)

DELETED = DeleteView(
    study_uid=STUDY,
    deleted=True,
    instances=3,
    bytes=1_000_000,
    aside=1,
    copies={SUED: 2},
    last=1,
    unheard=(NORD,),
    names=NAMES,
)

INVITE = InviteView("meshpacs:abc", "Küste", Role.MEMBER, 1_700_000_000_000_000, ("127.0.0.1:1",))

CHECKED = AccessCheckView(1, (), "ab" * 32, 3, (ACCESS.at_us,))

# No other clinic has an entry, for different reasons.
ACCESSES = AuditEntriesView(
    (ACCESS,),
    tuple(
        AccessClinicView(SUED, f"Clinic {number}", state, truncated=number == 5)
        for number, state in enumerate([*AccessState, AccessState.ANSWERED])
    ),
)
