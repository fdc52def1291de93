"""The table `patient_alternatives`: finds a study by each name and birth date in its images.

A study's row has those that came first, which are the wrong ones if a typing error was mended
between two series. The others are taken from `study_values`, which follows corrections and
erasures. Very few studies have any.
"""

import sqlite3
from collections.abc import Callable
from typing import NamedTuple

from meshpacs.archive.index.conditions import conditions_of, key_texts
from meshpacs.archive.index.instance_header import unpack
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME, Level, Record
from meshpacs.query.matching import Predicate
from meshpacs.query.mixed_studies import NAME_AND_BIRTH_DATE
from meshpacs.query.query import Query

_HAS_NO_OWN_ROW = (
    "NOT EXISTS (SELECT 1 FROM patients o WHERE o.patient_id = t.patient_id"
    " AND o.names = p.names AND o.patient != t.patient)"
)
"""SQL: no other row of patients has the ID of the study `t` and the name of the alternative `p`."""


class Alternative(NamedTuple):
    """Other patient attributes by which a study matches a query."""

    study: int
    patient: int
    record: Record
    """The record in the study's row."""
    values: Record
    """The attributes that replace those of the row, since an answer must agree with its keys."""


def matching_patients(
    con: sqlite3.Connection, query: Query, matcher: Callable[[Query], Predicate]
) -> list[Alternative]:
    """The studies that match a query's name and birth date only, or better, by an alternative."""
    keys = tuple((tag, value) for tag, value in query.keys if tag in NAME_AND_BIRTH_DATE)
    if not keys or not any(key_texts(query := replace(query, keys=keys), Level.PATIENT)):
        return []
    conditions = conditions_of(query, Level.PATIENT)  # the table has the columns of `patients`
    if query.level is Level.PATIENT:
        conditions.append((_HAS_NO_OWN_ROW, ()))
    rows = con.execute(
        "SELECT study, t.patient, t.record, p.record"  # noqa: S608
        " FROM patient_alternatives p CROSS JOIN studies t USING (study)"
        f" WHERE {' AND '.join(text for text, _ in conditions) or 1}",
        [value for _, bound in conditions for value in bound],
    ).fetchall()
    if not rows:
        return []
    tests = [matcher(query), matcher(_with_exact_names(query))]

    def fit(record: Record) -> int:
        return sum(matches(record) for matches in tests)

    best: dict[int, Alternative] = {}
    for study, patient, packed, values in sorted(rows):
        found = Alternative(study, patient, unpack(packed), unpack(values))
        before = found.record | (best[study].values if study in best else {})
        if fit(found.record | found.values) > fit(before):
            best[study] = found
    return list(best.values())


def _with_exact_names(query: Query) -> Query:
    """The query without its names with wild cards, if it has others.

    A fuzzy search has the name as it was typed, and wider ones whose matches the asker filters.
    """
    keys = dict(query.keys)
    if exact := tuple(name for name in keys.get(PATIENT_NAME, ()) if "*" not in name):
        keys[PATIENT_NAME] = exact
    return replace(query, keys=tuple(keys.items()))
