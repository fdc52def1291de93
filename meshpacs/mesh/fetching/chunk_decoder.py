"""`ChunkDecoder`: the codecs that one fetch offers, and the chunks that it decodes (PROTOCOL 9.8).

A chunk that fails with a dictionary, or because the process for JPEG-LS has failed, need not be
wrong. It is requested again, and its holder is not offered that codec any more.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.instances import InstanceEntry
from meshpacs.compression.codecs import Buffer, Codec
from meshpacs.compression.compressor import Codecs
from meshpacs.compression.dictionaries import DictionaryTable, ReceivedDictionary
from meshpacs.mesh.protocol.messages import CompressedChunk

LeafKey = tuple[NodeId, Digest, int]
"""A received chunk: holder, root and index."""


class ChunkDecoder:
    """Decodes the chunks of all links of one fetch."""

    def __init__(self, codecs: Codecs) -> None:
        self._codecs = codecs
        self._failed: defaultdict[NodeId, set[int]] = defaultdict(set)
        """By holder, the codecs that have failed and are no longer offered to it."""
        self._series: dict[str, int] = {}
        self._unverified: defaultdict[LeafKey, list[ReceivedDictionary]] = defaultdict(list)
        """Dictionaries whose source chunk has not been passed to `checked` yet."""
        self._excused: dict[LeafKey, int] = {}
        """Chunks whose failure would count against their codec instead of their holder."""

    def offer(self, holder: NodeId) -> tuple[Codec, ...]:
        """The codecs to offer to a holder in the next request."""
        codecs = *self._codecs.ready, Codec.DICTIONARY
        return tuple(codec for codec in codecs if codec not in self._failed[holder])

    def series(self, entry: InstanceEntry) -> int:
        """The number that stands for an instance's series in requests; assigned on first use."""
        return self._series.setdefault(entry.series_uid, len(self._series) + 1)

    def receive(
        self,
        holder: NodeId,
        table: DictionaryTable[ReceivedDictionary],
        entry: InstanceEntry,
        chunk: CompressedChunk,
    ) -> Callable[[], Awaitable[Buffer]]:
        """Record a chunk in its link's `table`, and return a function that decodes it.

        Call this in the order of arrival, and call `checked` afterwards. The returned function
        raises the errors of `Codecs.decode`.
        """
        key = (holder, chunk.root, chunk.index)
        size = entry.leaf_bytes(chunk.index)
        series = 0 if chunk.index else self.series(entry)
        dictionary = None
        if chunk.codec == Codec.DICTIONARY:
            dictionary = table.get(series)
            self._excused[key] = chunk.codec
        elif table.takes(series, size):
            table.add(series, size, new := ReceivedDictionary())
            self._unverified[key].append(new)
        return partial(self._decode, key, chunk, size, dictionary)

    async def _decode(
        self, key: LeafKey, chunk: CompressedChunk, size: int, dictionary: ReceivedDictionary | None
    ) -> Buffer:
        verified = await dictionary.wait() if dictionary else b""
        try:
            return await self._codecs.decode(chunk.codec, chunk.data, size, verified)
        except Unavailable:
            self._excused[key] = chunk.codec
            raise

    def is_dictionary(self, key: LeafKey) -> bool:
        """Whether later chunks wait for this one to be `checked`, to be decoded with it."""
        return key in self._unverified

    def discard(self, key: LeafKey) -> None:
        """Forget a chunk that is neither needed nor a dictionary, instead of calling `checked`."""
        self._excused.pop(key, None)

    def checked(self, key: LeafKey, verified: Buffer) -> bool:
        """Record a chunk's verified bytes, which are empty if decoding or verification failed.

        Returns True if the failure is blamed on the codec instead of the holder.
        """
        for dictionary in self._unverified.pop(key, ()):
            dictionary.set(verified)
            if not verified:  # the holder would go on compressing against it
                self._failed[key[0]].add(Codec.DICTIONARY)
        codec = self._excused.pop(key, None)
        if verified or codec is None:
            return False
        self._failed[key[0]].add(codec)
        return True
