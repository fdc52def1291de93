"""`HolderChecks`: asks whether other members have more of a study than this archive.

A *check* is one query for the study's state at every member (PROTOCOL 9.3.3). It runs in a task of
its own, so that several requests can share it, and so that an answer which comes too late for one
request counts for the next.

A client's search for one study begins an *early check*, so that a viewer waits for the mesh once
for each study. The search itself cannot serve as the check: a holder whose part does not match its
keys sends no row. An early check asks for the study's series, because equal states do not show a
correction that only some holders have applied.

No check is reused while a requested series may still be growing, after a search, offer or late
answer has shown that another clinic may have more, or after a correction, erasure or restriction.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import trio

from meshpacs.common.cache import Cache
from meshpacs.common.errors import MeshError
from meshpacs.common.ids import SECOND, NodeId, QueryId
from meshpacs.common.instances import InstanceEntry, StudyState
from meshpacs.common.structs import Component, Frozen, field, replace
from meshpacs.common.workers import logged
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.mesh.fetching.fetch import Fetch
from meshpacs.mesh.fetching.selection import Selection
from meshpacs.mesh.pending_query import PendingQuery
from meshpacs.node.outgoing.local_studies import LocalStudies, LocalStudy
from meshpacs.node.readers.access import ReadAccess
from meshpacs.node.search.finder import NOTHING, Finder
from meshpacs.query.equal_answers import answer_equally
from meshpacs.query.naming import exact_values, named_in
from meshpacs.query.query import CompletenessReport, MemberAnswer, Query, ReaderLimits, Row, Status

SHARED_S = 30.0
"""Seconds from its start for which a check serves further requests for series of its study."""

EARLY_S = 5.0
"""Seconds from its start for which an early check serves searches, and the next retrieval."""

RENEWED_S = 1.0
"""Seconds after which a further search that goes to the mesh begins another early check."""

MAX_EARLY_CHECKS = 5
"""Studies with an early check at one time. A client that searches through a list of studies would
otherwise reach the rate limit of queries twice as soon."""

GROWING_US = 600 * SECOND
"""Time after another clinic has added to a series, in which each request for it gets a check."""

BRIEF_WAIT_S = 0.45
"""Seconds that a check may delay a response with a warning, which then begins within 0.5 s."""

MAX_CHECKS = 256
"""Studies whose last check is kept."""


class CheckResult(Frozen):
    """The result of a check, for one request."""

    differing: Mapping[NodeId, StudyState]
    """The holders that may have selected instances which are not here."""
    report: CompletenessReport | None
    """The answer of each member; None if there is no other member."""
    may_lack: bool = False
    """Whether the mesh could not be asked, or a holder with more is silent or withholds it."""
    rows: Mapping[NodeId, tuple[Row, ...]] = field(default_factory=dict)
    """The holders' answers."""


NOT_NEEDED = CheckResult({}, None)


