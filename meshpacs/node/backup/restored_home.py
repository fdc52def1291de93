"""`RestoredHome`: a node that is out of date shares no study until it has every member's notes.

After a restore or a snapshot, its restrictions and erasures are as old as that. The first member
that answers may have been off when a patient was restricted, so the node waits for all. In
contrast, a node that was only switched off knows its own decisions, and answers even without notes.

An administrator who has checked this clinic's decisions can acknowledge the wait. Nobody here can
check those of an absent member, so that member's studies wait until it answers. If it is revoked
instead, its last decisions are lost, and the node waits for another acknowledgement.
"""

from collections.abc import Awaitable, Callable, Collection, Iterator
from functools import partial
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
from meshpacs.node.backup.heard_members import HeardMembers
from meshpacs.node.core.context import NodeContext
from meshpacs.node.outgoing.gate import (
    CollectionReader,
    CopyHolder,
    LocalUser,
    OtherMember,
    Recipient,
    Withheld,
)
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.restrictions.patient_studies import StudiesWhere
from meshpacs.node.signed_notes.exchange import NoteExchange

LOOK_S = 0.2
"""Poll interval in seconds for the arrival of the notes."""

CONTACT_S = 30.0
"""Seconds until the members are asked again."""

FIRST_ANSWER_S, ANSWER_S = 4.0, 1.0
"""Seconds that a request waits for the first member's notes, or else for those of the others."""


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
    _ownership: Ownership
    _audit: AuditLog
    _apply: Callable[[], Awaitable[None]]
    """Restricts the patients whom the notes name."""
    _on_first_notes: Callable[[], object]

    def __post_init__(self) -> None:
        self._heard = JsonFile(self._context.home.heard_since_restore, HeardMembers)
        self._awaits_first = self._context.home.restored.exists()
        self._awaits_all = self._heard.path.exists()
        self._first_members = frozenset(self._exchange.members())
        """The members when the wait began, or the node started. Gossip may revoke one at once."""
        self._writing, self._loop = Lock(), trio.lowlevel.current_trio_token()
        self._contact_s = trio.current_time()
        self.worker = Worker("restored_home", self._catch_up, UNTIL_WOKEN)

    def is_waiting(self) -> bool:
        """Whether all studies wait, including this clinic's own.

        They do again when an unheard member is revoked, because searches stop reporting its
        absence, and would silently omit its studies.
        """
        if not (self._awaits_first or self._awaits_all):
            return False
        return not self._heard.now.is_acknowledged or bool(self._revoked())

    def begin_waiting(self) -> None:
        """Wait for the notes of all members, also after a restart. Runs in a worker thread."""
        with self._writing:
            self._exchange.compared.clear()  # a snapshot may include the memory
            revoked, self._first_members = self._revoked(), frozenset(self._exchange.members())
            self._heard.write(HeardMembers(awaited=self._first_members | revoked))
            self._awaits_all = True
        self._loop.run_sync_soon(self.worker.wake)

    def _progress(self) -> HeardMembers:
        """The stored record, with what has happened since it was written."""
        stored = self._heard.now
        awaited = stored.awaited.union(self._first_members, self._exchange.members())
        return replace(stored, members=stored.members | self._exchange.compared, awaited=awaited)

    def _unheard(self) -> set[NodeId]:
        """The members whose notes are missing, including those that were revoked meanwhile."""
        if not self._awaits_all:
            return set()
        heard = self._progress()
        revoked = {*heard.awaited} - self._context.roster.members().keys()
        return revoked.union(self._exchange.members()) - heard.members

    def _revoked(self) -> set[NodeId]:
        return self._unheard() - self._context.roster.members().keys()

    async def _catch_up(self) -> float | None:
        """Note who has answered, and ask the others again. Returns the next pause in seconds."""
        has_first_notes = self._awaits_first and self._exchange.is_current
        if self._awaits_all and not self._unheard():
            await self._apply()
            await trio.to_thread.run_sync(self._stop_awaiting_all)
        elif self._awaits_all and self._progress() != self._heard.now:
            await trio.to_thread.run_sync(self._write_progress)
        if has_first_notes:
            await self._apply()
            await trio.to_thread.run_sync(_remove, self._context.home.restored)
            self._awaits_first = False
            self._on_first_notes()
        if not (self._awaits_first or self._awaits_all):
            return None
        if trio.current_time() >= self._contact_s:
            self._contact_s = trio.current_time() + CONTACT_S
            self._exchange.contact(None if self._awaits_first else self._unheard())
        return LOOK_S

    def _write_progress(self) -> None:
        with self._writing:
            self._heard.write(self._progress())

    def _stop_awaiting_all(self) -> None:
        with self._writing:
            if not self._unheard():  # the wait may have begun again
                _remove(self._heard.path)
                self._awaits_all = False

    async def acknowledge(self) -> bool:
        """Share all studies but those of members that can still answer. False: nothing changes."""
        if not self.is_waiting():
            return False
        await self._apply()
        await trio.to_thread.run_sync(self._write_acknowledgement)
        self.worker.wake()
        self._audit.note(Event.CHANGED, detail="stopped waiting for the notes of all clinics")
        return True

    def _write_acknowledgement(self) -> None:
        with self._writing:
            heard = self._progress()
            members = heard.members | self._revoked()
            self._heard.write(replace(heard, members=members, is_acknowledged=True))
            self._awaits_all = True  # a restore by release 0.5.0 has not written that file

    # ------------------------------------------------------------ what may leave

    async def withheld(self, to: Recipient) -> Collection[str]:
        """The copies of unheard members' studies. A search reports that those members are absent.

        Raises:
            AwaitsNotes: all studies wait. Another clinic is refused openly, since its search would
                not notice that this clinic's own studies are withheld.
        """
        if not isinstance(to, OtherMember | CopyHolder | CollectionReader):
            return ()
        deadline_s = trio.current_time() + (FIRST_ANSWER_S if self._awaits_first else ANSWER_S)
        # Even after an acknowledgement, the first member to ask brings notes that are worth a wait.
        while self.is_waiting() or (self._awaits_first and isinstance(to, OtherMember)):
            if trio.current_time() >= deadline_s:
                raise AwaitsNotes
            await trio.sleep(LOOK_S)
        if isinstance(to, CollectionReader) or (isinstance(to, OtherMember) and to.delivery):
            return ()  # `check` refuses them with the true reason
        if not (unheard := self._unheard() - {to.node}):
            return ()
        return StudiesWhere(self._context.archive, partial(self._ownership.is_copy_from, unheard))

    async def holds_back(self, to: Recipient, study_uid: str) -> bool:
        """Whether a recipient must wait for a study's images.

        Beside the `withheld` studies, that applies to those that this clinic owns jointly with an
        unheard member, and to recipients outside the mesh.
        """
        if isinstance(to, LocalUser):
            return False
        if self.is_waiting():
            return True
        unheard = self._unheard()
        if isinstance(to, OtherMember | CopyHolder):
            unheard.discard(to.node)
        return bool(unheard) and await self._context.executor.read(
            self._ownership.may_belong_to, unheard, study_uid
        )

    async def check(self, to: Recipient, study_uid: str) -> None:
        """Refuse a study for which its recipient must wait.

        Raises:
            Withheld: to a holder, so that its link can go on with other studies.
            AwaitsNotes: to anybody else, who must not take the refusal for a final one.
        """
        if await self.holds_back(to, study_uid):
            raise Withheld if isinstance(to, CopyHolder) else AwaitsNotes

    # ------------------------------------------------------------ reports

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
        yield from self.risks()
        if (absent := self._unheard() - self._revoked()) and not self.is_waiting():
            yield Problem(
                Health.FINE,
                "This node has not heard from {names} since it was restored or set back. Only its "
                "own users get its copies of their studies, which may be restricted or erased.",
                "That ends when those nodes are online.",
            ).format(names=self._names(absent))

    def risks(self) -> Iterator[Problem]:
        """The problems that need an administrator. `status` shows them, too."""
        if (absent := self._unheard() - self._revoked()) and self.is_waiting():
            yield Problem(
                Health.DEGRADED,
                "This node was restored or set back. It neither shares nor copies studies until it "
                "has heard from {names}, which may know of later restrictions and erasures.",
                "Have those nodes started. Or repeat this clinic's missing decisions, and run "
                "`meshpacs health --acknowledge`: then only the studies of those clinics wait.",
            ).format(names=self._names(absent))
        if revoked := self._revoked():
            yield Problem(
                Health.DEGRADED,
                "{names} left the mesh before this restored node heard from there. Restrictions "
                "and erasures may be lost, so it neither shares nor copies studies.",
                "If decisions are missing, have those studies handed over to this clinic "
                "(`meshpacs handover`), and import the old home or repeat the decisions here. "
                "Repeat your own, too. Then run `meshpacs health --acknowledge`.",
            ).format(names=self._names(revoked))

    def _names(self, members: Collection[NodeId]) -> str:
        return ", ".join(sorted(map(self._context.name_of, members)))


def _remove(mark: Path) -> None:
    with disk_faults(mark):
        remove_file(mark, missing_ok=True)
