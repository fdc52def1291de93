"""An association that another AE has opened with this node.

`AcceptedAssociation` reads the peer's messages and holds the state that the services of `scp/`
share.

The functions at the end choose Error Comments (0000,0902). A comment lands in the log of another
clinic or manufacturer, so it never names files, addresses or data of this node; the node's own log
does.
"""

import unicodedata
from collections import Counter
from collections.abc import Callable

import trio

from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.limits import MAX_IDENTIFIER_BYTES
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen, Mutable, field
from meshpacs.dataset import encoding
from meshpacs.dataset.character_sets import default_codec
from meshpacs.dataset.uids import Service, service_of
from meshpacs.dicom.ae_registry import AeRegistry
from meshpacs.dicom.connection import DicomConnection, ThreadConnection
from meshpacs.dicom.protocol.messages import DataSetFragment, ReceivedCommand, Response
from meshpacs.dicom.protocol.negotiation import Context
from meshpacs.dicom.protocol.pdu import Pdu, PdvFragment
from meshpacs.dicom.scu.requestor import NotReached
from meshpacs.dicom.tls_key_store import TlsCredentials
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.incoming.views import InstanceNotStored, NotStoredReason
from meshpacs.node.service import NodeService
from meshpacs.node.storage_commitment import RequestNotAccepted
from meshpacs.query.query import CompletenessReport, Query


class Operation(Mutable):
    """A C-FIND, C-GET or C-MOVE in progress.

    It runs in its own task, so that the association is still read and a C-CANCEL is noticed.
    """

    message_id: int
    cancel_requested: trio.Event = field(default_factory=trio.Event)
    finishing: bool = False
    """Whether the final response is being sent: from then on the peer may send a new request."""
    begun: trio.Event = field(default_factory=trio.Event)
    """Set when this operation begins, once the previous one, if cancelled, has ended."""
    ended: trio.Event = field(default_factory=trio.Event)
    _scope: trio.CancelScope | None = None

    @property
    def cancelled(self) -> bool:
        """Whether the peer has sent a C-CANCEL."""
        return self.cancel_requested.is_set()

    def cancel(self) -> None:
        """Cancel the current and all later `cancellable()` scopes."""
        self.cancel_requested.set()
        if self._scope is not None:
            self._scope.cancel()

    def cancellable(self) -> trio.CancelScope:
        """A scope that a C-CANCEL ends. Never send in it: a PDU would be cut in the middle."""
        self._scope = trio.CancelScope()
        if self.cancelled:
            self._scope.cancel()
        return self._scope


