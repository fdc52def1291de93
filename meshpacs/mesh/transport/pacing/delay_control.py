"""Finds the speed at which copies leave no queue in the modem; no I/O (PROTOCOL 9.4.1).

TCP sends faster until packets are lost, and a modem loses none before its queue is full. All other
packets, such as a telephone's, then wait for up to seconds. But the queue shows much earlier, as a
delay above the usual one. So the speed rises while that delay is small, and falls while it is not.
This is the idea of LEDBAT (RFC 6817), by which BitTorrent and Windows' updates yield.

It differs from LEDBAT in four ways:

- It controls one speed for all links, not a TCP window for each, so it works on any system.
- It starts like TCP's slow start, and leaves that at the first sign of a queue (HyStart, Ha and
  Rhee 2011). So a fast connection is used within a second.
- When a queue has gone, it returns to the speed that left none before. A streamed video fills the
  queue every few seconds, and climbing back would take longer than its pauses.
- It never starves. A delay that stays although copies have nearly stopped has another cause: a
  competing upload, a longer route, noise, or a busy neighbour. It is tolerated for a while.

Copies use the pauses of a streamed video if these last about a second or more. They can keep the
queue full for up to `TOLERATED_S` after another long upload has ended, and fill it a second time
after the bandwidth has fallen. Below about 0.4 Mbit/s, `FLOOR_BYTES_S` is too near the bandwidth to
keep the queue short.
"""

import math
from collections import deque

from meshpacs.common.limits import KIB
from meshpacs.common.structs import Frozen

TARGET_S = 0.04
"""Queueing delay above which the speed falls. A call bears 150 ms in all (ITU-T G.114)."""

FILTER_SAMPLES = 3
"""The delay is the least of this many samples, so that one busy neighbour does not count."""

RATE_SAMPLES = 6
"""Number of samples over which the speed in use is measured."""

FLOOR_BYTES_S = 16 * KIB
"""The lowest speed, which keeps the links alive."""

START_BYTES_S = 128 * KIB
"""The first speed of an upload. From twice as much, 1 Mbit/s was blocked for 7 s (measured)."""

EMPTY_S = 0.02
"""Delay up to which the queue counts as empty. A higher one ends the start."""

SUDDEN_S = 0.12
"""A queue that is this long when it is found is another program's: copies speed up too slowly."""

RETURN_SHARE = 0.85
"""The part of their former speed to which copies return after a queue that may be their own."""

START_GROWTH = 1.5
FAST_GROWTH = 1.12
SLOW_GROWTH = 1.015
"""Factors by which one sample raises the speed: at the start, far from the capacity, near it."""

NEAR_RATIO = 1.25
"""Speeds that differ by less than this factor are near each other."""

DEEPEST_CUT = 0.8
"""The smallest factor by which one sample lowers the speed."""

CAPACITY_DECAY = 0.97
"""The smallest factor by which one sample lowers the capacity, because noise looks like a queue."""

FOREIGN_SAMPLES = 30
"""A delay that outlasts this many samples near the floor has another cause.

Samples are counted, not seconds, because few of them pass a full queue.
"""

TOLERATED_S = 40.0
"""Seconds for which such a delay is added to the target."""

TOLERATED_MARGIN = 1.5
"""The tolerated delay, as a multiple of the highest recent one."""


class Sample(Frozen, kw_only=True):
    """One measurement of a direction of the internet connection."""

    at_s: float
    delay_s: float
    """The delay above the usual one."""
    carried_bytes: float
    """All bytes of copies so far."""
    has_waited: bool
    """Whether a copy had to wait for the speed since the last sample."""


