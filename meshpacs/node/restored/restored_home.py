"""`RestoredHome`: a node that is out of date shares no study until it has the members' notes.

After a restore or a snapshot, its restrictions and erasures are as old as that. The first member
that answers may have been off when a patient was restricted, so the node waits for all. In
contrast, a node that was only switched off knows its own decisions, and answers even without notes.

A member that has stopped cleanly is not awaited while that stop is believed. The backup's own
record of the stop may be outdated, so it counts only after another member's notes and roster have
arrived. An administrator can end the wait for all members.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator
from pathlib import Path
from threading import Lock

import trio

from meshpacs.common.disk import disk_faults, remove_file
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component, replace
from meshpacs.common.workers import UNTIL_WOKEN, Worker
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import (
    CollectionReader,
    CopyHolder,
    LocalUser,
    OtherMember,
    Recipient,
)
from meshpacs.node.restored.heard_members import CHECKLIST, HeardMembers
from meshpacs.node.signed_notes.exchange import NoteExchange

POLL_S = 0.2
"""Poll interval in seconds for the arrival of the notes."""

CONTACT_S = 30.0
"""Seconds until the members are asked again."""

FIRST_ANSWER_S = 4.0
"""Seconds that a request waits for the first member's notes."""

ANSWER_S = 1.0
"""Seconds that a request waits for further members' notes."""


class AwaitsNotes(Unavailable):
    """A study cannot leave yet, because this node may lack decisions about it."""

    def __init__(self) -> None:
        super().__init__(
            "This node was restored, and waits for the other clinics.",
            "`meshpacs health` says for which.",
        )


