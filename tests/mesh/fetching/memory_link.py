"""A bulk link in memory, and contents to send over it."""

import math
from collections.abc import Sequence

import trio

from meshpacs.archive.index.search import Position
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import content_root, leaf
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.mesh.fetching.bulk_server import PackedPage
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.protocol.codec import decode, encode
from meshpacs.mesh.protocol.messages import Message
from meshpacs.node.outgoing.member_source import READ_BATCH_BYTES
from meshpacs.query.query import Query


class End:
    """One end of a link. Messages are encoded and decoded."""

    has_bbr = True

    def __init__(
        self, out: trio.MemorySendChannel[bytes], into: trio.MemoryReceiveChannel[bytes]
    ) -> None:
        self._out = out
        self._in = into
        self._peeked: Message | None = None
        self.sent: list[Message] = []
        self.writes: list[int] = []
        """Number of messages in each call of `send`."""

    async def send(self, *messages: Message) -> None:
        self.sent.extend(messages)
        self.writes.append(len(messages))
        try:
            for message in messages:
                await self._out.send(encode(message))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise Unavailable("The link has ended.") from None

    async def peek(self) -> Message:
        self._peeked = await self.receive()
        return self._peeked

    async def receive(self) -> Message:
        if (message := self._peeked) is not None:
            self._peeked = None
            return message
        try:
            return decode(await self._in.receive())
        except (trio.EndOfChannel, trio.ClosedResourceError):
            raise Unavailable("The link has ended.") from None

    def cut(self) -> None:
        """Close the link without a message."""
        self._out.close()
        self._in.close()


def pipe(slots: float = math.inf) -> tuple[End, End]:
    there, here = trio.open_memory_channel[bytes](slots), trio.open_memory_channel[bytes](slots)
    return End(there[0], here[1]), End(here[0], there[1])


def contents(data: bytes) -> tuple[Digest, bytes]:
    """The root and the leaf list of a data set."""
    pieces = [data[at : at + LEAF_BYTES] for at in range(0, len(data), LEAF_BYTES)]
    leaves = b"".join(map(leaf, pieces))
    return content_root(len(data), leaves), leaves


class SampleSource:
    """A source for `answer_requests` with data in memory."""

    def __init__(self, *data: bytes) -> None:
        self.data = {contents(each)[0]: each for each in data}
        self.known: dict[str, StudyManifests] = {}
        self.pages: dict[Position, PackedPage] = {}
        self.reads: list[int] = []
        self.stuck: trio.Event | None = None

    async def manifests(self, study: str) -> StudyManifests:
        return self.known.get(study, StudyManifests(()))

    async def rows(self, query: Query, after: Position) -> PackedPage:
        return self.pages[after]

    async def leaves(self, root: Digest) -> bytes:
        return contents(self.data[root])[1] if root in self.data else b""

    async def chunks(self, wanted: Sequence[tuple[Digest, int]]) -> Sequence[bytes | None]:
        await trio.lowlevel.checkpoint()
        if self.stuck:
            await self.stuck.wait()
        found: list[bytes | None] = []
        free = READ_BATCH_BYTES
        for root, index in wanted:
            piece = self.data.get(root, b"")[index * LEAF_BYTES : (index + 1) * LEAF_BYTES]
            found.append(piece or None)
            free -= len(piece)
            if free <= 0:
                break
        self.reads.append(len(found))
        return found