class SentRequests(Mutable):
    """Requests of one kind that this node sends on the association, one after another."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    message_id: int = 0
    """Message ID of the latest request."""
    response: Response | None = None
    responded: trio.Event = field(default_factory=trio.Event)

    @property
    def pending(self) -> bool:
        """Whether a request was sent and not answered."""
        return self.message_id > 0 and not self.responded.is_set()

    def next_id(self) -> int:
        """The message ID of the next request, whose response is awaited from now on."""
        self.message_id = self.message_id % 65_535 + 1
        self.response = None
        self.responded = trio.Event()
        return self.message_id

    def take(self, response: Response) -> None:
        """Pass a response to the task that waits for it."""
        self.response = response
        self.responded.set()


class AcceptedAssociation(Mutable):
    """One association, from its acceptance to its end."""

    connection: DicomConnection
    node_service: NodeService
    calling_title: str
    called_title: str
    host: str
    ae_registry: AeRegistry
    default_charset: str
    """The clinic's Specific Character Set, if the peer declares none."""
    private_classes: tuple[str, ...]
    """SOP classes that are stored in addition to the standard's."""
    credentials: Callable[[], TlsCredentials | None] = lambda: None
    """This node's TLS key and certificates, if it has any."""
    issuer: str = ""
    """Issuer of Patient ID of this clinic's patients; empty if not configured."""
    refused: tuple[str, ...] = ()
    """Services that the peer has proposed and may not use."""
    counts: Counter[str] = field(default_factory=Counter)
    """Counts of served requests, for the log."""
    not_stored_reason: NotStoredReason = NotStoredReason.FAILED
    """Why the last refused instance was not stored."""
    not_stored_detail: str = ""
    recent: RecentCallers = field(default_factory=RecentCallers)
    new_study: str = ""
    """The study of the last instance that was stored."""
    operation: Operation | None = None
    sub_operations: SentRequests = field(default_factory=SentRequests)
    """C-STORE requests for a C-GET."""
    reading_pause: trio.Event | None = None
    """An event that pauses reading, so that a thread can read instead.

    After the next C-STORE response, no task reads until it is set.
    """
    event_reports: SentRequests = field(default_factory=SentRequests)
    """N-EVENT-REPORT requests."""
    serving: bool = False
    """Whether a message is being served outside of `operation`."""
    last_received_s: float = 0.0
    """When the peer last sent something, on trio's clock."""
    ended: trio.Event = field(default_factory=trio.Event)
    """Set when the association is no longer read."""
    last_pdu: Pdu | None = None
    """The PDU that ended the association, if the peer sent one."""
    _unread: ReceivedCommand | None = None
    """A command that `unread` has put back."""

    @property
    def default_codec(self) -> str:
        """The codec for identifiers that have text and declare no character set."""
        return default_codec(self.default_charset)

    @property
    def incomplete_fails(self) -> bool:
        """Whether the caller is to get another status than success if a member is missing."""
        entries = self.ae_registry.entries_for(self.calling_title, self.host)
        return any(entry.incomplete_fails for entry in entries)

    async def gap_comment(self, report: CompletenessReport | None, asked: Query) -> str:
        """The Error Comment with the absent clinics that may have a patient's studies, if any."""
        entries = self.ae_registry.entries_for(self.calling_title, self.host)
        if report is None or any(entry.incomplete_succeeds for entry in entries):
            return ""
        if not (absent := await self.node_service.gaps.absent(report, asked)):
            return ""
        names = self.node_service.names()
        shown = sorted(ascii_name(names.get(node, "")) or node.hex()[:8] for node in absent)
        return f"{incomplete_comment(report)}: NO ANSWER FROM {', '.join(shown)}"

    @property
    def has_local_ids(self) -> bool:
        """Whether the caller is to get confirmed priors under this clinic's Patient IDs."""
        return self.ae_registry.has_local_ids(self.calling_title, self.host)

    def context(self, number: int) -> Context:
        """The accepted presentation context with this ID."""
        return self.connection.agreement.contexts[number]

    def service_on(self, context: Context) -> Service | None:
        """The service that the peer may request on this presentation context as SCU."""
        if not context.scu:
            return None
        return service_of(context.abstract_syntax, self.private_classes)

    @property
    def idle(self) -> bool:
        """Whether every request of the peer was answered and no message is on its way."""
        return not (self.operation or self.serving or self.connection.messages.mid_message)

    async def receive_part(self) -> ReceivedCommand | DataSetFragment | None:
        """The next command or part of a data set; None when the association ends.

        Raises:
            MalformedMessage: the association is to be aborted.
        """
        if self._unread is not None:
            begun = self._unread
            self._unread = None
            return begun
        while True:
            received = await self.connection.receive()
            self.last_received_s = trio.current_time()
            if not isinstance(received, PdvFragment):
                self.last_pdu = received
                return None
            if (found := self.connection.messages.take(received)) is not None:
                return found

    def receive_part_in_thread(
        self, thread: ThreadConnection, wait_s: float
    ) -> ReceivedCommand | DataSetFragment | None:
        """`receive_part` for a worker thread; None when the event loop has to take over again.

        Raises:
            MalformedMessage: the association is to be aborted.
        """
        while (fragment := thread.receive(wait_s)) is not None:
            if (found := self.connection.messages.take(fragment)) is not None:
                return found
        return None

    def unread(self, begun: ReceivedCommand) -> None:
        """Put a command back: `receive_part` returns it next."""
        self._unread = begun

    async def receive_piece(self) -> DataSetFragment:
        """The next part of the current data set. Its data is valid until the next call.

        Raises:
            Unavailable: the association ended within the data set.
        """
        found = await self.receive_part()
        if not isinstance(found, DataSetFragment):
            raise Unavailable("The association ended in the middle of a message.")
        return found

    async def receive_data_set(self, limit: int = MAX_IDENTIFIER_BYTES) -> bytes:
        """The whole data set of a request that is not a C-STORE.

        Raises:
            OversizedIdentifier: it is larger than the limit. It was read to its end.
        """
        data = bytearray()
        while True:
            piece = await self.receive_piece()
            data += piece.data
            if piece.last:
                return bytes(data)
            if len(data) > limit:
                while not (await self.receive_piece()).last:
                    pass
                raise encoding.OversizedIdentifier(f"More than {limit} bytes of identifier.")


