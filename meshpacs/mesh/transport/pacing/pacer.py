"""Decides when the links that carry copies and prefetches may send and read (PROTOCOL 9.4).

Each step of such a link passes two token buckets, which all these links of a node share:

- The first holds the configured limit. While a user's transfer runs on this node, it lets through
  only enough bytes to keep the links alive.
- The second follows the delay of the internet connection (`delay_control.py`). Links to members in
  the same building skip it.

While a modality sends images, the links also rest for a part of each second, which frees the same
share of the processor at any bandwidth. JPEG-LS is neither used nor offered meanwhile. Copies never
stop, because a long transfer from an old archive would leave new studies without a copy.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from meshpacs.common.ids import NodeId
from meshpacs.mesh.transport.pacing.delay_monitor import DelayMonitor, Direction
from meshpacs.mesh.transport.pacing.token_bucket import SMALL_BYTES, TokenBucket

TRICKLE_BYTES_S = 16 * 1024
"""Total bytes per second of copies while a user's transfer runs: 0.7 % of a bandwidth of 20 Mbit/s.
Each link then gets its turn well within `COPY_STALL_S`."""

ARRIVING_S = 1.0
"""Seconds after an image for which its modality counts as sending."""

REST_S = 0.55
"""The part of each second in which no copies are sent meanwhile.

Without JPEG-LS a CT takes 1.6 times the bytes. By calculation, copies keep 0.27 of their rate.
"""

STEP_S = 0.02
"""Seconds that one step takes at the allowed speed. Other packets wait behind a whole step."""

LEAST_STEP_BYTES = 3 * 1448
"""The smallest step: three packets, which is more than `SMALL_BYTES`."""

RECEIVE_BUFFER_S = 0.1
"""Size of a link's receive buffer, in seconds at the allowed speed. The buffer is filled at the
full bandwidth, so a larger one would exceed that speed."""

RECEIVE_BUFFER_ROUND_TRIPS = 1.5
"""Its least size in round trips. With less than one, the speed could never be reached, or rise."""


class CopyPacer:
    """Limits the total bandwidth of all copies that one node sends and receives."""

    def __init__(
        self, limit: Callable[[], float] = lambda: math.inf, delays: DelayMonitor | None = None
    ) -> None:
        """`limit` returns the configured bytes per second at this time; infinity: no limit.

        `delays` is given if another pacer of this node already has them.
        """
        self._limit = limit
        self.delays = delays or DelayMonitor(lambda: self.transfers > 0)
        self.transfers = 0
        """Number of transfers, and of links for them, for which a user may wait."""
        self.prefetches = 0
        """Number of links that carry a prefetch."""
        self.sending = TokenBucket(self.speed)
        self.receiving = TokenBucket(self.speed)
        self._clock = trio.lowlevel.current_clock()
        self._arrived_s = -math.inf

    def note_arrival(self) -> None:
        """Note that a modality or another client has stored an image. For any thread."""
        self._arrived_s = self._clock.current_time()

    def are_images_arriving(self) -> bool:
        return trio.current_time() < self._arrived_s + ARRIVING_S

    @contextmanager
    def slowed(self) -> Iterator[None]:
        """Slow down copies during the block, because a user waits for a transfer."""
        self.transfers += 1
        try:
            yield
        finally:
            self.transfers -= 1

    def speed(self) -> float:
        """Bytes per second that the limit and users allow in each direction; infinity: any."""
        yields = self.transfers or self.prefetches
        return min(self._limit(), TRICKLE_BYTES_S) if yields else self._limit()

    def for_prefetches(self) -> "CopyPacer":
        """A pacer for prefetches: it ignores the limit for copies, but yields like them."""
        return CopyPacer(lambda: TRICKLE_BYTES_S if self.transfers else math.inf, self.delays)

    @contextmanager
    def prefetching(self) -> Iterator[None]:
        """Count a bulk link as a prefetch during the block: no user waits for it."""
        self.transfers -= 1
        self.prefetches += 1
        try:
            yield
        finally:
            self.transfers += 1
            self.prefetches -= 1


class LinkPacer:
    """Paces the link with one member.

    Small messages do not wait, as their answers may have a deadline. But they are added up, so that
    tiny images and single packets keep to the speed, too.
    """

    def __init__(self, pacer: CopyPacer, peer: NodeId) -> None:
        self._pacer = pacer
        self._delays = pacer.delays
        self._peer = peer
        self._sent_bytes = 0
        self._read_bytes = 0
        """Bytes that were sent and read, and are not yet taken from the buckets."""

    def send_step_bytes(self) -> float:
        """The most bytes to send at once; infinity without a limit."""
        return max(LEAST_STEP_BYTES, self._speed(self._delays.upload) * STEP_S)

    def read_step_bytes(self) -> float:
        """The most bytes to read at once; infinity without a limit."""
        return max(LEAST_STEP_BYTES, self._speed(self._delays.download) * STEP_S)

    def receive_buffer_bytes(self) -> float:
        """The size that the socket's receive buffer should have; infinity without a limit."""
        round_trip_s = self._delays.round_trip_s() if self._delays.is_far(self._peer) else 0.0
        buffer_s = max(RECEIVE_BUFFER_S, RECEIVE_BUFFER_ROUND_TRIPS * round_trip_s)
        return self._speed(self._delays.download) * buffer_s

    async def wait_to_send(self, size_bytes: int) -> None:
        """Wait until this number of bytes may be sent."""
        self._sent_bytes += size_bytes
        if self._sent_bytes > SMALL_BYTES:
            if self._pacer.are_images_arriving():
                await trio.sleep(max(0, REST_S - trio.current_time() % 1))
            await self._take(self._sent_bytes, self._pacer.sending, self._delays.upload)
            self._sent_bytes = 0

    async def wait_to_read(self) -> None:
        """Wait for the bytes that were read before. A cancelled call then loses no message."""
        if self._read_bytes > SMALL_BYTES:
            await self._take(self._read_bytes, self._pacer.receiving, self._delays.download)
            self._read_bytes = 0

    def note_read(self, size_bytes: int) -> None:
        self._read_bytes += size_bytes

    async def _take(self, size_bytes: int, limit: TokenBucket, direction: Direction) -> None:
        await limit.take(size_bytes)
        if self._delays.is_far(self._peer):
            self._delays.note_use()
            await direction.bucket.take(size_bytes)

    def _speed(self, direction: Direction) -> float:
        if self._delays.is_far(self._peer):
            return min(self._pacer.speed(), direction.control.bytes_s)
        return self._pacer.speed()
