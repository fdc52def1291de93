"""`PathProber`: measures the path to one member, and answers such probes (PROTOCOL 2.8).

All tests use the links that transfers use, so they need no privileges and pass the same firewalls.
A line that drops large packets stalls a TCP connection for good, so each lost echo costs a link.
"""

import errno
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress

import trio

from meshpacs.common.addresses import is_address, parse_address
from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import SECOND, Micros, NodeId
from meshpacs.common.limits import KIB, MAX_ADDRESS_CHARACTERS
from meshpacs.common.members import Member
from meshpacs.common.structs import Component, Mutable, field
from meshpacs.mesh.membership.founder_chains import readable
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import (
    AskDialBack,
    AskEcho,
    DialledBack,
    DialResult,
    Echo,
    LinkPurpose,
)
from meshpacs.mesh.transport.dialer import Dialer
from meshpacs.mesh.transport.link import Link, unexpected_message
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.member_requests import request

STEP_S = 5.0
"""Seconds for a step of a dial, or for a small echo."""

LARGE_S = 3.0
"""Seconds for a large echo."""

BLOCK_S = 10.0
"""Seconds for a block of a transfer."""

LARGE_BYTES = 4000
"""The size of a large echo, which fills two packets."""

MTUS = (576, 1000, 1200, 1280, 1340, 1360, 1380, 1400, 1420, 1440, 1460, 1480)
"""The packet sizes that are tried, in this order, after a large echo was lost."""

HEADER_BYTES = 62
"""IPv4, TCP, record and frame. TCP options and IPv6 add more, so a measured MTU is a safe one."""

BLOCKS = (32 * KIB, 128 * KIB, 512 * KIB, 1024 * KIB)
"""The sizes of a short transfer. It ends with the first block that takes `ENOUGH_S`."""

ENOUGH_S = 0.5

MAX_ECHOES = 32
"""Maximum requests that are answered on one link."""


class Direction(Mutable):
    """The results for one direction of a path. None: not tested."""

    dial: tuple[DialResult, str] | None = None
    """How far a dial has come, and its address."""
    large_passes: bool | None = None
    mtu: int | None = None
    """If large packets are lost: the largest size that has passed."""
    bytes_per_s: int | None = None
    """The rate of a short transfer; 0 if it has stalled or broken off."""


class Path(Mutable):
    """The results of one probe."""

    out: Direction = field(default_factory=Direction)
    back: Direction = field(default_factory=Direction)
    link: Link | None = None
    """The first link, which is closed; None if the member could not be connected."""
    error: MeshError | None = None
    """Why the probe has ended early."""
    round_trip_us: Micros | None = None
    offset_us: Micros | None = None
    """The member's clock minus this node's."""


class PathProber(Component):
    """Probes paths. `on_lost` is called with a member that has lost large packets to this node."""

    _context: NodeContext
    _dialer: Dialer

    def __post_init__(self) -> None:
        self.on_lost: Callable[[NodeId], None] = lambda _: None
        self._context.requests.serve_opened(AskEcho, self._serve)

    async def probe(self, node: NodeId, *, transfer: bool, dial_back: bool = False) -> Path:
        """Test small and large packets in both directions, and the further steps if wanted."""
        path = Path()
        try:
            async with AsyncExitStack() as stack, AsyncExitStack() as spare_stack:
                probe = _Probe(self._context, node, path, stack)
                spare = _Probe(self._context, node, path, spare_stack)
                await probe.test_small()
                if dial_back:
                    await probe.ask_dial_back()
                directions = path.out, path.back
                # Before any large packet: an ICMP message about one direction lowers the segment
                # size of later links, and so hides a fault of the other for some minutes.
                await spare.open()
                for direction in directions:
                    direction.large_passes = await probe.passes(direction, LARGE_BYTES) or (
                        await spare.test_sizes(direction)
                    )
                for direction in directions:
                    if transfer and direction.large_passes:
                        await probe.test_transfer(direction)
        except MeshError as error:
            path.error = error
        return path

    async def dial(self, member: Member) -> tuple[DialResult, str]:
        """Dial all addresses of a member; return the one that has come furthest, and how far."""
        results = dict.fromkeys(self._dialer.addresses(member), DialResult.UNRESOLVED)

        async def dial(address: str) -> None:
            results[address] = await self._dial_address(member, address)
            if results[address] is DialResult.CONNECTED:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for address in results:
                nursery.start_soon(dial, address)
        best = max(results, key=results.__getitem__, default="")
        return results.get(best, DialResult.NO_ADDRESS), best

    async def _dial_address(self, member: Member, address: str) -> DialResult:
        host, port = parse_address(address)
        try:
            with trio.fail_after(STEP_S):
                await trio.socket.getaddrinfo(host, port, type=trio.socket.SOCK_STREAM)
        except (OSError, UnicodeError, trio.TooSlowError):
            return DialResult.UNRESOLVED
        try:
            with trio.fail_after(STEP_S):
                stream = await trio.open_tcp_stream(host, port)
        except trio.TooSlowError:
            return DialResult.UNANSWERED
        except OSError as error:
            return DialResult.REFUSED if _is_refusal(error) else DialResult.NO_ROUTE
        async with stream:
            try:
                with trio.fail_after(STEP_S):  # a link of this purpose may end without a message
                    await self._dialer.handshake(member, LinkPurpose.RELAY, stream, address)
            except trio.TooSlowError:
                return DialResult.NO_HANDSHAKE
            except MeshError:
                return DialResult.WRONG_HANDSHAKE
        return DialResult.CONNECTED

    async def _serve(self, link: Link) -> None:
        context = self._context
        has_dialled = False
        with suppress(Unavailable), trio.CancelScope() as idle:  # the prober closes the link
            for _ in range(MAX_ECHOES):
                idle.deadline = trio.current_time() + 2 * BLOCK_S
                match message := await link.receive():
                    case AskEcho(wanted=wanted, has_lost=has_lost) if wanted <= BLOCKS[-1]:
                        if has_lost:
                            self.on_lost(link.peer)
                        await link.send(Echo(bytes(wanted), context.clock.wall()))
                    case AskDialBack() if not has_dialled:
                        if (member := context.roster.members().get(link.peer)) is None:
                            return
                        has_dialled = True
                        result, address = await self.dial(member)
                        await link.send(DialledBack(int(result), address))
                    case _:
                        raise unexpected_message(message)


