"""`TokenBucket`: limits the total speed of several links."""

import math
from collections.abc import Callable

import trio

SMALL_BYTES = 4 * 1024
"""Size up to which a message is counted but not delayed, as its answer may have a deadline."""

SLACK_S = 0.05
"""Seconds of unused bandwidth that a link may catch up on, as no task wakes exactly on time.

Over 10 s this adds at most 0.5 %.
"""

RECHECK_S = 0.5
"""Longest pause in seconds until a changed speed is noticed."""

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
        self.taken_bytes = 0.0
        """All bytes so far, with their packets' headers."""
        self.paused_until_s = -math.inf
        """The end of the last pause, or of the present one."""

    async def take(self, size_bytes: int) -> None:
        """Wait until this number of bytes may be transferred."""
        if size_bytes > SMALL_BYTES:
            async with self._turn:
                while (pause_s := self._pause_s()) > 0.001:
                    self.paused_until_s = trio.current_time() + min(pause_s, RECHECK_S)
                    await trio.sleep_until(self.paused_until_s)
        self._tokens -= size_bytes * SENT_PER_BYTE
        self.taken_bytes += size_bytes * SENT_PER_BYTE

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
