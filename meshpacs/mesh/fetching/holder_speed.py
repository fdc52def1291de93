"""`HolderSpeed`: how fast one holder of a fetch delivers at present (PROTOCOL 9.3.1); no I/O."""

from collections import deque

from meshpacs.common.limits import KIB

SAMPLE_S = 0.1
"""Seconds between two samples."""

SAMPLES = 10
"""Number of samples that a speed covers: one second."""

FIRST_S = 0.3
FIRST_BYTES = 256 * KIB
"""A speed is known after this time or these bytes. Before, samples show only the round trip."""


class HolderSpeed:
    """A holder's bytes on the wire, over the last second in which it was asked for leaves.

    Parts of leaves count, because a whole one takes 4 s at 2 Mbit/s. An idle holder keeps its
    speed, and that of a frozen one falls to 0 within a second.
    """

    def __init__(self, recent_bytes_s: float | None = None) -> None:
        """`recent_bytes_s` is the bandwidth that earlier links to this holder have measured."""
        self.bytes_s = recent_bytes_s
        """None while the speed is unknown."""
        self._recent_bytes_s = recent_bytes_s or 0.0
        self._samples: deque[tuple[int, float]] = deque(maxlen=SAMPLES)

    def add(self, size_bytes: int, took_s: float) -> None:
        """Add a sample: these bytes arrived in this time, while leaves were in flight."""
        if size_bytes and self.bytes_s == 0:
            self._samples.clear()  # a disk that had to wake up is not a slow connection
        self._samples.append((size_bytes, took_s))
        total_bytes = sum(size for size, _ in self._samples)
        total_s = sum(seconds for _, seconds in self._samples)
        is_too_early = total_bytes < FIRST_BYTES and total_s < FIRST_S
        if is_too_early and self.bytes_s != 0:
            return
        if len(self._samples) == SAMPLES or not total_bytes:
            self._recent_bytes_s = 0.0
        # During TCP's slow start, earlier links tell more about the connection than this one.
        self.bytes_s = max(total_bytes / total_s, self._recent_bytes_s)
