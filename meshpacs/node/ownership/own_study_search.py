"""`OwnStudySearch`: a page of the studies that this clinic owns, wherever they are stored.

The records of deleted studies only say which studies to ask the members for; the rows are the
holders'. If no deleted study can match, nobody is asked. An open list reuses the answers until a
decision changes them, or other deleted studies match.
"""

from collections.abc import Collection, Iterable, MutableMapping, Sequence

from meshpacs.archive.index.absent_records import TAGS
from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.structs import Component, asdict, replace
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Record, stripped_text
from meshpacs.mesh.pending_query import PendingQuery, no_holdings
from meshpacs.node.patients.person import PERSON_TAGS
from meshpacs.node.search.finder import Finder
from meshpacs.node.search.sorted_page import Answer, FoundStudies, SortedPage
from meshpacs.node.search.study_search import Search
from meshpacs.query.query import MemberAnswer, Order, Position, Query, Status

KeptAnswers = MutableMapping[tuple[Query, object], Answer]
"""The members' answers, by query and revision of the notes."""


class OwnStudySearch(Component):
    _finder: Finder
    _search: Search
    _deleted: Collection[str]
    """`Replicator.deleted_studies`."""
    _notes_revision: object
    _kept: KeptAnswers

    def __post_init__(self) -> None:
        self._ours: set[str] = set()
        self._sought: dict[Query, set[str]] = {}

    async def needs_members(self) -> bool:
        """Whether a deleted study may match."""
        return any([await self._deleted_matches(query) for query in self._search.queries])

    async def page(self, order: Order) -> FoundStudies:
        async def ask(queries: Sequence[Query]) -> list[Answer]:
            answers = [await self._finder.search_here(query) for query in queries]
            here = (row for rows, _ in answers for some in rows.values() for row in some)
            self._ours.update(_uid(row.record) for row in here)
            sent = {
                _for_members(q, uids) for q in queries if (uids := await self._deleted_matches(q))
            }
            return answers + [await self._answer(query, page.passed) for query in sent]

        page = SortedPage(self._search.queries, self, order)
        await page.fill(ask)
        return await page.found(no_holdings)

    async def learn(self, records: Iterable[Record]) -> None:
        await self._search.learn(record for record in records if _uid(record) in self._ours)

    def has(self, record: Record) -> bool:
        return _uid(record) in self._ours and self._search.has(record)

    async def _deleted_matches(self, query: Query) -> set[str]:
        """The absent studies whose record fits a query, or is missing; no restricted ones."""
        archive = self._finder.context.archive
        query = Query(
            query.level, tuple(key for key in query.keys if key[0] in TAGS), rules=query.rules
        )

        def read() -> set[str]:
            unrecorded = set(self._deleted).difference(archive.absent.study_uids())
            return {*map(_uid, archive.absent.matching(query)), *archive.absent_studies(unrecorded)}

        if query not in self._sought:
            uids = await self._finder.context.executor.read(read)
            restricted = await self._finder.restricted() if uids else ()
            self._sought[query] = {uid for uid in uids if uid not in restricted}
            self._ours |= self._sought[query]
        return self._sought[query]

    async def _answer(self, query: Query, passed: Collection[Position]) -> Answer:
        key = query, self._notes_revision
        if (answer := self._kept.get(key)) is None:
            async with self._finder.find(query, None, passed=passed) as pending:
                assert isinstance(pending, PendingQuery)
                rows, report = await pending.answers()
            own = self._finder.context.node  # its rows change, and are read anew each time
            others = {node: rows[node] for node in rows if node != own}
            members = [
                MemberAnswer(own, Status.ANSWERED) if one.node == own else one
                for one in report.asked
            ]
            answer = self._kept[key] = others, members
        return answer


def _for_members(query: Query, uids: Collection[str]) -> Query:
    """The query with these UIDs instead of its patient, unless they are too many."""
    keys = dict(query.keys)
    if len(uids) <= MAX_VALUES_PER_KEY:
        keys = {tag: value for tag, value in keys.items() if tag not in PERSON_TAGS}
        keys[STUDY_INSTANCE_UID] = tuple(sorted(uids))
    return replace(Query(**asdict(query)), keys=tuple(sorted(keys.items())), named=None)


def _uid(record: Record) -> str:
    return stripped_text(record, STUDY_INSTANCE_UID)
