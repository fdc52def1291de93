"""`AbsentStudies`: finds this clinic's own studies of which nothing is in its archive.

A study that was deleted here remains this clinic's, but only its manifest stays, and a record of
its patient (`corrections/absent_patients.py`). Whatever needs more must ask the holders.
"""

from collections.abc import AsyncGenerator, Collection, Sequence

from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component, Frozen
from meshpacs.dataset.attributes import PATIENT_ID, STUDY_INSTANCE_UID, Level, stripped_text
from meshpacs.node.core.context import NodeContext
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.search.finder import ask_everyone
from meshpacs.query.query import CompletenessReport, Query, Row, Status


class AbsentStudy(Frozen):
    study_uid: str
    rows: Sequence[Row]
    """A row for each holder and patient; none if no member that has answered shows the study."""
    unheard: tuple[str, ...]
    """The names of the members that have not answered."""


class AbsentStudies(Component):
    _context: NodeContext
    _ownership: Ownership

    async def uids(self, among: Collection[str] | None = None) -> list[str]:
        """The absent studies that this clinic owns: all, or those `among` these."""

        def read() -> list[str]:
            archive = self._context.archive
            absent = self._signed() if among is None else archive.absent_studies(set(among))
            return sorted(filter(self._ownership.owns, absent))

        return await self._context.executor.read(read)

    async def at_holders(
        self, study_uids: Sequence[str], returns: tuple[int, ...]
    ) -> AsyncGenerator[AbsentStudy, None]:
        """Ask the members for attributes of these studies, many in each query.

        A query has only UIDs, and never that of a restricted study.

        Raises:
            Unavailable: the mesh could not be asked.
        """
        for at in range(0, len(study_uids), MAX_VALUES_PER_KEY):
            found: dict[str, list[Row]] = {
                uid: [] for uid in study_uids[at : at + MAX_VALUES_PER_KEY]
            }
            unheard: tuple[str, ...] = ()
            if named := tuple(uid for uid in found if not self._ownership.has_restricted(uid)):
                query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, named),), returns=returns)
                answers, report = await ask_everyone(self._context, query)
                unheard = self._unheard(report)
                for row in (row for rows in answers.values() for row in rows):
                    found.get(stripped_text(row.record, STUDY_INSTANCE_UID), []).append(row)
            for uid, rows in found.items():
                yield AbsentStudy(uid, rows, unheard)

    async def unrecorded(self) -> list[str]:
        """The absent studies that this clinic owns, and of which the index has no record."""
        recorded = self._context.archive.absent.study_uids
        uids = await self._context.executor.read(lambda: self._signed().difference(recorded()))
        return await self.uids(uids) if uids else []

    async def may_have_id(self, numbers: tuple[str, ...]) -> bool:
        """Whether an absent study has one of these Patient IDs, or the records cannot tell yet."""
        archive = self._context.archive
        query = Query(Level.STUDY, ((PATIENT_ID, numbers),))

        def read() -> bool:
            return bool(archive.absent.matching(query)) or archive.manifests.may_be_lost()

        return await self._context.executor.read(read) or bool(await self.unrecorded())

    def _signed(self) -> set[str]:
        """The absent studies with a manifest of this clinic, even erased ones."""
        archive = self._context.archive
        return archive.absent_studies_from((self._context.node, *archive.visibility.predecessors()))

    def _unheard(self, report: CompletenessReport) -> tuple[str, ...]:
        silent = {member.node for member in report.asked if member.status is not Status.ANSWERED}
        return tuple(sorted(map(self._context.name_of, silent - {self._context.node})))
