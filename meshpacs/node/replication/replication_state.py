"""`ReplicationState`: what the gate's rules read of replication, which itself needs the gate."""

from collections.abc import Mapping

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Mutable, field
from meshpacs.mesh.replication.presence import Attendance
from meshpacs.node.replication.copy_store import CopyStore


class ReplicationState(Mutable):
    """The `Replicator` fills it. It is empty while replication is off, or the disk has failed."""

    store: CopyStore | None = None
    attendance: Mapping[NodeId, Attendance] = field(default_factory=dict)
