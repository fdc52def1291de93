"""`RestoredHome`: withholds all studies from other members until a restored node has their notes.

A restored node's restrictions and erasures are as old as the backup. In contrast, a node that was
only switched off knows its own decisions, and answers after a few seconds even without notes.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator

import trio

from meshpacs.common.disk import disk_faults
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.backup.unheard_members import CONTACT_S, LOOK_S, UnheardMembers
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import CollectionReader, CopyHolder, OtherMember, Recipient
from meshpacs.node.signed_notes.exchange import NoteExchange

ANSWER_S = 3.0
"""Seconds that an answer waits for the notes."""


def missing_decisions(context: NodeContext) -> Iterator[Problem]:
    """Say that a restored node still has the decisions of its backup."""
    if context.home.restored.exists():
        yield Problem(
            Health.DEGRADED,
            "This node was restored, and has not heard from another clinic since. It lacks the "
            "restrictions, erasures, legal holds, corrections and removals of users, tokens and "
            "links that were made after the backup.",
            "Keep it running: they come back when another clinic is online. If that takes long, "
            "repeat them here.",
        )


class RestoredHome(Component):
    """The gate's rule for a home that `meshpacs restore` has marked."""

    _context: NodeContext
    _exchange: NoteExchange
    _unheard: UnheardMembers
    _apply: Callable[[], Awaitable[None]]
    """Restricts the patients whom the notes name."""
    _on_current: Callable[[], object]

    def __post_init__(self) -> None:
        self._current = trio.Event()
        if not self._context.home.restored.exists():
            self._current.set()
        self.worker = Worker("restored_home", self._catch_up, UNTIL_WOKEN)

    async def _catch_up(self) -> None:
        """Wait until a member has sent its notes, unless no member's release supports notes."""
        while not self._current.is_set():
            self._exchange.contact()
            with trio.move_on_after(CONTACT_S) as waiting:
                while not self._exchange.is_current:
                    await trio.sleep(LOOK_S)
            if not waiting.cancelled_caught:
                with disk_faults(self._context.home.folder):
                    await self._apply()
                    await trio.Path(self._context.home.restored).unlink(missing_ok=True)
                self._current.set()
                self._on_current()

    async def withheld(self, to: Recipient) -> Collection[str]:
        """Withhold all studies from other clinics until the home has caught up with the notes.

        Raises:
            Unavailable: it has the notes of some members, and waits for the others.
        """
        if not isinstance(to, OtherMember | CopyHolder | CollectionReader):
            return ()
        if not self._current.is_set():
            with trio.move_on_after(ANSWER_S):
                await self._current.wait()
            if not self._current.is_set():
                return await self._context.executor.read(self._context.archive.study_uids)
        await self._unheard.check()
        return ()
