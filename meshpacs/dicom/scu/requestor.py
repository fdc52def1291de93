"""Opens associations with other AEs, tests them by C-ECHO, and finds out why they fail."""

import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.limits import (
    MAX_IDENTIFIER_BYTES,
    MAX_PDU_BYTES,
    MIN_PDU_BYTES,
    TLS_HANDSHAKE_TIMEOUT_S,
)
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, Mutable
from meshpacs.dataset.uids import IMPLEMENTATION_CLASS, LITTLE_ENDIAN_SYNTAXES, VERIFICATION
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.connection import DicomConnection
from meshpacs.dicom.protocol import messages, negotiation, pdu
from meshpacs.dicom.protocol.statuses import SUCCESS, MalformedMessage, UnexpectedTls
from meshpacs.dicom.tcp_transport import TcpTransport
from meshpacs.dicom.tls_key_store import TlsCredentials, missing_key_error
from meshpacs.dicom.tls_transport import ALERT, HANDSHAKE, TlsTransport

CONNECT_S = 10.0
"""Connection time-out in seconds, for an AE in the same building."""

ANSWER_S = 30.0
"""Seconds to answer an A-ASSOCIATE-RQ or a C-ECHO. DCMTK's default."""

RELEASE_S = 5.0
"""Seconds to answer an A-RELEASE-RQ, before the connection is closed."""

GOODBYE_S = 1.0
"""Seconds to send an A-ABORT and to end TLS. The whole node must stop within 5."""

PROBE_S = 5.0
"""Seconds to find out whether an AE speaks TLS."""

ASSOCIATION_PDU_TYPES = (2, 3, 7)
"""A-ASSOCIATE-AC, A-ASSOCIATE-RJ, A-ABORT: the possible answers to an A-ASSOCIATE-RQ."""


class AeEndpoint(Frozen):
    """How another AE is called."""

    host: str
    port: int
    called: str
    """The other AE's title."""
    calling: str
    """This node's AE title."""
    tls: ssl.SSLContext | None = None
    """The TLS context; None for a connection without TLS."""
    prefer: str = ""
    """The transfer syntax to send if possible, by UID or name; empty: as stored."""


def endpoint_of(known: RemoteAe, calling: str, credentials: TlsCredentials | None) -> AeEndpoint:
    """How this node, with the AE title `calling`, calls an entry of the AE registry.

    Raises:
        LocalFault: the entry needs TLS, and this node has no key.
    """
    if known.tls and credentials is None:
        raise missing_key_error()
    tls = credentials.client_context(known.title) if known.tls and credentials else None
    return AeEndpoint(known.host, known.port, known.title, calling, tls, known.prefer)


Pair = tuple[str, tuple[str, ...]]
"""A presentation context to propose: abstract syntax and transfer syntaxes."""


class NotReached(Unavailable):
    """No connection to an AE could be opened."""


class NotAnswered(Unavailable):
    """An AE accepted the connection, but gave no answer: TLS may be missing, or unexpected."""


class Requestor(Mutable):
    """An association that this node has opened."""

    connection: DicomConnection
    tls: str = ""
    """The TLS version; empty without TLS."""
    message_id: int = 0
    """Message ID of the last request."""

    @property
    def agreement(self) -> negotiation.Agreement:
        """The result of the negotiation."""
        return self.connection.agreement

    def context_for(self, sop_class: str, operation: str) -> negotiation.Context:
        """The presentation context for an operation. Raises `Unavailable` if none was accepted."""
        for context in self.agreement.of(sop_class):
            return context
        raise Unavailable(
            "It accepts the association, but not {operation} on it.",
            "Check that it supports this service, and allows this node to use it.",
        ).format(operation=operation)

    def next_id(self) -> int:
        """The message ID for the next request."""
        self.message_id = self.message_id % 65_535 + 1
        return self.message_id

    async def receive_part(self) -> messages.ReceivedCommand | messages.DataSetFragment:
        """The next command or part of a data set. Its data is valid until the next call.

        Raises:
            Unavailable: the association has ended.
            MalformedMessage: the peer breaks the protocol.
        """
        while True:
            received = await self.connection.receive()
            if not isinstance(received, pdu.PdvFragment):
                fault = self.connection.fault
                raise fault or Unavailable("The other side has ended the association.")
            if (found := self.connection.messages.take(received)) is not None:
                return found

    async def receive_piece(self) -> messages.DataSetFragment:
        """The next part of the current data set."""
        piece = await self.receive_part()
        assert isinstance(piece, messages.DataSetFragment), "the data set has not ended"
        return piece

    async def receive_data_set(self, limit: int | None = None) -> bytes:
        """The whole data set of the current message; by default up to `MAX_IDENTIFIER_BYTES`."""
        limit = MAX_IDENTIFIER_BYTES if limit is None else limit
        data = bytearray()
        while True:
            piece = await self.receive_piece()
            data += piece.data
            if len(data) > limit:
                raise MalformedMessage(f"A response has more than {limit} bytes.")
            if piece.last:
                return bytes(data)

    async def receive(self, limit: int | None = None) -> tuple[int, messages.Command, bytes]:
        """The next message: ID of the presentation context, command and data set.

        Raises:
            Unavailable: the association has ended.
            MalformedMessage: the peer breaks the protocol, or the data set is too large.
        """
        begun = await self.receive_part()
        assert isinstance(begun, messages.ReceivedCommand), (
            "the previous message was received completely"
        )
        data = await self.receive_data_set(limit) if begun.command.has_data else b""
        return begun.context, begun.command, data

    async def receive_response(self, request: messages.Request) -> messages.Response:
        """The only response to a request."""
        _, command, _ = await self.receive()
        if not isinstance(command, messages.Response) or command.responded_id != request.message_id:
            raise MalformedMessage("A response came without a request.")
        return command

    async def ask(
        self, context: int, request: messages.Request, data: bytes = b""
    ) -> messages.Response:
        """Send a request and wait for its only response."""
        await self.connection.send(context, request, data)
        return await self.receive_response(request)


