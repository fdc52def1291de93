"""`ListedIds`: the Patient ID by which this clinic has lately found each study.

Two owners' versions of a study have one UID, and a retrieval names only that. So the ID is
remembered, and later lists and fetches prefer the holders that show the study with it.
"""

from collections.abc import Iterable

from meshpacs.common.cache import Cache, unchanging
from meshpacs.dataset.attributes import PATIENT_ID, stripped_text
from meshpacs.query.naming import exact_values
from meshpacs.query.query import Query, Row

MAX_STUDIES = 10_000

LISTED_S = 12 * 3600.0
"""Seconds for which a workstation's list may stay open: a working day."""


class ListedIds:
    """For any thread. It is kept only in memory."""

    def __init__(self) -> None:
        self._ids = Cache[str](MAX_STUDIES, LISTED_S, unchanging)

    def note(self, query: Query, rows: Iterable[Row]) -> None:
        """Remember the studies that a query has found, if it names one Patient ID."""
        if len(numbers := exact_values(query, PATIENT_ID)) != 1:
            return
        for row in rows:
            if stripped_text(row.record, PATIENT_ID) in numbers:
                for study in row.studies:
                    self._ids.add(study.study_uid, numbers[0], 1)

    def get(self, study_uid: str) -> str | None:
        return self._ids.get(study_uid)
