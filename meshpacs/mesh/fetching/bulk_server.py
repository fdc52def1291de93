"""Sends instances to members that request them over a bulk link (PROTOCOL 9.3).

The requests are answered in their order. One task reads the next few megabytes while another sends.
"""

from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from enum import Enum
from functools import partial
from itertools import islice
from types import MappingProxyType
from typing import Any, Protocol

import trio

from meshpacs.archive.index.search import Position
from meshpacs.common import limits
from meshpacs.common.errors import MeshError, PeerFault, Unavailable, ungrouped
from meshpacs.common.ids import Digest, NodeId, short
from meshpacs.common.limits import MAX_BULK_LINKS
from meshpacs.common.logger import log
from meshpacs.common.members import Member, Role
from meshpacs.common.structs import Component, Frozen
from meshpacs.compression.codecs import Codec
from meshpacs.compression.compressor import Codecs, Compressor
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.protocol.answers import Rows
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.messages import (
    Busy,
    Chunk,
    CompressedChunk,
    FoundMetadata,
    FoundRows,
    Leaves,
    LinkPurpose,
    Manifests,
    Message,
    Missing,
    WantChunks,
    WantLeaves,
    WantManifests,
    WantMetadata,
    WantRows,
)
from meshpacs.mesh.transport.encrypted_stream import WRITE_BYTES
from meshpacs.mesh.transport.link import MessageChannel
from meshpacs.mesh.transport.stalls import StallTimer
from meshpacs.query.query import Query

Buffer = bytes | bytearray | memoryview

REQUESTS_WAITING = 16
"""Maximum queued requests on one link. When the queue is full, the link is not read."""

READ_BATCH_CHUNKS = 256
"""Maximum chunks read from the disk in one batch, which matters if instances are tiny."""

MAX_PACKED_ROWS_BYTES = 2 * limits.LEAF_BYTES
"""Maximum bytes of rows in one message, so that they fit into a frame with its other fields."""

MAX_CODECS = 32

STALL_S = 20.0
"""Seconds in which a link with an open request must move some bytes, or it counts as lost.

Even a slow disk needs less, and a fetch that has other holders should not wait longer.
"""

COPY_STALL_S = 600.0
"""`STALL_S` for copies: time for all links to take their turn at the lowest speed."""

IDLE_S = 120.0
"""Seconds until an idle link is closed. A fetch with faster holders may pause for a while."""

REFUSAL_S = 2.0
"""Seconds for which a link is still read after `Busy`."""


class Unreadable(Enum):
    """Placeholder for a stored chunk that cannot be read now, but may be readable later."""

    NOW = "now"


FoundChunk = Buffer | Unreadable | None


class BulkLink(MessageChannel, Protocol):
    """A link with a known peer."""

    @property
    def purpose(self) -> LinkPurpose:
        """The purpose of the link: BULK or COPIES."""

    @property
    def peer(self) -> NodeId:
        """The member at the other end, as the handshake proved."""

    @property
    def has_bbr(self) -> bool:
        """Whether this end sends with BBR."""


class LeafSource(Protocol):
    """The part of this node's archive that one member may read."""

    user: str
    """The user for whom the member reads, as named in its last request."""

    async def manifests(self, study: str) -> StudyManifests: ...

    async def rows(self, query: Query, after: Position) -> "PackedPage":
        """The next page of rows that match a query, after a position."""

    async def metadata(self, study: str, series: str) -> bytes:
        """The compressed metadata of a series."""

    async def leaves(self, root: Digest) -> bytes:
        """The leaf digests of a content; empty if it is not here."""

    async def chunks(self, wanted: Sequence[tuple[Digest, int]]) -> Sequence[FoundChunk]:
        """Read as many of these chunks as fit into a batch. A missing or damaged one is None."""


class PackedPage(Frozen):
    """Some rows that match a query, packed for messages."""

    packed: tuple[bytes, ...]
    """The rows, as packed `Rows` that each fit into a frame."""
    end: Position
    """Where the next page begins; `START` if there is none."""
    truncated: bool
    """Whether a row was left out because it fits into no frame."""


