"""Results of `status`, `health`, `peers` and `trails`."""

from enum import StrEnum
from pathlib import Path

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.ids import Digest, MeshId, Micros, NodeId, QueryId
from meshpacs.common.members import Role
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, field
from meshpacs.mesh.transport.metrics import CounterView as CounterView  # noqa: PLC0414
from meshpacs.node.core.config_file import ConfigView
from meshpacs.node.core.own_addresses import ListenerView
from meshpacs.node.membership.views import ReachView
from meshpacs.node.storage_commitment import CommitmentsView


class HealthView(Frozen):
    """The report of `meshpacs health`."""

    level: Health
    name: str
    troubles: tuple[Problem, ...]
    """Problems that need attention, the worst first."""
    notes: tuple[Problem, ...]
    """Information that changes no exit code."""
    uncopied: bool = False
    """Whether studies lack copies. For some days that is only a note."""


class PeerState(StrEnum):
    """Connection between this node and another member."""

    LINKED = "linked"
    """There is a control link: the member is a neighbour."""
    DIALLING = "dialling"
    UNREACHABLE = "unreachable"
    """The last attempt failed, see `last_error`."""
    IDLE = "idle"
    """No link is needed now. Queries reach this member through others."""
    SUSPENDED = "suspended"
    """Its invite was used twice, so it is neither queried nor answered."""


class PeerView(Frozen):
    """Another member, as seen by this node."""

    node: NodeId
    name: str
    role: Role
    state: PeerState
    address: str
    """`host:port` of the current link, otherwise the first advertised one, or empty."""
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
    """Violations of the protocol since this node started."""
    away_until_us: Micros = 0
    """The end of the member's announced absence; 0 if there is none."""
    expected: bool = True
    """Whether it is usually online at this hour, and not away."""
    relays: tuple[str, ...] = ()
    """Names of the members through which it is called, because nobody can dial it."""


class QueryCopyView(Frozen):
    """One copy of a query that this node accepted."""

    parent: NodeId | None
    """The member that sent it and got the answers; None for a query of this node."""
    hops: int
    ttl: int
    children: tuple[NodeId, ...]
    """Members that it was forwarded to, in this order."""
    unreached: tuple[NodeId, ...] = ()
    """Members that did not answer in time, or that the children reported as unreached."""
    pruned: int = 0
    """Neighbours that it was not forwarded to, because they get it elsewhere."""


class QueryTraceView(Frozen):
    """A query trace: the path of one query through this node, without its content."""

    query_id: QueryId
    origin: NodeId
    ball: bool
    """Whether the query had a TTL."""
    heard_us: Micros
    passes: tuple[QueryCopyView, ...]
    """The first copy. Also later ones with a larger TTL, and that of a second flood."""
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
    """Repairs since the start, one sentence each; empty after a clean stop."""
    disk: DiskState = DiskState.FINE
    disk_keep_free_bytes: int = 0
    """Part of the free space that instances may not use."""
    disk_sync_p95_us: int | None = None
    """95th percentile of the latest durable writes; None after only a few."""
    checked: bool = True
    """Whether all files have been compared with the index since the start."""
    text_index: TextIndexView | None = None
    """The state of the text index; None if it cannot be read."""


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


class StatusView(Frozen):
    """Everything that `meshpacs status` shows."""

    level: Health
    troubles: tuple[Problem, ...]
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
    """How many clinics shall hold each study; 0: replication is off."""
    reached: ReachView = field(default_factory=ReachView)
