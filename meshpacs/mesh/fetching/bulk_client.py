"""`BulkClient`: requests manifests and chunks over one link (PROTOCOL 9.3)."""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager

import trio

from meshpacs.common.acting_user import acting_user
from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import MAX_MANIFESTS_BYTES
from meshpacs.common.structs import Mutable
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.fetching.manifest import StudyManifests
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import Message
from meshpacs.mesh.transport.link import Link, MessageChannel
from meshpacs.mesh.transport.stalls import receive_unless_stalled, unless_stalled

Bulk = Callable[[NodeId], AbstractAsyncContextManager[MessageChannel]]
"""Dials a bulk link to a member, which is closed at the end of the context."""

Answer = messages.Leaves | messages.Chunk | messages.CompressedChunk | messages.Missing


class _ExpectedLeaves(Mutable):
    """The requested leaves of one content that have not arrived yet, starting at `index`."""

    request: int
    root: Digest
    index: int
    end: int
    codecs: tuple[int, ...]


class _ExpectedList(Mutable):
    """A requested leaf list."""

    request: int
    root: Digest


class BulkClient:
    """Sends requests over one link and receives the answers, which come in the same order.

    One task can send while another receives.
    """

    def __init__(self, link: MessageChannel, stall_s: float = STALL_S) -> None:
        """The client must be the link's only reader."""
        self._link = link
        self._stall_s = stall_s
        self._request = 0
        self._expected: deque[_ExpectedLeaves | _ExpectedList] = deque()
        self._requested = trio.Event()
        self.more_links = False
        """Whether the holder's last `Manifests` message has allowed parallel links."""
        self.skipped = range(0)
        """The leaves for which the last `Missing` stands. The holder lacks the first of them."""

    @property
    def received_bytes(self) -> int:
        """Bytes received so far, including incomplete messages; 0 if the link has no counter."""
        return self._link.meter.bytes_in if isinstance(self._link, Link) else 0

    @property
    def recent_bytes_s(self) -> int | None:
        """The recently measured bandwidth from the holder; None if there is none."""
        return self._link.recent_bytes_s if isinstance(self._link, Link) else None

    @property
    def is_waiting(self) -> bool:
        """Whether any requested leaves or leaf lists have not arrived yet."""
        return bool(self._expected)

    async def until_requested(self) -> None:
        """Wait until at least one request is open."""
        while not self._expected:
            await self._requested.wait()

    async def manifests(self, studies: Sequence[str]) -> tuple[StudyManifests, ...]:
        """Get the manifests of each study. No other request may be open.

        Raises:
            Unavailable: the link is lost.
            PeerFault: the answer is too large, or another one.
        """
        request = self._number()
        await self._send(messages.WantManifests(request, tuple(studies), acting_user().name))
        return tuple([await self._receive_manifests(request, study) for study in studies])

    async def _receive_manifests(self, request: int, study: str) -> StudyManifests:
        manifests: list[bytes] = []
        unfinished = bytearray()
        size = 0
        while True:
            message = await self._receive()
            if (
                not isinstance(message, messages.Manifests)
                or message.request != request
                or message.study != study
            ):
                raise PeerFault(f"A {type(message).__name__} came instead of the manifests.")
            size += len(message.held) + sum(len(piece) + 16 for piece in message.signed)
            if size > MAX_MANIFESTS_BYTES:
                raise PeerFault(
                    f"The manifests of one study are larger than {MAX_MANIFESTS_BYTES} bytes."
                )
            last = len(message.signed) - 1
            for number, piece in enumerate(message.signed):
                unfinished += piece
                if number < last or not message.unfinished:
                    manifests.append(bytes(unfinished))
                    unfinished.clear()
            if not message.more:
                if unfinished:
                    raise PeerFault("The last manifest of a study is not complete.")
                self.more_links = bool(message.more_links)
                return StudyManifests(tuple(manifests), message.held)

    async def want_leaves(self, roots: Sequence[Digest]) -> None:
        """Request leaf lists."""
        request = self._number()
        # Added before sending, because the answer may come before `send` returns.
        self._expected.extend(_ExpectedList(request, root) for root in roots)
        await self._send(messages.WantLeaves(request, tuple(roots)))

    async def want_chunks(
        self,
        ranges: Sequence[tuple[Digest, int, int]],
        codecs: tuple[int, ...] = (),
        series: tuple[int, ...] | None = None,
    ) -> None:
        """Request ranges of leaves, each given as root, first leaf and number of leaves.

        The holder may compress them with one of `codecs`. `series` is as in `WantChunks`.
        """
        request = self._number()
        self._expected.extend(
            _ExpectedLeaves(request, root, first, first + count, codecs)
            for root, first, count in ranges
        )
        await self._send(messages.WantChunks(request, tuple(ranges), codecs, series=series))

    async def next(self) -> Answer:
        """Wait for the next answer. If no request is open, first wait until one is sent.

        Raises:
            Unavailable: the link is lost, or has stalled.
            PeerFault: the answer is not the expected one.
        """
        await self.until_requested()
        message = await self._receive()
        due = self._expected[0]
        match message, due:
            case messages.Leaves(request, root), _ExpectedList() if (request, root) == (
                due.request,
                due.root,
            ):
                self._expected.popleft()
                return message
            case messages.CompressedChunk(codec=codec), _ExpectedLeaves() if (
                codec not in due.codecs
            ):
                raise PeerFault("A chunk came with a codec that was not offered.")
            case (
                messages.Chunk(request, root, index)
                | messages.CompressedChunk(request, root, index),
                _ExpectedLeaves(),
            ) if (request, root, index) == (due.request, due.root, due.index):
                due.index += 1
                if due.index == due.end:
                    self._expected.popleft()
                return message
            case messages.Missing(request, root), _ExpectedLeaves() if (request, root) == (
                due.request,
                due.root,
            ):
                self._expected.popleft()
                self.skipped = range(due.index, due.end)
                return message
            case _:
                raise PeerFault(f"A {type(message).__name__} came that was not requested.")

    def _number(self) -> int:
        self._request += 1
        return self._request

    async def _send(self, message: Message) -> None:
        self._requested.set()
        self._requested = trio.Event()
        async with unless_stalled(self._link, self._stall_s):
            await self._link.send(message)

    async def _receive(self) -> Message:
        return await receive_unless_stalled(self._link, self._stall_s)