class RestoredHome(Component):
    """The gate's rule for a home that `meshpacs restore` or `SetBack` has marked."""

    _context: NodeContext
    _exchange: NoteExchange
    _audit: AuditLog
    _apply: Callable[[], Awaitable[None]]
    """Restricts the patients whom the notes name."""
    _on_first_notes: Callable[[], object]
    _has_roster_of: Callable[[NodeId], bool]
    _is_stop_believed: Callable[[NodeId], bool]

    def __post_init__(self) -> None:
        self._heard = JsonFile(self._context.home.heard_since_restore, HeardMembers)
        self._awaits_first = self._context.home.restored.exists()
        self._awaits_all = self._heard.path.exists()
        self._writing = Lock()
        self._loop = trio.lowlevel.current_trio_token()
        self._contact_s = trio.current_time()
        self.worker = Worker("restored_home", self._catch_up, UNTIL_WOKEN)

    def is_waiting(self) -> bool:
        """Whether all studies stay inside this clinic for now."""
        if not (self._awaits_first or self._awaits_all) or self._heard.now.is_acknowledged:
            return False
        return self._awaits_first or bool(self._awaited())

    def begin_waiting(self) -> None:
        """Wait for the notes of all members, even after a restart. Runs in a worker thread."""
        with self._writing:
            self._exchange.compared.clear()  # a snapshot may include the memory
            self._heard.write(HeardMembers())
            self._awaits_all = True
        self._loop.run_sync_soon(self.worker.wake)

    def _unheard(self) -> set[NodeId]:
        """The members whose notes are missing, unless an administrator has given up on them."""
        if not self._awaits_all or (heard := self._heard.now).is_acknowledged:
            return set()
        return set(self._exchange.members()) - heard.members

    def _awaited(self) -> set[NodeId]:
        """The unheard members, except those whose clean stop another member has vouched for."""
        is_informed = bool(self._heard.now.members)
        return {
            member
            for member in self._unheard()
            if not (is_informed and self._is_stop_believed(member))
        }

    async def _catch_up(self) -> float | None:
        """Note who has answered, and ask the others again. Returns the next pause in seconds."""
        has_first_notes = self._awaits_first and self._exchange.is_current
        answered = self._unheard() & self._exchange.compared
        if answered and (self._heard.now.members or any(map(self._has_roster_of, answered))):
            await self._apply()
            await trio.to_thread.run_sync(self._write_heard, answered)
        if has_first_notes:
            await self._apply()
            await trio.to_thread.run_sync(_remove, self._context.home.restored)
            self._awaits_first = False
            self._on_first_notes()
        if self._awaits_all and not (self._awaits_first or self._unheard()):
            await trio.to_thread.run_sync(self._stop_awaiting_all)
        if not (self._awaits_first or self._awaits_all):
            return None
        if trio.current_time() >= self._contact_s:
            self._contact_s = trio.current_time() + CONTACT_S
            self._exchange.contact(None if self._awaits_first else self._unheard())
        return POLL_S

    def _write_heard(self, answered: set[NodeId]) -> None:
        with self._writing:
            heard = self._heard.now
            still_valid = answered & self._exchange.compared  # the wait may have begun again
            self._heard.write(replace(heard, members=heard.members | still_valid))

    def _stop_awaiting_all(self) -> None:
        with self._writing:
            if not self._unheard():  # the wait may have begun again
                _remove(self._heard.path)
                self._awaits_all = False

    async def acknowledge(self) -> bool:
        """End the wait for all absent members. False: the node does not wait."""
        if not self.is_waiting():
            return False
        await self._apply()
        await trio.to_thread.run_sync(self._write_acknowledgement)
        self.worker.wake()
        self._audit.note(Event.CHANGED, detail="stopped waiting for the notes of all clinics")
        return True

    def _write_acknowledgement(self) -> None:
        with self._writing:
            self._heard.write(HeardMembers(is_acknowledged=True))
            self._awaits_all = True  # as at a start with that file

    # ------------------------------------------------------------ what may leave

    async def withheld(self, to: Recipient) -> Collection[str]:
        """Withhold no single study, but refuse another clinic while the node waits.

        Raises:
            AwaitsNotes: the refusal is open, since a search would not notice withheld studies.
        """
        if not isinstance(to, OtherMember | CopyHolder | CollectionReader):
            return ()
        deadline_s = trio.current_time() + (FIRST_ANSWER_S if self._awaits_first else ANSWER_S)
        # Even after an acknowledgement, the first member to ask brings notes that are worth a wait.
        while self.is_waiting() or (self._awaits_first and isinstance(to, OtherMember)):
            if trio.current_time() >= deadline_s:
                raise AwaitsNotes
            await trio.sleep(POLL_S)
        return ()

    def holds_back(self, to: Recipient) -> bool:
        """Whether a recipient, who may be outside the mesh, must wait for images."""
        return not isinstance(to, LocalUser) and self.is_waiting()

    def check(self, to: Recipient) -> None:
        """Raise `AwaitsNotes` if a recipient must wait for images."""
        if self.holds_back(to):
            raise AwaitsNotes

    # ------------------------------------------------------------ reports

    def problems(self) -> Iterator[Problem]:
        if self._context.is_dedicated_relay:
            return
        if self._context.home.restored.exists():
            yield Problem(
                Health.DEGRADED,
                "This node was restored, and has not heard from another clinic since. It lacks the "
                "restrictions, erasures, legal holds, corrections and removals of users, tokens "
                "and links that were made after the backup.",
                "Keep it running: they come back when another clinic is online. If that takes "
                "long, repeat them here.",
            )
        if awaited := self._awaited():
            yield Problem(
                Health.DEGRADED,
                "This node was restored or set back. It neither shares nor copies studies until it "
                "has heard from {names}, which may know of later restrictions and erasures.",
                "Have those nodes started, or end the wait with `meshpacs health --acknowledge`. A "
                "restriction, erasure or legal hold that only they know is then not followed until "
                "they return.",
            ).format(names=", ".join(sorted(map(self._context.name_of, awaited))))
            yield Problem(Health.FINE, "Check these decisions before you end the wait:", CHECKLIST)
        elif absent := self._unheard():
            yield Problem(
                Health.FINE,
                "This node was restored or set back, and shares its studies. Any later decisions "
                "known only to {names} arrive when those nodes are back.",
                "Nothing needs to be done now. If one of them is late, this node stops sharing "
                "until it is back, or until you then run `meshpacs health --acknowledge`.",
            ).format(names=", ".join(sorted(map(self._context.name_of, absent))))


def _remove(mark: Path) -> None:
    with disk_faults(mark):
        remove_file(mark, missing_ok=True)
