"""Tells a slow transfer from a dead one by the bytes that its link moves (PROTOCOL 9.3.1).

A time limit for a whole message would demand a speed: a chunk in 20 s is 0.42 Mbit/s, for each of
the links that share a connection.
"""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import NoReturn

import trio

from meshpacs.common.errors import Unavailable, ungrouped
from meshpacs.mesh.protocol.messages import Message
from meshpacs.mesh.transport.link import Link, MessageChannel

LEAST_BYTES_S = 100
"""Speed below which a link counts as stalled. Each of `MAX_BULK_LINKS` links gets 3,700 bytes a
second of 1 Mbit/s, and 370 of the lowest limit for copies."""

CHECKS = 20
"""How often a link's counter is read within the time limit."""


class StallTimer:
    """A time limit that begins again whenever a link has moved enough bytes in either direction."""

    def __init__(self, link: MessageChannel, stall_s: float) -> None:
        self._link = link
        self._sleep = trio.CancelScope()
        self._stall_s = stall_s
        self.restart(stall_s)

    def restart(self, stall_s: float) -> None:
        """Begin again, with this time limit."""
        if stall_s < self._stall_s:
            self._sleep.cancel()
        self._stall_s = stall_s
        self._began_s = trio.current_time()
        self._began_bytes = self._moved_bytes()

    async def expired(self) -> Unavailable:
        """Wait until the link has stalled, and return the error that says how."""
        moved_bytes = self._began_bytes
        moved_s = self._began_s
        while (now_s := trio.current_time()) < (end_s := self._began_s + self._stall_s):
            with trio.CancelScope() as self._sleep:
                await trio.sleep_until(min(end_s, now_s + self._stall_s / CHECKS))
            if (total_bytes := self._moved_bytes()) > moved_bytes:
                moved_bytes = total_bytes
                moved_s = trio.current_time()
            if total_bytes - self._began_bytes >= LEAST_BYTES_S * self._stall_s:
                self.restart(self._stall_s)
        return self._error(silent_s=now_s - moved_s)

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """End the block with that error once the link has stalled."""

        async def watch() -> NoReturn:
            raise await self.expired()

        with ungrouped():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                yield
                nursery.cancel_scope.cancel()

    def _moved_bytes(self) -> int:
        return self._link.moved_bytes if isinstance(self._link, Link) else 0

    def _error(self, silent_s: float) -> Unavailable:
        if silent_s >= self._stall_s / 2:
            return Unavailable(
                "No data has been transferred for {seconds:.0f} s.",
                "Check whether that node is overloaded or suspended.",
            ).format(seconds=silent_s)
        return Unavailable(
            "Less than {least} bytes a second have been transferred for {seconds:.0f} s.",
            "Check the internet connections of both clinics.",
        ).format(least=LEAST_BYTES_S, seconds=self._stall_s)


def unless_stalled(link: MessageChannel, stall_s: float) -> AbstractAsyncContextManager[None]:
    """Run the block for as long as the link moves bytes.

    A block that is cancelled can lose a message, so its link must not be used again.

    Raises:
        Unavailable: the link has moved nothing, or too little, for `stall_s`.
    """
    return StallTimer(link, stall_s).watching()


async def receive_unless_stalled(link: MessageChannel, stall_s: float) -> Message:
    """Wait for the next message within `unless_stalled`, for callers that receive thousands."""
    timer = StallTimer(link, stall_s)
    # Most messages come before the first check. A task to watch each costs 0.1 ms (measured).
    with trio.move_on_after(stall_s / CHECKS):
        return await link.receive()
    async with timer.watching():
        return await link.receive()
