"""Effects: the actions that the engine asks of its driver, which carries out each by `match`."""

from meshpacs.common.ids import NodeId, QueryId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import Message
from meshpacs.query.query import CompletenessReport, Query, Row


class Send(Frozen):
    """Send a message over the control link with this neighbour; drop it if there is none."""

    peer: NodeId
    message: Message


class SendDirect(Frozen):
    """Send a message over a direct link, which is dialled if there is none.

    If no link can be made, the driver calls `engine.unreachable(peer, now)`.
    """

    peer: NodeId
    message: Message


class SearchLocal(Frozen):
    """Search this node's archive, then call `engine.local_found` or `engine.local_failed`."""

    query_id: QueryId
    query: Query
    asker: NodeId | None = None
    """The member that asks; None for a query of this node."""
    unanswered: bool = False
    """Whether the rows are discarded: the search only shows if the archive is still hung."""


class DeliverRows(Frozen):
    """Pass one holder's verified rows to the caller of a query.

    They are passed on even if there are none, because callers count the answers.
    """

    query_id: QueryId
    holder: NodeId
    rows: tuple[Row, ...]


class DeliverFinal(Frozen):
    """Pass the final report to the caller of a query. Only this ends a query."""

    query_id: QueryId
    report: CompletenessReport


class Dial(Frozen):
    """Dial a control link to this member, then call `engine.linked` or `engine.unreachable`."""

    peer: NodeId


class Disconnect(Frozen):
    """Close the control link with this peer, without calling `engine.unlinked`."""

    peer: NodeId
    reason: str
    everything: bool = False
    """Also close the peer's bulk and direct links and refuse new ones: it has left the mesh."""


class KeepBoot(Frozen):
    """Store a member's highest boot number durably (PROTOCOL 4.5)."""

    node: NodeId
    boot: int


class KeepRoster(Frozen):
    """Store new items of the roster durably: signed entries, admissions and node records."""

    entries: tuple[bytes, ...]
    admissions: tuple[bytes, ...]
    records: tuple[bytes, ...]


class ReportFault(Frozen):
    """Log and count that a peer broke the protocol."""

    peer: NodeId
    what: str


Effect = (
    Send | SendDirect | SearchLocal | DeliverRows | DeliverFinal | Dial | Disconnect
    | KeepBoot | KeepRoster | ReportFault
)  # fmt: skip
