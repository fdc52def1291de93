"""The MLLP server: accepts the connections of the hosts in `hl7.hosts`, with or without TLS.

Senders keep a connection open for days, so an idle one is closed only when there are too many.
"""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from ipaddress import ip_address, ip_network
from math import inf

import trio

from meshpacs.common import limits
from meshpacs.common.addresses import write_address
from meshpacs.common.connection_limits import ConnectionLimiter, open_listeners, peer_address
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.logger import log
from meshpacs.common.workers import fault_of
from meshpacs.dicom.access_control import RepeatFilter
from meshpacs.dicom.tcp_transport import TcpTransport
from meshpacs.dicom.tls_key_store import TlsCredentials, missing_key_error
from meshpacs.dicom.tls_transport import TlsTransport
from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.hl7.mllp import START, FrameReader, framed
from meshpacs.features.practice_software.hl7.receiver import Receiver
from meshpacs.features.reports.reports import Reports
from meshpacs.node.incoming.recent_callers import RecentCallers
from meshpacs.node.service import NodeService

LARGE_BYTES = 128 * 1024
"""Only one message above this size is received at a time."""

SILENCE_S = 60.0
"""Seconds for which a sender may pause within a message, or not read its acknowledgement."""


def is_listed(host: str, hosts: Sequence[str]) -> bool:
    """Whether an IP address is among these addresses and networks."""
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return any(address in ip_network(network, strict=False) for network in hosts)


class Hl7Server:
    """All connections that practice software has opened with this node."""

    def __init__(
        self,
        node: NodeService,
        reports: Reports,
        senders: RecentCallers,
        credentials: Callable[[], TlsCredentials | None],
        trim: Callable[[], object] = lambda: None,
    ) -> None:
        """`trim` returns free memory to the system. Each large message leaves a lot of it."""
        self._node = node
        self._credentials = credentials
        self._trim_memory = trim
        self._receiver = Receiver(node, reports)
        self._senders = senders
        self._limiter = ConnectionLimiter(limits.MAX_HL7_CONNECTIONS, limits.MAX_HL7_CONNECTIONS)
        self._large = trio.Lock()
        """Held while a large message is in memory. TCP makes the senders of others wait."""
        self._failures = RepeatFilter()

    async def serve(
        self,
        stop: trio.Event,
        *,
        task_status: trio.TaskStatus[dict[str, list[str]]] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until `stop` is set; `task_status` gets the addresses of `hl7` and `hl7_tls`.

        Raises:
            LocalFault: an address cannot be bound; the error names it.
        """
        config = self._node.context.config.config
        bound = {}
        async with trio.open_nursery() as nursery:
            for name, key, addresses in (
                ("hl7", "hl7.listen", config.hl7_listen),
                ("hl7_tls", "hl7.tls_listen", config.hl7_tls_listen),
            ):
                if listeners := await open_listeners(addresses, "HL7", key):
                    serve = partial(self._serve, with_tls=name == "hl7_tls")
                    accept = partial(self._limiter.accept, connections=nursery)
                    await nursery.start(accept, listeners, serve)
                    bound[name] = [
                        write_address(*listener.socket.getsockname()[:2]) for listener in listeners
                    ]
            early = EarlyReports(self._node, self._receiver)
            await nursery.start(self._node.context.workers.run, early.worker)
            task_status.started(bound)
            await stop.wait()
            nursery.cancel_scope.cancel()

    def _admits(self, host: str) -> bool:
        if is_listed(host, self._node.context.config.config.hl7_hosts):
            return True
        self._senders.note("", host, "unlisted")
        if self._failures.is_new(host, "unlisted"):
            log.warning("hl7_host_refused", host=host, mend="Add it to hl7.hosts.")
        return False

    async def _serve(self, stream: trio.SocketStream, *, with_tls: bool) -> None:
        address = peer_address(stream)
        host = address.rpartition(":")[0].strip("[]")
        if not (host and self._admits(host)):
            return
        try:
            with self._limiter.enter(address) as connection, connection.scope, suppress(OSError):
                sock = stream.socket
                transport = await self._handshake(sock) if with_tls else TcpTransport(sock)
                await self._converse(transport, host, partial(self._limiter.known, connection))
        except Exception as error:  # noqa: BLE001 - one connection must not end the node
            fault = fault_of(error)
            self._senders.note("", host, "other", fault.what)
            if self._failures.is_new(host, fault.what):
                log.warning("hl7_connection_failed", host=host, cause=fault.what)

    async def _handshake(self, sock: trio.socket.SocketType) -> TlsTransport:
        if (credentials := self._credentials()) is None:
            raise missing_key_error()
        with trio.move_on_after(limits.TLS_HANDSHAKE_TIMEOUT_S):
            transport = TlsTransport(sock, credentials.web_context)
            await transport.handshake()
            return transport
        raise Unavailable("It has not completed its TLS handshake in time.")

    async def _converse(
        self, transport: TcpTransport, host: str, note_use: Callable[[], None]
    ) -> None:
        """Answer the MLLP messages of one connection, in order.

        The sender may be idle between messages, but may not stall within one, or while it is sent
        an answer. Connections take turns with large messages, to limit memory.
        """
        reader = FrameReader()
        buffer = memoryview(bytearray(64 * 1024))
        is_mllp = False
        is_large = False
        with trio.CancelScope() as silence, ExitStack() as turn:
            while (size := await transport.recv_into(buffer)) and self._admits(host):
                chunk = bytes(buffer[:size])
                if not is_mllp and (begin := chunk.lstrip(b"\0\r\n ")):
                    if not begin.startswith(START):  # nor may a web page post a frame here
                        raise PeerFault("It sends no MLLP frames, or TLS to the port without TLS.")
                    is_mllp = True
                frames = deque(reader.feed(chunk))
                while frames:  # emptied, so that an idle connection holds no message
                    silence.deadline = inf
                    note_use()
                    self._senders.note("", host)
                    answer = await self._receiver.answer(frames.popleft(), host)
                    unsent = memoryview(framed(answer) if answer else b"")
                    silence.relative_deadline = SILENCE_S
                    while unsent:
                        unsent = unsent[await transport.send(unsent) :]
                was_large = is_large
                is_large = reader.size > LARGE_BYTES
                if not is_large:
                    turn.close()
                elif not was_large:
                    silence.deadline = inf
                    await self._large.acquire()
                    turn.callback(self._large.release)
                    await trio.to_thread.run_sync(self._trim_memory)
                silence.relative_deadline = SILENCE_S if reader.in_frame else inf
                await trio.lowlevel.checkpoint()
