"""`Rejections`: hides the instances that rejection notes name, by erasing them at all clinics.

A note counts for instances that this clinic owns, if its AE has sent them or may reject, or if a
user accepts it. It stays in force, so an instance that arrives later or again is hidden, too. The
file `rejections.json` has the notes and what was decided about them. After a handover, the
predecessor's signed erasures say what it has rejected.

Until such an instance is hidden, searches list it, and retrievals of its study wait. The sender of
a copy from another clinic is unknown, so a note about it counts as one from another AE.
"""

from collections.abc import Callable, Collection
from enum import StrEnum
from pathlib import Path

import trio

from meshpacs.archive.key_objects import KeyObject
from meshpacs.common.acting_user import ActingUser
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Refused
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_REJECTION_NOTE_BYTES
from meshpacs.common.logger import log
from meshpacs.common.phrases import counted, phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.workers import Worker
from meshpacs.node.audit.audit_log import AuditLog
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.erasure.instance_erasures import InstanceErasures
from meshpacs.node.outgoing.gate import Gate, LocalUser
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.rejections.rejection_note import RejectionNote, read_rejection_note

RETRY_S = 60.0
"""Seconds until waiting notes are judged again although their studies have not changed."""


class RejectionState(StrEnum):
    APPLIED = "applied"
    """All instances that the note rejects are hidden, or have been deleted."""
    WAITING = "waiting"
    """Some instances that the note rejects are not hidden yet."""
    DISMISSED = "dismissed"
    """A user has decided that the note hides no further instances."""
    WITHDRAWN = "withdrawn"


class RejectionView(Frozen, kw_only=True):
    """A rejection note that this clinic has received."""

    note_uid: str
    study_uid: str
    reason: str
    sender: str
    at_us: Micros
    instances: int
    hidden: int
    state: RejectionState
    why: str
    """Why the note is waiting."""


class _Rejection(Frozen):
    note_uid: str
    study_uid: str
    reason: str
    sender: str
    at_us: Micros
    instances: frozenset[str]
    hidden: frozenset[str] = frozenset()
    erasures: frozenset[bytes] = frozenset()
    """The digests of the signed notes that hide the rejected instances."""
    accepted: bool = False
    dismissed: bool = False
    withdrawn: bool = False
    why: str = ""


class _Document(Frozen):
    rejections: tuple[_Rejection, ...] = ()


