"""Limits the connections to a listener, separately for unidentified and identified callers.

Identified means that a caller has proved who it is, such as with a token or an accepted
association. Honest callers do that in their first packet, so they are unidentified for milliseconds
only, however slow their connection.

A new connection never waits for old ones. When there are too many, the oldest one of the source
with the most connections is closed. So a caller that opens many connections from one address closes
its own, and no unidentified connection closes an identified one.
"""

import errno
import math
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

import trio

from meshpacs.common import limits
from meshpacs.common.addresses import parse_address, subscriber_network, write_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_ASSOCIATIONS, MAX_UNIDENTIFIED_DICOM_CALLERS
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Mutable, field

OVERLOADED = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
"""Errors of accept(2) when no further socket can be opened; the same as in trio."""

BACKLOG = 64
"""Connections that the operating system queues until they are accepted."""

PAUSE_S = 0.1
"""Seconds until the next attempt after an `OVERLOADED` error; the same as in trio."""

OVERLOADED_S = 60.0
"""Seconds after an `OVERLOADED` error during which few unidentified connections are kept.

Otherwise they would take every file handle that becomes free, and the archive could open no file.
"""

LOG_INTERVAL_S = 60.0
"""Minimum seconds between two log lines about `OVERLOADED` errors."""


class LimitedConnection(Mutable, eq=False):
    """One connection that counts towards a limit."""

    source: str
    """The address or network for which the connection is counted."""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """Cancelled to close the connection. The task that serves it must enter this scope."""
    displaced: bool = False
    """Whether the connection was closed because there were too many."""
    group: dict["LimitedConnection", None] | None = None
    """The connections with which this one is counted, oldest first."""