class _Check:
    """One query for a study's state at every member."""

    def __init__(self, finder: Finder, study_uid: str, *, is_early: bool) -> None:
        self.is_early = is_early
        self.is_used = False
        """Whether a client's retrieval has followed this early check."""
        self._finder = finder
        self._context = finder.context
        self._study_uid = study_uid
        self._pending: PendingQuery | None = None
        members = self._context.roster.members().values()
        self._members = sorted(member.node for member in members if member.answers)
        self._unlinked = [n for n in self._members if not self._context.connections.control(n)]
        self.began_s = trio.current_time()
        self.fault: MeshError | None = None
        self.ended = trio.Event()

    async def run(self) -> None:
        """Ask the members, and update the seen states.

        An earlier state is kept only if its holder has not answered, and is not covered.
        """
        seen = self._context.seen_states
        earlier = seen.of(self._study_uid)
        level = Level.SERIES if self.is_early else Level.STUDY
        # Named like the search, or a separate practice could withhold a part that the search finds.
        finding = self._finder.find_holders(self._study_uid, level, names_patient=self.is_early)
        try:
            async with finding as self._pending:
                async for _ in self._pending:
                    seen.add(self.states.items())
                _, report = await self._pending.answers()
            missing = {member.node for member in report.members if member.is_missing}
            outdated = {(holder, state) for holder, state in earlier if holder not in missing}
            seen.remove(self._study_uid, outdated.difference(self.states.items()))
        except MeshError as fault:
            self.fault = fault
        finally:
            self.ended.set()

    async def wait_briefly(self) -> None:
        if not self.ended.is_set():
            with trio.move_on_at(self.began_s + BRIEF_WAIT_S):
                await self.ended.wait()

    @property
    def age_s(self) -> float:
        return trio.current_time() - self.began_s

    @property
    def rows(self) -> Mapping[NodeId, tuple[Row, ...]]:
        """The answers so far."""
        return {} if self._pending is None else self._pending.rows

    @property
    def states(self) -> dict[NodeId, StudyState]:
        """The study's state at each other holder that has answered so far."""
        return {
            node: state
            for node, rows in self.rows.items()
            if node != self._context.node
            for row in rows
            for state in row.studies
            if state.study_uid == self._study_uid
        }

    @property
    def report(self) -> CompletenessReport:
        """The report. Until the query has ended, it is that of a query cancelled now."""
        pending = self._pending
        if pending is not None and pending.report is not None:
            return pending.report
        answered = {self._context.node, *(() if pending is None else pending.rows)}
        members = tuple(
            MemberAnswer(node, Status.ANSWERED if node in answered else Status.UNREACHABLE)
            for node in self._members
        )
        return CompletenessReport(QueryId(b""), members, took_us=0, cancelled=True)

    @property
    def is_outdated(self) -> bool:
        """Whether the check has failed, or a member that it has missed is connected again."""
        if self.fault is not None:
            return True
        if not self.ended.is_set():
            return False
        return any(
            member.node in self._unlinked and self._context.connections.control(member.node)
            for member in self.report.members
            if member.status is Status.UNREACHABLE
        )

    @property
    def is_conclusive(self) -> bool:
        """Whether the check has ended, and has shown nothing of which a search would warn."""
        if not self.ended.is_set() or self.is_outdated:
            return False
        return not replace(NOTHING, report=self.report).shortfalls