class Rejections:
    def __init__(
        self,
        context: NodeContext,
        ownership: Ownership,
        erasures: InstanceErasures,
        gate: Gate,
        audit: AuditLog,
    ) -> None:
        """Read the file.

        Raises:
            Damaged: it has been changed, and is wrong.
        """
        self._context = context
        self._ownership = ownership
        self._erasures = erasures
        self._gate = gate
        self._audit = audit
        self._file = JsonFile(
            context.home.rejections_file, _Document, "send the rejection notes again"
        )
        self._known = {rejection.note_uid: rejection for rejection in self._file.now.rejections}
        self._deciding = trio.Lock()
        self._may_reject: Callable[[str], bool] = lambda _title: False
        self._retry_s = 0.0
        self._changes = StudyChanges(context.executor, self._apply_due)
        self.worker = Worker("rejections", self._changes.poll, POLL_S)

    def allow(self, may_reject: Callable[[str], bool]) -> None:
        """Say which AE titles may reject the instances of others."""
        self._may_reject = may_reject
        self._retry_s = 0.0

    async def wait_applied(self, study_uid: str) -> None:
        """Wait until the rejection notes about a study are applied to what has arrived."""
        if self._changes.are_pending:
            new = await self._context.executor.read_cached(self._context.archive.new_key_objects)
            notes: list[KeyObject | _Rejection] = [*new, *self._known.values()]
            inherited = self._erasures.inherited(study_uid, self._context.node)
            if inherited or any(note.study_uid == study_uid for note in notes):
                await self.worker.catch_up()

    async def _apply_due(self, changed: Changed) -> None:
        """Take new notes, and apply all whose studies have changed."""
        due = set(changed)
        archive = self._context.archive
        executor = self._context.executor
        async with self._deciding:
            for entry in await executor.read(archive.new_key_objects):
                if entry.sop_uid not in self._known and (note := await self._read(entry)):
                    await self._add(entry, note)
                    due.add(entry.study_uid)
                await executor.write(archive.forget_key_object, entry.sop_uid)
            if retry := trio.current_time() >= self._retry_s:
                self._retry_s = trio.current_time() + RETRY_S
            for known in list(self._known.values()):
                if known.study_uid in due or (retry and (known.why or self._waits(known))):
                    await self._apply(known)
            node = self._context.node
            for study_uid in await executor.read(self._with_inherited, changed):
                own = await executor.read(archive.own_entries, study_uid)
                await self._erasures.repeat_rejections(study_uid, node, [e.sop_uid for e in own])

    def _with_inherited(self, study_uids: Changed) -> list[str]:
        return [uid for uid in study_uids if self._erasures.inherited(uid, self._context.node)]

    async def _read(self, found: KeyObject) -> RejectionNote | None:
        study = await self._gate.open(LocalUser(upkeep=True), found.study_uid, None)

        def read() -> RejectionNote | None:
            for entry in self._context.archive.entries_of(study.uid, [found.sop_uid]):
                if entry.size_bytes > MAX_REJECTION_NOTE_BYTES:
                    log.warning("key_object_not_read", study=study.uid, cause="too large")
                    return None
                data = bytes(study.reader(entry)(0, entry.size_bytes))
                return read_rejection_note(data, entry.transfer_syntax)
            return None

        try:
            return await self._context.executor.read(read)
        except (Refused, Damaged) as fault:
            log.warning("key_object_not_read", study=study.uid, cause=type(fault).__name__)
            return None

    async def _add(self, found: KeyObject, note: RejectionNote) -> None:
        now_us = self._context.clock.wall()
        instances = frozenset(note.instances)
        new = _Rejection(
            found.sop_uid, found.study_uid, note.reason, found.came_from, now_us, instances
        )
        await self._save(new)
        self._note(new, "received", ActingUser(new.sender))

    async def _apply(self, rejection: _Rejection) -> _Rejection:
        """Hide the instances to which a note applies, and store why it waits for the others."""
        if self._is_withdrawn(rejection):
            return rejection
        node = self._context.node
        study = rejection.study_uid
        executor = self._context.executor
        archive = self._context.archive
        parts, senders = await executor.read(
            lambda: (self._ownership.parts(study), archive.senders(study))
        )
        owned = {entry.sop_uid for entry in parts.get(node, ())} & rejection.instances
        due = owned & rejection.hidden
        if not rejection.dismissed:
            sent = {uid for uid, title in senders.items() if title and title == rejection.sender}
            trusted = rejection.accepted or self._may_reject(rejection.sender)
            due |= owned if trusted else owned & sent
        why = ""
        if due:
            try:
                rejection = await self._hide(rejection, due)
            except MeshError as fault:
                why = fault.what
        rest = rejection.instances - rejection.hidden
        others = [
            o for o, part in parts.items() if o != node and rest & {entry.sop_uid for entry in part}
        ]
        if why or not rest or rejection.dismissed:
            pass
        elif rest & owned:
            why = phrase(
                "Its sender did not send these instances, and may not reject those of others."
            )
        elif others:
            why = f"Only {', '.join(map(self._context.name_of, others))} can hide its instances."
        else:
            why = phrase("Its instances are not in this study here.")
        return await self._save(replace(rejection, why=why))

    async def _hide(self, rejection: _Rejection, instances: Collection[str]) -> _Rejection:
        signed = await self._erasures.erase(
            rejection.study_uid, rejection.reason, instances, rejected=True
        )
        hidden = rejection.hidden.union(instances)
        erasures = rejection.erasures | signed
        user = None if rejection.accepted else ActingUser(rejection.sender)
        self._note(rejection, f"hides {counted(len(instances), 'instance', 'instances')}", user)
        log.info("instances_rejected", study=rejection.study_uid, instances=len(instances))
        return await self._save(replace(rejection, hidden=hidden, erasures=erasures))

    def _is_withdrawn(self, rejection: _Rejection) -> bool:
        """Whether a note is withdrawn, including by `erase --stop` or before a restore."""
        stopped = rejection.erasures and not self._erasures.in_force(rejection.erasures)
        return rejection.withdrawn or bool(stopped)

    def _waits(self, rejection: _Rejection) -> bool:
        return self._view(rejection).state is RejectionState.WAITING

    async def _save(self, rejection: _Rejection) -> _Rejection:
        if self._known.get(rejection.note_uid) != rejection:
            known = self._known | {rejection.note_uid: rejection}
            document = _Document(tuple(known.values()))
            await trio.to_thread.run_sync(self._file.write, document)
            self._known = known
        return rejection

    async def adopt(self, file: Path) -> None:
        """Take over the notes in an old home's file, with the decisions about them."""
        old = await trio.to_thread.run_sync(JsonFile(file, _Document).read)
        async with self._deciding:
            known = {rejection.note_uid: rejection for rejection in old.rejections} | self._known
            if known != self._known:
                await trio.to_thread.run_sync(self._file.write, _Document(tuple(known.values())))
                self._known = known

    def _note(self, rejection: _Rejection, what: str, user: ActingUser | None = None) -> None:
        detail = f"rejection note {rejection.note_uid} ({rejection.reason}) {what}"
        self._audit.note(Event.CHANGED, rejection.study_uid, user=user, detail=detail)

    # ------------------------------------------------------------ commands

    def all(self) -> tuple[RejectionView, ...]:
        """All notes, the newest first."""
        return tuple(map(self._view, reversed(self._known.values())))

    def problems(self) -> tuple[Problem, ...]:
        """The problems for `meshpacs health`."""
        waiting = sum(
            1 for rejection in self._known.values() if rejection.why and self._waits(rejection)
        )
        if not waiting:
            return ()
        notes = counted(waiting, "rejection note waits", "rejection notes wait")
        what = "{notes} for a decision: rejected images may still be shown."
        return (
            Problem(Health.DEGRADED, what, "`meshpacs rejections` says why.").format(notes=notes),
        )

    async def accept(self, note_uid: str) -> RejectionView:
        """Apply a note regardless of its sender, even if it was dismissed or withdrawn.

        Raises:
            LocalFault: there is no such note.
        """
        async with self._deciding:
            found = self._find(note_uid)
            if self._is_withdrawn(found):
                found = replace(found, withdrawn=False, hidden=frozenset(), erasures=frozenset())
            found = await self._save(replace(found, accepted=True, dismissed=False))
            self._note(found, "accepted")
            return self._view(await self._apply(found))

    async def dismiss(self, note_uid: str) -> RejectionView:
        """Dismiss a waiting note, so that it hides no further instances.

        Raises:
            LocalFault: there is no such note, or it does not wait.
        """
        async with self._deciding:
            if not self._waits(found := self._find(note_uid)):
                raise LocalFault(
                    "The rejection note {note_uid} is not waiting for a decision.",
                    "--withdraw shows its images again.",
                ).format(note_uid=note_uid)
            found = await self._save(replace(found, dismissed=True, why=""))
            self._note(found, "dismissed")
            return self._view(found)

    async def withdraw(self, note_uid: str) -> RejectionView:
        """Show the instances of a note again at all clinics, unless they are deleted by now.

        Raises:
            LocalFault: there is no such note.
        """
        async with self._deciding:
            found = self._find(note_uid)
            await self._erasures.stop(found.erasures)
            found = await self._save(replace(found, withdrawn=True, why=""))
            self._note(found, "withdrawn")
            archive = self._context.archive
            back = await self._context.executor.read(
                lambda: archive.entries_of(found.study_uid, found.hidden)
            )
            return self._view(found, hidden=len(found.hidden) - len(back))

    def _find(self, note_uid: str) -> _Rejection:
        if note_uid not in self._known:
            raise LocalFault(
                "There is no rejection note {note_uid}.", "`meshpacs rejections` shows all."
            ).format(note_uid=note_uid)
        return self._known[note_uid]

    def _view(self, rejection: _Rejection, hidden: int = 0) -> RejectionView:
        state = RejectionState.WITHDRAWN
        if not self._is_withdrawn(rejection):
            hidden = len(rejection.hidden)
            state = RejectionState.WAITING
            if rejection.dismissed:
                state = RejectionState.DISMISSED
            elif rejection.hidden == rejection.instances and not rejection.why:
                state = RejectionState.APPLIED
        return RejectionView(
            note_uid=rejection.note_uid,
            study_uid=rejection.study_uid,
            reason=rejection.reason,
            sender=rejection.sender,
            at_us=rejection.at_us,
            instances=len(rejection.instances),
            hidden=hidden,
            state=state,
            why=rejection.why if state is RejectionState.WAITING else "",
        )
