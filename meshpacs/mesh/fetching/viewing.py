"""The order and the window of a fetch whose images a user is viewing (PROTOCOL 9.3.2).

A holder answers in the order of the requests, so an image waits for all earlier requests. Therefore
such a fetch requests only as much as arrives in a short time.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.mesh.fetching.fetch_plan import WINDOW_BYTES

AHEAD_S = 0.2
"""Seconds of recent arrivals that set the size of the window."""

EXTRA_BYTES = 256 * 1024
"""The window is the bytes received within `AHEAD_S`, plus `EXTRA_BYTES`, so that it grows until it
fills the link. At 20 Mbit/s that delays a jump to another image by 0.3 s."""

NEIGHBOURS = 32
"""Number of images on each side of the last requested one that are fetched before the rest."""


class Viewing:
    """The images that the viewers of one fetch wait for, and will want next."""

    def __init__(self) -> None:
        self.awaited: list[str] = []
        """The SOP Instance UIDs that viewers wait for, once for each open request."""
        self._last = ""
        self._order: Sequence[str] = ()
        self._roots: dict[str, Digest] = {}
        self._arrivals: deque[tuple[float, int]] = deque()
        """Samples of (time, total bytes received until then)."""

    def note_request(self, sop_uid: str, order: Sequence[str]) -> None:
        """Record that a viewer waits for an image. `order` is its scrolling order, if known."""
        self.awaited.append(sop_uid)
        self._last = sop_uid
        self._order = order

    def first(self, entries: Iterable[InstanceEntry]) -> Iterator[Digest]:
        """The contents to fetch first: the awaited images, then their neighbours, nearest first.

        `entries` are the fetch's entries, and must be the same in each call.
        """
        self._roots = self._roots or {entry.sop_uid: entry.root for entry in entries}
        order = self._order if self._last in self._order else list(self._roots)
        uids = self.awaited[::-1]  # the user has scrolled on from the older ones
        if self._last in order:
            at = order.index(self._last)
            places = (at + side * step for step in range(NEIGHBOURS + 1) for side in (1, -1))
            uids += (order[place] for place in places if 0 <= place < len(order))
        return (self._roots[uid] for uid in dict.fromkeys(uids) if uid in self._roots)

    def awaited_roots(self) -> list[Digest]:
        """The contents that viewers wait for. Call `first` before."""
        return [self._roots[uid] for uid in self.awaited if uid in self._roots]

    def window_bytes(self, now_s: float, received_bytes: int) -> int:
        """The bytes to request ahead, given the total received so far."""
        self._arrivals.append((now_s, received_bytes))
        while len(self._arrivals) > 1 and self._arrivals[1][0] < now_s - AHEAD_S:
            self._arrivals.popleft()
        return min(received_bytes - self._arrivals[0][1] + EXTRA_BYTES, WINDOW_BYTES)
