"""Slows down the links that carry copies, so that users do not notice them (PROTOCOL 9.4).

All these links of a node share one token bucket for each direction. While a user's transfer runs on
this node, they carry only enough bytes to stay alive. While a modality sends images, they rest for
a part of each second, which frees the same share of the processor at any bandwidth.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

TRICKLE_BYTES_S = 16 * 1024
"""Total bytes per second of copies while a user's transfer runs: 0.7 % of a bandwidth of 20 Mbit/s.
Each link then gets its turn well within `COPY_STALL_S`."""

SMALL_BYTES = 4 * 1024
"""Size up to which a message is counted but not delayed, as its answer may have a deadline."""

SLACK_S = 0.05
"""Seconds of unused bandwidth that a link may catch up on, as no task wakes exactly on time.

Over 10 s this adds at most 0.5 %.
"""

RECHECK_S = 0.5
"""Longest pause in seconds until a changed speed is noticed."""

ARRIVING_S = 1.0
"""Seconds after an image for which its modality counts as sending."""

REST_S = 0.55
"""The part of each second in which no copies are sent meanwhile.

Without JPEG-LS a CT takes 1.6 times the bytes. By calculation, copies keep 0.27 of their rate.
"""

SENT_PER_BYTE = 1514 / 1448
"""Bytes on the wire for each byte of a TCP stream: the headers of Ethernet, IPv4 and TCP."""


class TokenBucket:
    """Limits the total speed of several links. Waiting links are served in FIFO order."""

    def __init__(self, speed: Callable[[], float]) -> None:
        """`speed` returns the bytes per second that are allowed now; infinity: no limit."""
        self._speed = speed
        self._turn = trio.Lock()
        self._tokens = 0.0
        """Bytes that may be sent now. Negative: bytes that were sent too early."""
        self._since_s = trio.current_time()

    async def take(self, size_bytes: int) -> None:
        """Wait until this number of bytes may be transferred."""
        if size_bytes > SMALL_BYTES:
            async with self._turn:
                while (pause_s := self._pause_s()) > 0.001:
                    await trio.sleep(min(pause_s, RECHECK_S))
        self._tokens -= size_bytes * SENT_PER_BYTE

    def _pause_s(self) -> float:
        """Add the tokens since the last call. Return the seconds until the balance is zero."""
        now_s = trio.current_time()
        speed = self._speed()
        elapsed_s = now_s - self._since_s
        self._since_s = now_s
        if math.isinf(speed):
            self._tokens = 0.0
            return 0.0
        self._tokens = min(self._tokens + elapsed_s * speed, SLACK_S * speed)
        return -self._tokens / speed


class CopyPacer:
    """Limits the total bandwidth of all copies that one node sends and receives."""

    def __init__(self, limit: Callable[[], float] = lambda: math.inf) -> None:
        """`limit` returns the configured bytes per second at this time; infinity: no limit."""
        self._limit = limit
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

    async def wait_to_send(self, size_bytes: int) -> None:
        """Wait until this number of bytes may be sent."""
        if size_bytes > SMALL_BYTES and self.are_images_arriving():
            await trio.sleep(max(0, REST_S - trio.current_time() % 1))
        await self.sending.take(size_bytes)

    @contextmanager
    def slowed(self) -> Iterator[None]:
        """Slow down copies during the block, because a user waits for a transfer."""
        self.transfers += 1
        try:
            yield
        finally:
            self.transfers -= 1

    def speed(self) -> float:
        """Bytes per second that are allowed now in each direction; infinity: no limit."""
        yields = self.transfers or self.prefetches
        return min(self._limit(), TRICKLE_BYTES_S) if yields else self._limit()

    def for_prefetches(self) -> "CopyPacer":
        """A pacer for prefetches: it ignores the limit for copies, but also yields to users."""
        return CopyPacer(lambda: TRICKLE_BYTES_S if self.transfers else math.inf)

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
