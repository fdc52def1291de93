"""The observations of one run. `run`, `sweep` and the reports take all their means from these."""

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from meshpacs_sim.lab.results import Results
from meshpacs_sim.lab.scenario import Scenario
from meshpacs_sim.statistics.intervals import Floats
from meshpacs_sim.strategies.strategy import Bools, Int64s
from meshpacs_sim.units import HOUR_US

SENT = ("answered", "lost")
"""Values of the column `ended` for queries that were sent. Others have no cost."""


@dataclass(frozen=True, eq=False)
class Observations:
    """The tables of one run as arrays; rows are in the order in which queries were asked.

    An array is empty if the run's fidelity does not measure the column.
    """

    scenario: Scenario
    results: Results

    @cached_property
    def counted(self) -> Bools:
        """A mask of the rows after the warm-up."""
        counted: Bools = ~self.results.queries["warm_up"].to_numpy().astype(np.bool_)
        return counted

    @cached_property
    def asked(self) -> Bools:
        """A mask of the rows after the warm-up whose query was sent."""
        return self.counted & self._sent

    @property
    def sent(self) -> int:
        """Number of queries sent, including the warm-up. `load` and `kinds` cover all of them."""
        return int(self._sent.sum())

    @cached_property
    def _sent(self) -> Bools:
        return np.array(
            [ending in SENT for ending in self.results.queries["ended"].to_pylist()], bool
        )

    def column(self, name: str) -> Floats:
        """One column of all rows, including the warm-up."""
        values: Floats = self.results.queries[name].to_numpy().astype(np.float64)
        return values

    def share(self, name: str, among: Bools | None = None) -> Floats:
        """Hits and misses of the counted rows. A query that was never sent is a miss."""
        values = self.column(name)[self.counted if among is None else self.counted & among]
        return values[~np.isnan(values)]

    def cost(self, name: str, among: Bools | None = None) -> Floats:
        """One column of the counted rows whose query was sent."""
        values = self.column(name)[self.asked if among is None else self.asked & among]
        return values[~np.isnan(values)]

    def found(self, name: str) -> Floats:
        """One column of the counted rows that found a copy: hops or latency."""
        values = self.column(name)
        return values[self.counted & (values >= 0)]

    def load(self, name: str) -> Floats | None:
        """Load of each node for 1,000 queries; None if this fidelity does not measure it."""
        column = self.results.loads[name]
        if column.null_count or not len(column) or not self.sent:
            return None
        loads: Floats = column.to_numpy().astype(np.float64) * 1_000 / self.sent
        return loads

    @property
    def size(self) -> int:
        """Number of nodes; a topology may have fewer than the scenario asks for."""
        return len(self.results.loads) or self.scenario.mesh.size

    @cached_property
    def hours(self) -> float | None:
        """Simulated time; None if the run does not record it."""
        told = self.totals.get("simulated_us")
        return told / HOUR_US if told else None

    @cached_property
    def totals(self) -> dict[str, int]:
        """The totals of the whole run, by name."""
        table = self.results.totals
        return dict(zip(table["what"].to_pylist(), table["value"].to_pylist(), strict=True))

    @cached_property
    def kinds(self) -> tuple[tuple[str, str, int, int | None], ...]:
        """Purpose, type, messages and bytes of each message type, over the whole run."""
        table = self.results.messages
        names = ("purpose", "type", "messages", "bytes")
        return tuple(zip(*(table[name].to_pylist() for name in names), strict=True))

    @cached_property
    def sample_times(self) -> Int64s:
        """When availability was sampled, in microseconds."""
        return self.over_time("when_us").astype(np.int64)

    @property
    def contents(self) -> int:
        """Number of contents that have at least one holder."""
        return int(self.totals.get("contents", self.scenario.content.contents))

    def relative(self, name: str) -> Floats:
        """One column of the availability samples, per copy, node or content."""
        wholes = {"copies_up": self.over_time("copies"), "nodes_up": np.array(self.size)}
        return self.over_time(name) / np.maximum(1, wholes.get(name, self.contents))

    def over_time(self, name: str) -> Floats:
        """One column of the availability samples."""
        values: Floats = self.results.availability[name].to_numpy().astype(np.float64)
        return values
