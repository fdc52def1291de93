"""Evaluates a text query. FTS5 finds the series of each term; sets of studies are combined here.

FTS5's own AND would need all terms in one series, but a word of the report must combine with the
technique of the images.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cache, cached_property, partial
from itertools import repeat
from operator import rshift
from sqlite3 import Connection

import msgspec

from meshpacs.archive.text.documents import unpack_document
from meshpacs.archive.text.tokens import phrases_of, ranges_of, snippets_of
from meshpacs.query.query import Snippet
from meshpacs.query.text import AllOf, Not, Term, TextQuery, terms_of

SERIES_BITS = 20
"""A document's number is that of its study's row in the archive's index, followed by these bits."""

OF_STUDY = f"document BETWEEN ?1 << {SERIES_BITS} AND (?1 + 1 << {SERIES_BITS}) - 1"


@dataclass(frozen=True, slots=True)
class TextMatch:
    """A study that matches, and one place that shows why; none if all terms are negated."""

    study_uid: str
    series_uid: str = ""
    place: Snippet | None = None

    @property
    def attribute(self) -> str:
        return self.place.attribute if self.place else ""

    @property
    def snippet(self) -> str:
        return self.place.before + self.place.match + self.place.after if self.place else ""


class Matches:
    """The matches of one query, in the state of the text index that the connection sees."""

    def __init__(
        self,
        con: Connection,
        query: TextQuery,
        outdated: Collection[int],
        faults: Callable[[], AbstractContextManager[None]],
    ) -> None:
        """`outdated` are studies whose documents may have values that the archive has no more.

        `faults` translates errors, lest a caller takes them for damage of the archive's index.
        """
        self._con = con
        self._faults = faults
        self._query = query
        self._documents = {term: self._find(term) for term in dict.fromkeys(terms_of(query))}
        # Sets of documents would take longer, as the low bits of their numbers are alike.
        self._sorted = cache(lambda term: sorted(self._documents[term]))
        wanted = terms_of(query, negated=False)
        self._shown = sorted(wanted, key=lambda term: (term.tag is not None, not term.words))
        """The terms for a snippet, the least obvious first."""
        found = _evaluate(
            query,
            lambda term: map(rshift, self._documents[term], repeat(SERIES_BITS)),
            lambda: self._numbers("study FROM studies"),
        )
        self.studies = {*found}.difference(outdated)
        """Numbers of rows in the archive's index."""

    def _numbers(self, source: str, *values: str) -> list[int]:
        # One text is read five times as fast as a row for each number.
        column, _, rest = source.partition(" ")
        (text,) = self._con.execute(f"SELECT json_group_array({column}) {rest}", values).fetchone()
        return msgspec.json.decode(text, type=list[int])

    def _find(self, term: Term) -> list[int]:
        found = list[int]()
        if phrases := phrases_of(term):
            found = self._numbers("rowid FROM tokens WHERE tokens MATCH ?", phrases)
        for bounds in ranges_of(term):
            found += self._numbers("doc FROM places WHERE term >= ? AND term <= ?", *bounds)
        return found

    @cached_property
    def as_json(self) -> str:
        """The studies, for SQLite's `json_each`."""
        return msgspec.json.encode(sorted(self.studies)).decode()

    def study_uids(self) -> dict[int, str]:
        query = "SELECT study, study_uid FROM json_each(?) CROSS JOIN studies ON study = value"
        return dict(self._con.execute(query, (self.as_json,)))

    def _series(self, study: int) -> dict[int, str]:
        query = f"SELECT document, series_uid FROM series WHERE {OF_STUDY}"  # noqa: S608
        return dict(self._con.execute(query, (study,)))

    def series_uids(self) -> set[str]:
        """Of each study the series that match by themselves; else those with a term; else all."""
        everything = partial(self._numbers, "document FROM series")
        alone = {*_evaluate(self._query, self._documents.__getitem__, everything)}
        partly = set[int]().union(*(self._documents[term] for term in self._shown))
        return {
            series[document]
            for series in map(self._series, self.studies)
            for document in alone.intersection(series) or partly.intersection(series) or series
        }

    def match(self, study: int) -> TextMatch:
        """Why one of the studies matches."""
        with self._faults():
            return self._match(study)

    def _match(self, study: int) -> TextMatch:
        query = "SELECT study_uid FROM studies WHERE study = ?"
        (study_uid,) = self._con.execute(query, (study,)).fetchone()
        series, query = self._series(study), "SELECT packed FROM documents WHERE document = ?"
        for term in self._shown:
            found = self._sorted(term)
            first, end = (bisect_left(found, each << SERIES_BITS) for each in (study, study + 1))
            for document in dict.fromkeys(found[first:end]):
                (packed,) = self._con.execute(query, (document,)).fetchone()
                for snippet in snippets_of(unpack_document(packed), term):
                    return TextMatch(study_uid, series[document], snippet)
        return TextMatch(study_uid)


def _evaluate(
    query: TextQuery, find: Callable[[Term], Iterable[int]], everything: Callable[[], list[int]]
) -> Iterable[int]:
    if isinstance(query, Term):
        return find(query)
    if isinstance(query, Not):
        return {*everything()}.difference(_evaluate(query.part, find, everything))
    first, *others = (_evaluate(part, find, everything) for part in query.parts)
    return {*first}.intersection(*others) if isinstance(query, AllOf) else {*first}.union(*others)
