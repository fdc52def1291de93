"""`Backoff`: pauses that grow with each consecutive failure. It has no clock and no state."""

from typing import Generic, TypeVar

from meshpacs.common.structs import Frozen

Time = TypeVar("Time", int, float)

MOST_STEPS = 64
"""Failures after which a pause grows no more, so that a power of any count stays small."""


class Backoff(Frozen, Generic[Time]):
    """Exponential back-off, in the caller's unit of time. Integer pauses stay integers."""

    first: Time
    longest: Time
    factor: int = 2

    def pause(self, repeats: int) -> Time:
        """The pause after a failed attempt that has itself followed `repeats` pauses."""
        growth: int = self.factor ** min(repeats, MOST_STEPS)
        return min(self.first * growth, self.longest)

    def after(self, last: Time) -> Time:
        """The pause that follows the pause `last`; the first one follows 0."""
        return min(self.factor * last or self.first, self.longest)
