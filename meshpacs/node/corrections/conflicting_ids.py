"""`ConflictingIds`: settles a study that is here under two clinics' Patient IDs of one person.

*Use the first* links nothing: this clinic's version then outlasts the other owner's erasure, and
that owner is told so.
"""

from meshpacs.archive.versions.two_ids import TwoIds
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Component, Frozen
from meshpacs.node.core.context import NodeContext
from meshpacs.node.corrections.corrections import Corrections
from meshpacs.node.patients.match_decisions import MatchDecisions
from meshpacs.node.patients.person import comparison_of, patient_in
from meshpacs.node.patients.views import Comparison, StudyPatient


class ConflictingPatients(Frozen):
    """The patients of a study's two versions."""

    active: StudyPatient
    inactive: StudyPatient
    comparison: Comparison


class ConflictingIds(Component):
    _context: NodeContext
    _corrections: Corrections
    _matches: MatchDecisions

    async def patients(self, study_uid: str) -> ConflictingPatients | None:
        """The patients whom `confirm` would link; None for another kind of conflict."""
        if (found := await self._find(study_uid)) is None:
            return None
        return ConflictingPatients(
            active=patient_in(found.active),
            inactive=patient_in(found.inactive),
            comparison=comparison_of(found.active, found.inactive),
        )

    async def confirm(self, study_uid: str, by: str) -> None:
        """Link both Patient IDs, and keep the active version.

        The link comes first, so that a failure leaves the study waiting for a decision.

        Raises:
            LocalFault: the study has no such conflict.
        """
        found = await self._find(study_uid)
        if found is None or study_uid not in await self._corrections.undecided():
            raise LocalFault(
                "This study is not waiting for a decision about two Patient IDs.",
                "Somebody else may have decided already. Reload the page.",
            )
        await self._matches.keep_decision(
            patient_in(found.inactive),
            patient_in(found.active),
            by,
            same=True,
            study_uids=(study_uid,),
        )
        await self._context.executor.write(
            self._context.archive.versions.settle_two_ids, study_uid, found
        )

    async def _find(self, study_uid: str) -> TwoIds | None:
        return await self._context.executor.read(
            self._context.archive.versions.two_ids_in, study_uid
        )
