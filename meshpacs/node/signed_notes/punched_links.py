"""Carries comparisons of notes over punched control links (PROTOCOL 11.5).

Such a link outlives its relay, whereas each new link needs the relay. Searches go on over it, so
erasures and restrictions must pass it, too. Every release that punches accepts these messages.

A message that exceeds a control link's frame waits until the relay is back. `erase` and `restrict`
still report the member as silent, because their other requests need a bulk link.
"""

from collections.abc import Awaitable, Callable
from weakref import WeakKeyDictionary

import trio

from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import KIB, MAX_CONTROL_FRAME_BYTES
from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker
from meshpacs.mesh.protocol.codec import encode
from meshpacs.mesh.protocol.messages import Message, MissingNotes, NoteNames
from meshpacs.mesh.transport.link import Link

MAX_BYTES = MAX_CONTROL_FRAME_BYTES - KIB
"""The largest message. The peer would end the link, and with it the searches, at a larger frame."""


class PunchedLinks(Component):
    """Requests about notes, and their answers. Each side of a link has one open request at most."""

    _worker: Worker
    _answer: Callable[[NodeId, Message], Awaitable[Message]]
    _report_fault: Callable[[NodeId, str], None]

    def __post_init__(self) -> None:
        self._open: WeakKeyDictionary[Link, trio.MemorySendChannel[Message]] = WeakKeyDictionary()
        """The unanswered requests. Cancelled ones stay, or the next would get their answer."""
        self._answering: set[Link] = set()

    async def ask(self, link: Link, request: Message) -> Message:
        """Send a request, and wait for its answer. The caller limits the time.

        Raises:
            Unavailable: the link cannot carry the request now.
        """
        if link in self._open or not _post(link, request):
            raise Unavailable("A member did not answer about notes in time.")
        self._open[link], answers = trio.open_memory_channel[Message](1)
        return await answers.receive()

    def receive(self, link: Link, message: Message) -> None:
        """Handle a clinic's request or answer."""
        if isinstance(message, NoteNames | MissingNotes):
            if link in self._open:
                self._open.pop(link).send_nowait(message)
        elif self._worker.is_running and link not in self._answering:
            self._answering.add(link)
            self._worker.start_soon(self._reply, link, message)

    async def _reply(self, link: Link, request: Message) -> None:
        try:
            _post(link, await self._answer(link.peer, request))
        except PeerFault as fault:
            self._report_fault(link.peer, fault.what)
        finally:
            self._answering.remove(link)


def _post(link: Link, message: Message) -> bool:
    return len(encode(message)) <= MAX_BYTES and link.post(message)