class ConnectionLimiter:
    """Accepts connections from some listeners and limits their number."""

    def __init__(self, unidentified: int, identified: int, *, reserve: bool = False) -> None:
        """Set the maximum numbers of unidentified and of identified connections.

        With `reserve`, a spare file handle is held, and is given up for a caller when no other
        handle is left.
        """
        self._wants_reserve = reserve
        self._reserve: int | None = None
        self._max_unidentified = unidentified
        self._max_identified = identified
        self._unidentified: dict[LimitedConnection, None] = {}
        self._identified: dict[LimitedConnection, None] = {}
        self._logged_s = -LOG_INTERVAL_S
        self._overloaded_until_s = -math.inf

    async def accept(
        self,
        listeners: Sequence[trio.abc.Listener[trio.SocketStream]],
        serve: Callable[[trio.SocketStream], Awaitable[None]],
        *,
        connections: trio.Nursery,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Accept until cancelled. Each connection is served, then closed, in `connections`.

        `serve` must not raise.
        """
        try:
            async with trio.open_nursery() as nursery:
                for listener in listeners:
                    nursery.start_soon(self._accept, listener, serve, connections)
                task_status.started()
        finally:
            self._close_reserve()

    def _open_reserve(self) -> None:
        if self._wants_reserve and self._reserve is None:
            with suppress(OSError):
                self._reserve = os.open(os.devnull, os.O_RDONLY)

    def _close_reserve(self) -> bool:
        """Free the reserved handle; returns whether there was one."""
        reserve, self._reserve = self._reserve, None
        if reserve is not None:
            os.close(reserve)
        return reserve is not None

    async def _accept(
        self,
        listener: trio.abc.Listener[trio.SocketStream],
        serve: Callable[[trio.SocketStream], Awaitable[None]],
        connections: trio.Nursery,
    ) -> None:
        async with listener:
            self._open_reserve()
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    if error.errno not in OVERLOADED:
                        raise
                    # Linux reports this even if nobody waits. Nothing need be closed then.
                    if (
                        isinstance(listener, trio.SocketListener)
                        and not listener.socket.is_readable()
                    ):
                        await trio.lowlevel.wait_readable(listener.socket)
                        continue
                    self._log_overload(error)
                    if self._close_reserve():
                        continue
                    self._overloaded_until_s = trio.current_time() + OVERLOADED_S
                    _close_one(self._unidentified)
                    while len(self._unidentified) > limits.MAX_UNIDENTIFIED_OVERLOADED:
                        _close_one(self._unidentified)
                    await trio.sleep(PAUSE_S)
                else:
                    connections.start_soon(_serve_and_close, serve, stream)
                    self._open_reserve()

    def _log_overload(self, error: OSError) -> None:
        now = trio.current_time()
        if now - self._logged_s >= LOG_INTERVAL_S:
            self._logged_s = now
            log.warning(
                "connections_not_accepted",
                cause=os.strerror(error.errno or 0),
                unidentified=len(self._unidentified),
            )

    @contextmanager
    def enter(self, address: str) -> Iterator[LimitedConnection]:
        """Count a connection from `host:port` until the context ends, first as unidentified."""
        host = address.rpartition(":")[0].strip("[]")
        connection = LimitedConnection(subscriber_network(host) or address)
        limit = self._max_unidentified
        if trio.current_time() < self._overloaded_until_s:
            limit = min(limit, limits.MAX_UNIDENTIFIED_OVERLOADED)
        _add(connection, self._unidentified, limit)
        try:
            yield connection
        finally:
            _remove(connection)

    def known(self, connection: LimitedConnection) -> None:
        """Count a connection as identified from now on."""
        _remove(connection)
        _add(connection, self._identified, self._max_identified)


def _add(connection: LimitedConnection, group: dict[LimitedConnection, None], limit: int) -> None:
    if len(group) >= limit:
        _close_one(group)
    group[connection] = None
    connection.group = group


def _remove(connection: LimitedConnection) -> None:
    if connection.group is not None:
        connection.group.pop(connection, None)
        connection.group = None


def _close_one(group: dict[LimitedConnection, None]) -> None:
    """Close the oldest connection of the source with the most connections."""
    sources = Counter(connection.source for connection in group)
    most = max(sources.values(), default=0)
    for connection in group:
        if sources[connection.source] == most:
            _remove(connection)
            connection.displaced = True
            connection.scope.cancel()
            return


async def _serve_and_close(
    serve: Callable[[trio.SocketStream], Awaitable[None]], stream: trio.SocketStream
) -> None:
    try:
        await serve(stream)
    except Exception:
        # One connection must not end the node. Inside the connection's cancel scope, an error can
        # come in one group with a cancellation, which `except Exception` does not catch.
        log.exception("connection_failed")
    finally:
        await trio.aclose_forcefully(stream)


def listen_remedy(error: OSError, option: str) -> str:
    """The remedy for an address that cannot be bound. `option` sets that address."""
    if error.errno == errno.EAFNOSUPPORT:
        return phrase(
            "This host has no IPv6. Remove that address from config.toml or from {option}.",
            option=option,
        )
    if error.errno == errno.EADDRNOTAVAIL:
        return phrase(
            "This host does not have that address. Choose another in config.toml or with "
            "{option}; 0.0.0.0 stands for all of its addresses.",
            option=option,
        )
    return phrase(
        "Stop the process that uses that port, or choose another with {option}.", option=option
    )


async def open_listeners(
    addresses: Sequence[str], service: str, option: str
) -> list[trio.SocketListener]:
    """Listen on all the given addresses; if one of them fails, listen on none.

    Raises:
        LocalFault: one cannot be bound; the error names it, and the `option` that sets it.
    """
    listeners: list[trio.SocketListener] = []
    for address in addresses:
        host, port = parse_address(address, any_port=True)
        try:
            listeners += await trio.open_tcp_listeners(port, host=host, backlog=BACKLOG)
        except OSError as error:
            for listener in listeners:
                await trio.aclose_forcefully(listener)
            raise LocalFault(
                "{service} cannot be served on {address}: {cause}.",
                listen_remedy(error, option),
            ).format(
                service=service,
                address=address,
                cause=phrase(error.strerror or str(error)),
            ) from error
    return listeners


def peer_address(stream: trio.SocketStream) -> str:
    """`host:port` of the other side, or `unknown` if it has disconnected already."""
    try:
        name = stream.socket.getpeername()
    except OSError:
        return "unknown"
    return write_address(name[0], name[1])


def admin_connection_limiter() -> ConnectionLimiter:
    """The limits of the admin API.

    It reserves a file handle, so that it can still report that the handles are used up.
    """
    return ConnectionLimiter(
        limits.MAX_UNIDENTIFIED_ADMIN_CLIENTS, limits.MAX_ADMIN_CLIENTS, reserve=True
    )


def web_connection_limiter() -> ConnectionLimiter:
    """The limits of DICOMweb."""
    return ConnectionLimiter(limits.MAX_UNIDENTIFIED_WEB_CLIENTS, limits.MAX_WEB_CLIENTS)


def dicom_connection_limiter() -> ConnectionLimiter:
    """The limits of the DICOM listeners, with and without TLS together."""
    return ConnectionLimiter(MAX_UNIDENTIFIED_DICOM_CALLERS, MAX_ASSOCIATIONS)
