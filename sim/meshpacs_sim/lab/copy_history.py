"""Lets the runs of a sweep that differ only in `[search]` share one simulation of `[copies]`.

The kernel's searches fetch nothing. So such runs read the same holders in the same hours, and end
with the same totals. The first run simulates and records them, and the others replay them.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from copy import deepcopy
from math import ceil
from typing import Self

from meshpacs.common.ids import Micros
from meshpacs_sim.churn.models import HOUR
from meshpacs_sim.lab.scenario import Scenario
from meshpacs_sim.replication.years import CopySimulation
from meshpacs_sim.strategies.strategy import Copies

MAX_CONTENTS = 1_000
"""Maximum searched studies of a shared history, which keeps their holders for every hour."""

MAX_GROUP = 16
"""Maximum runs of one group. A worker returns them together, so an interrupt loses them all."""


def history_groups(scenarios: Sequence[Scenario], workers: int) -> list[list[int]]:
    """The indexes of the scenarios, in groups that can share a history.

    A group has at most one worker's share of the runs, so that one seed still runs in parallel.
    """
    alike = defaultdict[str | int, list[int]](list)
    for number, scenario in enumerate(scenarios):
        key = repr(scenario.tree | {"search": None}) if _can_share(scenario) else number
        alike[key].append(number)
    size = min(MAX_GROUP, ceil(len(scenarios) / max(1, workers)))
    return [group[at : at + size] for group in alike.values() for at in range(0, len(group), size)]


def _can_share(scenario: Scenario) -> bool:
    return (
        scenario.fidelity == "kernel"
        and scenario.copies.days > 0
        and scenario.content.contents <= MAX_CONTENTS
        and not scenario.measure.half_width  # with it, the search decides when the run ends
    )


class CopyHistory:
    """Stands in for the `CopySimulation` of each run of a group, one run after the other."""

    _simulation: CopySimulation

    def __init__(self) -> None:
        self._by_hour: dict[int, Copies] = {}
        self._hour = 0
        self._current: Copies | None = None

    def begin_run(self, simulate: Callable[[], CopySimulation]) -> Self:
        """Go to the first hour of the searches. Only the first run calls `simulate`."""
        if not self._by_hour:
            self._simulation = simulate()
        self._hour = 0
        self._current = None
        return self

    def advance(self, when: Micros) -> None:
        """Go to this time of the searches, and simulate the hours that no run has reached yet."""
        self._simulation.advance(when)
        if when // HOUR != self._hour:
            self._hour = when // HOUR
            self._current = None

    def searched_copies(self) -> Copies:
        """The holders of the searched studies in this hour."""
        if self._hour not in self._by_hour:
            self._by_hour[self._hour] = self._simulation.searched_copies()
        if self._current is None:
            # A user's strategy may change the arrays, for example by shuffling holders.
            self._current = deepcopy(self._by_hour[self._hour])
        return self._current

    @property
    def totals(self) -> dict[str, int]:
        """The results at the end of the searches."""
        return self._simulation.totals
