"""User-defined search protocols: messages, timers and node state on the engine's network.

The real engine of each node keeps the overlay. The protocol's messages share its links, so they
meet the same latencies, bandwidths, churn and faults. docs/own-protocols.md is the manual.

The kind of a query's first message counts as the kind that spreads it. `query_messages` counts that
kind, or the kind `ask` if there is one. With `[copies]`, a clinic fetches its hit when the query
ends. Across a partition, a message to a neighbour waits while their link lasts, and any other is
lost. Adversaries of the kind `drop` send no messages; `lie` is refused.

A run fails beyond 1,000 messages a node for one query, or `search.max_events_per_s` timers and
other messages a node. A loop that neither sends nor sets a timer is not detected.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Generator
from copy import deepcopy
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace
from typing import Annotated, Any, Protocol

from msgspec import Meta

from meshpacs.common.ids import SECOND
from meshpacs.common.wrong_result import wrong_result
from meshpacs_sim.simulation.network import OwnMessage, OwnQuery
from meshpacs_sim.simulation.progress import ProgressLimit
from meshpacs_sim.simulation.world import World
from meshpacs_sim.strategies.catalogue import BUDGET_S, Budget
from meshpacs_sim.strategies.strategy import SIZES, Kind, Parameters


@dataclass(frozen=True, kw_only=True)
class SearchProtocol(Parameters, ABC):
    """A search protocol that sends its own messages."""

    budget_s: Budget = BUDGET_S
    """Time limit of a query."""
    max_events_per_s: Annotated[int, Meta(ge=1)] = 10_000
    """Timers and messages of upkeep, per node and simulated second, above which the run is ended.
    The default lets all nodes of the largest mesh send a message to all others, twice."""

    def start(self, node: "Node") -> None:
        """The node comes online, without state or timers."""

    @abstractmethod
    def search(self, node: "Node", query: OwnQuery) -> None:
        """A user of the node begins a query."""

    @abstractmethod
    def receive(self, node: "Node", message: OwnMessage) -> None:
        """A message reaches the node."""


@dataclass(slots=True, eq=False)
class Timer:
    """A call that `Node.after` has scheduled."""

    is_cancelled: bool = False

    def cancel(self) -> None:
        """Prevent the call. Does nothing if it has already happened."""
        self.is_cancelled = True


def call(method: Callable[..., object], *arguments: Any) -> None:
    """Call a method of a protocol, and check that it returns None.

    A return value would be lost, and a generator would never run. `return node.after(...)` is
    allowed.
    """
    if (result := method(*arguments)) is not None and type(result) is not Timer:
        raise wrong_result(method, result, "None (report with node.found, wait with node.after)")


class Experiment(Protocol):
    """The run that knows the holders, and measures the queries."""

    limit: ProgressLimit

    def holds(self, node: int, content: int) -> bool: ...
    def contents_of(self, node: int) -> list[int]: ...
    def may_send(self, query: OwnQuery, kind: str) -> bool: ...
    def note_holder(self, query: OwnQuery, holder: int, hops: int) -> None: ...
    def count(self, name: str, amount: float, query: OwnQuery | None) -> None: ...
    def observe(self, name: str, value: float) -> None: ...


class Node:
    """A node as a protocol sees it, until it goes offline."""

    def __init__(self, world: World, number: int, experiment: Experiment) -> None:
        self._world = world
        self._host = world.hosts[number]
        self._experiment = experiment
        self._engine = self._host.engine
        self.number = number
        self.mesh_size = len(world.hosts)
        self.state = SimpleNamespace()
        self.random = Random(f"{world.seed}/{number}/{self._host.incarnation}")  # noqa: S311

    @property
    def now_s(self) -> float:
        """Simulated seconds since the start of the run."""
        return self._world.now / SECOND

    @property
    def neighbours(self) -> list[int]:
        """The nodes to which this node believes it has an overlay link."""
        return sorted(self._host.links)

    @property
    def contents(self) -> list[int]:
        """The contents that the node holds now."""
        return self._experiment.contents_of(self.number)

    def holds(self, content: int) -> bool:
        """Whether the node holds this content now."""
        if not hasattr(content, "__index__"):
            raise TypeError(f"holds() takes a number, such as query.content, not {content!r:.80}")
        return self._experiment.holds(self.number, content)

    def send(
        self,
        to: int,
        kind: str,
        data: Any = None,
        *,
        query: OwnQuery | None = None,
        size: int = SIZES[Kind.ASK],
    ) -> None:
        """Send a copy of `data`. The message counts as a cost of `query`, or else as upkeep."""
        if to == self.number or to not in range(self.mesh_size):
            raise ValueError(f"`to` is {to!r}; name another node from 0 to {self.mesh_size - 1}")
        if not (type(kind) is str and size >= 1 and type(query) in (OwnQuery, type(None))):
            raise ValueError("`kind` must be a text, `size` at least 1, and `query` a query")
        if query is None:
            self._experiment.limit.count(self._world.now, f"messages {kind!r} without a query")
        if query is None or self._experiment.may_send(query, kind):
            links = self._world.connections
            send = links.send if to in self._host.links else links.send_direct
            message = OwnMessage(self.number, kind, deepcopy(data), query, int(size))
            send(self._host, int(to), message)

    def after(self, seconds: float, function: Callable[..., object], *arguments: Any) -> Timer:
        """Call `function(node, *arguments)` later, unless the node goes offline first."""
        if seconds < 0 or callable(function) is False:
            raise ValueError("a timer takes seconds from 0, and a function")
        name = getattr(function, "__qualname__", type(function).__name__)
        self._experiment.limit.count(self._world.now, f"timers for {name}()")
        timer = Timer()

        def expire() -> None:
            if self._host.engine is self._engine and not timer.is_cancelled:
                result = function(self, *arguments)  # a lambda may return anything
                if isinstance(result, Generator | Coroutine):
                    raise wrong_result(function, result, "None (wait with node.after)")

        self._world.at(self._world.now + round(seconds * SECOND), expire)
        return timer

    def found(self, query: OwnQuery, holder: int, hops: int = 1) -> None:
        """Report a holder to the user who has asked."""
        if query.origin != self.number:
            raise ValueError("only query.origin can report a holder; send it a message")
        self._experiment.note_holder(query, int(holder), int(hops))

    def count(self, name: str, amount: float = 1, *, query: OwnQuery | None = None) -> None:
        """Add to a custom measure: a count of `query`, or else of the whole run."""
        if type(query) not in (OwnQuery, type(None)):
            raise ValueError("`query` must be a query")
        self._experiment.count(name, amount, query)

    def observe(self, name: str, value: float) -> None:
        """Record a value of a custom measure. The results have the mean of all values of a run."""
        self._experiment.observe(name, value)