class DelayControl:
    """The speed of copies in one direction. It is kept from one copy to the next."""

    def __init__(self, bytes_s: float) -> None:
        """Begin with this speed; infinity: without a limit, until a queue is found."""
        self.bytes_s = bytes_s
        self.is_starting = math.isfinite(bytes_s)
        """Whether the speed grows quickly, so that each round trip should bring a sample."""
        self.capacity_bytes_s = 0.0
        """The speed at which a queue begins; 0 until one is found."""
        self.used_bytes_s = 0.0
        """The speed that copies have really reached lately."""
        self.tolerated_s = 0.0
        """The delay that has another cause than copies."""
        self._tolerated_until_s = -math.inf
        self._delays: deque[float] = deque(maxlen=FILTER_SAMPLES)
        self._carried: deque[tuple[float, float]] = deque(maxlen=RATE_SAMPLES)
        """The time and `carried_bytes` of the last samples."""
        self._samples_at_floor = 0
        self._harmless_bytes_s = 0.0
        """The highest speed that copies have reached with an empty queue, since the last queue."""
        self._return_bytes_s: float | None = None
        """The speed for the time after the present queue; None if there is no queue."""

    def resume(self, now_s: float, carried_bytes: float) -> None:
        """Begin to measure, first or after a pause, which must not count as a low speed."""
        self._delays.extend([0.0] * FILTER_SAMPLES)
        self._carried.clear()
        self._carried.append((now_s, carried_bytes))

    def adjust(self, sample: Sample) -> None:
        """Follow one more measurement."""
        is_empty = sample.delay_s - self.tolerated_s < EMPTY_S
        if is_empty and self._return_bytes_s is None:
            self._note_harmless_speed(sample)
        self._record(sample)
        queue_s = min(self._delays) - self.tolerated_s
        # A queue in a direction that carries only requests is not theirs.
        carries_copies = self.used_bytes_s > FLOOR_BYTES_S / 2
        is_queued = carries_copies and queue_s > TARGET_S
        if self.is_starting:
            if carries_copies:
                self._start(sample)
        elif is_queued:
            self._lower(queue_s)
        elif sample.has_waited and sample.delay_s - self.tolerated_s < TARGET_S:
            self._raise()
        if is_empty and self._return_bytes_s is not None:
            self._return_to(self._return_bytes_s)
        is_at_floor = self.bytes_s < 3 * FLOOR_BYTES_S
        self._samples_at_floor = self._samples_at_floor + 1 if is_at_floor else 0
        if is_queued and self._samples_at_floor > FOREIGN_SAMPLES:
            self._tolerate(sample.at_s)

    def _note_harmless_speed(self, sample: Sample) -> None:
        # Not `used_bytes_s`, whose samples reach back beyond a short pause between two bursts.
        since_s, before_bytes = self._carried[-1]
        if sample.at_s > since_s:
            reached = (sample.carried_bytes - before_bytes) / (sample.at_s - since_s)
            self._harmless_bytes_s = max(self._harmless_bytes_s, min(reached, self.bytes_s))

    def _record(self, sample: Sample) -> None:
        self._delays.append(sample.delay_s)
        self._carried.append((sample.at_s, sample.carried_bytes))
        since_s, before_bytes = self._carried[0]
        if sample.at_s > since_s:
            self.used_bytes_s = (sample.carried_bytes - before_bytes) / (sample.at_s - since_s)
        if sample.at_s > self._tolerated_until_s:
            self.tolerated_s = 0.0

    def _start(self, sample: Sample) -> None:
        if sample.delay_s > EMPTY_S:
            # This queue began two steps ago, and only a speed below that one drains it.
            self.bytes_s /= START_GROWTH**3
            self.is_starting = False
            self._harmless_bytes_s = 0.0
        elif sample.has_waited:
            self.bytes_s *= START_GROWTH

    def _lower(self, queue_s: float) -> None:
        if self._return_bytes_s is None:
            share = 1.0 if queue_s > SUDDEN_S else RETURN_SHARE
            self._return_bytes_s = share * self._harmless_bytes_s
            # It must be reached anew, so a bandwidth that has fallen is exceeded only once more.
            self._harmless_bytes_s = 0.0
        # Cutting a speed that is far above the one in use would change nothing.
        speed = min(self.bytes_s, NEAR_RATIO * self.used_bytes_s)
        if not self._samples_at_floor:
            self.capacity_bytes_s = max(speed, CAPACITY_DECAY * self.capacity_bytes_s)
        cut = max(DEEPEST_CUT, 1 - 2 * queue_s)  # drains the queue in half a second
        self.bytes_s = max(FLOOR_BYTES_S, cut * speed)

    def _raise(self) -> None:
        capacity = self.capacity_bytes_s
        is_near = capacity / NEAR_RATIO < self.bytes_s < capacity * NEAR_RATIO
        self.bytes_s *= SLOW_GROWTH if is_near else FAST_GROWTH

    def _return_to(self, bytes_s: float) -> None:
        self._return_bytes_s = None
        self.bytes_s = max(self.bytes_s, bytes_s)
        self.capacity_bytes_s = max(self.capacity_bytes_s, bytes_s)

    def _tolerate(self, now_s: float) -> None:
        self.tolerated_s = TOLERATED_MARGIN * max(self._delays)
        self._tolerated_until_s = now_s + TOLERATED_S
        # Climbing back would take most of that time.
        self.bytes_s = max(self.bytes_s, self.capacity_bytes_s)
