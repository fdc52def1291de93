"""Data channels between the browsers that open links and this clinic (PROTOCOL 15.5).

The optional package `wrtc`, Chrome's own implementation, finds a network path and encrypts. It
needs asyncio, so each channel has a thread with an event loop. trio and asyncio in one thread, as
`trio-asyncio` offers, would delay the whole node.

The meeting place cannot replace a channel's certificates: they are named in the offer and the
answer, which are encrypted between browser and clinic.
"""

import asyncio
import ipaddress
from collections.abc import Awaitable, Callable
from contextlib import suppress
from importlib.util import find_spec
from typing import TYPE_CHECKING

import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ice_server import IceServer
from meshpacs.common.logger import log

if TYPE_CHECKING:
    from webrtc import Event, RTCDataChannel, RTCPeerConnection, RTCPeerConnectionIceEvent


GATHERING_S = 2.0
"""Time limit for gathering the clinic's ICE candidates.

A server that does not answer causes no longer delay than this.
"""

OPENED_S = 30.0
"""Time limit for the browser to connect. ICE itself gives up after about 15 s."""

BURST_BYTES = 256 * 1024
"""Bytes sent at once. At most as many are still queued, so an urgent response is not late."""

MAX_WAITING = 128
"""Maximum unread messages of a browser. Each of its 32 requests needs two."""

MAX_CANDIDATES = 16
"""Maximum ICE candidates of a browser that are tried."""

MAX_CHANNELS = 64

_threads = trio.CapacityLimiter(MAX_CHANNELS)


def is_installed() -> bool:
    """Whether the extra `browser` is installed."""
    return find_spec("webrtc") is not None


