"""`Speed`: the measured speed of a link or a codec."""

import math
from collections import deque
from statistics import median_low

from meshpacs.common.limits import GIB, KIB

SAMPLE_BYTES = 256 * KIB
SAMPLES = 9
FASTEST_BYTES_S = 100 * GIB
"""The speed assumed for a sample that took no measurable time."""

RECENT_S = 120.0
"""Seconds for which a measured bandwidth counts as recent: enough to open the series of one study.

A holder that is spared because it was slow for a moment is measured again only afterwards.
"""


class Speed:
    """The median of the last samples, which neither a pause nor a burst changes."""

    def __init__(self, assumed_bytes_s: int = 0) -> None:
        """`assumed_bytes_s` applies until the first sample; 0 stands for unknown."""
        self.bytes_s = assumed_bytes_s
        self._sampled_s = -math.inf
        """When the last sample was complete, by the clock of the caller of `add`."""
        self._samples: deque[int] = deque(maxlen=SAMPLES)
        self._bytes = 0
        self._took_s = 0.0

    def recent_bytes_s(self, now_s: float) -> int | None:
        """The speed if it was measured recently, and otherwise None."""
        return self.bytes_s if now_s < self._sampled_s + RECENT_S else None

    def add(self, size_bytes: int, took_s: float, now_s: float = 0.0) -> None:
        """Add a sample: `size_bytes` took `took_s`, until `now_s`."""
        self._bytes += size_bytes
        self._took_s += took_s
        if self._bytes >= SAMPLE_BYTES:
            took_s = max(self._took_s, self._bytes / FASTEST_BYTES_S)
            self._samples.append(max(1, round(self._bytes / took_s)))
            self.bytes_s = median_low(self._samples)
            self._sampled_s = now_s
            self._bytes = 0
            self._took_s = 0.0
