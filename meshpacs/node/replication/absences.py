"""`Absences`: says what absent clinics hide from a search, now and in the coming week.

An absence is never covered during emergency access, since restricted studies have no copies; nor
for a search by the absent clinic's issuer, by cached copies, or above 100 members. The time of
return is an estimate from usual hours and announcements.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from time import localtime

import trio

from meshpacs.common.cache import Cache
from meshpacs.common.ids import HOUR_S, SECOND, NodeId
from meshpacs.common.limits import LATEST_S, MAX_CONFIRMATIONS, MAX_MEMBERS, MAX_MONITORED_MEMBERS
from meshpacs.common.members import Member
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.problems import Health, Problem, ProminentNote
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID
from meshpacs.mesh.protocol.messages import Confirmation, ConfirmCopies
from meshpacs.mesh.replication.coverage import (
    Confirmations,
    Coverage,
    coverage_of,
    witnesses,
)
from meshpacs.mesh.replication.forecast import Shortfall, forecast, return_hour
from meshpacs.mesh.replication.holder_sets import HolderSets
from meshpacs.mesh.replication.presence import ALWAYS, WEEK
from meshpacs.node.core.checks import WEEKDAYS, day_of, time_of
from meshpacs.node.core.context import NodeContext
from meshpacs.node.replication.attendances import Attendances, attendance_of
from meshpacs.node.replication.confirmation_requests import ConfirmationRequests
from meshpacs.node.replication.statements import Statements, statement_of
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Absence, CompletenessReport, MemberAnswer, Query, Status

VALID_S = 1.0
"""Seconds for which a member's confirmations serve the further queries of one search."""

SILENT_S = 30.0
"""Seconds for which a member that has given no confirmations is not waited for again."""

LATE_HOURS = 2
"""Usual hours that a member may have missed, and still be expected at its next opening."""

LEARNING_S = WEEK * HOUR_S
"""Seconds for which a new member's usual hours are still a guess."""

LARGE_PERCENT = 20
"""Share of the studies from which a forecast gap is shown prominently."""

SHORTFALLS = 3
"""Maximum periods that the forecast names."""


