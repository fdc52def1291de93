"""Simulated nodes whose users also erase studies and put them on legal hold.

They make their decisions with the code of real nodes. As in `copy_hosts.py`, the version of a study
is its number of instances. An erasure withdraws all versions up to a given one, and the next
instance that is received creates a higher version.
"""

import math
from collections.abc import Iterable
from typing import Protocol

from meshpacs.common.ids import SECOND, Digest, MeshId
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import CompareNotes, ExchangeNotes, Message, NoteNames
from meshpacs.mesh.signed_notes.erasure_steps import (
    DELETE_OFFSET_S,
    ERASE_OFFSET_S,
    HiddenStep,
    due_receipts,
    hidden_step,
    is_clock_right,
    notes_needed_since,
)
from meshpacs.mesh.signed_notes.note_sync import answer, compare_notes
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import (
    RECEIPTS,
    Act,
    SignedNote,
    StudyNote,
    notes_key,
    stored_note,
    study_digest,
    write_note,
)
from meshpacs_sim.replication.copy_hosts import (
    CopyChecks,
    CopyHost,
    CopyMesh,
    Task,
    Unreached,
    database,
    leased_study,
)

KEY = notes_key(b"", MeshId(bytes(32)))

FOUNDER = b"F" * 32
"""The founder's key. Every simulated node has it."""


def read(packed: bytes) -> SignedNote:
    """Read a note. Its signature is not simulated."""
    signed = stored_note(packed, by_founder=False)
    return replace(signed, by_founder=signed.note.by == FOUNDER)


class ErasureChecks(Protocol):
    """The events that a node reports to `ErasureRules`."""

    def hears(self, host: "ErasingHost") -> None: ...
    def serves(self, host: "ErasingHost", uid: str, version: int) -> None: ...
    def deletes(self, host: "ErasingHost", uid: str, erasures: Iterable[SignedNote]) -> None: ...