# ---------------------------------------------------------------- Opening an association


@asynccontextmanager
async def open_association(
    endpoint: AeEndpoint, *contexts: Pair | str, roles: tuple[pdu.RoleSelection, ...] = ()
) -> AsyncIterator[Requestor]:
    """Open an association; release it at the end of the context, or abort it after an error.

    Up to 128 `contexts` are proposed; a SOP class alone with both little-endian syntaxes.

    Raises (on entering):
        Unavailable: the AE cannot be reached or rejects the association. The error says which.
    """
    stream = await _connect(endpoint.host, endpoint.port, endpoint.called)
    try:
        secured: TlsTransport | None = None
        if endpoint.tls is not None:
            secured = await _handshake(stream.socket, endpoint.tls, endpoint.host, endpoint.called)
        connection = DicomConnection(secured or TcpTransport(stream.socket))
        try:
            try:
                await _associate(connection, _request(endpoint, *contexts, roles=roles))
            except Unavailable as fault:
                # With TLS 1.3 a peer checks our certificate after our side of the handshake.
                if secured is None or secured.fault is None:
                    raise
                raise _no_tls(endpoint.called, secured.fault) from fault
            yield Requestor(connection, secured.version if secured is not None else "")
            with trio.move_on_after(RELEASE_S):
                await connection.release()
                await connection.wait_for_close()
        finally:
            with trio.move_on_after(GOODBYE_S, shield=True):
                await connection.abort()
                if secured is not None:
                    await secured.close_notify()
    finally:
        await trio.aclose_forcefully(stream)


async def _connect(host: str, port: int, title: str) -> trio.SocketStream:
    cause = phrase("no answer")
    remedy = ""
    with trio.move_on_after(CONNECT_S):
        try:
            return await trio.open_tcp_stream(host, port)
        except socket.gaierror:
            cause = phrase("the name cannot be resolved")
            remedy = "Check the spelling, or use the AE's IP address."
        except OSError as error:
            cause = _reason(error)
            remedy = "Check that it is on and that no firewall blocks the port."
    raise NotReached("{title} cannot be reached at {host}:{port}: {cause}.", remedy).format(
        title=title, host=host, port=port, cause=cause
    )


def _reason(error: OSError) -> str:
    inner: BaseException = error
    while isinstance(inner.__cause__, BaseExceptionGroup):  # trio tries several addresses
        inner = inner.__cause__.exceptions[0]
    number = getattr(inner, "errno", None)  # trio's own text contains the address as Python code
    return phrase(os.strerror(number)) if number else str(inner)


def _no_tls(title: str, fault: MeshError) -> Unavailable:
    return Unavailable("No TLS with {title}: {cause}", fault.mend).format(
        title=title, cause=fault.what
    )


async def _handshake(
    sock: trio.socket.SocketType, context: ssl.SSLContext, host: str, title: str
) -> TlsTransport:
    secured = TlsTransport(sock, context, host=host)
    with trio.move_on_after(TLS_HANDSHAKE_TIMEOUT_S):
        try:
            await secured.handshake()
        except Unavailable as fault:
            raise NotAnswered("No TLS with {title}: {cause}", fault.mend).format(
                title=title, cause=fault.what
            ) from fault
        except PeerFault as fault:
            raise _no_tls(title, fault) from fault
        return secured
    raise NotAnswered(
        "No TLS with {title}: it has not answered within {seconds} s.",
        "It may speak DICOM without TLS on that port.",
    ).format(title=title, seconds=TLS_HANDSHAKE_TIMEOUT_S)


def _request(
    endpoint: AeEndpoint, *contexts: Pair | str, roles: tuple[pdu.RoleSelection, ...] = ()
) -> pdu.AssociateRequest:
    pairs = (
        (context, LITTLE_ENDIAN_SYNTAXES) if isinstance(context, str) else context
        for context in contexts
    )
    user = pdu.UserInformation(
        MAX_PDU_BYTES, IMPLEMENTATION_CLASS, negotiation.IMPLEMENTATION_VERSION, roles=roles
    )
    return pdu.AssociateRequest(endpoint.called, endpoint.calling, negotiation.propose(pairs), user)


