"""Decides a node's next step for erased and restricted studies (PROTOCOL 11.3, 11.6, 11.8).

Instances are first hidden, which can be undone, and deleted only after the week in which an erasure
can be stopped. Each step and receipt follows from the notes and the archive's content alone, so a
crash between two steps only delays them. The node and the simulator share this code.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import StrEnum
from itertools import chain

from meshpacs.common.ids import HOUR_S, SECOND, Digest, Micros, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.signed_notes import batches
from meshpacs.mesh.signed_notes.batches import KEY_BYTES
from meshpacs.mesh.signed_notes.note_table import NoteTable
from meshpacs.mesh.signed_notes.study_notes import (
    STOPPABLE_S,
    WITHDRAWALS,
    Act,
    ErasureState,
    SignedNote,
    StudyNotes,
)

NOTES_VALID_S = 2 * HOUR_S
"""Seconds after which a node may have missed an erasure. It compares notes every hour."""

ERASE_OFFSET_S = 300
"""Clock offset to the neighbours beyond which nothing can be erased, as in PROTOCOL 4.5. Instances
received after an erasure are recognized by their time: if the clock was ahead and is corrected, new
instances would count as erased."""

DELETE_OFFSET_S = 24 * 3600
"""Difference to the neighbours' clocks beyond which nothing is deleted: after a jump of this node's
clock, the week in which an erasure can be stopped may not be over."""

ADDITIONS = "additions"
"""The reason in the receipt for a copy with additions, which its owner may not know of."""

OWN_PART = "own-part"
"""The reason in the receipt of a node that still shows own instances of the study."""

UNCONFIRMED_HOURS = 40
"""Hours that a node must run before it deletes hidden instances by an unconfirmed clock.

That is a working week of a small clinic. A clock is confirmed if neighbours agree with it.
"""


def notes_needed_since(now_s: float, links_since_s: Iterable[float]) -> float:
    """The time since which a node must have compared notes before it answers others.

    `links_since_s`: when each present control link was established. Before the oldest one the node
    may have been partitioned from the mesh.
    """
    return max(min(links_since_s, default=-math.inf), now_s - NOTES_VALID_S)


def is_clock_right(offsets_us: Collection[Micros], within_s: int) -> bool:
    """Whether this node's clock agrees with those of at least half of its neighbours."""
    return 2 * sum(abs(offset_us) <= within_s * SECOND for offset_us in offsets_us) >= len(
        offsets_us
    )


class HiddenStep(StrEnum):
    """The next step for the hidden instances of a study."""

    KEEP = "keep"
    RESTORE = "restore"
    DELETE = "delete"


def hidden_step(table: NoteTable, study: Digest, now_s: int, *, is_current: bool) -> HiddenStep:
    """Decide whether to keep, restore or delete the hidden instances of a study.

    Deletion is final, so it needs all of: no erasure awaits a founder, no legal hold, `delete_s`
    has passed, and `is_current`: this node has recently synchronized all notes with another member.
    Otherwise an erasure may have been stopped or approved without its knowledge.
    """
    notes = table.notes
    erasures = notes.erasures(study)
    if erasures:
        waits = any(notes.state(erasure) is ErasureState.WAITING for erasure in erasures)
        due = is_current and now_s >= delete_s(table, erasures, now_s)
        waits = waits or bool(notes.holds(study))
        return HiddenStep.DELETE if due and not waits else HiddenStep.KEEP
    if not (is_current or notes.about(study, *WITHDRAWALS)):
        return HiddenStep.KEEP  # this node has lost notes; they will be synchronized again
    return HiddenStep.RESTORE


def delete_s(table: NoteTable, erasures: Collection[SignedNote], now_s: int) -> int:
    """When to delete hidden instances: a week after this node received the last required note.

    That note may be an approval or the end of a legal hold. If a retention period ends later, its
    end applies.
    """
    notes = table.notes
    needed = [
        *erasures,
        *(approval for erasure in erasures for approval in notes.approvals(erasure)),
    ]
    for erasure in filter(notes.hides, erasures):
        holds = notes.about(erasure.note.about, Act.HOLD)
        needed += [end for hold in holds for end in notes.ends(hold)]
    kept_s = (erasure.note.number for erasure in erasures if erasure.note.act == Act.WITHDRAW)
    # A note was not learnt before it was signed, whatever this node's clock said then.
    signed_s = (signed.note.at_s for signed in needed if signed.note.at_s <= now_s)
    return max((max(chain(map(table.learnt_s, needed), signed_s)) + STOPPABLE_S, *kept_s))


