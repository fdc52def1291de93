"""`FramesAhead`: reads the images that a viewer will request next, in one thread switch.

A viewer requests a series image by image, and a switch to a thread costs more than reading one.
So a request that follows its neighbour's also reads the next images in that direction. Each is
verified then, and waits for one request, which has passed the gate and found it in the index.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import islice, takewhile

import trio

from meshpacs.common import limits
from meshpacs.common.cache import Cache, Stamp
from meshpacs.common.errors import MeshError
from meshpacs.common.instances import InstanceEntry
from meshpacs.node.outgoing.entry_cache import EntryCache
from meshpacs.node.outgoing.frames import InstanceFrames, fits_in_memory

AHEAD_IMAGES = 12
"""Images read with a requested one: twice the connections of a browser."""

RECENT_REQUESTS = 32
"""Requests that show the directions in which viewers scroll."""

KEPT_S = 10.0

ReadImages = Callable[
    [Sequence[InstanceEntry]], Awaitable[Mapping[InstanceEntry, InstanceFrames | MeshError]]
]


class _Image:
    def __init__(self) -> None:
        self.is_read = trio.Event()
        self.result: InstanceFrames | MeshError | None = None
        """None if the request that read it was cancelled."""


class FramesAhead:
    def __init__(self, entries: EntryCache, stamp: Stamp) -> None:
        """`stamp` changes with the index and with the node's revision."""
        self._entries = entries
        self._images = Cache[_Image](limits.FRAMES_AHEAD_BYTES, KEPT_S, stamp)
        self._recent: deque[InstanceEntry] = deque(maxlen=RECENT_REQUESTS)

    async def take(self, entry: InstanceEntry, read: ReadImages) -> InstanceFrames | None:
        """The frames of an instance; None if the caller has to read them.

        Raises:
            MeshError: the error of its read, since only the first read of a damaged file tells why.
        """
        self._recent.append(entry)
        if (image := self._images.get(entry)) is not None:
            self._images.remove(entry)
        elif fits_in_memory(entry) and (following := self._following(entry)):
            image = await self._read(entry, following, read)
        else:
            return None
        if not image.is_read.is_set():
            await image.is_read.wait()
        if isinstance(image.result, MeshError):
            raise image.result
        return image.result

    def _following(self, entry: InstanceEntry) -> list[InstanceEntry]:
        def is_needed(other: InstanceEntry) -> bool:
            is_known = other in self._recent or self._images.get(other) is not None
            return fits_in_memory(other) and not is_known

        for step in (1, -1):
            if next(self._entries.neighbours(entry, -step), None) in self._recent:
                onward = islice(self._entries.neighbours(entry, step), AHEAD_IMAGES)
                return list(takewhile(is_needed, onward))
        return []

    async def _read(
        self, entry: InstanceEntry, following: Sequence[InstanceEntry], read: ReadImages
    ) -> _Image:
        images = {wanted: _Image() for wanted in (entry, *following)}
        stamp = self._images.stamp()
        for other in following:
            self._images.add(other, images[other], other.size_bytes, stamp)
        try:
            for found, result in (await read(tuple(images))).items():
                images[found].result = result
        finally:
            for image in images.values():
                image.is_read.set()
        return images[entry]