class Absences(Component):
    _context: NodeContext
    _statements: Statements
    _attendances: Attendances
    _is_emergency: Callable[[], bool]
    """Whether this clinic seeks or has emergency access, to studies that only their owner has."""

    def __post_init__(self) -> None:
        self._requests = ConfirmationRequests(self._context, self._statements)
        self._given, self._silent = (
            Cache[Sequence[Confirmation]](
                MAX_MEMBERS, valid_s, self._context.revision.now, trio.current_time
            )
            for valid_s in (VALID_S, SILENT_S)
        )
        self.searches = Counter(dict.fromkeys(("complete", "covered", "gap"), 0))
        """This node's searches since its start, by what the members' absences have hidden."""
        self._asking_ahead: trio.Event | None = None
        """The end of the requests that `expect_search` has begun."""

    # ------------------------------------------------------------ searches

    def expect_search(self) -> None:
        """Begin to ask the neighbours about the members that have stopped.

        Their answers then arrive while the search runs.
        """
        context = self._context
        checker = self._statements.checker
        members = context.roster.members()
        is_ready = checker.is_running and self._asking_ahead is None
        if not is_ready or len(members) > MAX_MONITORED_MEMBERS:
            return
        linked = [node for node in members if context.connections.control(node)]
        known = {n: statement_of(context, n) for n in members if n not in (context.node, *linked)}
        stopped = {
            node: attendance
            for node, attendance in known.items()
            if attendance and attendance.stopped
        }
        if linked and 0 < len(stopped) <= MAX_CONFIRMATIONS:
            self._asking_ahead = trio.Event()
            checker.start_soon(self._ask_ahead, stopped, linked, self._asking_ahead)

    async def _ask_ahead(
        self, stopped: Mapping[NodeId, HolderSets], linked: Iterable[NodeId], ended: trio.Event
    ) -> None:
        try:
            await self._confirmations(stopped, [MemberAnswer(n, Status.ANSWERED) for n in linked])
        finally:
            self._asking_ahead = None
            ended.set()

    async def explain(self, query: Query, report: CompletenessReport) -> CompletenessReport:
        """Add to each unreachable member of a query's report what its absence hides."""
        off = [member.node for member in report.members if member.status is Status.UNREACHABLE]
        if off and not report.cancelled:
            known = {node: statement_of(self._context, node) for node in off[:MAX_CONFIRMATIONS]}
            stated = {node: record for node, record in known.items() if record is not None}
            if self._asking_ahead is not None:
                await self._asking_ahead.wait()
            given = await self._confirmations(stated, report.members)
            coverages = await self._coverages(stated, report.members, given)
            absences = {node: self._absence(node, coverages.get(node), stated) for node in off}
            for node in self._only_issuers(query, off):
                absence = absences[node]
                if absence and absence.covered:
                    absences[node] = self._without_issuer(node)
                elif absence:
                    absences[node] = replace(absence, only_late=False)
            members = (
                replace(member, absence=absences[member.node])
                if member.node in absences
                else member
                for member in report.members
            )
            report = replace(report, members=tuple(members))
        if any(member.is_missing for member in report.asked):
            self.searches["gap"] += 1
        elif off:
            self.searches["covered"] += 1
        else:
            self.searches["complete"] += 1
        return report

    async def _coverages(
        self,
        stated: Mapping[NodeId, HolderSets],
        answers: Sequence[MemberAnswer],
        confirmations: Confirmations,
    ) -> dict[NodeId, Coverage]:
        """How much of each absent member with a statement the search has reached elsewhere."""
        roster = self._context.roster.members()
        now_s = self._context.clock.wall_s()
        attendances = {
            node: self._attendances.of(roster[node]) for node in stated if node in roster
        }
        coverages = {
            node: coverage_of(node, stated, answers, confirmations, attendance, now_s)
            for node, attendance in attendances.items()
        }
        hooks = self._context.hooks
        if hooks.is_clock_wrong():
            # Nobody is known to be still off, so no clean stop is believed.
            for node, coverage in coverages.items():
                coverages[node] = replace(coverage, since_s=max(1, stated[node].made_s))
        for node, coverage in coverages.items():
            is_confirmed = stated[node].stopped and coverage.is_statement_covered
            if is_confirmed and hooks.lacks_confined and await hooks.lacks_confined(node):
                coverages[node] = coverage.with_uncopied_study()
        return coverages

    def _only_issuers(self, query: Query, off: Sequence[NodeId]) -> list[NodeId]:
        """The absent members whose Issuer of Patient ID a query names, and no present one has."""
        issuers = self._context.issuers()
        present = {issuer for node, issuer in issuers.items() if node not in off}
        asked = set(exact_values(query, ISSUER_OF_PATIENT_ID)) - present
        return [node for node in off if issuers.get(node) in asked]

    def _without_issuer(self, node: NodeId) -> Absence:
        """The gap that remains because no holder knows which of two owners has issued an ID."""
        what = phrase(
            "{name} is off, so its Issuer of Patient ID does not find studies that have a second "
            "owner. Search without the issuer.",
            name=self._context.name_of(node),
        )
        return Absence(what, until_us=self._back_s(node) * SECOND)

    async def _confirmations(
        self, stated: Mapping[NodeId, HolderSets], answers: Sequence[MemberAnswer]
    ) -> dict[tuple[NodeId, NodeId], Confirmation]:
        context = self._context
        revision = self._context.revision.now()
        absent: dict[NodeId, list[tuple[NodeId, int]]] = {}
        for node, sets in sorted(stated.items()):
            if known := context.roster.record(node):
                for witness in witnesses(sets, answers):
                    absent.setdefault(witness, []).append((node, known.record.number))
        asked = {  # a member that has restarted may have lost its disk
            node: (node, ConfirmCopies(tuple(some)), link.boot if link else 0)
            for node, some in absent.items()
            for link in [context.connections.control(node)]
        }
        given = {n: self._given.get(key) or self._silent.get(key) for n, key in asked.items()}
        if due := {node: asked[node][1] for node, answer in given.items() if answer is None}:
            for node, answer in (await self._requests.ask(due)).items():
                given[node] = answer
                if node != context.node:  # its own results are always at hand
                    (self._given if answer else self._silent).add(asked[node], answer, 1, revision)
        return {
            (witness, node): confirmation
            for witness, some in absent.items()
            for (node, _), confirmation in zip(some, given[witness] or (), strict=False)
        }

    def _absence(
        self, node: NodeId, coverage: Coverage | None, stated: Mapping[NodeId, HolderSets]
    ) -> Absence | None:
        """Describe what a member's absence hides. Without a statement, `coverage` is None."""
        context = self._context
        if (member := context.roster.members().get(node)) is None:
            return None
        name = context.name_of(node)
        back_s = self._back_s(node)
        if coverage is not None and coverage.is_covered:
            if not self._is_emergency():
                what = self._covered(member, coverage, stated[node])
                return Absence(what, covered=True, percent=0)
            what = phrase("Emergency access cannot reach {name}'s restricted studies.", name=name)
            return Absence(what, until_us=back_s * SECOND, only_restricted=True)
        back = ""
        if back_s:
            back = phrase("{name} is expected back by {time}.", name=name, time=self._time(back_s))
        sentences = []
        if member.outdated:
            sentences.append(
                phrase("{name} runs a version that is too old for this node.", name=name)
            )
        if coverage is None:
            what = joined(*sentences, back)
            return Absence(what, until_us=back_s * SECOND) if what else None
        percent = _percent(coverage.unreached / max(1, coverage.studies))
        until_s = self._reachable_s(node, coverage)
        since_us = min(coverage.since_s, LATEST_S) * SECOND

        # Each kind of gap adds its sentence.
        if percent:
            sentences.append(self._out_of_reach(name, percent, until_s))
        if coverage.doubtful:
            sentences.append(
                phrase(
                    "Some of {name}'s studies may be missing: {names} could not confirm having "
                    "them all.",
                    name=name, names=self._names(coverage.doubtful_at),
                )
            )  # fmt: skip
        if since_us and percent < 100:
            sentences.append(
                phrase(
                    "Studies that {name} has received since {time} may be missing.",
                    name=name, time=time_of(since_us, context.clock.wall()),
                )
            )  # fmt: skip
        if coverage.unconfirmed:
            sentences.append(
                phrase(
                    "{name} keeps copies for {names}, which could not confirm having them all.",
                    name=name, names=self._names(coverage.unconfirmed),
                )
            )  # fmt: skip
        if coverage.keeps_for_former:
            sentences.append(
                phrase(
                    "{name} keeps studies of a clinic that has left the mesh. They may be missing.",
                    name=name,
                )
            )
        if coverage.awaits_return:
            if back_s != until_s:
                sentences.append(back)
            until_s = back_s
        return Absence(
            joined(*sentences),
            percent=None if coverage.doubtful else percent,
            received_since_us=since_us,
            until_us=until_s * SECOND,
            only_late=coverage.is_statement_covered and self._attendances.is_likely_closed(node),
        )

    def _covered(self, member: Member, coverage: Coverage, stated: HolderSets) -> str:
        name = self._context.name_of(member.node)
        now_us = self._context.clock.wall()
        if member.away_until_s * SECOND > now_us:
            day = day_of(min(member.away_until_s, LATEST_S) * SECOND)
            state = phrase("{name} is away until {day}", name=name, day=day)
        else:
            time = time_of(min(stated.made_s, LATEST_S) * SECOND, now_us)
            state = phrase("{name} has been off since {time}", name=name, time=time)
        if not coverage.searched_at:
            return phrase("{state}; it has no studies of its own.", state=state)
        names = self._names(coverage.searched_at)
        return phrase("{state}; its studies were searched at {names}.", state=state, names=names)

    def _out_of_reach(self, name: str, percent: int, until_s: int) -> str:
        if percent == 100:
            studies = phrase("{name}'s studies", name=name)
        elif percent == 1:
            studies = phrase("A few of {name}'s studies", name=name)
        else:  # a bound: the statement lacks copies that were made since, and cached studies
            studies = phrase("Up to {n} % of {name}'s studies", n=percent, name=name)
        if not until_s:
            return phrase("{studies} are out of reach.", studies=studies)
        time = self._time(until_s)
        return phrase("{studies} are out of reach until {time}.", studies=studies, time=time)

    def _names(self, nodes: Iterable[NodeId]) -> str:
        *first, last = sorted(map(self._context.name_of, nodes), key=str.casefold)
        return phrase("{names} and {name}", names=", ".join(first), name=last) if first else last

    def _reachable_s(self, node: NodeId, coverage: Coverage) -> int:
        """When all unreached sets of an absent member are expected back; 0 if that is unknown."""
        # A set is back with the member itself, or with the first of its absent holders.
        ends = [
            min(filter(None, map(self._back_s, (node, *holders))), default=0)
            for holders in coverage.awaited
        ]
        return max(ends) if ends and all(ends) else 0

    def _back_s(self, node: NodeId) -> int:
        member = self._context.roster.members().get(node)
        return (
            expected_back_s(self._context, member, self._attendances.absent_hours(node))
            if member
            else 0
        )

    def _time(self, at_s: int) -> str:
        """A time; only the day if it is midnight, as the end of an announced absence is."""
        is_day = localtime(at_s)[3:5] == (0, 0)
        return (
            day_of(at_s * SECOND) if is_day else time_of(at_s * SECOND, self._context.clock.wall())
        )

    # ------------------------------------------------------------ the forecast

    def forecast(self) -> Iterator[Problem]:
        """Notes on the periods of the next week in which most studies will be out of reach."""
        context = self._context
        members = {
            n: self._attendances.of(m) for n, m in context.roster.members().items() if m.answers
        }
        for node, attendance in members.items():
            if not has_learnt_hours(context, node):
                attendance.hours = ALWAYS  # only its announced absence counts
        stated = {node: statement for node in members if (statement := statement_of(context, node))}
        if context.node in members:
            found = forecast(context.node, stated, members, context.clock.wall_s() // HOUR_S)
            yield from self._notes(found)

    def _notes(self, found: Iterable[Shortfall]) -> Iterator[Problem]:
        """One note for the periods with the same hours, share and remedy."""
        days: dict[tuple[str, str, int, NodeId, int], list[int]] = {}
        for period in found:
            first = localtime(period.first_hour * HOUR_S)
            end = localtime(period.end_hour * HOUR_S)
            start, stop = (f"{t.tm_hour:02}:{t.tm_min:02}" for t in (first, end))
            if period.end_hour - period.first_hour >= 24:
                stop = self._time(period.end_hour * HOUR_S)
            key = (
                start,
                stop,
                _percent(period.share),
                period.helper,
                _percent(period.share_with_helper),
            )
            days.setdefault(key, []).append(first.tm_wday)
        for (start, stop, percent, helper, left), weekdays in list(days.items())[:SHORTFALLS]:
            name = self._context.name_of(helper)
            remedy = (
                phrase("Leaving {name} on would reduce that to {n} %.", name=name, n=left)
                if left
                else phrase("Leaving {name} on would end that.", name=name)
            )
            named = joined(*(WEEKDAYS[day] for day in sorted(weekdays)), by=", ")
            when = phrase("Every day") if len(weekdays) >= 7 else phrase("On {days}", days=named)
            what = phrase(
                "{when} from {start} to {stop}, about {n} % of the studies in the mesh will be "
                "out of reach.",
                when=when, start=start, stop=stop, n=percent,
            )  # fmt: skip
            kind = ProminentNote if percent >= LARGE_PERCENT else Problem
            yield kind(Health.FINE, what, remedy)


def has_learnt_hours(context: NodeContext, node: NodeId) -> bool:
    """Whether a member joined long enough ago to know its usual hours.

    The roster has no time for the first member, so it takes the second's.
    """
    roster = context.roster
    own = roster.admission(node)
    admissions = [own] if own else map(roster.admission, roster.members())
    joined_s = min((admission.body.at_s for admission in admissions if admission), default=0)
    return context.clock.wall_s() - joined_s >= LEARNING_S


def expected_back_s(context: NodeContext, member: Member, absent_hours: int) -> int:
    """When an absent member is expected back; 0 if that is not known."""
    now_s = context.clock.wall_s()
    if member.away_until_s > now_s:
        return min(member.away_until_s, LATEST_S)
    if absent_hours > LATE_HOURS or not has_learnt_hours(context, member.node):
        return 0
    attendance = attendance_of(member, absent_hours)
    stated = statement_of(context, member.node)
    has_stopped = stated is not None and stated.stopped
    return (return_hour(attendance, now_s // HOUR_S, has_stopped=has_stopped) or 0) * HOUR_S


def _percent(share: float) -> int:
    """A share in percent, which is 0 or 100 only if the share is 0 or 1."""
    return round(100 * share) if share in (0, 1) else min(99, max(1, round(100 * share)))
