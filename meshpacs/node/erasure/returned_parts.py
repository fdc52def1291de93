"""`ReturnedParts`: erases the erased part of a study again when it comes back in another encoding.

The study is withheld until then, and stays so if the erasure is refused; see `returned_studies.py`.
The new erasure names contents and not UIDs, so a corrected image can still come under its UID.

The repair of a faulty image looks like such a return if it has another transfer syntax. Its erasure
therefore has a reason of its own, and *To do* offers to stop it while the images are only hidden.
"""

from math import inf

import trio

from meshpacs.common.structs import Component
from meshpacs.common.workers import Worker, logged
from meshpacs.mesh.signed_notes.study_notes import Act, SignedNote
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.study_changes import POLL_S, Changed, StudyChanges
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.reasons import FAULTY_AGAIN, EraseReason
from meshpacs.node.erasure.returned_studies import ReturnedStudies
from meshpacs.node.erasure.views import ErasureView
from meshpacs.node.signed_notes.store import NoteStore

RETRY_S = 600.0
"""Seconds until a refused erasure is tried again although its study has not changed."""


class ReturnedParts(Component):
    _context: NodeContext
    _store: NoteStore
    _returned: ReturnedStudies
    _erasures: Erasures

    def __post_init__(self) -> None:
        self._retry_s = -inf
        self._changes = StudyChanges(self._context.executor, self._erase_due)
        self.worker = Worker("returned_parts", self._changes.poll, POLL_S)

    def _notes(self, study_uid: str) -> list[SignedNote]:
        """This node's erasures of parts of a study that are in force."""
        notes = self._store.table.notes
        found = notes.about(self._store.digest(study_uid), Act.WITHDRAW)
        return [part for part in found if part.note.by == self._context.node and notes.hides(part)]

    async def wait_erased(self, study_uid: str) -> None:
        """Wait until the erased instances that have come back are erased again."""
        if self._changes.are_pending and self._notes(study_uid):
            await self.worker.catch_up()

    async def _erase_due(self, changed: Changed) -> None:
        due = set(changed)
        if trio.current_time() >= self._retry_s:
            self._retry_s = trio.current_time() + RETRY_S
            due |= await self._context.executor.read(self._returned.withheld)
        for study_uid in filter(self._notes, due):
            await self._erasures.erased_copies.wait_hidden(study_uid)  # a rejection covers them
            reason, back = await self._context.executor.read(self._returned.part, study_uid)
            if any(part.note.reason == EraseReason.FAULTY for part in self._notes(study_uid)):
                reason = FAULTY_AGAIN
            if back:
                with logged("returned_part_not_erased", study=study_uid):
                    await self._erasures.erase(study_uid, reason, instances=back, confirmed=True)

    async def possible_repairs(self) -> list[ErasureView]:
        """The erasures of returned faulty images that can still be stopped."""
        notes = self._store.table.notes
        found = [
            part
            for part in notes.all(Act.WITHDRAW)
            if part.note.reason == FAULTY_AGAIN and part.note.by == self._context.node
            if notes.hides(part)
        ]
        views = await self._erasures.listing.views(found) if found else ()
        return [view for view in views if self._context.clock.wall() < view.delete_us]
