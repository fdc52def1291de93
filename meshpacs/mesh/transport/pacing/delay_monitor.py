"""Measures the queues of this clinic's internet connection while copies move (PROTOCOL 9.4.1).

The neighbours are pinged in turn over their control links. A delay that all of them show is on this
clinic's own connection, and the wall clock in a `Pong` tells upload from download. `TCP_INFO` would
need no pings, but it ends at a relay, and only Linux has it.
"""

import itertools
import math
from collections import deque
from collections.abc import Callable
from statistics import fmean

import trio

from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import Message, Ping, Pong
from meshpacs.mesh.transport.pacing.delay_control import START_BYTES_S, DelayControl, Sample
from meshpacs.mesh.transport.pacing.token_bucket import TokenBucket

PING_S = 0.2
"""Seconds between two pings, to all neighbours together."""

TICK_S = 0.02
"""Seconds between two checks of whether this node itself is late. That much lateness is usual."""

NEAR_S = 0.005
"""Round trip below which a neighbour is on this side of the modem. An address cannot tell, because
of VPNs."""

CREEP = 0.0002
"""Seconds per second by which a usual delay rises unless it is measured again. That is more than
two clocks drift apart, and absorbs a longer route within minutes."""

RECENT_S = 5.0
"""Seconds after a wait in which the delay counts as the limit of copies."""

SHOWN_SAMPLES = 50
"""Number of samples whose mean speed is shown to users: ten seconds, as the speed oscillates."""

FIRST_NONCE = 2**62
"""The nonce of the first ping. The engine's keepalives count from 1."""

MAX_OPEN_PINGS = 32
"""Maximum unanswered pings that are remembered for one neighbour. It gets no more meanwhile."""


class Direction:
    """The upload or the download: a token bucket whose speed follows the delay."""

    def __init__(self, bytes_s: float) -> None:
        self.control = DelayControl(bytes_s)
        self.bucket = TokenBucket(lambda: self.control.bytes_s)
        self._sampled_s = -math.inf
        self._speeds: deque[float] = deque(maxlen=SHOWN_SAMPLES)
        """The speeds in use at the last samples before which copies had to wait."""

    @property
    def limit_bytes_s(self) -> float | None:
        """The speed that copies reach, if the delay is what limits them now; otherwise None."""
        is_limiting = trio.current_time() < self.bucket.paused_until_s + RECENT_S
        has_found_queue = self.control.capacity_bytes_s > 0
        return fmean(self._speeds) if is_limiting and has_found_queue and self._speeds else None

    @property
    def is_ramping_up(self) -> bool:
        """Whether copies are waiting for the next sample to raise their first, low speed."""
        return self.control.is_starting and self._has_waited()

    def _has_waited(self) -> bool:
        return self.bucket.paused_until_s > self._sampled_s

    def resume(self) -> None:
        """Begin to take samples."""
        self._sampled_s = trio.current_time()
        self.control.resume(self._sampled_s, self.bucket.taken_bytes)

    def note_delay(self, delay_s: float) -> None:
        """Adjust the speed to a delay above the usual one."""
        sample = Sample(
            at_s=trio.current_time(),
            delay_s=delay_s,
            carried_bytes=self.bucket.taken_bytes,
            has_waited=self._has_waited(),
        )
        self._sampled_s = sample.at_s
        self.control.adjust(sample)
        if sample.has_waited:
            self._speeds.append(self.control.used_bytes_s)


class _UsualDelay:
    """The least delay of a path, which is that with empty queues."""

    def __init__(self) -> None:
        self.seconds = math.inf
        self._since_s = trio.current_time()

    def excess_s(self, delay_s: float) -> float:
        """Add a measurement, and return by how much it exceeds the usual delay."""
        now_s = trio.current_time()
        self.seconds = min(delay_s, self.seconds + CREEP * (now_s - self._since_s))
        self._since_s = now_s
        return delay_s - self.seconds


class _OpenPing(Frozen):
    sent_s: float
    stalled_s: float
    """For how long this node had been late in all, when it sent the ping."""


class _Neighbour:
    """The delays of one control link."""

    def __init__(self, post: Callable[[Message], object]) -> None:
        self.post = post
        self.pings: dict[int, _OpenPing] = {}
        """The unanswered pings by nonce."""
        self.is_near = False
        self.round_trip = _UsualDelay()
        # Both include the offset between the clocks, which cancels out in their excess.
        self.there = _UsualDelay()
        self.back = _UsualDelay()


