"""`FormerIds`: lets a search at this clinic for a replaced Patient ID find its patient.

Corrected studies have the new ID, so the query asks for that, too. Another clinic may use it for
somebody else, so the matches are then filtered by its issuer.
"""

from collections.abc import Callable, Collection, Iterable

from meshpacs.common.limits import MAX_VALUES_PER_KEY
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component, replace
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, Record, stripped_text
from meshpacs.query.matching import Predicate
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query
from meshpacs.query.typed_search import TypedSearch


class FormerIds(Component):
    _merged_into: Callable[[PatientId], Iterable[PatientId]]
    _changed_to: Callable[[str], Iterable[PatientId]]
    """Returns the IDs that have replaced one, with or without a merge."""

    def in_query(
        self, query: Query, selects: Predicate | None = None, *, typed: Collection[str] = ()
    ) -> tuple[Query, Predicate | None]:
        """A query that also finds the new IDs, and `selects` with the filter that it needs.

        An ID that was changed without a merge may be another patient's by now. It counts only if
        it is among the IDs `typed` by a user: a program would take all matches for one patient's.
        """
        if not (later := {new for _, new in self._replaced(query, typed)}):
            return query, selects
        asked = exact_values(query, PATIENT_ID)

        def is_wanted(record: Record) -> bool:
            found = PatientId(
                stripped_text(record, PATIENT_ID), stripped_text(record, ISSUER_OF_PATIENT_ID)
            )
            return (found.number in asked or found in later) and (not selects or selects(record))

        return _with_ids(query, later), is_wanted

    def in_search(self, search: TypedSearch) -> TypedSearch:
        """Like `in_query`, for the text of a search field."""
        queries = []
        replaced = set()
        for query in search.queries:
            found = self._replaced(query, typed=exact_values(query, PATIENT_ID))
            queries.append(_with_ids(query, {new for _, new in found}) if found else query)
            replaced |= found
        return replace(search, queries=tuple(queries), former_ids=tuple(replaced))

    def _replaced(self, query: Query, typed: Collection[str]) -> set[tuple[str, PatientId]]:
        """Each Patient ID of a query with each ID that has replaced it."""
        found: set[tuple[str, PatientId]] = set()
        for number in exact_values(query, PATIENT_ID):
            found |= {(number, new_id) for new_id in self._merged_into(PatientId(number, ""))}
            if number in typed:
                found |= {(number, new_id) for new_id in self._changed_to(number)}
        return found


def _with_ids(query: Query, ids: set[PatientId]) -> Query:
    numbers = dict.fromkeys(
        (*exact_values(query, PATIENT_ID), *sorted(patient_id.number for patient_id in ids))
    )
    keys = dict(query.keys) | {PATIENT_ID: tuple(numbers)[:MAX_VALUES_PER_KEY]}
    returns = query.returns and tuple(sorted({*query.returns, PATIENT_ID, ISSUER_OF_PATIENT_ID}))
    return replace(query, keys=tuple(sorted(keys.items())), returns=returns)
