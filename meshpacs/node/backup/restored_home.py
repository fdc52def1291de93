"""`RestoredHome`: a node that is out of date shares no study until it has every member's notes.

After a restore or a snapshot, its restrictions and erasures are as old as that. The first member
that answers may have been off when a patient was restricted, so the node waits for all. An
administrator who has checked the decisions can end the wait for the others. In contrast, a node
that was only switched off knows its own decisions, and answers even without notes.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator
from pathlib import Path

import trio

from meshpacs.common.disk import disk_faults, remove_file
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, Frozen
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import CollectionReader, CopyHolder, OtherMember, Recipient
from meshpacs.node.signed_notes.exchange import NoteExchange

LOOK_S = 0.2
"""Poll interval in seconds for the arrival of the notes."""

CONTACT_S = 30.0
"""Seconds until the members are asked again."""

FIRST_ANSWER_S, ANSWER_S = 4.0, 1.0
"""Seconds that a request waits for the first member's notes, or else for those of the others."""


class _Heard(Frozen):
    members: frozenset[NodeId] = frozenset()
    """The members whose notes the node has had since it began to wait."""


class RestoredHome(Component):
    """The gate's rule for a home that `meshpacs restore` or `SetBack` has marked."""

    _context: NodeContext
    _exchange: NoteExchange
    _audit: AuditLog
    _apply: Callable[[], Awaitable[None]]
    """Restricts the patients whom the notes name."""
    _on_first_notes: Callable[[], object]

    def __post_init__(self) -> None:
        self._heard = JsonFile(self._context.home.heard_since_restore, _Heard)
        self._awaits_first = self._context.home.restored.exists()
        self._awaits_all = self._heard.path.exists()
        self._lock, self._loop = trio.Lock(), trio.lowlevel.current_trio_token()
        self._contact_s = trio.current_time()
        self.worker = Worker("restored_home", self._catch_up, UNTIL_WOKEN)

    def is_waiting(self) -> bool:
        return self._awaits_first or self._awaits_all

    def begin_waiting(self) -> None:
        """Wait for the notes of all members, also after a restart. Runs in a worker thread."""
        self._exchange.compared.clear()  # a snapshot may include the memory
        self._heard.write(_Heard())
        self._awaits_all = True
        self._loop.run_sync_soon(self.worker.wake)

    def _unheard(self) -> set[NodeId]:
        return set(self._exchange.members()) - self._exchange.compared - self._heard.now.members

    async def _catch_up(self) -> float | None:
        """Note who has answered, and ask the others again. Returns the next pause in seconds."""
        has_first_notes = self._awaits_first and self._exchange.is_current
        async with self._lock:
            if self._awaits_all:
                await self._note_answers()
        if has_first_notes:
            await self._apply_and_remove(self._context.home.restored)
            self._awaits_first = False
            self._on_first_notes()
        if not self.is_waiting():
            return None
        if trio.current_time() >= self._contact_s:
            self._contact_s = trio.current_time() + CONTACT_S
            self._exchange.contact(None if self._awaits_first else self._unheard())
        return LOOK_S

    async def _note_answers(self) -> None:
        heard = _Heard(self._heard.now.members | self._exchange.compared)
        if not self._unheard():
            await self._stop_awaiting_all()
        elif heard != self._heard.now:
            await trio.to_thread.run_sync(self._heard.write, heard)

    async def _stop_awaiting_all(self) -> None:
        await self._apply_and_remove(self._heard.path)
        self._awaits_all = False

    async def _apply_and_remove(self, mark: Path) -> None:
        with disk_faults(mark):
            await self._apply()
            await trio.to_thread.run_sync(lambda: remove_file(mark, missing_ok=True))

    async def acknowledge(self) -> bool:
        """Stop waiting for the remaining members. False if the node was not waiting for them."""
        async with self._lock:
            if not self._awaits_all:
                return False
            await self._stop_awaiting_all()
        self._audit.note(Event.CHANGED, detail="stopped waiting for the notes of all clinics")
        return True

    async def withheld(self, to: Recipient) -> Collection[str]:
        """Refuse another clinic openly, since its search would not notice withheld studies.

        Raises:
            Unavailable: the node still waits for notes.
        """
        if self.is_waiting() and isinstance(to, OtherMember | CopyHolder | CollectionReader):
            deadline_s = trio.current_time() + (FIRST_ANSWER_S if self._awaits_first else ANSWER_S)
            while self.is_waiting():
                if trio.current_time() >= deadline_s:
                    raise Unavailable("This node was restored, and waits for the other clinics.")
                await trio.sleep(LOOK_S)
        return ()

    def problems(self) -> Iterator[Problem]:
        if self._context.home.restored.exists():
            yield Problem(
                Health.DEGRADED,
                "This node was restored, and has not heard from another clinic since. It lacks the "
                "restrictions, erasures, legal holds, corrections and removals of users, tokens "
                "and links that were made after the backup.",
                "Keep it running: they come back when another clinic is online. If that takes "
                "long, repeat them here.",
            )
        if self._awaits_all and (unheard := self._unheard()):
            yield Problem(
                Health.DEGRADED,
                "This node was restored or set back. It neither shares nor copies studies until it "
                "has heard from {names}, which may know of later restrictions and erasures.",
                "Have those nodes started. Or ask those clinics which studies they have withdrawn, "
                "delete your copies of these, repeat your own missing decisions, and run "
                "`meshpacs health --acknowledge`.",
            ).format(names=", ".join(sorted(map(self._context.name_of, unheard))))
