"""`Revision`: a number that changes with every decision about a patient, a study or a reader.

Whatever keeps patients in memory stamps them with this number, and drops them when it has changed.
So a cache needs to know neither the kinds of decision, nor which patient one is about.
"""

from collections.abc import Callable
from threading import Lock


class Revision:
    """The revision of one running node. Its methods are for any thread."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._number = 0
        self._sources: list[Callable[[], object]] = []
        self._seen: list[object] = []

    def watch(self, *sources: Callable[[], object]) -> None:
        """Change whenever the result of one of these functions does. They must be quick."""
        self._sources += sources

    def advance(self) -> None:
        """Change now, because a decision has been applied."""
        with self._lock:
            self._number += 1

    def now(self) -> int:
        """The present revision."""
        with self._lock:
            if (seen := [source() for source in self._sources]) != self._seen:
                self._seen = seen
                self._number += 1
            return self._number
