"""What a session remembers of the forms that it has sent, so that a repeated one acts once."""

import time
from collections.abc import Awaitable, Callable

import trio
from starlette.responses import Response

from meshpacs.common.limits import MAX_KEPT_SUBMISSIONS
from meshpacs.common.structs import Mutable, field

KEEP_S = 600.0
"""How long the outcome of a form is kept, for a repeat and for Back and reload."""


class _Submission(Mutable):
    until_s: float
    turn: trio.Lock = field(default_factory=trio.Lock)
    outcome: Response | None = None


class Submissions:
    """The outcomes of one session's forms, each under the key that the browser gave its form."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        """`clock` returns seconds."""
        self._clock = clock
        self._kept: dict[str, _Submission] = {}
        """The oldest first."""

    async def once(self, key: str, act: Callable[[], Awaitable[Response]]) -> Response:
        """Act, unless that has succeeded under this key. A repeat waits, and gets the same outcome.

        An error is not kept, so the next attempt acts again.
        """
        self._forget_old()
        submission = self._kept.setdefault(key, _Submission(self._clock() + KEEP_S))
        async with submission.turn:
            outcome = submission.outcome or await act()
            if outcome.status_code < 400:
                submission.outcome = outcome
            return outcome

    def outcome(self, key: str) -> Response | None:
        """The outcome under this key; None if there is none, or it is forgotten."""
        self._forget_old()
        submission = self._kept.get(key)
        return submission.outcome if submission else None

    def replace(self, key: str, outcome: Response) -> None:
        """Keep another outcome under a key, unless it is forgotten. A repeat still does not act."""
        if key in self._kept:
            self._kept[key].outcome = outcome

    def _forget_old(self) -> None:
        newest = list(self._kept.items())[-MAX_KEPT_SUBMISSIONS:]
        self._kept = {key: kept for key, kept in newest if kept.until_s > self._clock()}
