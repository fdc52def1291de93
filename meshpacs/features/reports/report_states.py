"""`ReportStates`: whether listed studies are unread, drafted or reported, and the filter for it.

Holders say in their rows whether a final report covers a study's images. Drafts and undelivered
reports are known only here.

Only the owner knows its doctors' marks, and that a replaced image, an order or a question has
reopened a study. Another clinic's list follows these while the owner answers, and after its clean
stop as far as `stated_needs.py` says.
"""

from collections import Counter
from collections.abc import Collection, Container, Iterable
from datetime import UTC, datetime, timedelta
from itertools import filterfalse
from typing import Self

from meshpacs.common.structs import Frozen, asdict, replace
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    tag_of,
)
from meshpacs.features.reports.absent_owners import Absent, AbsentOwners, absent_among
from meshpacs.features.reports.reports import Reports
from meshpacs.features.reports.stated_needs import with_stated_needs
from meshpacs.features.reports.store import ReportStore
from meshpacs.features.reports.views import ReportState
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.search.sorted_page import FoundStudies
from meshpacs.node.service import NodeService
from meshpacs.query.merge import Match
from meshpacs.query.order import NEWEST_FIRST, moment_of
from meshpacs.query.query import NO_STUDY, OwnQuery, Query
from meshpacs.query.reported_images import NEVER_READ, PRIOR_DAYS
from meshpacs.query.typed_search import TypedSearch

MODALITIES = tag_of("ModalitiesInStudy")

FILTERS = ReportState.UNREAD, ReportState.DRAFT, ReportState.REPORTED