class _Probe(Component):
    """Tests over one link at a time, which write their results into `_path`."""

    _context: NodeContext
    _node: NodeId
    _path: Path
    _stack: AsyncExitStack

    def __post_init__(self) -> None:
        self._link: Link | None = None
        self._has_lost = False

    async def test_small(self) -> None:
        """Measure the shortest of three round trips."""
        times = []
        for _ in range(3):
            if (took_s := await self._echo(self._path.out, 0, STEP_S)) is None:
                raise _stalled(STEP_S)
            times.append(took_s)
        self._path.round_trip_us = max(1, round(min(times) * SECOND))

    async def ask_dial_back(self) -> None:
        """Let the member dial this node."""
        with trio.move_on_after(4 * STEP_S):
            answer = await request(await self.open(), AskDialBack(), DialledBack)
            address = answer.address
            if address and not (is_address(address) and readable(address, MAX_ADDRESS_CHARACTERS)):
                raise PeerFault("A DialledBack has an address that cannot be shown.")
            with suppress(ValueError):  # a result of a later release
                self._path.back.dial = DialResult(answer.result), address
            return
        await self._close()

    async def passes(self, direction: Direction, size: int) -> bool:
        """Whether a message passes that has this size with all its headers."""
        padding = bytes(size)
        is_out = direction is self._path.out
        sample = AskEcho(padding, 0) if is_out else Echo(padding, self._context.clock.wall())
        overhead = HEADER_BYTES + len(encode(sample)) - size
        limit_s = LARGE_S + 4 * (self._path.round_trip_us or 0) / SECOND
        return await self._echo(direction, size - overhead, limit_s) is not None

    async def test_sizes(self, direction: Direction) -> bool:
        """After a lost echo, note the largest size that passes; return whether all have passed."""
        self._has_lost = True
        passed = None
        for size in (*MTUS, LARGE_BYTES):
            if not await self.passes(direction, size):
                if passed is None:  # not a matter of size
                    raise _stalled(LARGE_S)
                direction.mtu = passed
                return False
            passed = size
        return True

    async def test_transfer(self, direction: Direction) -> None:
        """Measure the rate with blocks that grow until one takes long enough."""
        await self.open()
        for size in BLOCKS:
            took_s = None
            with suppress(Unavailable):  # some firewalls end connections that carry much data
                took_s = await self._echo(direction, size, BLOCK_S)
            if took_s is None:
                await self._close()
                await self.open()  # raises if the member has just gone
                direction.bytes_per_s = 0
                return
            direction.bytes_per_s = round(size / max(took_s, 1e-6))
            if took_s >= ENOUGH_S:
                return

    async def _echo(self, direction: Direction, size: int, limit_s: float) -> float | None:
        """Send so many bytes in a direction; return the round trip in seconds, or None if lost."""
        link = await self.open()
        sent = size if direction is self._path.out else 0
        began_s = trio.current_time()
        with trio.move_on_after(limit_s):
            answer = await request(link, AskEcho(bytes(sent), size - sent, self._has_lost), Echo)
            took_s = trio.current_time() - began_s
            if not size:
                wall_us = answer.wall_us + round(took_s / 2 * SECOND)
                self._path.offset_us = wall_us - self._context.clock.wall()
            return took_s
        await self._close()
        return None

    async def open(self) -> Link:
        """The present link, or a new one."""
        if self._link is None:
            bulk = self._context.connections.bulk(self._node)
            self._link = await self._stack.enter_async_context(bulk)
            self._path.link = self._path.link or self._link
        return self._link

    async def _close(self) -> None:
        self._link = None
        await self._stack.aclose()


def _stalled(seconds: float) -> MeshError:
    return Unavailable("No data has been transferred for {seconds:.0f} s.").format(seconds=seconds)


def _is_refusal(error: BaseException | None) -> bool:
    """Whether a host has refused the connection. trio reports all its attempts as the cause."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_refusal, error.exceptions))
    if isinstance(error, OSError):
        return error.errno == errno.ECONNREFUSED or _is_refusal(error.__cause__)
    return False
