"""`InstanceErasures`: erases instances for features that must be able to undo the erasure."""

from collections.abc import Collection

from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.signed_notes.study_notes import (
    ERASURES,
    Act,
    SignedNote,
    origin_of,
    part_name,
    parts_of,
)
from meshpacs.node.erasure.erasure_list import ID_CHARACTERS
from meshpacs.node.erasure.erasures import Erasures
from meshpacs.node.erasure.views import EraseView
from meshpacs.node.signed_notes.store import NoteStore


class InstanceErasures:
    """Identifies each erasure by the digests of its notes, which the caller stores."""

    def __init__(self, erasures: Erasures, store: NoteStore) -> None:
        self._erasures = erasures
        self._store = store

    async def preview(self, study_uid: str, reason: str, instances: Collection[str]) -> EraseView:
        """A dry run of `erase`, which raises the same errors."""
        return await self._erasures.erase(study_uid, reason, instances=instances, confirmed=False)

    async def erase(
        self,
        study_uid: str,
        reason: str,
        instances: Collection[str],
        *,
        rejected: bool = False,
    ) -> frozenset[bytes]:
        """Erase instances at all clinics; returns the new notes. See `Erasures.erase`."""
        view = await self._erasures.erase(
            study_uid, reason, instances=instances, rejected=rejected, confirmed=True
        )
        found = self._store.table.notes.about(self._store.digest(study_uid), *ERASURES)
        return frozenset(
            erasure.digest for erasure in found if erasure.digest.hex()[:ID_CHARACTERS] in view.ids
        )

    def inherited(self, study_uid: str, node: NodeId) -> list[SignedNote]:
        """The notes in force by which a node's predecessors have erased instances of a study."""
        notes = self._store.table.notes
        return [
            erasure
            for erasure in notes.about(self._store.digest(study_uid), Act.WITHDRAW)
            if node in notes.line_of(origin_of(erasure.note))[1:] and notes.hides(erasure)
        ]

    async def repeat_rejections(
        self, study_uid: str, node: NodeId, received: Collection[str]
    ) -> None:
        """Erase those of a node's `received` instances that a predecessor has rejected.

        A note covers only what its origin has received. An instance that a note of this node names
        is left alone, even if that note was stopped.
        """
        for erasure in self.inherited(study_uid, node):
            signed = self._store.table.notes.about(erasure.note.about, Act.WITHDRAW)
            names = set(parts_of(erasure.note)).difference(
                *(parts_of(own.note) for own in signed if origin_of(own.note) == node)
            )
            if due := [sop_uid for sop_uid in received if part_name(sop_uid) in names]:
                await self.erase(study_uid, erasure.note.reason, due, rejected=True)

    def in_force(self, digests: Collection[bytes]) -> list[bytes]:
        """The given notes that nobody has stopped."""
        notes = self._store.table.notes
        found = ((digest, notes.get(Digest(digest))) for digest in sorted(digests))
        return [digest for digest, note in found if note is None or notes.ended_s(note) is None]

    async def stop(self, digests: Collection[bytes]) -> None:
        """Show the instances of these notes again, unless they are deleted by now."""
        for digest in sorted(digests):
            if self.in_force([digest]):  # one id stops all notes of its erasure
                await self._erasures.take_back(digest.hex()[:ID_CHARACTERS])