class ReportStates(Frozen):
    _node: NodeService
    _wanted: str
    """One of `FILTERS`, or empty."""
    _store: ReportStore
    _drafted: set[str]
    _signed: set[str]
    _absent_owners: AbsentOwners
    _deleted: set[str]
    """For the filter *Unread*: own studies that are deleted here, and may wait for a report."""

    @classmethod
    async def read(cls, node: NodeService, reports: Reports, wanted: str = "") -> Self:
        """Call it before the search, so that its rows follow new orders and questions."""
        await reports.needs.catch_up()
        store = reports.store
        drafted = await store.studies(signed=False)
        signed = await store.studies(signed=True)
        deleted = await _unread_deleted(node) if wanted == ReportState.UNREAD else set()
        return cls(node, wanted, store, drafted, signed, reports.absent_owners, deleted)

    @property
    def unlisted_drafts(self) -> set[str]:
        """The studies with a draft, if the filter is *Unread*, which does not list them."""
        return self._drafted if self._wanted == ReportState.UNREAD else set()

    async def of(self, matches: Collection[Match]) -> dict[str, ReportState]:
        """The states of the matches of a sorted query, by UID.

        A study that has no report and waits for none is left out. A draft takes precedence over
        an earlier report, so that no addendum is forgotten, but not over new images.
        """
        matches = with_stated_needs(self._node, matches)
        drafted = self._drafted - await self._with_outdated_drafts(matches)
        states: dict[str, ReportState] = {}
        oldest = _first_recent_day()
        old = []
        patients = dict[str, object]()
        for match in await self._with_needs_of_absent(matches):
            uid = study_uid_of(match)
            modalities = set(match.record.get(MODALITIES, ()))
            if states.get(uid) in (ReportState.UNREAD, ReportState.INCOMPLETE):
                continue  # the study's other patient still lacks a report
            patient = match.record.get(PATIENT_ID), match.record.get(PATIENT_NAME)
            is_second = patients.setdefault(uid, patient) != patient
            if match.needs_report is False and uid not in drafted:
                if is_second:
                    states.pop(uid, None)
                elif match.reported or uid in self._signed:
                    states[uid] = ReportState.REPORTED
            elif is_second and uid not in drafted:
                states[uid] = ReportState.UNREAD  # even if one of the two has only a document
            elif match.has_late_images and uid not in self._signed:
                states[uid] = ReportState.INCOMPLETE
            elif uid in drafted:
                states[uid] = ReportState.DRAFT
            elif match.reported or uid in self._signed:
                states[uid] = ReportState.REPORTED
            elif match.needs_report:
                states[uid] = ReportState.UNREAD
            elif not (modalities and modalities <= NEVER_READ):
                states[uid] = ReportState.UNREAD
                # The lower bound leaves out studies without a date.
                if "00000001" < moment_of(match.record) < oldest:
                    old.append(match)
        for uid in await self._from_elsewhere(old):
            states.pop(uid, None)
        return states

    async def _with_needs_of_absent(self, matches: Collection[Match]) -> Collection[Match]:
        """Add the needs of this clinic's deleted studies, which their holders do not know."""
        context = self._node.context
        if not (uids := [study_uid_of(match) for match in matches if not match.owners]):
            return matches
        needs = await context.executor.read(context.archive.needs_of_absent, uids)

        def as_known(match: Match) -> Match:
            need, is_reopened = needs.get(study_uid_of(match), (match.needs_report, False))
            return replace(match, needs_report=need, reported=match.reported and not is_reopened)

        return [*map(as_known, matches)]

    async def _with_outdated_drafts(self, matches: Iterable[Match]) -> set[str]:
        """The reported studies whose drafts were all saved before the newest report was here.

        Only the filter *Draft* shows such drafts.

        The report panel fetches the reports, so whoever writes an addendum has them here.
        """
        context = self._node.context
        outdated = set[str]()
        reported = {study_uid_of(match) for match in matches if match.reported} | self._signed
        for uid in reported & self._drafted:
            times = [row.report.signed_us for row in await self._store.signed(uid)]
            times += filter(
                None, [await context.executor.read(context.archive.last_report_us, uid)]
            )
            drafts = await self._store.drafts(uid)
            if not times or all(draft.saved_us < max(times) for draft in drafts):
                outdated.add(uid)
        return outdated

    async def shown(self, matches: Collection[Match], absent: Absent) -> dict[str, ReportState]:
        """Like `of`, but a state is unknown if the `absent` members may know a later one."""
        return await self._with_unknown(await self.of(matches), matches, absent)

    async def _with_unknown(
        self, states: dict[str, ReportState], matches: Collection[Match], absent: Absent
    ) -> dict[str, ReportState]:
        doubtful = await self._absent_owners.in_list(matches, absent) - self._drafted
        return states | dict.fromkeys(doubtful & states.keys(), ReportState.UNKNOWN)

    async def _from_elsewhere(self, matches: Iterable[Match]) -> list[str]:
        """The UIDs of those studies whose images only other clinics own."""
        context = self._node.context
        owns = self._node.ownership.owns_images
        uids = [study_uid_of(match) for match in matches if context.node not in match.owners]
        if not (uids and context.other_archives()):
            return []
        return await context.executor.read(lambda: list(filterfalse(owns, uids)))

    def narrowed(self, search: TypedSearch, *, ours: bool) -> TypedSearch:
        """A search that lets the holders apply the filter; with `ours`, only for own studies."""

        def among(uids: set[str], query: Query) -> Query:
            keys = dict(query.keys) | {STUDY_INSTANCE_UID: tuple(sorted(uids)) or NO_STUDY[1]}
            return replace(query, keys=tuple(sorted(keys.items())))

        own = tuple(OwnQuery(**asdict(query)) for query in search.queries)
        if self._wanted == ReportState.UNREAD:
            day = _first_recent_day()
            asked = own if ours else (*search.queries, *own)
            unread = [replace(query, reported=False, priors_before=day) for query in asked]
            if self._deleted:  # their holders take old ones for priors, and know of no reopening
                uids = {*self._deleted, *NO_STUDY[1]}  # a single UID would name its patient
                asked = own if ours else search.queries
                unread += (among(uids, query) for query in asked)
            return replace(search, queries=tuple(unread))
        if ours:
            search = replace(search, queries=own)
        if not self._wanted:
            return search
        if self._wanted == ReportState.DRAFT:
            return replace(search, queries=tuple(among(self._drafted, q) for q in search.queries))
        queries = [replace(query, reported=True) for query in search.queries]
        if self._signed:
            queries += (among(self._signed, query) for query in search.queries)
        return replace(search, queries=tuple(queries))

    async def filtered(self, found: FoundStudies) -> tuple[FoundStudies, dict[str, ReportState]]:
        """The studies of a page that pass the filter, and their `shown` states.

        The filter goes by the copies of an absent owner, so that no work leaves the reading list.
        """
        states = await self.of(found.matches)

        def passes(uid: str) -> bool:
            if self._wanted == ReportState.DRAFT:
                return uid in self._drafted
            if states.get(uid) is ReportState.INCOMPLETE:
                return self._wanted in ("", ReportState.UNREAD)
            return self._wanted in ("", states.get(uid))

        matches = tuple(match for match in found.matches if passes(study_uid_of(match)))
        absent = absent_among((*found.missing, *found.covered))
        return replace(found, matches=matches), await self._with_unknown(states, matches, absent)

    async def confirmed(self, found: FoundStudies, restricted: Container[str]) -> FoundStudies:
        """A filtered page with the states that all holders give. A copy's may be out of date."""
        if self._wanted in ("", ReportState.DRAFT) or not found.ended or found.asked == 1:
            return found
        if not (uids := tuple(u for u in map(study_uid_of, found.matches) if u not in restricted)):
            return found
        keys = ((STUDY_INSTANCE_UID, uids),)
        order = replace(NEWEST_FIRST, count=2 * len(uids))
        result = await self._node.finder.find_quickly(Query(Level.STUDY, keys, order=order))
        known = {study_uid_of(match): match for match in result.matches}
        rows = Counter(map(study_uid_of, result.matches))

        def renewed(match: Match) -> Match:
            new = known.get(study_uid_of(match), match)
            if rows[study_uid_of(match)] == 1 and set(match.holders) <= set(new.holders):
                return replace(new, record=match.record, snippet=match.snippet)
            if not (new.reported or new.has_late_images or set(match.holders) <= set(new.holders)):
                return match  # the holder of its report has not answered again
            return replace(match, reported=new.reported, has_late_images=new.has_late_images)

        return replace(found, matches=tuple(map(renewed, found.matches)))


async def _unread_deleted(node: NodeService) -> set[str]:
    uids = await node.context.executor.read(node.context.archive.unread_absent)
    restricted = await node.finder.restricted() if uids else ()
    return {uid for uid in uids if uid not in restricted}


def _first_recent_day() -> str:
    return f"{datetime.now(UTC).astimezone() - timedelta(days=PRIOR_DAYS):%Y%m%d}"
