"""The search strategies that a scenario can name in `search.strategy`.

With `fidelity = "kernel"` these are the compiled models in `STRATEGIES`. With `fidelity = "engine"`
the real protocol searches, with the parameters of `AskEveryone`, `AskBall` or `AskRings`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from meshpacs.common.limits import MAX_TTL
from meshpacs_sim.strategies.broadcast_tree import BroadcastTree
from meshpacs_sim.strategies.digests import Digests
from meshpacs_sim.strategies.flooding import Ball, Everyone, ExpandingRing, Ttl, TtlFlood
from meshpacs_sim.strategies.indexes import CentralIndex, LogDht, OneHopDht
from meshpacs_sim.strategies.random_search import RandomProbing, RandomWalkers
from meshpacs_sim.strategies.strategy import Parameters
from meshpacs_sim.strategies.super_nodes import SuperNodes

STRATEGIES: Mapping[str, type[Parameters]] = {
    "everyone": Everyone,
    "ball": Ball,
    "expanding_ring": ExpandingRing,
    "ttl_flood": TtlFlood,
    "random_walkers": RandomWalkers,
    "random_probing": RandomProbing,
    "digests": Digests,
    "broadcast_tree": BroadcastTree,
    "super_nodes": SuperNodes,
    "central_index": CentralIndex,
    "one_hop_dht": OneHopDht,
    "log_dht": LogDht,
}
"""Strategies for the fidelity `kernel`. Each class is a frozen dataclass and a `Strategy`; its
fields become keys of `[search]`, with the bounds in their annotations."""

KERNEL: Mapping[str, type] = STRATEGIES

Budget = Annotated[float, Meta(ge=0.5, le=30)]
"""The time budget of a query in seconds; the protocol allows 30 at most (PROTOCOL 4.4)."""

BUDGET_S = 10.0
"""The engine's default time budget of a query, in seconds."""


@dataclass(frozen=True, slots=True)
class AskEveryone:
    """A query to all nodes, which every node forwards once; the mode that clinics use (PROTOCOL
    4.3).
    """

    budget_s: Budget = BUDGET_S
    """Time limit of a query."""

    @property
    def ttls(self) -> tuple[int, ...]:
        """The TTL of each successive query; 0 is unlimited."""
        return (0,)


@dataclass(frozen=True, slots=True)
class AskBall:
    """A query to all nodes within `ttl` hops (PROTOCOL 4.3)."""

    ttl: Ttl = 3
    """Maximum number of hops."""
    budget_s: Budget = BUDGET_S
    """Time limit of a query."""

    @property
    def ttls(self) -> tuple[int, ...]:
        """The TTL of each successive query."""
        return (self.ttl,)


@dataclass(frozen=True, slots=True)
class AskRings:
    """An expanding ring: queries with larger and larger TTLs, until one finds a copy."""

    ttls: Annotated[tuple[Ttl, ...], Meta(min_length=1, max_length=MAX_TTL)] = (1, 2, 3, 5, 7)
    """Maximum number of hops of each successive query, rising."""
    budget_s: Budget = BUDGET_S
    """Time limit of each query."""

    def __post_init__(self) -> None:
        """Check that the TTLs rise.

        Raises:
            ValueError: they do not.
        """
        if list(self.ttls) != sorted(set(self.ttls)):
            raise ValueError(f"has ttls {list(self.ttls)}, which do not rise")


ENGINE: Mapping[str, type] = {
    "everyone": AskEveryone,
    "ball": AskBall,
    "expanding_ring": AskRings,
}
"""Strategies for the fidelity `engine`."""

PLAIN = "everyone"
"""The strategy of a scenario without a table `search`."""
