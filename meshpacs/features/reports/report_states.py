"""`ReportStates`: whether listed studies are unread, drafted or reported, and the filter for it.

Holders say in their rows whether a study has a final report. Drafts and undelivered reports are
known only here.
"""

from collections.abc import Container
from typing import Self

from meshpacs.common.structs import Frozen, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level
from meshpacs.features.reports.store import ReportStore
from meshpacs.features.reports.views import ReportState
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.search.finder import Finder
from meshpacs.node.search.sorted_page import FoundStudies
from meshpacs.query.merge import Match
from meshpacs.query.order import NEWEST_FIRST
from meshpacs.query.query import NO_STUDY, Query
from meshpacs.query.typed_search import TypedSearch


class ReportStates(Frozen):
    _wanted: str
    """The filter: a `ReportState`, or empty."""
    _drafted: set[str]
    _signed: set[str]

    @classmethod
    async def read(cls, store: ReportStore, wanted: str) -> Self:
        return cls(wanted, await store.studies(signed=False), await store.studies(signed=True))

    def of(self, match: Match) -> ReportState:
        """The state of a study. A draft takes precedence, so that no addendum is forgotten."""
        if (uid := study_uid_of(match)) in self._drafted:
            return ReportState.DRAFT
        return ReportState.REPORTED if match.reported or uid in self._signed else ReportState.UNREAD

    def narrowed(self, search: TypedSearch) -> TypedSearch:
        """A search that lets the holders apply the filter."""

        def among(uids: set[str], query: Query) -> Query:
            keys = dict(query.keys) | {STUDY_INSTANCE_UID: tuple(sorted(uids)) or NO_STUDY[1]}
            return replace(query, keys=tuple(sorted(keys.items())))

        if not self._wanted:
            return search
        if self._wanted == ReportState.DRAFT:
            return replace(search, queries=tuple(among(self._drafted, q) for q in search.queries))
        reported = self._wanted == ReportState.REPORTED
        queries = [replace(query, reported=reported) for query in search.queries]
        if reported and self._signed:
            queries += (among(self._signed, query) for query in search.queries)
        return replace(search, queries=tuple(queries))

    def filtered(self, found: FoundStudies) -> FoundStudies:
        matches = (each for each in found.matches if self._wanted in ("", self.of(each)))
        return replace(found, matches=tuple(matches))

    async def confirmed(
        self, found: FoundStudies, finder: Finder, restricted: Container[str]
    ) -> FoundStudies:
        """Leave out the studies that seem unread because a copy is older than their report."""
        if self._wanted != ReportState.UNREAD or not found.ended or found.asked == 1:
            return found
        if not (uids := tuple(u for u in map(study_uid_of, found.matches) if u not in restricted)):
            return found
        keys, order = ((STUDY_INSTANCE_UID, uids),), replace(NEWEST_FIRST, count=len(uids))
        result = await finder.find_quickly(Query(Level.STUDY, keys, order=order, reported=True))
        reported = {study_uid_of(each) for each in result.matches if each.reported}
        unread = (each for each in found.matches if study_uid_of(each) not in reported)
        return replace(found, matches=tuple(unread))
