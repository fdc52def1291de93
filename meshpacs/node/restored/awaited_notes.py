"""`AwaitedNotes`: a node that is out of date shares no study until it has the members' notes.

After a restore or a snapshot, its restrictions and erasures are as old as that. The first member
that answers may have been off when a patient was restricted, so the node waits for all. In
contrast, a node that was only switched off knows its own decisions, and answers even without notes.

A member that has stopped cleanly is not awaited while that stop is believed. The backup's own
record of the stop may be outdated, so it counts only after another member's notes and roster have
arrived. An administrator can end the wait for all members.

Copies, emergency access, share links, forwarding, older results, questions, reports for other
clinics and prefetch all wait. Until an absent member has answered, erased images are not deleted.
"""

from collections.abc import Callable, Collection
from pathlib import Path
from threading import Lock

import trio

from meshpacs.common.disk import disk_faults, remove_file
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.structs import Component, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import (
    CollectionReader,
    CopyHolder,
    LocalUser,
    OtherMember,
    Recipient,
)
from meshpacs.node.replication.attendances import Attendances
from meshpacs.node.restored.wait_file import HeardMembers
from meshpacs.node.signed_notes.exchange import NoteExchange

POLL_S = 0.2
"""Poll interval in seconds for the end of the wait."""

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


class AwaitedNotes(Component):
    """The gate's rule for a home that `meshpacs restore` or `SetBack` has marked."""

    _context: NodeContext
    _exchange: NoteExchange
    _attendances: Attendances

    def __post_init__(self) -> None:
        self.heard = JsonFile(self._context.home.heard_since_restore, HeardMembers)
        self.awaits_first = self._context.home.restored.exists()
        self.awaits_all = self.heard.path.exists()
        self._writing = Lock()
        self.on_begin: list[Callable[[], None]] = []
        """Told, in a worker thread, that a wait has begun."""

    def is_waiting(self) -> bool:
        """Whether all studies stay inside this clinic for now."""
        if not (self.awaits_first or self.awaits_all) or self.heard.now.is_acknowledged:
            return False
        return self.awaits_first or bool(self.awaited())

    def unheard(self) -> set[NodeId]:
        """The members whose notes are missing, unless an administrator has given up on them."""
        if not self.awaits_all or (heard := self.heard.now).is_acknowledged:
            return set()
        return set(self._exchange.members()) - heard.members

    def awaited(self) -> set[NodeId]:
        """The unheard members, except those whose clean stop another member has vouched for."""
        is_informed = bool(self.heard.now.members)
        return {
            member
            for member in self.unheard()
            if not (is_informed and self._attendances.is_stop_believed(member))
        }

    # ------------------------------------------------------------ changes

    def begin_waiting(self) -> None:
        """Wait for the notes of all members, even after a restart. Runs in a worker thread."""
        with self._writing:
            self._exchange.compared.clear()  # a snapshot may include the memory
            self.heard.write(HeardMembers())
            self.awaits_all = True
        for listener in self.on_begin:
            listener()

    def write_heard(self, answered: set[NodeId]) -> None:
        with self._writing:
            heard = self.heard.now
            still_valid = answered & self._exchange.compared  # the wait may have begun again
            self.heard.write(replace(heard, members=heard.members | still_valid))

    async def stop_awaiting_first(self) -> None:
        await trio.to_thread.run_sync(_remove, self._context.home.restored)
        self.awaits_first = False

    def stop_awaiting_all(self) -> None:
        with self._writing:
            if not self.unheard():  # the wait may have begun again
                _remove(self.heard.path)
                self.awaits_all = False

    def write_acknowledgement(self) -> None:
        with self._writing:
            self.heard.write(HeardMembers(is_acknowledged=True))
            self.awaits_all = True  # as at a start with that file

    # ------------------------------------------------------------ what may leave

    async def withheld(self, to: Recipient) -> Collection[str]:
        """Withhold no single study, but refuse another clinic while the node waits.

        Raises:
            AwaitsNotes: the refusal is open, since a search would not notice withheld studies.
        """
        if not isinstance(to, OtherMember | CopyHolder | CollectionReader):
            return ()
        deadline_s = trio.current_time() + (FIRST_ANSWER_S if self.awaits_first else ANSWER_S)
        # Even after an acknowledgement, the first member to ask brings notes that are worth a wait.
        while self.is_waiting() or (self.awaits_first and isinstance(to, OtherMember)):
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


def _remove(mark: Path) -> None:
    with disk_faults(mark):
        remove_file(mark, missing_ok=True)