class DelayMonitor:
    """The two directions of this node's internet connection, and the pings that measure them."""

    def __init__(self, is_user_waiting: Callable[[], bool]) -> None:
        """Nothing is measured while a user waits, or that queue would be tolerated afterwards."""
        self.upload = Direction(START_BYTES_S)
        self.download = Direction(math.inf)
        self._is_user_waiting = is_user_waiting
        self._neighbours: dict[NodeId, _Neighbour] = {}
        self._used = trio.Event()
        self._stalls_s = 0.0
        self._late_from_s = math.inf
        """From when the present tick counts as late."""

    # ------------------------------------------------------------ called by the connection manager

    def add_neighbour(self, peer: NodeId, post: Callable[[Message], object]) -> None:
        """Note a new control link. It may take another route, so its delays are measured anew."""
        self._neighbours[peer] = _Neighbour(post)

    def remove_neighbour(self, peer: NodeId) -> None:
        self._neighbours.pop(peer, None)

    def note_ping(self, peer: NodeId, ping: Ping) -> None:
        """Note any ping over a control link. Keepalives measure the usual delay at no cost."""
        neighbour = self._neighbours.get(peer)
        if neighbour is not None and len(neighbour.pings) < MAX_OPEN_PINGS:
            sent = _OpenPing(sent_s=trio.current_time(), stalled_s=self._stalled_s())
            neighbour.pings.setdefault(ping.nonce, sent)

    def note_pong(self, peer: NodeId, pong: Pong) -> None:
        """Measure the delays of an answered ping."""
        neighbour = self._neighbours.get(peer)
        if neighbour is None or (ping := neighbour.pings.pop(pong.nonce, None)) is None:
            return
        now_s = trio.current_time()
        answered_s = pong.wall_us / SECOND
        neighbour.is_near |= now_s - ping.sent_s < NEAR_S
        both_s = neighbour.round_trip.excess_s(now_s - ping.sent_s)
        # One way cannot exceed both, unless the neighbour's clock was set.
        there_s = min(both_s, neighbour.there.excess_s(answered_s - ping.sent_s))
        back_s = min(both_s, neighbour.back.excess_s(now_s - answered_s))
        if pong.nonce >= FIRST_NONCE and not self._is_user_waiting():
            stalled_s = self._stalled_s() - ping.stalled_s
            self.upload.note_delay(there_s - stalled_s)
            self.download.note_delay(back_s - stalled_s)

    async def run(self) -> None:
        """Ping while copies move, until cancelled. An idle node is never woken."""
        nonces = itertools.count(FIRST_NONCE)
        while True:
            await self._used.wait()
            self.upload.resume()
            self.download.resume()
            used_s = trio.current_time()
            while trio.current_time() < used_s + RECENT_S and not self._is_user_waiting():
                if self._used.is_set():
                    self._used = trio.Event()
                    used_s = trio.current_time()
                    self._ping(next(nonces))
                await self._wait_for_next_ping()
            self._used = trio.Event()

    # ------------------------------------------------------------ called by paced links

    def is_far(self, peer: NodeId) -> bool:
        """Whether bytes for this member pass the internet connection, and a neighbour measures it.

        Ask at each step, because the first round trips of a link are slow. A member that is not a
        neighbour counts as far.
        """
        if neighbour := self._neighbours.get(peer):
            return not neighbour.is_near
        return bool(self._far_neighbours())

    def note_use(self) -> None:
        """Note that a copy passes the internet connection, which must therefore be measured."""
        self._used.set()

    def round_trip_s(self) -> float:
        """The longest round trip that copies must expect."""
        usual = (neighbour.round_trip.seconds for neighbour in self._neighbours.values())
        longest_s = max(filter(math.isfinite, usual), default=0.0)
        return longest_s + self.upload.control.tolerated_s + self.download.control.tolerated_s

    # ------------------------------------------------------------ pings

    def _far_neighbours(self) -> list[NodeId]:
        return [peer for peer, neighbour in self._neighbours.items() if not neighbour.is_near]

    def _ping(self, nonce: int) -> None:
        if not (far := self._far_neighbours()):
            return
        peer = far[nonce % len(far)]
        neighbour = self._neighbours[peer]
        # Not through the connection manager, which judges a member silent by its open pings.
        if len(neighbour.pings) < MAX_OPEN_PINGS and neighbour.post(Ping(nonce)):
            self.note_ping(peer, Ping(nonce))

    async def _wait_for_next_ping(self) -> None:
        """Wait for `PING_S`, or only for the answer while the upload starts. Count own stalls."""
        next_s = trio.current_time() + PING_S
        while trio.current_time() < next_s:
            self._late_from_s = trio.current_time() + 2 * TICK_S
            await trio.sleep(TICK_S)
            self._stalls_s = self._stalled_s()
            self._late_from_s = math.inf
            is_answered = not any(neighbour.pings for neighbour in self._neighbours.values())
            if is_answered and self.upload.is_ramping_up:
                return

    def _stalled_s(self) -> float:
        """For how long this node has been too busy to read a `Pong`, in all. That is no queue."""
        return self._stalls_s + max(0.0, trio.current_time() - self._late_from_s)
