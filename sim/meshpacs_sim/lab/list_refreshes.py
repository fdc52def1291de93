# ruff: noqa: ARG002 - methods of an interface have all its arguments.
"""Refreshes the open study lists of an engine run, as the web page does."""

from collections import Counter
from functools import partial

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Micros, QueryId
from meshpacs.mesh.protocol.prng import Draws
from meshpacs.query.query import CompletenessReport, Status
from meshpacs_sim.lab.engine_metrics import EngineMetrics
from meshpacs_sim.lab.run_inputs import RunInputs, to_micros
from meshpacs_sim.simulation.hosts import SimulatedQuery
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import FINISH_US, World
from meshpacs_sim.workload.open_lists import LIST_QUERY, ListedArchive

ANSWERED = (Status.ANSWERED, Status.TRUNCATED)
"""A clinic with more than a page of studies reports its answer as truncated."""


class ListRefreshes(Observer):
    """Sends the queries of `[lists]`. A list pauses after each refresh, whatever its result."""

    def __init__(self, inputs: RunInputs, metrics: EngineMetrics) -> None:
        self._inputs = inputs
        self._metrics = metrics
        self._pause_us = inputs.scenario.lists.pause_us(inputs.size)
        self._running: dict[int, SimulatedQuery] = {}
        """The unfinished refresh of each host."""
        self.totals: Counter[str] = Counter()

    def begin(self, world: World) -> None:
        """Give all archives their listed studies, and open each list at a random time."""
        self._world = world
        self.totals.update(refreshes=0, refreshes_complete=0)
        lists = self._inputs.scenario.lists
        start = to_micros(self._inputs.scenario.measure.warm_up_s)
        for host in world.hosts:
            draws = Draws(self._inputs.seed("lists"), host.node)
            host.archive = ListedArchive(host.archive, lists, draws, lambda: world.now)
            if host.index < lists.clinics:
                opened = start + draws.below("opened", self._pause_us)
                world.at(opened, partial(self._refresh, host.index))

    def asked(self, now: Micros, query: SimulatedQuery) -> None:
        if query.query is LIST_QUERY:
            self._running[query.origin] = query
            self._metrics.queries[query.query_id].purpose = "lists"
            self._world.at(now + FINISH_US, partial(self._settle, query.query_id))

    def finished(
        self, now: Micros, host: int, query_id: QueryId, report: CompletenessReport
    ) -> None:
        query = self._running.get(host)
        if query is not None and query.query_id == query_id:
            self.totals["refreshes"] += 1
            if all(member.status in ANSWERED for member in report.members):
                self.totals["refreshes_complete"] += 1
            self._pause(host)

    def crashed(self, now: Micros, host: int) -> None:
        if host in self._running:
            self._pause(host)

    def _refresh(self, host: int) -> None:
        if not self._world.hosts[host].running:
            self._pause(host)
            return
        try:
            self._world.ask(host, LIST_QUERY)
        except Unavailable:
            self._pause(host)

    def _pause(self, host: int) -> None:
        if query := self._running.pop(host, None):
            query.rows.clear()  # the world keeps every query, and these rows would fill the memory
        self._world.at(self._world.now + self._pause_us, partial(self._refresh, host))

    def _settle(self, query_id: QueryId) -> None:
        self._metrics.settle(query_id)
