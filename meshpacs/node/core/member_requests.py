"""Requests between members: features register handlers, and send requests with `ask_members`."""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from typing import Any, TypeVar

import trio

from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId, short
from meshpacs.common.limits import MAX_BULK_LINKS_PER_MEMBER
from meshpacs.common.logger import log
from meshpacs.mesh.fetching.bulk_server import COPY_STALL_S, refuse_as_busy
from meshpacs.mesh.protocol.messages import LinkPurpose, Message, Unsupported
from meshpacs.mesh.transport.connection_manager import ConnectionManager
from meshpacs.mesh.transport.link import Link

M = TypeVar("M", bound=Message)
T = TypeVar("T")

AT_ONCE = 32
"""Maximum members that are asked at the same time."""


class MemberRequests:
    """The handlers of other members' requests."""

    def __init__(self, report_fault: Callable[[NodeId, str], None]) -> None:
        self._report_fault = report_fault
        self.started = trio.Event()
        """Set when every part of the node has started.

        Members' requests and queries wait for it, so that a part that is still starting is not
        mistaken for one that is switched off.
        """
        self._openers: dict[type, Callable[[Link], Awaitable[None]]] = {}
        self._opened: Counter[NodeId] = Counter()
        self.handlers: dict[type, Callable[[NodeId, Any], Awaitable[Message]]] = {}
        """The handlers by request type on a bulk link. `BulkServer` calls them."""
        self._servers: dict[LinkPurpose, Callable[[Link], Awaitable[None]]] = {}

    def serve(self, kind: type[M], handler: Callable[[NodeId, M], Awaitable[Message]]) -> None:
        """Answer each request of this type on a bulk link with one message."""
        self.handlers[kind] = handler

    def serve_links(self, purpose: LinkPurpose, server: Callable[[Link], Awaitable[None]]) -> None:
        """Serve whole links of this purpose. `server` must not raise for a member's faults."""
        self._servers[purpose] = server

    def serve_opened(self, kind: type[M], server: Callable[[Link], Awaitable[None]]) -> None:
        """Serve the links for transfers that begin with this message, whatever the peer's role.

        No other server sees them. `server` may raise for a member's faults.
        """
        self._openers[kind] = server

    async def accept(self, link: Link) -> None:
        """Serve a link that a member has dialled, until it ends."""
        await self.started.wait()
        opener = None
        peer = link.peer
        try:
            if self._openers and link.purpose in (LinkPurpose.BULK, LinkPurpose.COPIES):
                with trio.move_on_after(COPY_STALL_S) as waiting:
                    opener = self._openers.get(type(await link.peek()))
                if waiting.cancelled_caught:
                    return
            if opener is None:
                await self._servers[link.purpose](link)
            elif self._opened[peer] < MAX_BULK_LINKS_PER_MEMBER:
                self._opened[peer] += 1
                try:
                    await opener(link)
                finally:
                    self._opened[peer] -= 1
            else:
                await refuse_as_busy(link)
        except PeerFault as fault:
            self._report_fault(peer, fault.what)
        except MeshError as fault:
            log.info("bulk_ended", peer=short(peer), cause=type(fault).__name__)


class NoAnswer(Enum):
    """Why a member has given no result."""

    UNSUPPORTED = "unsupported"
    """The member's version does not know the request."""
    SILENT = "silent"
    FAULTY = "faulty"
    """The member has violated the protocol, and would do so again."""


class _Unsupported(Unavailable):
    pass


async def request(link: Link, message: Message, answer_type: type[M]) -> M:
    """Send a request and return its answer, in the `work` of `ask_members`."""
    await link.send(message)
    answer = await link.receive()
    if isinstance(answer, Unsupported):
        raise _Unsupported("The other clinic's version of meshpacs does not support the request.")
    if not isinstance(answer, answer_type):
        raise PeerFault(f"A {type(answer).__name__} came instead of a {answer_type.__name__}.")
    return answer


async def ask_members(
    connections: ConnectionManager,
    nodes: Iterable[NodeId],
    work: Callable[[Link], Awaitable[T]],
    within_s: float,
    unheard: str,
    *,
    is_large: bool = False,
) -> dict[NodeId, T | NoAnswer]:
    """Do `work` on a bulk link to each member, and return the result of each.

    `within_s` limits the time for all. `unheard` is the log event for a member that fails.
    `is_large` says that the answers can have many megabytes, which a relay counts like images.
    """
    results: dict[NodeId, T | NoAnswer] = dict.fromkeys(nodes, NoAnswer.SILENT)
    limiter = trio.CapacityLimiter(AT_ONCE)
    dial = connections.bulk if is_large else connections.requests

    async def ask(node: NodeId) -> None:
        try:
            async with limiter, dial(node) as link:
                results[node] = await work(link)
        except _Unsupported:
            results[node] = NoAnswer.UNSUPPORTED
        except PeerFault as fault:
            results[node] = NoAnswer.FAULTY
            connections.report_fault(node, fault.what)
        except MeshError as fault:
            log.info(unheard, peer=short(node), cause=fault.what)

    with trio.move_on_after(within_s):
        async with trio.open_nursery() as nursery:
            for node in results:
                nursery.start_soon(ask, node)
    return results
