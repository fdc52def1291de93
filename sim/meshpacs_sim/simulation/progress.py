"""Detects a run that makes no progress: ever more happens, but simulated time hardly advances.

It counts, and never reads a real clock, so a run fails at the same point on every host.
"""

from collections import Counter

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import SECOND, Micros


class NoProgress(LocalFault):
    """A run would never end, or would fill the memory."""


class ProgressLimit:
    """Limits how often something happens within one simulated second."""

    __slots__ = ("_causes", "_left", "_limit", "_remedy", "_until_us")

    def __init__(self, limit: int, remedy: str) -> None:
        self._limit = limit
        self._left = limit
        self._remedy = remedy
        self._causes: dict[str, int] = {}
        self._until_us: Micros | None = None

    def count(self, now: Micros, cause: str) -> None:
        """Count one occurrence of `cause`, which is a plural such as "timers of Gossip.tell".

        Raises:
            NoProgress: the limit is exceeded; the error names the most frequent cause.
        """
        if self._until_us is None or now >= self._until_us:
            self._until_us = now + SECOND
            self._left = self._limit
            self._causes.clear()
        self._causes[cause] = self._causes.get(cause, 0) + 1
        self._left -= 1
        if self._left < 0:
            ((cause, count),) = Counter(self._causes).most_common(1)
            raise NoProgress(
                f"The run makes no progress at {now / SECOND:,.3f} s: there were {count:,} {cause}"
                " within one simulated second.",
                self._remedy,
            )
