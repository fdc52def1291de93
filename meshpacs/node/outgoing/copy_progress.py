"""`CopyProgress`: how fast this node's studies reach their holders, and how far each copy is.

It counts the stored bytes of the chunks that holders request. A holder requests more only when
chunks have arrived, so the count follows the real speed, with any limit, delay and compression.
Leases would be too rare for that: one study can take an hour.
"""

import math
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

import trio
from cachetools import FIFOCache

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MIB
from meshpacs.common.structs import Mutable

SAMPLE_S = 10.0
"""Seconds of transfer that one sample collects."""

MEASURED_S = 120.0
MEASURED_BYTES = 16 * MIB
"""The speed is that of the last samples that reach both, as slow transfers have few chunks."""

MAX_SAMPLES = 1_000

VALID_S = 3 * 3600.0
"""Seconds without a transfer after which the speed is unknown."""

MAX_COPIES = 256
"""Maximum unfinished copies that are remembered."""


class _Sample(Mutable):
    size_bytes: int = 0
    took_s: float = 0.0


class CopyProgress:
    def __init__(self) -> None:
        self.unfinished: FIFOCache[tuple[NodeId, str], int] = FIFOCache(MAX_COPIES)
        """By holder and study UID, the bytes that were sent of a copy that has no lease yet."""
        self._samples: deque[_Sample] = deque(maxlen=MAX_SAMPLES)
        self._links = 0
        self._sampled_s = -math.inf
        self._since_s: float | None = None
        """When the last chunks were sent; None if all links have been closed since."""

    @contextmanager
    def transferring(self) -> Iterator[None]:
        """Count a link for copies as open. Time without any does not lower the speed."""
        self._links += 1
        try:
            yield
        finally:
            self._links -= 1
            if not self._links:
                self._since_s = None

    def note_sent(self, holder: NodeId, study_uid: str, size_bytes: int, *, is_ahead: bool) -> None:
        """Note chunks that leave for a holder.

        `is_ahead` says that they fill a new link's window, which takes no time at any speed.
        """
        copy = holder, study_uid
        self.unfinished[copy] = self.unfinished.pop(copy, 0) + size_bytes
        now_s = trio.current_time()
        if self._since_s is None:
            self._since_s = now_s
        elif not is_ahead:
            self._add(size_bytes, now_s - self._since_s)
            self._since_s = now_s

    def note_finished(self, holder: NodeId, study_uid: str) -> None:
        """Note that a holder has given a lease for its copy."""
        self.unfinished.pop((holder, study_uid), None)

    def bytes_s(self) -> float:
        """Stored bytes per second during the latest transfers; 0 if unknown."""
        self._forget_outdated()
        size_bytes = 0
        took_s = 0.0
        for sample in reversed(self._samples):
            size_bytes += sample.size_bytes
            took_s += sample.took_s
            if took_s >= MEASURED_S and size_bytes >= MEASURED_BYTES:
                break
        return size_bytes / took_s if took_s else 0.0

    def _add(self, size_bytes: int, took_s: float) -> None:
        self._forget_outdated()
        if not self._samples or self._samples[-1].took_s >= SAMPLE_S:
            self._samples.append(_Sample())
        self._samples[-1].size_bytes += size_bytes
        self._samples[-1].took_s += took_s
        self._sampled_s = trio.current_time()

    def _forget_outdated(self) -> None:
        if trio.current_time() > self._sampled_s + VALID_S:
            self._samples.clear()
