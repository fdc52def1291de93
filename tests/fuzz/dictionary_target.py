"""The target for chunks that a member compresses against dictionaries of its choice."""

from meshpacs.common.limits import LEAF_BYTES, MIN_DICTIONARY_BYTES
from meshpacs.compression.codecs import Codec, compress_against
from meshpacs.compression.compressor import Codecs
from meshpacs.compression.dictionaries import DictionaryTable, ReceivedDictionary
from meshpacs.mesh.fetching.chunk_decoder import ChunkDecoder
from meshpacs.mesh.protocol.messages import CompressedChunk
from tests.fuzz.mutations import scramble
from tests.fuzz.samples import ENTRY, ROOT
from tests.fuzz.targets import Target

TRAINED = b"\x37.\xa4.\x30.\xec."
"""Its first byte plane is the magic number of a dictionary with entropy tables."""


class Dictionaries(Target):
    """A dictionary that is absent, wrong, tiny or poses as a trained one, and a chunk for it."""

    async def run(self) -> None:
        draw, holder = self.draw, self.mesh.member.node
        decoder, table = ChunkDecoder(Codecs()), DictionaryTable[ReceivedDictionary]()

        def receive(codec: Codec, data: bytes, size: int):
            chunk = CompressedChunk(1, ROOT, 0, codec, data)
            return decoder.receive(holder, table, ENTRY._replace(size_bytes=size), chunk)

        used = draw.choice((b"", TRAINED)) + draw.randbytes(
            MIN_DICTIONARY_BYTES + draw.randrange(4000)
        )
        kept = draw.choice((used, used, used[:7], used[::-1], scramble(used, draw)))[:LEAF_BYTES]
        if draw.random() < 0.9:
            receive(Codec.ZSTD, b"", len(kept))
            decoder.checked((holder, ROOT, 0), kept if draw.random() < 0.9 else b"")
        bomb = bytes(2 * LEAF_BYTES if draw.random() < 0.01 else 0)
        valid = compress_against(used, used + bomb)
        self.input = draw.choice((valid, scramble(valid, draw)))
        decoded = await receive(Codec.DICTIONARY, self.input, len(used))()
        assert len(decoded) == len(used)
        assert decoded == used or (kept, self.input) != (used, valid)
