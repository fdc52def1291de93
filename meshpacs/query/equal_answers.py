"""Tells from the holders' series of a study whether one holder can answer a search for all."""

from collections.abc import Mapping, Sequence

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    SERIES_INSTANCE_UID,
    Level,
    attributes_to,
    stripped_text,
)
from meshpacs.query.matching import Matcher
from meshpacs.query.query import Query, Row

_OF_STUDY = frozenset(attribute.tag for attribute in attributes_to(Level.STUDY))


def answer_equally(query: Query, series: Mapping[NodeId, Sequence[Row]], own: NodeId) -> bool:
    """Whether no holder adds to the rows of `own` for a search within one study, or changes them.

    `series` has each member's rows for all series of that study, with all attributes. Instances
    need no comparison: equal states mean equal files, and no correction changes their level.
    """
    own_series = series.get(own, ())
    if not own_series or any(row.patients for row in own_series):
        return False  # the rows do not say which instance has which of several patients
    # Another holder may match by a version of the patient that it does not show.
    study_keys = tuple(key for key in query.keys if key[0] in _OF_STUDY)
    matcher = Matcher(Query(Level.STUDY, study_keys), query.rules)
    if not all(matcher.matches(row.record) for row in own_series):
        return False
    expected = _as_asked(query, own_series)
    return all(_as_asked(query, rows) == expected for rows in series.values() if rows)


def _as_asked(query: Query, series: Sequence[Row]) -> list[Row]:
    """The rows in one order, with only the attributes that the query matches or returns."""
    tags = {ISSUER_OF_PATIENT_ID, SERIES_INSTANCE_UID, *query.returns, *dict(query.keys)}
    rows = sorted(series, key=lambda row: stripped_text(row.record, SERIES_INSTANCE_UID))
    if not query.returns:
        return rows
    return [
        replace(row, record={tag: row.record[tag] for tag in tags & row.record.keys()})
        for row in rows
    ]
