"""`UnheardMembers`: a restored node shares no study until it has the notes of every member.

The first member that answers may have been off when a patient was restricted. Only the others know
that decision then. An administrator who has checked the decisions can end the wait.
"""

from collections.abc import Awaitable, Callable, Iterator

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
from meshpacs.node.signed_notes.exchange import NoteExchange

LOOK_S = 0.2
"""Poll interval in seconds for the arrival of the notes."""

CONTACT_S = 30.0
"""Seconds until the members are asked again."""

ANSWER_S = 1.0
"""Seconds that a request waits for the members that are just answering."""


class _Heard(Frozen):
    members: frozenset[NodeId] = frozenset()
    """The members whose notes the node has had since the restore."""


class UnheardMembers(Component):
    """Waits for the members while the home has the file that `meshpacs restore` has written."""

    _context: NodeContext
    _exchange: NoteExchange
    _audit: AuditLog
    _apply: Callable[[], Awaitable[None]]
    """Restricts the patients whom the notes name."""

    def __post_init__(self) -> None:
        self._file = JsonFile(self._context.home.heard_since_restore, _Heard)
        self._lock, self._ended = trio.Lock(), trio.Event()
        if not self._file.path.exists():
            self._ended.set()
        self.worker = Worker("unheard_members", self._ask, UNTIL_WOKEN)
        self._contact_s = trio.current_time()

    def _unheard(self) -> set[NodeId]:
        return set(self._exchange.members()) - self._exchange.compared - self._file.now.members

    async def _ask(self) -> float | None:
        """Note who has answered, and ask the others again. Returns the next pause in seconds."""
        async with self._lock:
            if self._ended.is_set():
                return None
            if not self._unheard():
                await self._apply()
                await self._end()
                return None
            if not self._exchange.compared <= (known := self._file.now.members):
                heard = _Heard(known | self._exchange.compared)
                await trio.to_thread.run_sync(self._file.write, heard)
        if trio.current_time() >= self._contact_s:
            self._contact_s = trio.current_time() + CONTACT_S
            self._exchange.contact(self._unheard())
        return LOOK_S

    async def _end(self) -> None:
        with disk_faults(self._file.path):
            await trio.to_thread.run_sync(lambda: remove_file(self._file.path, missing_ok=True))
        self._ended.set()

    async def acknowledge(self) -> bool:
        """Stop waiting for the remaining members. False if the node was not waiting."""
        async with self._lock:
            if self._ended.is_set():
                return False
            await self._end()
        self._audit.note(Event.CHANGED, detail="stopped waiting for all clinics after a restore")
        return True

    async def check(self) -> None:
        """Refuse another clinic openly, since its search would not notice withheld studies.

        Raises:
            Unavailable: a member is still unheard.
        """
        if not self._ended.is_set():
            with trio.move_on_after(ANSWER_S):
                await self._ended.wait()
        if not self._ended.is_set():
            raise Unavailable("This node was restored, and waits for the other clinics.")

    def problems(self) -> Iterator[Problem]:
        if not self._ended.is_set() and (unheard := self._unheard()):
            yield Problem(
                Health.DEGRADED,
                "This node was restored, and neither shares nor copies studies until it has heard "
                "from {names}, which may know of later restrictions and erasures.",
                "Have those nodes started. Or repeat the decisions that are missing here, and run "
                "`meshpacs health --acknowledge`.",
            ).format(names=", ".join(sorted(map(self._context.name_of, unheard))))