def is_final(table: NoteTable, erasure: SignedNote, heard_s: int) -> bool:
    """Whether an erasure removes the records beside the images, such as drafts and orders.

    A stop cannot bring these back, and a member's signature may be a thief's. So the erasure must
    have been ordered at this node, or confirmed by a founder, or have outlasted its week.
    `heard_s` is the time up to which this node has heard of all stops.
    """
    notes = table.notes
    return notes.state(erasure) is ErasureState.APPLIES and (
        table.is_ordered_here(erasure)
        or erasure.by_founder
        or bool(notes.approvals(erasure))
        or table.learnt_s(erasure) + STOPPABLE_S <= heard_s
    )


class DueReceipt(Frozen):
    """A receipt that a node has to sign."""

    erasure: SignedNote
    act: Act
    number: int
    reason: str = ""


def due_receipts(
    notes: StudyNotes,
    node: NodeId,
    postponed: Collection[Digest],
    hidden: Mapping[Digest, int],
    with_additions: Collection[Digest] = (),
    with_own_part: Collection[Digest] = (),
) -> list[DueReceipt]:
    """The receipts that a node has yet to sign for its copies of erased studies.

    `postponed` are the studies that could not be hidden yet. `hidden` has the hidden studies, each
    with its number of instances. A node that never had a copy signs nothing. For the studies
    `with_additions`, each new number is signed, so that an owner that restricts them fetches these.
    `with_own_part` are the erasures despite which the node shows own instances of their studies.
    It says so even if it never had a copy.
    """
    due = []
    for erasure in chain.from_iterable(map(notes.all, WITHDRAWALS)):
        last = notes.receipt(erasure, node)
        number = 0 if last is None else last.note.number
        study = erasure.note.about
        if study in postponed:
            act = Act.POSTPONED
        elif study in hidden:
            act = Act.HIDDEN
            number = hidden[study]
        elif last is not None or erasure.digest in with_own_part:
            act = Act.DELETED
        else:
            continue
        reason = ADDITIONS if act is Act.HIDDEN and study in with_additions else ""
        if act is Act.DELETED and last is not None and last.note.reason == ADDITIONS:
            reason = ADDITIONS  # for holders that have missed the last receipt
        if erasure.digest in with_own_part:
            reason = OWN_PART
        signed = last is not None and (last.note.act, last.note.reason) == (act, reason)
        if last is not None and reason:
            signed = signed and last.note.number == number
        if not signed and notes.hides(erasure):
            due.append(DueReceipt(erasure, act, number, reason))
    return due


def due_batch_receipts(
    table: NoteTable, node: NodeId, postponed: Collection[Digest], hidden: Mapping[Digest, int]
) -> list[tuple[SignedNote, batches.Progress]]:
    """The batches for which a node must sign a new receipt, each with its whole progress.

    The arguments are as in `due_receipts`.
    """
    if not table.disk.has_batches:
        return []
    here = {study[:KEY_BYTES]: (Act.HIDDEN, count) for study, count in hidden.items()}
    here |= {study[:KEY_BYTES]: (Act.POSTPONED, hidden.get(study, 0)) for study in postponed}
    due: list[tuple[SignedNote, batches.Progress]] = []
    for batch in dict.fromkeys((*table.disk.unfinished(), *table.disk.batches_of(here))):
        last = table.disk.batch_receipt(batch.digest, node)
        former = {} if last is None else batches.progress_of(last.note)
        # If its erasure was stopped, a study is not hidden because it was restored.
        progress = {at: entry for at, entry in former.items() if entry[0] == Act.DELETED}
        for at, key in _applying(table.notes, batch):
            if key in here or at in former:
                progress[at] = here.get(key) or (Act.DELETED, former[at][1])
        if batches.pack_progress(progress) != batches.pack_progress(former):
            due.append((batch, progress))
    return due


def _applying(notes: StudyNotes, batch: SignedNote) -> Iterator[tuple[int, bytes]]:
    """Yield the position and key of each study in a batch whose erasure applies."""
    applies = notes.hides(batch)  # read from the disk once for all
    for at, erasure in enumerate(batches.erasures_in(batch)):
        if not notes.ends(erasure) if applies else notes.hides(erasure):
            yield at, erasure.note.about


def not_due_yet(table: NoteTable, studies: Iterable[Digest], now_s: int) -> list[Digest]:
    """Those of the studies that are not due for deletion: of a batch, or awaiting a founder."""
    notes = table.notes

    def waits(erasure: SignedNote) -> bool:
        return notes.state(erasure) is ErasureState.WAITING

    keys = {
        key
        for batch in table.disk.unfinished()
        if waits(batch) or now_s < delete_s(table, [batch], now_s)
        for _, key in _applying(notes, batch)
    }
    keys |= {erasure.note.about[:KEY_BYTES] for erasure in filter(waits, notes.all(Act.ERASE))}
    return [study for study in studies if study[:KEY_BYTES] in keys]
