"""`InstanceErasures`: erases instances for features that must be able to undo the erasure."""

from collections.abc import Collection

from meshpacs.common.ids import Digest
from meshpacs.mesh.signed_notes.study_notes import ERASURES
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