class ReceivedQuery(Frozen):
    """A C-FIND, C-GET or C-MOVE that has arrived with its identifier."""

    association: AcceptedAssociation
    context: Context
    operation: Operation
    _identifier: bytes | None
    """The encoded identifier; None if it was too large."""

    def identifier(self, known: Callable[[int], str] = encoding.vr_of) -> encoding.DataSet:
        """Decode the identifier; `known` gives the VRs. Raises `MalformedIdentifier`."""
        if self._identifier is None:
            raise encoding.MalformedIdentifier("The identifier is too large.")
        explicit = self.context.explicit
        codec = self.association.default_codec
        return encoding.read_data_set(
            self._identifier, explicit=explicit, default=codec, known=known
        )


# ---------------------------------------------------------------- Error Comments

LATER = "Not possible now; see the log of this node."
TOO_MUCH = "More is requested than this node can do at once."
DAMAGED = "The archive cannot be read; see the log of this node."
NO_ROOM = "This node has no space left for it."
NO_TLS = "This node cannot use TLS with it; see its log."
NOT_STORED = "It could not be stored; see the log of this node."


def error_comment(fault: MeshError, calling_title: str) -> str:
    """The comment on a request that failed here. The details are logged."""
    log.warning("dicom_request_failed", calling=calling_title, what=fault.what, mend=fault.mend)
    match fault:
        case Damaged():
            return DAMAGED
        case RequestNotAccepted():
            return NO_ROOM
        case LocalFault():
            return TOO_MUCH
        case _:
            return LATER


def destination_comment(fault: MeshError, title: str, host: str) -> str:
    """The comment on a C-MOVE destination that failed, without its address. Details are logged.

    It may be sent to another member (PROTOCOL 12.4).
    """
    log.warning("dicom_machine_failed", title=title, what=fault.what, mend=fault.mend)
    if isinstance(fault, LocalFault):  # this node's TLS files
        return NO_TLS
    # The operating system's message follows the address, and may contain what a name resolves to.
    comment = f"{title} cannot be reached" if isinstance(fault, NotReached) else fault.what
    return LATER if host in comment else comment


def refusal_comment(fault: InstanceNotStored) -> str:
    """The Error Comment for a refused instance.

    A defect of the instance is described in detail; a fault of this node is not.
    """
    match fault.why:
        case NotStoredReason.NO_ROOM:
            return NO_ROOM
        case NotStoredReason.FAILED:
            return NOT_STORED
        case _:
            return fault.what


def incomplete_comment(report: CompletenessReport | None) -> str:
    """The Error Comment that says how many members have answered; empty if none is missing."""
    members = () if report is None else report.asked
    missing = sum(member.is_missing for member in members)
    return f"INCOMPLETE {len(members) - missing}/{len(members)}" if missing else ""


def ascii_name(name: str) -> str:
    """A name in ASCII, for an Error Comment, which has no character set.

    Accents are removed; if that is not enough, the result is empty.
    """
    plain = "".join(c for c in unicodedata.normalize("NFKD", name) if not unicodedata.combining(c))
    return plain if plain.isascii() else ""