Handlers = Mapping[type, Callable[[NodeId, Any], Awaitable[Message]]]
"""The handlers of a member's other requests, by type."""


class BulkServer(Component):
    """Answers members' requests on bulk links, and limits the number of these links.

    `_members` returns the current members. `_source_for` returns the part of the archive that may
    be read over a link.
    """

    _members: Callable[[], Mapping[NodeId, Member]]
    _blame: Callable[[NodeId, str], None]
    _source_for: Callable[[BulkLink], AbstractContextManager[LeafSource]]
    _handlers: Handlers
    _codecs: Codecs | None = None

    def __post_init__(self) -> None:
        self._served: defaultdict[LinkPurpose, Counter[NodeId]] = defaultdict(Counter)
        """Open links by purpose and member, so that replication never blocks a user's fetch."""

    async def serve(self, link: BulkLink, *, is_paced: bool = False) -> None:
        """Answer one member until its link ends. Nothing that a member does raises an error."""
        peer = link.peer
        member = self._members().get(peer)
        if member is None or member.role is not Role.MEMBER:
            log.warning("bulk_refused", peer=short(peer), reason="not of role member")
            return
        served = self._served[link.purpose]
        if served.total() >= MAX_BULK_LINKS or served[peer] >= limits.MAX_BULK_LINKS_PER_MEMBER:
            log.warning("bulk_refused", peer=short(peer), reason="too many at once")
            await refuse_as_busy(link)
            return
        served[peer] += 1
        try:
            is_paced = is_paced or link.purpose is LinkPurpose.COPIES
            stall_s = COPY_STALL_S if is_paced else STALL_S
            more_links = not (is_paced or link.has_bbr) and _has_spare_links(served, peer)
            others = {kind: partial(handler, peer) for kind, handler in self._handlers.items()}
            with self._source_for(link) as source:
                await answer_requests(link, source, stall_s, others, self._codecs, more_links)
        except PeerFault as fault:
            self._blame(peer, fault.what)
        except Unavailable as lost:
            log.info("bulk_ended", peer=short(peer), cause=lost.what)
        except MeshError as fault:
            log.warning("bulk_failed", peer=short(peer), cause=type(fault).__name__)
        finally:
            served -= Counter((peer,))  # also removes members without links


async def refuse_as_busy(link: MessageChannel) -> None:
    """Tell a member that its link is one too many, and wait briefly until it closes the link.

    Closing a socket with an unread request resets the connection, which can discard the answer.
    """
    with trio.move_on_after(REFUSAL_S), suppress(Unavailable, PeerFault):
        await link.send(Busy())
        while True:
            await link.receive()


def _has_spare_links(served: Counter[NodeId], peer: NodeId) -> bool:
    """Whether parallel links would leave enough links for other fetches, here and at a relay."""
    return served[peer] <= limits.MAX_PARALLEL_LINKS and served.total() <= MAX_BULK_LINKS // 2


# ---------------------------------------------------------------- requests of one link


_Others = Mapping[type, Callable[[Any], Awaitable[Message]]]


class _Activity:
    """Limits the time in which a link moves nothing, by whether a request is open.

    An answer that has been written can take minutes to leave the system's buffer. The link is idle
    only after that.
    """

    def __init__(self, link: MessageChannel, stall_s: float) -> None:
        self._stalled_s = 3 * stall_s
        self._idle_s = max(IDLE_S, stall_s)  # a paced member reads its own buffer slowly, too
        self._open = 0
        """Number of requests that are not answered completely."""
        self.timer = StallTimer(link, self._idle_s)

    def note(self, opened: int = 0) -> None:
        """Note a message, and by how many the open requests have changed."""
        self._open += opened
        self.timer.restart(self._stalled_s if self._open else self._idle_s)


