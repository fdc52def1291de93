"""`Cache`: keeps values in memory that are slow to parse or compute."""

import time
from collections import OrderedDict
from collections.abc import Callable
from threading import Lock
from typing import Generic, TypeVar

from meshpacs.common.structs import Mutable

V = TypeVar("V")


class _Cached(Mutable, Generic[V]):
    value: V
    weight: int
    used_s: float


class Cache(Generic[V]):
    """A least-recently-used cache with a limit on weight and idle time, for several threads.

    The newest value stays even if it alone exceeds the weight.
    """

    def __init__(
        self, max_weight: int, idle_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        """A value that is unused for `idle_s` seconds is removed at the next call."""
        self._max_weight = max_weight
        self._idle_s = idle_s
        self._clock = clock
        self._values: OrderedDict[bytes, _Cached[V]] = OrderedDict()
        self._weight = 0
        self._lock = Lock()

    def __len__(self) -> int:
        return len(self._values)

    def get(self, key: bytes) -> V | None:
        """The value, if it is in the cache."""
        with self._lock:
            now = self._clock()
            found = self._values.get(key)
            if found is not None:
                found.used_s = now
                self._values.move_to_end(key)
            self._remove_old(now)
            return None if found is None else found.value

    def add(self, key: bytes, value: V, weight: int) -> None:
        with self._lock:
            now = self._clock()
            if key not in self._values:
                self._values[key] = _Cached(value, weight, now)
                self._weight += weight
            self._remove_old(now)

    def _remove_old(self, now: float) -> None:
        while len(self._values) > 1:
            oldest = next(iter(self._values.values()))
            if self._weight <= self._max_weight and now - oldest.used_s < self._idle_s:
                return
            self._values.popitem(last=False)
            self._weight -= oldest.weight
