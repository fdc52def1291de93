"""Results of `status`, `health`, `peers` and `trails`."""

from enum import StrEnum
from pathlib import Path

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.archive.disk_use import DiskUse
from meshpacs.common.ids import Digest, MeshId, Micros, NodeId, QueryId
from meshpacs.common.members import Role
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, field
from meshpacs.common.tally import Tally
from meshpacs.mesh.transport.link import Connection
from meshpacs.mesh.transport.metrics import CounterView as CounterView  # noqa: PLC0414
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.core.own_addresses import ListenerView
from meshpacs.node.membership.views import ReachView
from meshpacs.node.storage_commitment import CommitmentsView


class Verdict(StrEnum):
    """A member's condition, as `verdicts.judge` decides; `docs/metrics.md` explains each."""

    ONLINE = "online"
    RELAYED = "relayed"
    TOO_OLD = "too_old"
    CLOSED = "closed"
    AWAY = "away"
    STOPPED = "stopped"
    SILENT = "silent"
    HUNG = "hung"
    DISK_FULL = "disk_full"
    DISK_FAILED = "disk_failed"
    WRONG_CLOCK = "wrong_clock"
    NO_TRANSFERS = "no_transfers"
    UNSTABLE = "unstable"
    RUNS_TWICE = "runs_twice"
    SUSPENDED = "suspended"
    UNKNOWN = "unknown"


class VerdictView(Frozen):
    """The verdict on another member."""

    node: NodeId
    name: str
    verdict: Verdict
    since_us: Micros
    """Since when the member has been online, absent or faulty; 0 if that is not known."""
    finding: Problem
    """The verdict as a sentence, with its level and remedy."""


class HealthView(Frozen):
    """The report of `meshpacs health`."""

    level: Health
    name: str
    troubles: tuple[Problem, ...]
    """Problems that need attention, the worst first."""
    notes: tuple[Problem, ...]
    """Information that changes no exit code."""
    uncopied: bool = False
    """Whether studies lack copies. For the first few days that is only a note."""
    members: tuple[VerdictView, ...] = ()


class PeerState(StrEnum):
    """Connection between this node and another member.

    `meshpacs peers` adds the way of the newest link, or when an absent member is expected back, in
    this host's local time.
    """

    LINKED = "linked"
    """There is a control link: the member is a neighbour."""
    DIALLING = "dialling"
    UNREACHABLE = "unreachable"
    """A dial, keepalives or a query have failed, and the member has not been heard since."""
    IDLE = "idle"
    """No link is needed now. Queries reach this member through others."""
    SUSPENDED = "suspended"
    """The member's invite was used twice, so it is neither queried nor answered."""


class PeerView(VerdictView):
    """Another member, as seen by this node."""

    role: Role
    state: PeerState
    address: str
    """`host:port` that this node has dialled, otherwise an advertised one, or empty."""
    addresses: tuple[str, ...]
    outbound: bool
    """Whether this node opened the control link."""
    version: str
    round_trip_us: Micros | None
    last_seen_us: Micros
    bytes_in: int
    bytes_out: int
    messages_in: int
    messages_out: int
    messages_dropped: int
    """Messages that were not sent because the outbox was full."""
    clock_offset_us: Micros | None
    """The member's clock minus this node's, corrected by half a round trip; None until measured."""
    last_error: str
    mend: str
    """The remedy for the last error."""
    blamed: int
    """How often the member has violated the protocol since this node started."""
    away_until_us: Micros = 0
    """The end of the member's announced absence; 0 if there is none."""
    expected: bool = True
    """Whether the member is usually online at this hour, and has not announced an absence."""
    relays: tuple[str, ...] = ()
    """Names of the members that relay calls to this member, because nobody can dial it."""
    failed_transfers: int = 0
    """Fetches and copies from the member that have stalled or broken off since the start."""
    usual_hours: tuple[str, ...] = ()
    """The member's learned hours, in this host's local time; empty until they are known."""
    expected_back_us: Micros = 0
    """When a member that is closed or away should return; 0 for others, or if that is not known."""
    relays_lost: bool = False
    """Whether this node needs one of the member's `relays`, and can reach none of them."""
    connection: Connection | None = None
    """The way of the newest link; None if there was none, or if the member is absent."""
    issuer: str = ""
    """Its Issuer of Patient ID; empty if it has published none."""


class OverlayMemberView(Frozen):
    """A member and the neighbours that it names; None if it has not answered."""

    node: NodeId
    name: str
    neighbours: tuple[NodeId, ...] | None


class OverlayView(Frozen):
    """The report of `meshpacs peers --all`."""

    peers: tuple[PeerView, ...]
    members: tuple[OverlayMemberView, ...]
    """All members, this node first."""
    links: tuple[tuple[NodeId, NodeId], ...]
    one_sided: tuple[tuple[NodeId, NodeId], ...]
    """Links that one member names, while the other does not name them or cannot be reached."""
    components: tuple[tuple[NodeId, ...], ...]
    """The groups that `links` connect, this node's first."""
    unlisted: tuple[NodeId, ...]
    """Members that are not absent and have named no neighbours. Links between them are unknown."""
    split: bool
    """Whether there are several components, and missing links cannot explain that."""
    troubles: tuple[Problem, ...] = ()
    """Problems of the mesh that belong to no single other member."""


