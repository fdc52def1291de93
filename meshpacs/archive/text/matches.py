"""Evaluates a text query. FTS5 finds the series of each term; sets of studies are combined here.

FTS5's own AND would need all terms in one series, but a word of the report must combine with the
technique of the images.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager
from functools import cache, cached_property, partial
from itertools import repeat
from operator import rshift
from sqlite3 import Connection

import msgspec

from meshpacs.archive.index.readable_parts import SeriesPart
from meshpacs.archive.text.documents import unpack_document
from meshpacs.archive.text.tokens import NAME, phrases_of, ranges_of, snippets_of
from meshpacs.common.structs import Component, Frozen
from meshpacs.query.query import Snippet
from meshpacs.query.text import AnyOf, Not, Term, TextQuery, terms_of

SERIES_BITS = 20
"""Low bits of a document's number, for the series; the high bits are its study's row."""

OF_STUDY = f"document BETWEEN ?1 << {SERIES_BITS} AND (?1 + 1 << {SERIES_BITS}) - 1"

# A series can have hundreds of numbers in a range.
_IN_RANGE = (
    "document FROM (SELECT DISTINCT document FROM numbers"
    " WHERE tag = ?1 AND number BETWEEN ?2 AND ?3)"
)
_IN_RANGE_OF_STUDIES = (
    "document FROM (SELECT DISTINCT document FROM json_each(?4) CROSS JOIN numbers"  # noqa: S608
    " WHERE tag = ?1 AND number BETWEEN ?2 AND ?3"
    f" AND document BETWEEN value << {SERIES_BITS} AND (value + 1 << {SERIES_BITS}) - 1)"
)


class TextMatch(Frozen):
    """A matching study, and one place where it matches.

    There is no place if all terms are negated.
    """

    study_uid: str
    series_uid: str = ""
    place: Snippet | None = None

    @property
    def attribute(self) -> str:
        return self.place.attribute if self.place else ""

    @property
    def snippet(self) -> str:
        return self.place.before + self.place.match + self.place.after if self.place else ""


class Matches(Component):
    """The matches of one query, in the snapshot of the text index that the connection sees.

    `_outdated` are studies whose documents may have values that the archive no longer has.

    `_faults` translates errors, so that a caller does not mistake them for damage to the archive's
    index.
    """

    _con: Connection
    _query: TextQuery
    _outdated: Collection[int]
    _faults: Callable[[], AbstractContextManager[None]]
    _match_part: Callable[[int, str, Iterable[SeriesPart]], TextMatch | None] | None = None
    """Evaluates the query for only some instances of a study."""
    _without: Collection[str] = ()
    _unless_named: Collection[str] = ()

    def __post_init__(self) -> None:
        self._documents: dict[Term, list[int]] = {term: [] for term in terms_of(self._query)}
        """The documents found for each term. Sets would be slow, as the low bits are alike."""
        self._sorted = cache(lambda term: sorted(self._documents[term]))
        wanted = terms_of(self._query, negated=False)
        self._shown = sorted(wanted, key=lambda term: (term.tag is not None, not term.words))
        """The terms for a snippet, the least obvious first."""
        found = _evaluate(self._query, self._find, partial(self._numbers, "study FROM studies"))
        self.studies = set(found).difference(self._outdated)
        """The matching studies, by their rows in the archive's index."""
        self._parts: dict[int, TextMatch | None] = {}

    @property
    def has_negation(self) -> bool:
        """Whether a part of a study can match although the whole study does not."""
        return len(self._shown) < len(list(terms_of(self._query)))

    def matches_part(self, study: int, study_uid: str, series: Iterable[SeriesPart]) -> bool:
        """Whether a part of a study matches by itself. The study's `snippet` is then the part's."""
        if self._match_part is not None and study not in self._parts:
            self._parts[study] = self._match_part(study, study_uid, series)
        return self._parts.get(study) is not None

    def _numbers(self, source: str, *values: object) -> list[int]:
        # One text is read five times as fast as a row for each number.
        column, _, rest = source.partition(" ")
        (text,) = self._con.execute(f"SELECT json_group_array({column}) {rest}", values).fetchone()
        return msgspec.json.decode(text, type=list[int])

    def _find(self, term: Term, within: set[int] | None) -> Iterable[int]:
        """The studies that match a term. Studies outside `within` may be missing."""
        if any(word in self._without for word in term.words):
            return ()
        found = self._documents[term]
        if phrases := phrases_of(term):
            found += self._numbers("rowid FROM tokens WHERE tokens MATCH ?", phrases)
        for bounds in ranges_of(term):
            if within is None:
                found += self._numbers(_IN_RANGE, term.tag, *bounds)
            else:
                found += self._numbers(_IN_RANGE_OF_STUDIES, term.tag, *bounds, _json(within))
        studies = map(rshift, found, repeat(SERIES_BITS))
        if names := [f'"{NAME}{word}"' for word in term.words if word in self._unless_named]:
            named = self._numbers("rowid FROM tokens WHERE tokens MATCH ?", " OR ".join(names))
            return set(studies).difference(map(rshift, named, repeat(SERIES_BITS)))
        return studies

    @cached_property
    def as_json(self) -> str:
        """The studies, for SQLite's `json_each`."""
        return _json(self.studies)

    def study_uids(self) -> dict[int, str]:
        query = "SELECT study, study_uid FROM json_each(?) CROSS JOIN studies ON study = value"
        return dict(self._con.execute(query, (self.as_json,)))

    def _series(self, study: int) -> dict[int, str]:
        query = f"SELECT document, series_uid FROM series WHERE {OF_STUDY}"  # noqa: S608
        return dict(self._con.execute(query, (study,)))

    def series_uids(self) -> set[str]:
        """The UIDs of the series that make their studies match.

        For each matching study, these are the series that match the whole query on their own. If
        there are none, they are the series that contain one of its terms, and failing that all
        series of the study.
        """
        everything = partial(self._numbers, "document FROM series")
        alone = set(_evaluate(self._query, lambda term, _: self._documents[term], everything))
        partly = set[int]().union(*(self._documents[term] for term in self._shown))
        return {
            series[document]
            for series in map(self._series, self.studies)
            for document in alone.intersection(series) or partly.intersection(series) or series
        }

    def snippet(self, study: int, study_uid: str) -> Snippet | None:
        """The snippet that shows why the study in this row of the archive's index matches.

        Returns None if the row belongs to another study by now.
        """
        with self._faults():
            found = self._parts.get(study) or self.match(study)
        return found.place if found.study_uid == study_uid else None

    def match(self, study: int) -> TextMatch:
        """Find a place that shows why one of the matching studies matches."""
        query = "SELECT study_uid FROM studies WHERE study = ?"
        (study_uid,) = self._con.execute(query, (study,)).fetchone()
        series = self._series(study)
        query = "SELECT packed FROM documents WHERE document = ?"
        for term in self._shown:
            found = self._sorted(term)
            first, end = (bisect_left(found, bound << SERIES_BITS) for bound in (study, study + 1))
            for document in dict.fromkeys(found[first:end]):
                (packed,) = self._con.execute(query, (document,)).fetchone()
                for snippet in snippets_of(unpack_document(packed), term):
                    return TextMatch(study_uid, series[document], snippet)
        return TextMatch(study_uid)


def _json(numbers: set[int]) -> str:
    return msgspec.json.encode(sorted(numbers)).decode()


def _evaluate(
    query: TextQuery,
    find: Callable[[Term, set[int] | None], Iterable[int]],
    everything: Callable[[], list[int]],
    within: set[int] | None = None,
) -> Iterable[int]:
    """The numbers that match a query.

    If `within` is given, the result is correct only for the numbers in it.
    """
    if isinstance(query, Term):
        return find(query, within)
    if isinstance(query, Not):
        others = set(everything()) if within is None else within
        return others.difference(_evaluate(query.part, find, everything, within))
    if isinstance(query, AnyOf):
        return set[int]().union(*(_evaluate(p, find, everything, within) for p in query.parts))
    # Words first: they leave few studies in which numbers must be looked up.
    for part in sorted(query.parts, key=lambda part: any(map(ranges_of, terms_of(part)))):
        found = _evaluate(part, find, everything, within)
        within = set(found) if within is None else within.intersection(found)
    return within or ()
