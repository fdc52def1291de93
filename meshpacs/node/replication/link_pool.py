"""`LinkPool`: links for copies, each used for many studies one after another.

A link that has stalled is not used again.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import TypeVar

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Mutable, field, replace
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.messages import (
    Chunk,
    CompressedChunk,
    Leaves,
    Manifests,
    Message,
    Missing,
    WantChunks,
    WantLeaves,
    WantManifests,
)
from meshpacs.mesh.replication.exchange import Conversation as Exchange
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs.mesh.transport.link import Link, MessageChannel
from meshpacs.mesh.transport.stalls import unless_stalled
from meshpacs.node.replication.copy_store import CopyStore

IDLE_S = 30.0
"""Seconds after which an unused link is closed. The other side waits longer."""

ANSWER_S = 60.0
"""Seconds that a member has to answer a request about copies: it writes to its disk first."""

Dial = Callable[[NodeId], AbstractAsyncContextManager[Link]]

Answer = TypeVar("Answer", bound=Message)


class _OpenLink(Mutable):
    """A link for transfers, which numbers the requests of all its users in one sequence.

    So answers that a former user has not waited for are recognised and dropped.
    """

    link: Link | None = None
    """The link; None until it is dialled."""
    fault: MeshError | None = None
    """Why the link could not be dialled."""
    dialled: trio.Event = field(default_factory=trio.Event)
    """Set when `link` or `fault` is known, or the node stops."""
    ended: trio.Event = field(default_factory=trio.Event)
    """Set by the link's last user."""
    idle_since_s: float = 0.0
    broken: bool = False
    """A message was not sent completely, or the link is lost or has stalled."""
    _before: int = 0
    """The highest request number of the link's former users."""
    _last: int = 0

    def next_user(self) -> None:
        self._before = self._last

    async def send(self, *messages: Message) -> None:
        assert self.link is not None
        numbered = []
        for message in messages:
            assert isinstance(message, WantManifests | WantLeaves | WantChunks)
            self._last = self._before + message.request
            numbered.append(replace(message, request=self._last))
        self.broken = True
        await self.link.send(*numbered)
        self.broken = False

    async def receive(self) -> Message:
        assert self.link is not None
        while True:
            try:
                message = await self.link.receive()
            except (PeerFault, Unavailable):
                self.broken = True
                raise
            if not isinstance(message, Manifests | Leaves | Chunk | CompressedChunk | Missing):
                self.broken = True
                return message
            if message.request > self._before:
                return replace(message, request=message.request - self._before)


class LinkPool:
    """The links that this node has dialled for copies."""

    def __init__(self, dial: Dial, dial_requests: Dial) -> None:
        """The functions are `ConnectionManager.copies` and `ConnectionManager.copy_requests`."""
        self._dial = dial
        self._dial_requests = dial_requests
        self._idle: dict[NodeId, list[_OpenLink]] = {}
        self.worker = Worker("copy_links", self._close_idle, IDLE_S / 2)

    async def _close_idle(self) -> None:
        before_s = trio.current_time() - IDLE_S
        for links in self._idle.values():
            for link in links:
                if link.idle_since_s < before_s:
                    link.ended.set()
            links[:] = [link for link in links if not link.ended.is_set()]

    @asynccontextmanager
    async def transfer(self, peer: NodeId) -> AsyncIterator[MessageChannel]:
        """A link over which a fetch can request contents. It is used again unless it fails.

        Raises (on entering):
            Unavailable: the member cannot be reached.
            PeerFault: another node answered.
        """
        idle = self._idle.setdefault(peer, [])
        link = idle.pop() if idle else await self._open(peer)
        link.next_user()
        try:
            yield link
        except (PeerFault, Unavailable):  # only its user knows of a stall
            link.broken = True
            raise
        finally:
            if link.broken:
                for other in (link, *idle):  # the member has probably gone
                    other.ended.set()
                idle.clear()
            else:
                link.idle_since_s = trio.current_time()
                idle.append(link)

    async def _open(self, peer: NodeId) -> _OpenLink:
        """Open a link in a task of its own, because the link outlives its first user."""
        opened = _OpenLink()
        if self.worker.is_running:
            self.worker.start_soon(self._keep_open, peer, opened)
            try:
                await opened.dialled.wait()
            except trio.Cancelled:
                opened.ended.set()
                raise
        if opened.link is None:
            raise opened.fault or Unavailable("This node no longer makes copies.")
        return opened

    async def _keep_open(self, peer: NodeId, opened: _OpenLink) -> None:
        try:
            async with self._dial(peer) as opened.link:
                opened.dialled.set()
                await opened.ended.wait()
        except MeshError as fault:
            opened.fault = fault
        finally:
            opened.dialled.set()

    @asynccontextmanager
    async def requests(self, peer: NodeId) -> AsyncIterator["Requests"]:
        """A link for requests about copies.

        Raises (on entering):
            Unavailable: the member cannot be reached.
            PeerFault: another node answered.
        """
        async with self._dial_requests(peer) as link:
            yield Requests(link)


class Requests:
    """Sends requests about copies, and waits for the answer to each."""

    def __init__(self, link: Link) -> None:
        """The link must not be used by anything else."""
        self.boot = link.boot
        """The member's boot number."""
        self._link = link

    async def ask(self, request: Message) -> Message:
        """Send a request, and return its answer.

        Raises:
            Unavailable: the link is lost, or no answer came.
            PeerFault: the member broke the protocol.
        """
        async with unless_stalled(self._link, ANSWER_S):
            await self._link.send(request)
            return await self._link.receive()

    async def exchange(self, store: CopyStore, begin: Callable[[LeaseTable], Exchange]) -> None:
        """Carry out an exchange about leases. Each step is durable before it is sent.

        Raises:
            MeshError: the link is lost, the member broke the protocol, or the disk is failing.
        """
        steps = begin(store.table)
        answer: Message | None = None

        def step() -> Message | None:
            try:
                return next(steps) if answer is None else steps.send(answer)
            except StopIteration:
                return None

        while (request := await store.call(step)) is not None:
            answer = await self.ask(request)

    async def ask_for(self, answer: type[Answer], request: Message) -> Answer:
        """Like `ask`, but raise `PeerFault` unless the answer has the given type."""
        received = await self.ask(request)
        if not isinstance(received, answer):
            raise PeerFault(f"A {type(received).__name__} came instead of a {answer.__name__}.")
        return received
