"""`SeenStates`: the states of studies that other members have reported in answers and offers.

A retrieval reads them to learn whether another member may have more of a study (PROTOCOL 9.3.3).
They name no patient, and can only make a retrieval wait longer, so no decision has to remove them.
"""

from collections.abc import Container, Iterable

from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.instances import StudyState

MAX_STATES = 8_192
"""States of all studies: about 4 MB."""

MAX_STATES_OF_STUDY = 64

KEPT_S = 86_400.0


class SeenStates:
    def __init__(self) -> None:
        self._states = Cache[tuple[StudyState, ...]](MAX_STATES, KEPT_S, unchanging)

    def of(self, study_uid: str) -> tuple[StudyState, ...]:
        """The distinct states of a study, in the order in which they were first seen."""
        return self._states.get(study_uid) or ()

    def add(self, states: Iterable[StudyState]) -> None:
        for state in states:
            if state not in (known := self.of(state.study_uid)):
                self._store(state.study_uid, (*known, state)[-MAX_STATES_OF_STUDY:])

    def remove(self, study_uid: str, outdated: Container[StudyState]) -> None:
        self._store(study_uid, tuple(each for each in self.of(study_uid) if each not in outdated))

    def _store(self, study_uid: str, states: tuple[StudyState, ...]) -> None:
        self._states.add(study_uid, states, max(1, len(states)))
