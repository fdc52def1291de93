"""Accepts connections from members and joiners. Others get no answer (PROTOCOL 2.1)."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from meshpacs.common.addresses import parse_address, write_address
from meshpacs.common.connection_limits import ConnectionLimiter, listen_remedy, peer_address
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S, MAX_HANDSHAKES, MAX_UNIDENTIFIED_PEERS
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.mesh.membership.authentication import Authenticator
from meshpacs.mesh.transport.handshake import answer
from meshpacs.mesh.transport.link import Link
from meshpacs.mesh.transport.metrics import is_logged

CLOSE_S = 1.0
"""Seconds that closing the listeners may take."""

BACKLOG = 128
"""Connections that the system accepts before this program does."""

REFUSALS_LOGGED = 60
"""Maximum refusals logged per minute. Others are only counted, so that nobody can fill the log."""

REFUSALS_COUNTED = 1000
"""Maximum pairs of host and reason whose refusals are counted."""


class RefusalLog:
    """Logs refused connections, up to `REFUSALS_LOGGED` in a minute.

    For each host and reason it logs the 1st, 2nd, 4th, 8th and so on. A member may keep dialling
    another member's private address that, in this network, belongs to this node.
    """

    def __init__(self) -> None:
        self._since_s = 0.0
        self._logged = 0
        self._omitted = 0
        self._counts: Counter[tuple[str, str]] = Counter()

    def __call__(self, address: str, error: MeshError) -> None:
        """Log or count a refusal."""
        if len(self._counts) >= REFUSALS_COUNTED:
            self._counts.clear()
        kind = address.rpartition(":")[0], error.what
        self._counts[kind] += 1
        if not is_logged(self._counts[kind]):
            return
        now = trio.current_time()
        if now - self._since_s >= 60:
            if self._omitted:
                log.info("dialers_refused", more=self._omitted)
            self._since_s = now
            self._logged = 0
            self._omitted = 0
        if self._logged < REFUSALS_LOGGED:
            self._logged += 1
            so_far = self._counts[kind]
            log.info("dialer_refused", address=address, reason=error.what, so_far=so_far)
        else:
            self._omitted += 1


class Listener:
    """Listens on TCP, performs handshakes, and passes the links on."""

    def __init__(
        self,
        authenticator: Authenticator,
        on_link: Callable[[Link], Awaitable[None]],
        on_refused: Callable[[str, MeshError], None] | None = None,
    ) -> None:
        """`on_link` serves a link of any purpose until it ends; see `node/network.py`.

        `on_refused` gets the dialer's address and the reason; by default they are logged. The
        dialer never gets the reason.
        """
        self._authenticator = authenticator
        self._on_link = on_link
        self._on_refused = on_refused or RefusalLog()
        self._listeners: list[trio.SocketListener] = []
        self._callers = ConnectionLimiter(MAX_UNIDENTIFIED_PEERS, MAX_HANDSHAKES)

    async def listen(self, addresses: Sequence[str]) -> tuple[str, ...]:
        """Start to listen, with IPv4 and IPv6. Return the addresses with their ports.

        Port 0 stands for any free port.

        Raises:
            LocalFault: an address cannot be used. Then none is open.
        """
        for address in addresses:
            host, port = parse_address(address, any_port=True)
            try:
                self._listeners += await trio.open_tcp_listeners(port, host=host, backlog=BACKLOG)
            except OSError as error:
                await self.aclose()
                raise LocalFault(
                    "The mesh cannot be served on {address}: {cause}.",
                    listen_remedy(error, "--mesh-listen"),
                ).format(address=address, cause=phrase(error.strerror or str(error))) from error
        return tuple(
            write_address(*listener.socket.getsockname()[:2]) for listener in self._listeners
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Accept connections and serve their links until cancelled."""
        try:
            async with trio.open_nursery() as links:
                accept = partial(self._callers.accept, connections=links)
                await links.start(accept, self._listeners, self._serve)
                task_status.started()
        finally:
            await self.aclose()

    async def aclose(self) -> None:
        with trio.move_on_after(CLOSE_S, shield=True):
            for listener in self._listeners:
                await listener.aclose()
        self._listeners.clear()

    async def _serve(self, stream: trio.SocketStream) -> None:
        address = peer_address(stream)
        try:
            await self._on_link(await self._handshake(stream, address))
        except MeshError as error:
            self._on_refused(address, error)
        except Exception:
            # An error while serving one link must not end all others.
            log.exception("link_failed", address=address)

    async def _handshake(self, stream: trio.SocketStream, address: str) -> Link:
        """Perform a handshake. It is aborted if it is too slow, or newer callers need its slot."""
        with self._callers.enter(address) as caller, caller.scope:
            caller.scope.deadline = trio.current_time() + HANDSHAKE_TIMEOUT_S
            on_valid = partial(self._callers.known, caller)
            return await answer(stream, self._authenticator, address, on_valid)
        if caller.displaced:
            raise Unavailable("It was closed because there were too many handshakes at once.")
        raise Unavailable("The dialer did not finish its handshake in time.")