async def _associate(connection: DicomConnection, request: pdu.AssociateRequest) -> None:
    """Send the A-ASSOCIATE-RQ, and store the result of the negotiation."""
    await connection.request(request)
    with trio.move_on_after(ANSWER_S):
        answer = await connection.receive()
        if isinstance(answer, pdu.AssociateAccept):
            if 0 < answer.user.max_length < MIN_PDU_BYTES:
                raise Unavailable(
                    "{called} accepts only {length} bytes in a PDU, which is too few.",
                    "Set its maximum PDU length to at least {bytes}, or 0 for no limit.",
                ).format(called=request.called, length=answer.user.max_length, bytes=MIN_PDU_BYTES)
            connection.agree(negotiation.read_acceptance(request, answer))
            return
        if isinstance(answer, pdu.AssociateReject):
            raise Unavailable(
                "{called} rejects the association: {reject}.", _rejection_remedy(answer, request)
            ).format(called=request.called, reject=pdu.describe_reject(answer))
        if isinstance(connection.fault, UnexpectedTls):
            raise _speaks_tls(request.called)
        if connection.fault is not None:
            raise Unavailable(
                "The server at that address does not speak DICOM: {cause}",
                "Check the port, and whether it speaks DICOM without TLS.",
            ).format(cause=connection.fault.what)
        raise NotAnswered(
            "{called} has hung up instead of answering.",
            "Its own log may say why. Some AEs hang up on unknown AE titles or addresses, or on "
            "connections without TLS.",
        ).format(called=request.called)
    raise NotAnswered(
        "{called} has not answered within {seconds:.0f} s.",
        "Check the port, and whether the AE expects TLS.",
    ).format(called=request.called, seconds=ANSWER_S)


def _rejection_remedy(answer: pdu.AssociateReject, request: pdu.AssociateRequest) -> str:
    if answer == pdu.CALLED_TITLE_NOT_RECOGNIZED:
        return phrase(
            "The title of that AE is not {called}. Upper and lower case matter.",
            called=request.called,
        )
    if answer == pdu.CALLING_TITLE_NOT_RECOGNIZED:
        return phrase(
            "That AE must be told that {calling} may call, and from which address.",
            calling=request.calling,
        )
    return "Try again later." if answer.result != 1 else "Its own log may say why."


# ---------------------------------------------------------------- C-ECHO


async def verify(requestor: Requestor) -> None:
    """Send a C-ECHO and wait for its response (PS3.4 annex A).

    Raises:
        Unavailable: the peer does not support it, does not answer, or answers with a failure.
        PeerFault: the peer breaks the protocol.
    """
    contexts = requestor.agreement.of(VERIFICATION)
    if not contexts:
        raise Unavailable(
            "It accepts the association, but not C-ECHO on it.",
            "Other services may still work.",
        )
    request = messages.EchoRequest(message_id=requestor.next_id(), sop_class=VERIFICATION)
    with trio.move_on_after(ANSWER_S):
        response = await requestor.ask(contexts[0].id, request)
        if response.status != SUCCESS:
            raise Unavailable("It answers a C-ECHO with the status {status:04X}.").format(
                status=response.status
            )
        return
    raise Unavailable("It has not answered a C-ECHO within {seconds:.0f} s.").format(
        seconds=ANSWER_S
    )


# ---------------------------------------------------------------- With or without TLS


async def explain_missing_answer(fault: NotAnswered, endpoint: AeEndpoint) -> Unavailable:
    """A better explanation of `fault`, if the AE expects TLS or does not support it."""
    if endpoint.tls is not None:
        request = pdu.encode(_request(endpoint, VERIFICATION))
        if await _first_byte(endpoint, request) in ASSOCIATION_PDU_TYPES:
            return Unavailable(
                "{called} speaks DICOM without TLS on that port.",
                "Use its port for TLS, or call it without --tls.",
            ).format(called=endpoint.called)
    elif await _first_byte(endpoint, _client_hello()) in (HANDSHAKE, ALERT):
        return _speaks_tls(endpoint.called)
    return fault


def _speaks_tls(title: str) -> Unavailable:
    return Unavailable(
        "{title} speaks TLS on that port.",
        "Use --tls here or in `meshpacs dicom ae add`, or its port without TLS.",
    ).format(title=title)


def _client_hello() -> bytes:
    """The first bytes of a TLS connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # no data is sent
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


async def _first_byte(endpoint: AeEndpoint, data: bytes) -> int | None:
    """The first byte of an AE's answer to this data on a new connection."""
    with trio.move_on_after(PROBE_S):
        try:
            async with await trio.open_tcp_stream(endpoint.host, endpoint.port) as stream:
                await stream.send_all(data)
                answer = await stream.receive_some(1)
                return answer[0] if answer else None
        except (OSError, trio.BrokenResourceError):
            return None
    return None