class Step(StrEnum):
    """The steps of `meshpacs ping`, in their order."""

    NAME = "name"
    TCP = "tcp"
    HANDSHAKE = "handshake"
    CLOCK = "clock"
    SMALL = "small_packets"
    LARGE = "large_packets"
    TRANSFER = "transfer"


class StepResult(StrEnum):
    OK = "ok"
    FAILED = "failed"
    SKIPPED = "skipped"


class Route(StrEnum):
    """How a link with a member has come about."""

    DIRECT = "direct"
    CALLED_BACK = "called_back"
    RELAYED = "relayed"


class PingStepView(Frozen):
    """One step of `meshpacs ping` in one direction."""

    step: Step
    direction: str
    """`out` is from this node to the member, `in` the reverse."""
    result: StepResult
    detail: str
    """The address or the measured value, for users."""


class PingView(Frozen, kw_only=True):
    """The report of `meshpacs ping`. A value that was not measured is None."""

    node: NodeId
    name: str
    failed: PingStepView | None
    """The first step that has failed."""
    finding: Problem
    steps: tuple[PingStepView, ...]
    route: Route | None
    """How the link was made. `relayed` includes hole punching."""
    connection: Connection | None
    relay: str
    """The name of the member that has passed the call on; empty for a dialled link."""
    notes: tuple[str, ...]
    round_trip_us: Micros | None
    clock_offset_us: Micros | None
    mtu: int | None
    """If large packets are lost: the largest size that has passed."""
    bytes_out_per_s: int | None
    bytes_in_per_s: int | None


class QueryCopyView(Frozen):
    """One copy of a query that this node accepted."""

    parent: NodeId | None
    """The member that sent the copy and got the answers; None for this node's own query."""
    hops: int
    ttl: int
    children: tuple[NodeId, ...]
    """Members to which the copy was forwarded, in this order."""
    unreached: tuple[NodeId, ...] = ()
    """Members that did not answer in time, or that the children reported as unreached.

    They are asked directly.
    """
    pruned: int = 0
    """Neighbours to which the copy was not forwarded, because they get the query another way."""


class QueryTraceView(Frozen):
    """A query trace: the path of one query through this node, without its content."""

    query_id: QueryId
    origin: NodeId
    ball: bool
    """Whether the query had a TTL."""
    heard_us: Micros
    passes: tuple[QueryCopyView, ...]
    """The accepted copies: the first, later ones with a larger TTL, and a second flood's."""
    duplicates: tuple[NodeId, ...] = ()
    """Members whose copies were dropped as duplicates."""


class TextIndexView(Frozen):
    """State of the text index."""

    on: bool = False
    pending: int = 0
    """Studies that are not indexed yet."""
    unreadable: int = 0
    """Instances that are left out, because their metadata could not be read."""


class ArchiveView(Frozen):
    """Content of this node's archive, and state of its disk."""

    patients: int
    studies: int
    series: int
    instances: int
    conflicts: int
    bytes: int
    disk_free_bytes: int
    repaired: tuple[str, ...]
    """Repairs since the start, one sentence each; empty after a clean shutdown."""
    disk: DiskState = DiskState.FINE
    disk_keep_free_bytes: int = 0
    """Part of the free space that instances may not use."""
    disk_sync_p95_us: int | None = None
    """95th percentile of the time until a write is durable, in the last five minutes.

    It is None after only a few writes.
    """
    checked: bool = True
    """Whether all files have been compared with the index since the start."""
    text_index: TextIndexView | None = None
    """The state of the text index; None if it cannot be read."""
    verified_us: Micros = 0
    """When the periodic check last ended a pass over all images; None before the first."""
    disk_use: DiskUse | None = None
    """What fills the disk; None if it was not measured."""
    tally: Tally | None = None
    """The final counts of the last pass of the periodic check."""


class RosterView(Frozen):
    """State of the mesh's roster."""

    members: int
    """Number of current members, including this node."""
    head: Digest
    revoked: tuple[NodeId, ...] = ()
    suspended: tuple[NodeId, ...] = ()
    """Members whose invite was used twice."""
    forks: tuple[str, ...] = ()
    """Contradicting entries of one founder with the same number, one sentence each."""


class NodeView(Frozen):
    """The facts about this node, without a verdict on it."""

    troubles: tuple[Problem, ...]
    """The problems of the node."""
    node: NodeId
    name: str
    version: str
    home: Path
    mesh: MeshId
    mesh_name: str
    role: Role
    founder: bool
    """Whether this node has a founder key of the mesh."""
    listening: tuple[str, ...]
    advertised: tuple[str, ...]
    reach: tuple[ListenerView, ...]
    uptime_us: Micros
    boot: int
    neighbours: int
    archive: ArchiveView
    roster: RosterView
    config: ConfigView
    commitments: CommitmentsView = field(default_factory=CommitmentsView)
    copies_least: int = 0
    """How many clinics should hold each study; 0: replication is off."""
    reached: ReachView = field(default_factory=ReachView)
    members: tuple[VerdictView, ...] = ()


class StatusView(NodeView, kw_only=True):
    """The report of `meshpacs status`: the facts, with the verdict and all problems of `health`."""

    level: Health
    notes: tuple[Problem, ...] = ()
    """As in `health`."""
    uncopied: bool = False
    """As in `health`."""
    risks: tuple[Problem, ...] = ()
    """The `troubles` with backups, which do not change the exit code of `status`."""