async def answer_requests(
    link: MessageChannel,
    source: LeafSource,
    stall_s: float = STALL_S,
    others: _Others = MappingProxyType({}),
    codecs: Codecs | None = None,
    more_links: bool = False,
) -> None:
    """Answer one member until its link ends, or has been idle or stalled for too long.

    `others` has the handlers for requests that are not for images or rows. Without the node's
    `codecs` only zstd is used. `more_links` allows the member to open parallel links.

    Raises:
        Unavailable: the link has ended.
        PeerFault: a request is invalid.
        MeshError: the source cannot be read.
    """
    activity = _Activity(link, stall_s)
    compressor = Compressor(codecs or Codecs())
    request_in, requests = trio.open_memory_channel[Message](REQUESTS_WAITING)
    answer_in, answers = trio.open_memory_channel[list[Message]](0)
    with ungrouped():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_end_when_idle, activity.timer, nursery.cancel_scope)
            nursery.start_soon(
                _read_answers, source, requests, answer_in, others, compressor, more_links
            )
            nursery.start_soon(_send_answers, link, answers, activity)
            while True:
                message = await link.receive()
                _check(message, others)
                activity.note(opened=1)
                await request_in.send(message)


def _check(message: Message, others: _Others) -> None:
    match message:
        case WantChunks(codecs=codecs) if len(codecs) > MAX_CODECS:
            raise PeerFault(f"A request names {len(codecs)} codecs; {MAX_CODECS} are allowed.")
        case WantChunks(ranges=ranges, series=series) if series and len(series) != len(ranges):
            raise PeerFault(f"A request has {len(ranges)} ranges, but {len(series)} series.")
        case WantManifests(studies=wanted) | WantLeaves(roots=wanted) | WantChunks(ranges=wanted):
            if not 0 < len(wanted) <= limits.MAX_WANTS_PER_REQUEST:
                raise PeerFault(
                    f"A request has {len(wanted)} elements; "
                    f"1 to {limits.MAX_WANTS_PER_REQUEST} are allowed."
                )
        case WantRows() | WantMetadata():
            pass
        case _:
            if type(message) not in others:
                raise PeerFault(f"A {type(message).__name__} came on a bulk link.")


async def _end_when_idle(timer: StallTimer, scope: trio.CancelScope) -> None:
    await timer.expired()
    scope.cancel()


async def _read_answers(
    source: LeafSource,
    requests: trio.MemoryReceiveChannel[Message],
    answers: trio.MemorySendChannel[list[Message]],
    others: _Others,
    compressor: Compressor,
    more_links: bool,
) -> None:
    async for message in requests:
        match message:
            case WantManifests(request, studies, user):
                source.user = user
                compressor.begin_study()
                for study in studies:
                    known = await source.manifests(study) if study else StudyManifests(())
                    for part in _manifest_messages(request, study, known, more_links):
                        await answers.send([part])
            case WantLeaves(request, roots):
                for root in roots:
                    await answers.send([Leaves(request, root, await source.leaves(root))])
            case WantChunks():
                await _answer_chunks(source, message, answers, compressor)
            case WantRows(request, query, after):
                await answers.send(_row_messages(request, await source.rows(query, after)))
            case WantMetadata(request, study, series, user):
                source.user = user
                data = await source.metadata(study, series)
                for at in range(0, len(data), limits.LEAF_BYTES):
                    more = at + limits.LEAF_BYTES < len(data)
                    await answers.send(
                        [FoundMetadata(request, data[at : at + limits.LEAF_BYTES], more)]
                    )
            case _:
                await answers.send([await others[type(message)](message)])
        await answers.send([])  # the end of a request


