"""The DICOM server: accepts TCP and TLS connections, and limits each caller's resources.

Each connection has a task of its own. Its errors, silence or slowness end that connection alone.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

import trio

from meshpacs.common import connection_limits
from meshpacs.common.addresses import is_loopback, parse_address, subscriber_network, write_address
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.limits import (
    MAX_ASSOCIATIONS,
    MAX_ASSOCIATIONS_PER_ADDRESS,
    TLS_HANDSHAKE_TIMEOUT_S,
)
from meshpacs.common.logger import log
from meshpacs.dicom.access_control import RepeatFilter
from meshpacs.dicom.connection import DicomConnection
from meshpacs.dicom.local_accounts import Account, account_of
from meshpacs.dicom.scp.acceptor import ScpContext, serve_association
from meshpacs.dicom.tcp_transport import TcpTransport
from meshpacs.dicom.tls_key_store import TlsCredentials, missing_key_error
from meshpacs.dicom.tls_transport import TlsTransport, check_first_byte

ABORT_S = 1.0
"""Seconds for sending an A-ABORT or a TLS close_notify; a whole stop may take 5."""


class DicomServer:
    """All connections and associations that others have opened with this node."""

    def __init__(self, context: ScpContext) -> None:
        """`serve` and `serve_tls` start listening."""
        self._context = context
        self._callers = connection_limits.dicom_connection_limiter()
        self._admitted: dict[connection_limits.LimitedConnection, str] = {}
        """Callers with an association, each with the address or network that it is counted by."""
        self._tls_failures = RepeatFilter()

    async def serve(
        self,
        addresses: Sequence[str],
        stop: trio.Event,
        *,
        task_status: trio.TaskStatus[tuple[str, ...]] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until `stop` is set; `task_status` gets the addresses that were bound.

        Raises:
            LocalFault: an address cannot be bound; the error names it.
        """
        await self._listen(addresses, "--dicom-listen", self._serve_tcp, stop, task_status)

    async def serve_tls(
        self,
        addresses: Sequence[str],
        stop: trio.Event,
        *,
        task_status: trio.TaskStatus[tuple[str, ...]] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Like `serve`, over TLS."""
        await self._listen(addresses, "--dicom-tls-listen", self._serve_tls, stop, task_status)

    async def _listen(
        self,
        addresses: Sequence[str],
        option: str,
        serve: Callable[[trio.SocketStream], Awaitable[None]],
        stop: trio.Event,
        task_status: trio.TaskStatus[tuple[str, ...]],
    ) -> None:
        listeners = await connection_limits.open_listeners(addresses, "DICOM", option)
        async with trio.open_nursery() as nursery:
            accept = partial(self._callers.accept, connections=nursery)
            await nursery.start(accept, listeners, serve)
            names = [listener.socket.getsockname() for listener in listeners]
            task_status.started(tuple(write_address(name[0], name[1]) for name in names))
            await stop.wait()
            nursery.cancel_scope.cancel()

    async def _serve_tcp(self, stream: trio.SocketStream) -> None:
        with self._limited(stream) as (caller, host):
            await self._associate(
                stream, DicomConnection(TcpTransport(stream.socket)), caller, host
            )

    async def _serve_tls(self, stream: trio.SocketStream) -> None:
        with self._limited(stream) as (caller, host):
            credentials = self._context.credentials()
            tls = await self._handshake(stream.socket, host, credentials)
            if tls is None or credentials is None:
                return
            certificate_fits = partial(
                credentials.certificate_fits, certificate=tls.peer_certificate
            )
            try:
                await self._associate(stream, DicomConnection(tls), caller, host, certificate_fits)
            finally:
                with trio.move_on_after(ABORT_S, shield=True):
                    await tls.close_notify()

    @contextmanager
    def _limited(
        self, stream: trio.SocketStream
    ) -> Iterator[tuple[connection_limits.LimitedConnection, str]]:
        """Count a caller, and cancel its task if the limit on connections requires that."""
        address = connection_limits.peer_address(stream)
        host = _host(address)
        with self._callers.enter(address) as caller:
            try:
                with caller.scope:
                    yield caller, host
            finally:
                self._admitted.pop(caller, None)
        if caller.displaced:
            log.warning("dicom_caller_made_room", host=host)

    async def _handshake(
        self, sock: trio.socket.SocketType, host: str, credentials: TlsCredentials | None
    ) -> TlsTransport | None:
        """Return the connection after its TLS handshake; None if that failed, which is logged."""
        fault: MeshError = Unavailable("It has not completed its TLS handshake in time.")
        with trio.move_on_after(TLS_HANDSHAKE_TIMEOUT_S):
            try:
                await check_first_byte(sock)
                if credentials is None:
                    fault = missing_key_error()
                else:
                    tls = TlsTransport(sock, credentials.server_context)
                    await tls.handshake()
                    return tls
            except MeshError as error:
                fault = error
            except Exception:
                # One connection must not end the others.
                log.exception("dicom_tls_failed", host=host)
                return None
        if self._tls_failures.is_new(host, fault.what):
            log.warning("dicom_tls_refused", host=host, why=fault.what, mend=fault.mend)
        return None

    async def _associate(
        self,
        stream: trio.SocketStream,
        connection: DicomConnection,
        caller: connection_limits.LimitedConnection,
        host: str,
        certificate_fits: Callable[[str], bool] = lambda _: True,
    ) -> None:
        admit = partial(self._admit, caller, host)
        try:
            account = account_of(stream.socket) if is_loopback(host) else Account.OTHER
            await serve_association(
                self._context, connection, host, account, admit, certificate_fits
            )
        except MeshError as fault:
            log.info("dicom_association_lost", host=host, what=fault.what)
        except Exception:
            # One association must not end the others, nor the node.
            log.exception("dicom_association_failed", host=host)
        finally:
            with trio.move_on_after(ABORT_S, shield=True):
                await connection.abort()

    def _admit(self, caller: connection_limits.LimitedConnection, host: str) -> bool:
        """Count an association; False if there are too many in total or from this caller."""
        source = subscriber_network(host)
        of_source = sum(other == source for other in self._admitted.values())
        if len(self._admitted) >= MAX_ASSOCIATIONS or (
            of_source >= MAX_ASSOCIATIONS_PER_ADDRESS and not is_loopback(host)
        ):
            return False
        self._admitted[caller] = source
        self._callers.known(caller)
        return True


def _host(address: str) -> str:
    """Return the host of an address from `peer_address`, which may be "unknown"."""
    return parse_address(address)[0] if ":" in address else address