class DirectChannel:
    """One data channel, with the methods of a `ViewerConnection`."""

    def __init__(self, offer: str, ice: tuple[IceServer, ...]) -> None:
        """`offer` is the browser's SDP; `run` connects."""
        self._offer = with_safe_candidates(offer)
        self._ice = ice
        self._trio = trio.lowlevel.current_trio_token()
        self._loop = asyncio.new_event_loop()
        self._leave = asyncio.Event()
        self._channel: RTCDataChannel | None = None
        self._answer = ""
        self._answered = trio.Event()
        self._opened = trio.Event()
        self._ended = trio.Event()
        self._sending = trio.Lock()
        self._burst = 0
        self._sent = trio.Event()
        self._arrived, self._arriving = trio.open_memory_channel[bytes](MAX_WAITING)

    async def run(self, serve: Callable[["DirectChannel"], Awaitable[None]]) -> None:
        """Connect, and serve the browser until it or this task ends."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_thread)
            try:
                with trio.move_on_after(OPENED_S):
                    await self._opened.wait()
                if self._opened.is_set():
                    await serve(self)
            finally:
                self._in_loop(self._leave.set)

    async def answer(self) -> str:
        """Wait for the answer to the offer, while `run` runs.

        Raises:
            LocalFault: the offer cannot be used.
        """
        await self._answered.wait()
        if not self._answer:
            raise LocalFault("The offer of a direct connection is wrong.", "Update the browser.")
        return self._answer

    async def send(self, message: bytes) -> None:
        """Send one message. Wait while too many are on their way.

        Raises:
            Unavailable: the channel has ended.
        """
        async with self._sending:
            if self._ended.is_set():
                raise Unavailable("The direct connection has ended.")
            self._in_loop(self._write, message)
            self._burst += len(message)
            if self._burst >= BURST_BYTES:
                self._burst = 0
                self._sent = trio.Event()
                self._in_loop(self._check_sent)
                await self._sent.wait()

    async def receive(self) -> bytes:
        """Wait for the next message.

        Raises:
            Unavailable: the channel has ended.
        """
        try:
            return await self._arriving.receive()
        except trio.EndOfChannel as error:
            raise Unavailable("The direct connection has ended.") from error

    def _in_loop(self, function: Callable[..., object], *arguments: object) -> None:
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(function, *arguments)

    def _end(self) -> None:
        for event in (self._answered, self._opened, self._ended, self._sent):
            event.set()
        self._arrived.close()

    def _add(self, message: bytes) -> None:
        try:
            self._arrived.send_nowait(message)
        except trio.WouldBlock:
            self._end()
        except trio.ClosedResourceError:
            pass

    async def _run_thread(self) -> None:
        def work() -> None:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(self._connect())

        try:
            await trio.to_thread.run_sync(work, limiter=_threads)
        except Exception:  # such as a package for another host; images come without it
            log.exception("direct_connection_failed")
        finally:
            self._loop.close()
            self._end()

    # ------------------------------------------------------------ in the thread

    def _in_trio(self, function: Callable[..., object], *arguments: object) -> None:
        with suppress(trio.RunFinishedError):
            self._trio.run_sync_soon(function, *arguments)

    async def _connect(self) -> None:
        """Answer the offer, and stay until the channel has ended."""
        from webrtc import RTCConfiguration, RTCException, RTCIceServer, RTCPeerConnection

        servers = [
            RTCIceServer(server.url, server.username, server.credential) for server in self._ice
        ]
        try:
            async with RTCPeerConnection(RTCConfiguration(servers)) as connection:
                self._answer = await self._negotiate(connection)
                self._in_trio(self._answered.set)
                await self._leave.wait()
        except (RTCException, TypeError, ValueError) as error:
            log.warning("direct_connection_refused", cause=type(error).__name__)

    async def _negotiate(self, connection: "RTCPeerConnection") -> str:
        """Return the SDP answer, with all ICE candidates that were gathered in time."""
        from webrtc import RTCDataChannelInit, RTCSessionDescriptionInit

        gathered = asyncio.Event()

        def note_candidate(event: "RTCPeerConnectionIceEvent") -> None:
            if event.candidate is None:  # there are no more
                gathered.set()

        def note_state(_event: "Event") -> None:
            if connection.connection_state == "failed":
                self._leave.set()

        connection.on("icecandidate", note_candidate)
        connection.on("connectionstatechange", note_state)

        await connection.set_remote_description(RTCSessionDescriptionInit("offer", self._offer))
        both = RTCDataChannelInit(negotiated=True, id=0)  # the browser makes the same one
        self._channel = channel = connection.create_data_channel("requests", both)
        channel.buffered_amount_low_threshold = BURST_BYTES
        channel.on("open", lambda _: self._in_trio(self._opened.set))
        channel.on("message", lambda event: self._in_trio(self._add, event.data))
        channel.on("close", lambda _: self._leave.set())
        channel.on("bufferedamountlow", lambda _: self._in_trio(self._sent.set))
        await connection.set_local_description()
        with suppress(TimeoutError):
            async with asyncio.timeout(GATHERING_S):
                await gathered.wait()
        assert connection.local_description is not None
        return connection.local_description.sdp

    def _write(self, message: bytes) -> None:
        from webrtc import RTCException

        assert self._channel is not None
        try:
            self._channel.send(message)
        except (RTCException, TypeError):  # it has just closed
            self._leave.set()

    def _check_sent(self) -> None:
        assert self._channel is not None
        if self._channel.buffered_amount <= BURST_BYTES:
            self._in_trio(self._sent.set)


def with_safe_candidates(offer: str) -> str:
    """Remove the ICE candidates to whose addresses this node must not send anything.

    Anyone who has a link could name any address. Browsers hide their local addresses, so they find
    a clinic in the same network by the candidates in its answer.
    """
    lines = offer.splitlines(keepends=True)
    candidates = [line for line in lines if line.startswith("a=candidate:")]
    safe = [line for line in candidates if _is_safe(line.split())][:MAX_CANDIDATES]
    return "".join(line for line in lines if line not in candidates or line in safe)


def _is_safe(candidate: list[str]) -> bool:
    """Whether a candidate (RFC 8839 5.1) is an address on the internet, by UDP."""
    try:
        _, _, transport, _, host, *_ = candidate
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return transport.lower() == "udp" and address.is_global and not address.is_multicast
