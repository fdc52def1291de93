"""`DecodeAhead`: decodes the next instances of a retrieval while an earlier one is being sent.

That keeps all decoders busy. A result that waits is counted in the node's `AheadMemory`, not as a
running conversion: otherwise results for later could take all places from the one that is awaited.
"""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from itertools import islice

import trio

from meshpacs.common.errors import MeshError
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import MAX_DECODERS
from meshpacs.dataset.uids import DECODABLE_SYNTAXES
from meshpacs.node.outgoing.data_set import DataSet, in_memory
from meshpacs.node.outgoing.gate import OpenStudy

AHEAD_INSTANCES = MAX_DECODERS + 1
"""Instances that are decoded besides the awaited one, so that each decoder has its next job."""

USUAL_RATIO = 4
"""The decoded size over the stored one that is expected before the first result."""


class _Decoding:
    """One instance that is decoded ahead."""

    def __init__(self) -> None:
        self.result: bytes | bytearray | MeshError | None = None
        """None if the memory has no room for it."""
        self.done = trio.Event()
        self.released = trio.Event()
        """Set once the result is sent, or no longer wanted."""


class DecodeAhead:
    """Gives the data sets of one retrieval. While `run` is running, it decodes them in advance."""

    def __init__(self, study: OpenStudy) -> None:
        self._study = study
        self._nursery: trio.Nursery | None = None
        self._decodings: dict[tuple[InstanceEntry, str], _Decoding] = {}
        self._ratio: float = USUAL_RATIO
        """The last result's size over its stored size."""

    async def run(self) -> None:
        """Decode ahead, until cancelled."""
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None
            self._decodings.clear()

    @asynccontextmanager
    async def data_set(
        self, entry: InstanceEntry, syntax: str, following: Iterable[InstanceEntry], *, even: bool
    ) -> AsyncIterator[DataSet]:
        """See `OpenStudy.data_set`. `following` are the instances that will be requested next."""
        is_decoded = syntax != entry.transfer_syntax and entry.transfer_syntax in DECODABLE_SYNTAXES
        if is_decoded:  # both are read at their first use, and must be the same for all tasks
            await self._study.correction()
            await self._study.all_labels()
        decoding = self._decodings.pop((entry, syntax), None)
        coming = list(islice(following, AHEAD_INSTANCES))
        self._keep_only(coming)
        kind = entry.sop_class, entry.transfer_syntax  # another kind may get another syntax
        for later in coming:
            if is_decoded and (later.sop_class, later.transfer_syntax) == kind:
                self._begin(later, syntax)
        if decoding is not None:
            try:
                await decoding.done.wait()
                if isinstance(decoding.result, MeshError):
                    raise decoding.result  # only the first read of a damaged file tells why
                if decoding.result is not None:
                    yield in_memory(decoding.result)
                    return
            finally:
                decoding.released.set()
        async with self._study.data_set(entry, syntax, even=even) as data_set:
            if is_decoded:
                self._note_size(entry, data_set.size)
            yield data_set

    def _keep_only(self, coming: list[InstanceEntry]) -> None:
        """Drop skipped instances. They are not cancelled, as that would end their decoders."""
        for key in [key for key in self._decodings if key[0] not in coming]:
            self._decodings.pop(key).released.set()

    def _note_size(self, entry: InstanceEntry, decoded_bytes: int) -> None:
        self._ratio = decoded_bytes / max(entry.size_bytes, 1)

    def _begin(self, entry: InstanceEntry, syntax: str) -> None:
        if self._nursery is None or (entry, syntax) in self._decodings:
            return
        expected_bytes = int(self._ratio * entry.size_bytes)
        if self._study.ahead_memory.take(expected_bytes):
            decoding = self._decodings[entry, syntax] = _Decoding()
            self._nursery.start_soon(self._decode, entry, syntax, decoding, expected_bytes)

    async def _decode(
        self, entry: InstanceEntry, syntax: str, decoding: _Decoding, taken_bytes: int
    ) -> None:
        """Decode an instance, and keep its memory, of which `taken_bytes` are reserved."""
        memory = self._study.ahead_memory
        try:
            try:
                async with self._study.converted(entry, syntax) as data:
                    self._note_size(entry, len(data))
                    if memory.take(len(data) - taken_bytes):
                        taken_bytes = len(data)
                        decoding.result = data
                del data
            except MeshError as fault:
                decoding.result = fault
            finally:
                decoding.done.set()
            await decoding.released.wait()
        finally:
            memory.free_bytes += taken_bytes
