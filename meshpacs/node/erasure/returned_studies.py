"""`ReturnedStudies`: the erased studies that were received again, and which of them are withheld.

A workstation or router may just have sent the old images back. Such a study is stored, but nobody
gets it until an administrator accepts it. A corrected one shows, unless its patient had asked for
the erasure. Images count as corrected if their UID or their patient is new. If only a part was
erased, `returned_parts.py` erases it again, so that the other images show.

After `faulty`, other content in the same transfer syntax counts as corrected. One unchanged image
withholds a corrected study. For an erasure before 0.10.0, or after a rebuild of the index, only the
same bytes are recognised. Without the index and `owners.sqlite`, only this clinic's erasures count,
and the sender is taken from the files. A restore onto a new archive disk forgets the acceptance.
"""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from meshpacs.archive.index.returned_instances import Likeness, Returned
from meshpacs.common.ids import SECOND
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Component
from meshpacs.mesh.signed_notes.study_notes import ERASURES, Act, SignedNote, parts_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.erasure.reasons import FAULTY_AGAIN, EraseReason
from meshpacs.node.erasure.views import ReturnedView
from meshpacs.node.signed_notes.store import NoteStore


class ReturnedStudy(NamedTuple):
    study_uid: str
    erasure: SignedNote
    """The study's latest erasure."""
    view: ReturnedView
    unchanged: set[Likeness]
    """The likenesses of the instances that count as erased ones."""


class ReturnedStudies(Component):
    """Any thread may call the methods."""

    _context: NodeContext
    _store: NoteStore

    def __post_init__(self) -> None:
        self._last: tuple[object, frozenset[str]] = None, frozenset()
        """The last result of `withheld`, after the values that it was derived from."""
        self._ever_withheld: set[str] = set()

    @property
    def may_withhold(self) -> bool:
        """Whether a study was withheld when that was last asked. It reads nothing."""
        return bool(self._last[1])

    def all(self) -> Iterator[ReturnedStudy]:
        for uid, groups in self._context.archive.hidden.returned().items():
            notes = self._store.table.notes.erasures(self._store.digest(uid))
            erasures = [signed for signed in notes if signed.note.act in ERASURES]
            whole = [signed for signed in erasures if not parts_of(signed.note)]
            if not erasures:
                continue
            decided = [signed for signed in erasures if signed.note.reason != FAULTY_AGAIN]
            last = max(whole or decided or erasures, key=lambda signed: signed.note.at_s)
            unchanged = {Likeness.IDENTICAL, Likeness.TRANSCODED}
            if last.note.reason not in (EraseReason.FAULTY, FAULTY_AGAIN):  # else it is the repair
                unchanged.add(Likeness.ALTERED)
            if whole:
                # This node's own erasure has removed all earlier records, whatever the clock says.
                is_own = last.note.act == Act.ERASE and last.note.by == self._context.node
                since_us = 0 if is_own else last.note.at_s * SECOND
                counted = [group for group in groups if group.last_us >= since_us]
            else:  # the note itself hides an identical instance again
                likenesses = unchanged - {Likeness.IDENTICAL}
                counted = [group for group in groups if group.likeness in likenesses]
            if counted:
                is_requested = last.note.reason == EraseReason.REQUESTED
                view = _view(counted, unchanged, is_requested=is_requested)
                yield ReturnedStudy(uid, last, view, unchanged)

    def part(self, study_uid: str) -> tuple[str, list[str]]:
        """The reason for which a part of a study was erased, and its instances that are back."""
        for study in self.all():
            if study.study_uid == study_uid and parts_of(study.erasure.note):
                likenesses = study.unchanged - {Likeness.IDENTICAL}
                back = self._context.archive.hidden.returned_uids(study_uid, likenesses)
                return study.erasure.note.reason, back
        return "", []

    def withheld(self) -> frozenset[str]:
        """The studies that nobody gets. It is never out of date, so no image shows for a moment."""
        table = self._store.table
        if not table.count((*ERASURES, Act.BATCH)):
            return frozenset()
        sources = table.revision, self._context.archive.hidden.returned()
        known, found = self._last
        if sources != known:
            found = frozenset(study.study_uid for study in self.all() if study.view.withheld)
            self._last = sources, found
            self._ever_withheld.update(found)
        return found

    def announce_released(self) -> None:
        """Have the studies that are no longer withheld copied and forwarded. For worker threads."""
        if released := self._ever_withheld - self.withheld():
            self._context.archive.note_changed(released)
            self._ever_withheld -= released


def _view(
    groups: Collection[Returned], unchanged: set[Likeness], *, is_requested: bool
) -> ReturnedView:
    """Once a study is kept, new series may join it. Only an erased instance is withheld again."""
    undecided = [group for group in groups if not group.is_kept]
    has_erased = any(group.likeness in {*unchanged, Likeness.UNKNOWN} for group in undecided)
    is_kept = len(undecided) < len(groups) and not has_erased
    return ReturnedView(
        instances=sum(group.instances for group in groups),
        unchanged=sum(group.instances for group in groups if group.likeness in unchanged),
        senders=tuple(sorted({group.sender or phrase("an unknown sender") for group in groups})),
        at_us=max(group.last_us for group in groups),
        kept=is_kept,
        uncompared=sum(group.instances for group in groups if group.likeness is Likeness.UNKNOWN),
        withheld=has_erased or (is_requested and not is_kept),
    )