class HolderChecks(Component):
    _finder: Finder
    _local_studies: LocalStudies
    _access: ReadAccess
    _nursery: Callable[[], trio.Nursery]
    """Returns the nursery of the node, in which the checks run."""

    def __post_init__(self) -> None:
        self._context = self._finder.context
        self._checks = Cache[_Check](MAX_CHECKS, SHARED_S, self._stamp, trio.current_time)
        self._early = Cache[_Check](MAX_EARLY_CHECKS, EARLY_S, self._stamp, trio.current_time)

    def _stamp(self) -> object:
        return self._context.revision.now(), len(self._context.roster.members())

    async def prepare_search(self, query: Query) -> bool:
        """Return whether this archive alone gives a client's search the answer of the mesh.

        If not, the caller must send the query to the mesh, since its study gets an early check.
        """
        if self._context.is_only_member:
            return True
        uids = exact_values(query, STUDY_INSTANCE_UID)
        # A name in the query may open studies at separate practices that the check does not find.
        if len(uids) != 1 or query.level is Level.PATIENT or named_in(query):
            return False
        if query.level is not Level.STUDY and await self._is_equal_everywhere(uids[0], query):
            return True
        self._nursery().start_soon(self._check_early, uids[0])
        return False

    async def _is_equal_everywhere(self, uid: str, query: Query) -> bool:
        """Whether a study's early check shows that all holders would answer like this archive."""
        if (check := self._early.get(uid)) is None:
            return False
        await check.wait_briefly()
        own = self._context.node
        if not (check.is_conclusive and answer_equally(query, check.rows, own)):
            return False
        local = await self._local_studies.get(uid)
        seen = (state for _, state in self._context.seen_states.of(uid))
        return (
            self._early.get(uid) is check  # no decision has come meanwhile
            and all(state.root == local.root for state in (*seen, *check.rows[own][0].studies))
            and not (local.lacking or local.has_unlisted)
            and self._are_settled(local, ())
        )

    async def _check_early(self, uid: str) -> None:
        """Begin an early check, if the study is here."""
        with logged("study_not_checked_early"):
            if await self._context.executor.read(self._context.archive.absent_studies, (uid,)):
                return
            if (last := self._early.get(uid)) is None:
                is_due = len(self._early.values()) < MAX_EARLY_CHECKS
            else:
                is_due = last.is_used or last.age_s >= RENEWED_S
            if is_due:
                self._early.add(uid, self._begin(uid, is_early=True), 1, self._stamp())

    def _begin(self, uid: str, *, is_early: bool) -> _Check:
        check = _Check(self._finder, uid, is_early=is_early)
        self._nursery().start_soon(check.run)
        return check

    async def check(
        self, local: LocalStudy, selection: Selection, *, can_warn: bool, for_client: bool = False
    ) -> tuple[CheckResult, LocalStudy]:
        """Find the holders that may have more of a selection; also return what is here by then.

        `can_warn` says that the caller tells its client which members have not answered. If nothing
        suggests that instances are lacking, it then waits only for `BRIEF_WAIT_S`.

        `for_client` allows an earlier check. It is only for WADO-RS, C-GET and C-MOVE, which a
        client can repeat. A report, letter, export or referral would lack a late series for good.

        Raises:
            MeshError: the mesh cannot be asked, and the selection is not complete here.
        """
        if self._context.is_only_member:
            return NOT_NEEDED, local
        while True:
            result = await self._check_once(
                local, selection, can_warn=can_warn, for_client=for_client
            )
            before = local
            local = await self._local_studies.get(selection.study_uid)
            # After a loss or a deletion, the holders that were equal have more.
            if local.root == before.root or set(before.stored) <= set(local.stored):
                return await self._without_withheld(result, local, selection)

    async def _without_withheld(
        self, result: CheckResult, local: LocalStudy, selection: Selection
    ) -> tuple[CheckResult, LocalStudy]:
        """Report the owners that have answered without offering their instances, and expect none.

        Manifests are exempt from the owners' lists, so they also have what this clinic cannot get.
        """
        lacking = selection.of(local.lacking)
        if not lacking or result.differing or result.report is None:
            return result, local
        find = self._access.withholders
        owners = await self._context.executor.read(find, selection.study_uid, lacking)
        answered = {
            member.node for member in result.report.members if member.status is Status.ANSWERED
        }
        if not owners or not owners <= answered:
            return result, local
        limits = ReaderLimits(named_only=tuple(sorted(owners)), blocked_by=(), is_named=False)
        report = replace(result.report, limits=limits)
        return replace(result, report=report, may_lack=True), replace(local, lacking=())

    async def _check_once(
        self, local: LocalStudy, selection: Selection, *, can_warn: bool, for_client: bool
    ) -> CheckResult:
        """Find the holders that may add to the selection, by a new check or a shared one."""
        uid = selection.study_uid
        has_all = local.has_all(selection)

        def may_add(state: StudyState) -> bool:
            return self._local_studies.may_add(state, local, selection)

        def seems_complete(check: _Check | None) -> bool:
            seen = (state for _, state in self._context.seen_states.of(uid))
            states = (*seen, *(check.states.values() if check else ()))
            return has_all and not local.has_unlisted and not any(map(may_add, states))

        # An earlier check is shared only while nothing suggests that the selection has grown.
        check = self._earlier_check(selection) if for_client else None
        may_share = seems_complete(check) and self._are_settled(local, selection.series)
        if check is None or not may_share:
            check = self._begin(uid, is_early=False)
        if check is not self._checks.get(uid):
            self._checks.add(uid, check, 1, self._stamp())
        await check.wait_briefly()
        may_skip_slow_members = can_warn and seems_complete(check)
        if not (may_skip_slow_members or check.ended.is_set()):
            await check.ended.wait()
        if check.is_early and (check.fault is not None or not seems_complete(check)):
            # A fetch needs the holders' rows for the study, and not those for its series.
            return await self._check_once(local, selection, can_warn=can_warn, for_client=False)
        if check.fault is not None and not has_all:
            raise check.fault
        differing = {node: state for node, state in sorted(check.states.items()) if may_add(state)}
        missing = {member.node for member in check.report.members if member.is_missing}
        # A silent member was seen with more, and no member that has answered has the same.
        has_silent_part = any(
            holder in missing and may_add(state) and state not in differing.values()
            for holder, state in self._context.seen_states.of(uid)
        )
        may_lack = has_silent_part or check.fault is not None
        return CheckResult(differing, check.report, may_lack, check.rows)

    def _earlier_check(self, selection: Selection) -> _Check | None:
        """The check that is recent enough for a retrieval, if any. It uses up an early check."""
        uid = selection.study_uid
        candidates = []
        last = self._checks.get(uid)
        if last and last.age_s < SHARED_S and selection.series:
            candidates.append(last)
        if (early := self._early.get(uid)) and not early.is_used:
            early.is_used = True  # so that "retrieve again" asks again
            candidates.append(early)
        return next((check for check in candidates if not check.is_outdated), None)

    def _are_settled(self, local: LocalStudy, series: Collection[str]) -> bool:
        """Whether no other clinic has lately added to these series; to any, if none is given."""
        since_us = self._context.clock.wall() - GROWING_US
        return all(local.fetched_us.get(uid, 0) < since_us for uid in series or local.fetched_us)

    async def with_holdings(
        self,
        result: CheckResult,
        local: LocalStudy,
        holdings: Mapping[NodeId, Sequence[InstanceEntry]],
    ) -> CheckResult:
        """Complete a check with the instances that the differing holders have listed.

        A holder counts as unreachable if neither it nor another with its state has listed them.
        """
        if holdings:
            await trio.to_thread.run_sync(self._local_studies.compare, local, holdings.values())
        listed = {result.differing.get(node) for node in holdings}
        unlisted = [node for node, state in result.differing.items() if state not in listed]
        if not unlisted or result.report is None:
            return result
        return replace(result, report=_unreachable(result.report, unlisted), may_lack=True)

    async def of_fetch(self, fetch: Fetch, selection: Selection) -> CheckResult:
        """The result for a fetch that has found its holders itself, once its entries are known."""
        uid = selection.study_uid
        report = fetch.report
        holdings = fetch.holdings
        named = selection.instances
        if report is None or (named and len(selection.of(fetch.entries)) == len(named)):
            return NOT_NEEDED
        silent = {
            member.node for member in report.members if member.is_missing
        } | fetch.late_holders
        seen = self._context.seen_states.of(uid)
        listed = {state for holder, state in seen if holder in holdings}
        unlisted = [(node, state) for node, state in seen if node in silent and state not in listed]
        if not unlisted:
            return NOT_NEEDED
        local = await self._local_studies.get(uid)
        may_add = self._local_studies.may_add
        adding = {node for node, state in unlisted if may_add(state, local, selection)}
        return CheckResult({}, _unreachable(report, adding & fetch.late_holders), bool(adding))


def _unreachable(report: CompletenessReport, nodes: Collection[NodeId]) -> CompletenessReport:
    members = (
        replace(member, status=Status.UNREACHABLE) if member.node in nodes else member
        for member in report.members
    )
    return replace(report, members=tuple(members))
