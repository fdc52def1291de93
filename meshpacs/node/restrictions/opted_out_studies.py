"""`OptedOutStudies`: the studies whose patients object to research. `opt_outs.py` changes that."""

from collections.abc import Collection

from meshpacs.common.any_of import AnyOf
from meshpacs.common.errors import Damaged
from meshpacs.common.structs import Component
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.core.context import NodeContext
from meshpacs.node.restrictions.covered_studies import CoveredStudies
from meshpacs.node.restrictions.patient_studies import Coverage, StudiesWhere
from meshpacs.node.signed_notes.store import NoteStore


class OptedOutStudies(Component):
    _context: NodeContext
    _store: NoteStore
    _studies: CoveredStudies

    def read(self) -> Coverage:
        """Raises `Damaged` while the home has opt-outs that its upgrade could not read."""
        if (path := self._context.home.opt_outs_file).exists():
            raise Damaged(
                "{file} cannot be read.",
                "Restore it from a backup and restart the node, or delete it and enter its "
                "patients again.",
            ).format(file=path)
        return self._studies.read()

    def of_any_owner(self) -> Collection[str]:
        """The studies whose patients have opted out, here or at an owner. For worker threads."""
        found = self.read()
        store = self._store

        def is_noted(study_uid: str) -> bool:
            notes = store.table.notes.about(store.digest(study_uid), Act.OPT_OUT)
            return any(map(self._studies.is_open, notes))

        has_notes = store.table.notes.all(Act.OPT_OUT)
        noted = StudiesWhere(self._context.archive, is_noted) if has_notes else ()
        return AnyOf(found.studies, found.unclaimed, found.foreign, noted)
