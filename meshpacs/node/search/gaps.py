"""`Gaps`: names the absent clinics because of which a search for a patient is no success.

DIMSE has no warning for a C-FIND, and few workstations show the comment of a success. So "nothing
found" must fail while the patient's priors may be out of reach. If a clinic stays away, an
administrator acknowledges its gap, until that clinic answers again.

Some workstations show each failure as a modal alert, so a request fails only where the absent
clinic is likely to add to it. One that is `only_late` is most likely closed for a holiday. It may
also be running and cut off, so its search is still not `covered`, and keeps its comment. For a
request by this clinic's own Patient ID, see `local_ids/local_histories.py`.

That needs an ID without a link, `priors.matching` off, and all of the patient's studies in this
archive. A query also succeeds if a clinic only answers late, or is a separate practice that would
not have answered, as no patient is named. One with matches does because some viewers drop them
after a failure, and one by UID or accession number because routers repeat it.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence

import trio

from meshpacs.common.ids import SECOND, NodeId
from meshpacs.common.json_file import JsonFile
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Component
from meshpacs.common.workers import logged
from meshpacs.dataset.attributes import Level
from meshpacs.node.core.context import NodeContext
from meshpacs.node.search.finder import Finder
from meshpacs.query.query import NO_STUDY, CompletenessReport, MemberAnswer, Query, Status

ROLL_CALL = Query(Level.STUDY, (NO_STUDY,))
"""A query that every member answers at once."""

ROLL_CALL_US = 10 * SECOND


class Gaps(Component):
    _context: NodeContext
    _finder: Finder
    _is_likely_closed: Callable[[NodeId], bool]
    _may_add: Callable[[Query, Sequence[NodeId]], Awaitable[list[NodeId]]]
    """`LocalHistories.may_add`."""

    def __post_init__(self) -> None:
        self._acknowledged = JsonFile(self._context.home.acknowledged_gaps, dict[str, int])
        """The number of each absent member's record when its gap was acknowledged."""
        self._writing = trio.Lock()
        self._last: list[NodeId] = []

    async def absent(self, report: CompletenessReport | None, asked: Query) -> list[NodeId]:
        """The members that may have further matches, and whose gap nobody has acknowledged.

        A separate practice does not count if it would have withheld its matches anyway.
        """
        if report is None:
            return []
        acknowledged = self._acknowledged.now
        returned = {member.node.hex() for member in report.members if self._has_returned(member)}
        if returned:
            acknowledged = {node: acknowledged[node] for node in acknowledged.keys() - returned}
            with logged("acknowledged_gaps_not_written"):
                await self._write(acknowledged)
        self._last = [
            node
            for node in self._missing(report)
            if node.hex() not in acknowledged and node not in report.withholding
        ]
        if not self._last or any(member.lost for member in report.members):
            return self._last  # any holder may have the lost instances
        return await self._may_add(asked, self._last)

    async def acknowledge(self) -> list[str]:
        """Accept the present gaps, and return the names of the members that are new among them."""
        async with self._finder.find(ROLL_CALL, None, budget_us=ROLL_CALL_US) as finding:
            report = (await finding.result()).report
        assert report is not None, "the mesh was asked"
        await self.absent(report, ROLL_CALL)
        known = self._acknowledged.now
        new = [node for node in self._missing(report) if node.hex() not in known]
        if new:
            await self._write(known | {node.hex(): self._record_number(node) for node in new})
        self._last = []
        return sorted(map(self._context.name_of, new))

    def problems(self) -> Iterator[Problem]:
        """A notice about the members that were absent in the last search for a patient."""
        context = self._context
        members = context.roster.members()
        for node in self._last:
            if node in members and not context.connections.links_with(node):
                yield Problem(
                    Health.FINE,
                    "Workstations get an error if they find no study of a patient, because "
                    "{name} may have one.",
                    "If that clinic stays away, end this with `meshpacs health --acknowledge`.",
                ).format(name=context.name_of(node))

    def _has_returned(self, member: MemberAnswer) -> bool:
        """Whether an acknowledged member answers, or has signed a record and is gone again."""
        if (number := self._acknowledged.now.get(member.node.hex())) is None:
            return False
        if member.status is Status.UNREACHABLE:
            return self._record_number(member.node) > number
        return member.status is Status.ANSWERED

    def _record_number(self, node: NodeId) -> int:
        known = self._context.roster.record(node)
        return known.record.number if known else 0

    def _missing(self, report: CompletenessReport) -> list[NodeId]:
        return [
            member.node
            for member in report.asked
            if member.is_missing
            and member.node != self._context.node
            and not (member.absence and member.absence.only_restricted)
            and not (member.absence and member.absence.only_late)
            and not self._may_be_late(member, report)
        ]

    def _may_be_late(self, member: MemberAnswer, report: CompletenessReport) -> bool:
        """Whether a member is only busy, or the search has ended before its gap was certain."""
        if member.status is Status.UNREACHABLE and report.cancelled:
            is_off = self._context.connections.unreachable_since(member.node) is not None
            return not is_off or self._is_likely_closed(member.node)
        return member.status is Status.BUSY

    async def _write(self, acknowledged: dict[str, int]) -> None:
        async with self._writing:
            await trio.to_thread.run_sync(self._acknowledged.write, acknowledged)
