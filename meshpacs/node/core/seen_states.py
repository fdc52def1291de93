"""`SeenStates`: the states of studies that other members have reported in answers and offers.

A retrieval reads them to learn whether another member may have more of a study (PROTOCOL 9.3.3).
They name no patient, and can only make a retrieval wait or warn, so no decision has to remove them.
"""

from collections.abc import Container, Iterable

from meshpacs.common.cache import Cache, unchanging
from meshpacs.common.ids import NodeId
from meshpacs.common.instances import StudyState

MAX_STATES = 8_192
"""States of all studies: about 4 MB."""

MAX_STATES_OF_STUDY = 64

KEPT_S = 86_400.0

HeldState = tuple[NodeId, StudyState]
"""A holder, and a state that it has reported."""


class SeenStates:
    def __init__(self) -> None:
        self._states = Cache[tuple[HeldState, ...]](MAX_STATES, KEPT_S, unchanging)

    def of(self, study_uid: str) -> tuple[HeldState, ...]:
        """The states of a study. A holder may have several, as its answers come in any order."""
        return self._states.get(study_uid) or ()

    def add(self, states: Iterable[HeldState]) -> None:
        for holder, state in states:
            if (holder, state) not in (known := self.of(state.study_uid)):
                self._store(state.study_uid, (*known, (holder, state))[-MAX_STATES_OF_STUDY:])

    def remove(self, study_uid: str, outdated: Container[HeldState]) -> None:
        known = self.of(study_uid)
        if (left := tuple(state for state in known if state not in outdated)) != known:
            self._store(study_uid, left)

    def _store(self, study_uid: str, states: tuple[HeldState, ...]) -> None:
        self._states.add(study_uid, states, max(1, len(states)))