class ErasingHost(CopyHost):
    """A simulated node that keeps erasure notes about studies as well as copies."""

    notes: NoteTable
    _caught_up_s: float

    def __init__(
        self, world: CopyMesh, index: int, rules: CopyChecks, erasure_rules: ErasureChecks
    ) -> None:
        super().__init__(world, index, rules)
        self._erasure_rules = erasure_rules

    def start(self) -> None:
        """Start the node's process, and apply the notes on its disk."""
        self.disk.notes = self.disk.notes or database()
        self.notes = NoteTable(self.disk.notes)
        self._caught_up_s = -math.inf
        super().start()
        self._apply_now()
        self.world.spawn(self, self.answer_query())

    # ------------------------------------------------------------ notes

    def erasures(self, uid: str) -> tuple[SignedNote, ...]:
        """The erasures of a study that are in force, as far as this node knows."""
        return self.notes.notes.erasures(study_digest(KEY, uid))

    def withdrawing(self, uid: str, version: int) -> list[SignedNote]:
        """The erasures that cover this version of a study, as far as this node knows."""
        return [erasure for erasure in self.erasures(uid) if version <= erasure.note.number]

    def stopped(self, uid: str) -> bool:
        """Whether every erasure of a study that this node knows of has been stopped."""
        notes = self.notes.notes
        erasures = notes.about(study_digest(KEY, uid), Act.ERASE)
        return all(notes.about(erasure.digest, Act.END) for erasure in erasures)

    def is_erased(self, uid: str, instances: int) -> bool:
        """Whether this version of a study is erased, as far as this node knows."""
        erased = self.notes.notes.erased(study_digest(KEY, uid), self.world.origins[uid])
        return erased is not None and instances <= erased.version

    def _sign(self, act: Act, about: Digest, number: int = 0, *, after_s: int = 0) -> SignedNote:
        """Sign a note and store it. An END note is signed as the founder."""
        by = FOUNDER if act is Act.END else self.node
        at_s = max(self.now_s, after_s + 1)
        while True:
            note = StudyNote(by, act, about, at_s, number)
            signed = write_note(note, lambda *_: b"", by_founder=by == FOUNDER)
            if self.notes.add([signed], self.now_s):
                self._erasure_rules.hears(self)
                return signed
            at_s += 1  # such as a hold that was ended in this second

    # ------------------------------------------------------------ users

    def change_erasures(self, uid: str) -> bool:
        """Carry out a random action of a user on a study.

        The user erases the study or puts it on legal hold, ends an erasure or a hold, or stores the
        corrected study. Returns False if the action is refused.
        """
        study = study_digest(KEY, uid)
        notes = self.notes.notes
        wish = self.world.draws.below("wish", 8)
        begun = [erasure for erasure in notes.about(study, Act.ERASE) if not notes.ended_s(erasure)]
        version = self.disk.archive.get(uid, 0)
        if holds := notes.holds(study):
            if wish < 4:
                return False
            for hold in holds:
                self._sign(Act.END, hold.digest)
        elif wish == 0:
            self._sign(Act.HOLD, study)
        elif begun and wish < 4:
            for erasure in begun:
                self._sign(Act.END, erasure.digest)
        elif uid not in self.disk.owned:
            return False
        elif version:
            if not is_clock_right(self._offsets_us(), ERASE_OFFSET_S):
                return False
            self._sign(Act.ERASE, study, version)
        elif erasures := self.erasures(uid):
            self.disk.archive[uid] = 1 + max(erasure.note.number for erasure in erasures)
        self._apply_now()
        for peer in self.world.others(self):
            self.world.spawn(self, self._compare(peer))
        return True

    # ------------------------------------------------------------ the archive

    def _apply(self) -> Task:
        """Apply the notes to the archive: hide, restore or delete studies, and sign receipts.

        Between two steps the node can crash, or another task can apply the notes too.
        """
        disk = self.disk
        hidden = self.disk.hidden
        notes = self.notes.notes
        if not len(notes):
            return
        for uid in sorted(disk.archive):
            if uid in disk.archive and self.is_erased(uid, disk.archive[uid]):
                self.rules.lost(self)
                hidden[uid] = max(hidden.get(uid, 0), disk.archive.pop(uid))
                yield
                self.table.forget_study(uid)
                self.accepted.drop_accepted(uid)
        for uid in sorted(hidden):
            study = study_digest(KEY, uid)
            is_current = self._is_current
            step = hidden_step(self.notes, study, self.now_s, is_current=is_current)
            if uid not in hidden:
                continue
            if step is HiddenStep.RESTORE:
                version = disk.archive[uid] = max(disk.archive.get(uid, 0), hidden.pop(uid))
                if uid not in disk.owned:
                    copy = leased_study(uid, self.world.origins[uid], version)
                    self.table.hold_copy(copy, (), self.now_s)
            elif step is HiddenStep.DELETE and is_clock_right(self._offsets_us(), DELETE_OFFSET_S):
                self._erasure_rules.deletes(self, uid, self.erasures(uid))
                del hidden[uid]
                yield
        counts = {study_digest(KEY, uid): version for uid, version in hidden.items()}
        for due in due_receipts(notes, self.node, (), counts):
            last = notes.receipt(due.erasure, self.node)
            after_s = 0 if last is None else last.note.at_s
            self._sign(due.act, due.erasure.digest, due.number, after_s=after_s)
        self._erasure_rules.hears(self)

    def _apply_now(self) -> None:
        for _ in self._apply():
            pass

    def _offsets_us(self) -> list[int]:
        return [SECOND * (peer.clock_error_s - self.clock_error_s) for peer in self.linked()]

    # ------------------------------------------------------------ other members

    def linked(self) -> "list[ErasingHost]":
        """The other members that this node can reach."""
        return [
            peer
            for peer in self.world.others(self)
            if isinstance(peer, ErasingHost) and self.world.linked(self, peer)
        ]

    @property
    def _is_current(self) -> bool:
        return self._caught_up_s >= notes_needed_since(self.world.now_s, ())

    def answer(self, asker: CopyHost, request: Message) -> Message:
        """Answer another member."""
        if not isinstance(request, CompareNotes | ExchangeNotes):
            return super().answer(asker, request)
        reply, added = answer(self.notes, read, request, self.now_s)
        if any(signed.note.act not in RECEIPTS for signed in added):
            self._apply_now()
        if isinstance(reply, NoteNames) and not reply.groups:
            self._caught_up_s = self.world.now_s
        return reply

    def _compare(self, peer: CopyHost) -> Task:
        """Synchronise the notes with a member, and apply the new ones."""
        began_s = self.world.now_s
        steps = compare_notes(self.notes, read, self.now_s)
        request = next(steps)
        try:
            while True:
                request = steps.send((yield from self.ask(peer, request)))
        except Unreached:
            return
        except StopIteration:
            pass
        self.notes.set_compared(peer.node, self.now_s)
        yield from self._apply()
        self._caught_up_s = max(self._caught_up_s, began_s)

    def pass_hour(self) -> None:
        """Compare notes with the reachable members, and apply them.

        In each pair of members, the one with the lower index starts the comparison.
        """
        for peer in self.linked():
            for _ in self._compare(peer) if peer.index > self.index else ():
                pass
        self._apply_now()

    def answer_query(self) -> Task:
        """Tell another member which studies this node has."""
        yield
        for uid in sorted(self.disk.archive):
            self.serve(uid)

    def serve(self, uid: str) -> int:
        """Serve a study to another member.

        If this node may have missed notes, it first gets those of a neighbour.
        """
        linked = self.linked()
        since_s = (self.world.linked_since_s(self, peer) for peer in linked)
        if linked and self._caught_up_s < notes_needed_since(self.world.now_s, since_s):
            for peer in linked[1:]:
                self.world.spawn(self, self._compare(peer))
            for _ in self._compare(linked[0]):
                pass
        version = super().serve(uid)
        if not version or self.is_erased(uid, version):  # its manifest is withdrawn at once
            return 0
        self._erasure_rules.serves(self, uid, version)
        return version