async def _answer_chunks(
    source: LeafSource,
    request: WantChunks,
    answers: trio.MemorySendChannel[list[Message]],
    compressor: Compressor,
) -> None:
    offer = request.codecs, request.link_bytes_s
    series = dict(zip((root for root, _, _ in request.ranges), request.series or (), strict=False))

    async def compressed(chunk: Chunk) -> Message:
        number = 0 if chunk.index else series.get(chunk.root, 0)
        codec, data = await compressor.compress(chunk.data, *offer, number)
        if codec is Codec.NONE:
            return chunk
        return CompressedChunk(chunk.request, chunk.root, chunk.index, codec, bytes(data))

    leaves = _RequestedChunks(request.ranges)
    while wanted := leaves.next():
        batch = list(leaves.answers(request.request, await source.chunks(wanted)))
        if compressor.gains(*offer):
            for reply in batch:  # each leaves as soon as it is compressed
                await answers.send([await compressed(reply) if isinstance(reply, Chunk) else reply])
        else:
            await answers.send(batch)


def _row_messages(request: int, page: PackedPage) -> list[Message]:
    *first, last = page.packed or (pack(Rows(())),)
    return [
        *(FoundRows(request, rows, more=True) for rows in first),
        FoundRows(request, last, more=False, end=page.end, truncated=page.truncated),
    ]


def _manifest_messages(
    request: int, study: str, known: StudyManifests, more_links: bool
) -> Iterator[Manifests]:
    """Split manifests into messages that each fit into a frame. The last message has `held`."""
    ready: list[bytes] = []
    free = limits.LEAF_BYTES
    for signed in known.signed:
        at = 0
        while len(signed) - at > free:
            yield Manifests(
                request, study, (*ready, signed[at : at + free]), more=True, unfinished=True
            )
            ready = []
            at += free
            free = limits.LEAF_BYTES
        ready.append(signed[at:])
        free -= len(signed) - at
    yield Manifests(
        request, study, tuple(ready), more=False, held=known.held, more_links=more_links or None
    )


class _RequestedChunks:
    """The chunks of one request, batch by batch. After a missing chunk, its range is skipped."""

    def __init__(self, ranges: Sequence[tuple[Digest, int, int]]) -> None:
        self._missing: set[int] = set()
        """Indexes of the ranges with a missing chunk."""
        self._pending: list[tuple[int, Digest, int]] = []
        """The chunks yet to be answered: index of the range, root, chunk index."""
        self._rest = self._leaves(ranges)

    def _leaves(
        self, ranges: Sequence[tuple[Digest, int, int]]
    ) -> Iterator[tuple[int, Digest, int]]:
        for number, (root, first, count) in enumerate(ranges):
            index = first
            while index < first + count and number not in self._missing:
                yield number, root, index
                index += 1

    def next(self) -> list[tuple[Digest, int]]:
        """The next batch of chunks to read; empty when the request is answered."""
        self._pending = [leaf for leaf in self._pending if leaf[0] not in self._missing]
        self._pending += islice(self._rest, READ_BATCH_CHUNKS - len(self._pending))
        return [(root, index) for _, root, index in self._pending]

    def answers(self, request: int, found: Sequence[FoundChunk]) -> Iterator[Message]:
        """The answers for the first chunks that `next` has returned."""
        done = self._pending[: len(found)]
        self._pending = self._pending[len(found) :]
        for (number, root, index), data in zip(done, found, strict=True):
            if number in self._missing:
                continue
            if data is None or data is Unreadable.NOW:
                self._missing.add(number)
                yield Missing(request, root, unreadable=data is Unreadable.NOW)
            else:
                yield Chunk(request, root, index, data)


async def _send_answers(
    link: MessageChannel, answers: trio.MemoryReceiveChannel[list[Message]], activity: _Activity
) -> None:
    async for batch in answers:
        for messages in _writes(batch):
            await link.send(*messages)
            activity.note()
        if not batch:
            activity.note(opened=-1)


def _writes(batch: Sequence[Message]) -> Iterator[list[Message]]:
    """Group a batch's messages into writes of about one chunk, which is encrypted at once."""
    messages: list[Message] = []
    free = WRITE_BYTES
    for message in batch:
        size = len(message.data) if isinstance(message, Chunk) else 0
        if messages and size > free:
            yield messages
            messages = []
            free = WRITE_BYTES
        messages.append(message)
        free -= size
    if messages:
        yield messages
