"""`AbsentOwners`: says which clinics may have reports of a study that are out of reach.

Only a study's owners store its reports (`submissions.py`). An owner that has gone silent counts
even if its copies answer, since they may be older. One that has stopped cleanly does not, if the
holders that answer have confirmed all its studies.

A text that was signed while the owner was off waits at the signer's clinic. So a study's *authors*
count too: the clinics that have signed one of its reports, and those that this clinic has asked
about it. One whose absence is covered counts only if it has stated that some addendum waits there.
No other absent clinic counts.

If this clinic owns the study with the absent one, the warning is also in the practice software's
result.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from meshpacs.common.errors import MeshError
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    STUDY_INSTANCE_UID,
    Level,
    stripped_text,
)
from meshpacs.features.reports.archived import ArchivedReports
from meshpacs.features.reports.views import ReportSource, ReportView
from meshpacs.mesh.fetching.manifest_store import ManifestStore
from meshpacs.node.ownership.holder_manifests import ask_manifests
from meshpacs.node.ownership.ownership import Ownership
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.readers.patient_naming import without_names
from meshpacs.node.replication.statements import statement_of
from meshpacs.node.search.finder import Finder
from meshpacs.query.merge import Match, QueryResult
from meshpacs.query.query import Absence, MemberAnswer, Query, Status
from meshpacs.query.reported_images import NOT_READ

Absent = Mapping[NodeId, Absence | None]
"""The members that have not answered a query, with what that hides if it is known."""


def absent_among(members: Iterable[MemberAnswer]) -> Absent:
    answered = Status.ANSWERED, Status.TRUNCATED
    return {member.node: member.absence for member in members if member.status not in answered}


class AbsentOwners(Component):
    _finder: Finder
    _ownership: Ownership
    _manifests: ManifestStore
    _archived: ArchivedReports

    def __post_init__(self) -> None:
        self._context = self._finder.context
        self.asked: Callable[[str], Iterable[NodeId]] = lambda _: ()
        """The clinics that may read a study because this one has asked them about it."""

    async def in_result(
        self, study_uid: str, found: QueryResult, reports: Iterable[ReportView]
    ) -> tuple[str, ...]:
        """The names of the clinics that may have more reports than a query for a study has found.

        If no holder names the study's owners, any clinic with a gap may be one.
        """
        members = found.report.members if found.report else ()
        authors = self._authors(study_uid, reports) & {m.node for m in members if self._hides(m)}
        if not (gaps := _with_gap(absent_among(members))):
            return self._names(authors)
        context = self._context
        if not (owners := await context.executor.read(self._owners, study_uid)):
            holders = {node for match in found.matches for node in match.holders} - {context.node}
            await ask_manifests(context, self._manifests, study_uid, sorted(holders), own=False)
            owners = await context.executor.read(self._owners, study_uid)
        return self._names(authors | (gaps & owners if owners else gaps))

    async def ask(self, study_uid: str) -> tuple[str, ...]:
        """Like `in_result`, for a study that is here. One without `others` needs no query."""
        if not (others := await self.others(study_uid)):
            return ()
        query = Query(Level.STUDY, ((STUDY_INSTANCE_UID, (study_uid,)),))
        with suppress(MeshError), without_names():
            found = await self._finder.find_quickly(query)
            return await self.in_result(study_uid, found, await self._stored(study_uid))
        return others

    async def others(self, study_uid: str) -> tuple[str, ...]:
        """The names of a study's other owners and authors, as far as this archive knows them."""
        context = self._context
        owners = await context.executor.read(self._owners, study_uid)
        nodes = owners | self._authors(study_uid, await self._stored(study_uid))
        return self._names(nodes.intersection(context.roster.members()) - {context.node})

    async def in_list(self, matches: Collection[Match], absent: Absent) -> set[str]:
        """The UIDs of the studies in a sorted list whose owner may have reports out of reach.

        A list asks for no manifests. Without them, the Issuer of Patient ID suggests the owner.
        """
        if not (gaps := _with_gap(absent)):
            return set()
        issuers = self._context.issuers()

        def is_in_gap(match: Match) -> bool:
            issuer = stripped_text(match.record, ISSUER_OF_PATIENT_ID)
            issuing = {n for n in absent if n == match.origin or issuers.get(n) == issuer}
            owners = self._ownership.known_owners(study_uid_of(match)) or issuing or gaps
            return not gaps.isdisjoint(owners)

        unowned = [match for match in matches if not match.owners]
        return await self._context.executor.read(
            lambda: set(map(study_uid_of, filter(is_in_gap, unowned)))
        )

    async def _stored(self, study_uid: str) -> list[ReportView]:
        with suppress(MeshError):  # whoever shows the reports meets the fault, too
            return await self._archived.of_study(study_uid)
        return []

    def _authors(self, study_uid: str, reports: Iterable[ReportView]) -> set[NodeId]:
        """The other clinics at which a signed text about a study is likely to wait, if any does."""
        context = self._context
        names = {report.clinic for report in reports if report.source is ReportSource.SIGNED}
        signers = (node for node in context.roster.members() if context.name_of(node) in names)
        return {*signers, *self.asked(study_uid)} - {context.node}

    def _hides(self, member: MemberAnswer) -> bool:
        """Whether an addendum may wait at a member that does not answer."""
        stated = statement_of(self._context, member.node) if member.is_covered else None
        return member.is_missing or bool(stated and stated.addendum_waits)

    def _owners(self, study_uid: str) -> set[NodeId]:
        """A study's owners, without those that have only attached something. For worker threads."""
        owners = self._ownership.known_owners(study_uid)
        if len(owners) < 2:
            return owners
        parts = self._ownership.parts(study_uid)
        return {
            owner
            for owner, entries in parts.items()
            if any(entry.modality not in NOT_READ for entry in entries)
        } or owners

    def _names(self, nodes: Iterable[NodeId]) -> tuple[str, ...]:
        return tuple(sorted(map(self._context.name_of, nodes)))


def _with_gap(absent: Absent) -> set[NodeId]:
    """The absent members of whose own studies the copies may be missing, or older.

    A gap that only concerns the copies which a member keeps for others does not count.
    """
    return {
        node
        for node, absence in absent.items()
        if absence is None or absence.percent != 0 or absence.received_since_us
    }
