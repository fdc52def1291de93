"""Copies that earlier searches have left: owner, path and random replication (Lv et al. 2002).

Random walkers do all searches. After each success further nodes keep a copy: the origin alone, all
nodes on the path of the walker that found it, or as many nodes as that path has, drawn from all
nodes that the walkers visited (section 6). Each node keeps `room` copies beside its initial ones,
which are never removed; for one more, another is removed at random.

In the long run owner replication leads to a proportional placement, because copies of a content are
made as often as it is found. Path and random replication lead to the square root, because each
search also makes as many copies as it was long (Cohen and Shenker 2002). Not modelled: how long
copying takes, and the size of a copy.

With `[copies]`, no walk is simulated, and `new_holders` is called after each fetch. The path then
leads to the owner through random online clinics, and all online clinics count as visited.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from operator import index
from typing import Annotated, ClassVar

import numpy as np
from msgspec import Meta

from meshpacs.common.wrong_result import wrong_result
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs.mesh.replication.policy import Policy, Study
from meshpacs_sim.strategies.random_search import RandomWalkers, RandomWalks
from meshpacs_sim.strategies.scene_arrays import new_counts, scene_arrays
from meshpacs_sim.strategies.strategy import (
    Bools,
    Copies,
    Int32s,
    Int64s,
    Parameters,
    Scene,
    Searches,
)

MAX_RECORDED_STEPS = 100_000_000
"""Maximum recorded steps of all walkers of one search; four bytes each."""

_CHOICE = word(b"replication/choice")
_EVICTION = word(b"replication/eviction")


@dataclass(frozen=True)
class Replication(Parameters, Policy, ABC):
    """A rule for which nodes keep a copy after a search, and the random walkers that search."""

    name: ClassVar[str]

    room: Annotated[int, Meta(ge=1, le=10_000)] = 4
    """Copies that each node keeps beside its initial ones."""
    walkers: Annotated[int, Meta(ge=1, le=4_096)] = 32
    """Number of random walkers of each search."""
    check_every: Annotated[int, Meta(ge=0, le=1_000_000)] = 4
    """Steps between two checks with the origin; 0: never."""
    steps: Annotated[int, Meta(ge=1, le=100_000)] = 1_024
    """Maximum number of steps of one walker."""

    def __post_init__(self) -> None:
        """Check the parameters.

        Raises:
            ValueError: one is out of bounds, or the walkers' paths need too much memory.
        """
        super().__post_init__()
        if self.walkers * self.steps > MAX_RECORDED_STEPS:
            raise ValueError(
                f"{self.walkers} walkers of {self.steps} steps are too many: at most "
                f"{MAX_RECORDED_STEPS:,} steps are recorded"
            )

    @abstractmethod
    def new_holders(self, search: int, seed: int, path: Int32s, visited: Int32s) -> list[int]:
        """The nodes that keep a copy.

        `path` leads from the origin to the holder that was found. `visited` has for each node the
        last search whose walkers visited it.
        """

    def wanted_copies(self, study: Study) -> float:  # noqa: ARG002
        """As `copies.strategy`, a rule gives no leases: only fetches leave copies."""
        return 1

    def checked_holders(self, search: int, seed: int, path: Int32s, visited: Int32s) -> list[int]:
        """Call `new_holders`, and raise `ValueError` unless it returns valid node numbers."""
        nodes = self.new_holders(search, seed, path, visited)
        with suppress(TypeError):
            nodes = list(map(index, nodes))
            if all(0 <= node < len(visited) for node in nodes):
                return nodes
        raise wrong_result(self.new_holders, nodes, f"a list of nodes, 0 to {len(visited) - 1}")

    def replicate(self, scene: Scene, searches: Searches) -> Copies:
        """Do all searches one after another; returns the copies that there are then."""
        arrays = scene_arrays(scene, searches)
        rule = RandomWalkers(self.walkers, self.check_every, self.steps)
        walks = RandomWalks(arrays, new_counts(arrays), rule, record_paths=True)
        storage = NodeStorage(scene, self.room)
        holds = np.full(len(arrays.up), -1, np.int32)
        for search, content in enumerate(arrays.contents.tolist()):
            holds[storage.held[content]] = search
            path = walks.walk(search, holds)
            if len(path):
                for node in self.checked_holders(search, scene.seed, path, walks.visited):
                    storage.add(node, content)
        return storage.copies()


@dataclass(frozen=True)
class Owner(Replication):
    """The node that asked keeps a copy (Lv et al. 2002)."""

    name: ClassVar[str] = "owner"

    def new_holders(self, search: int, seed: int, path: Int32s, visited: Int32s) -> list[int]:  # noqa: ARG002
        """Only the origin keeps a copy."""
        return [int(path[0])]


@dataclass(frozen=True)
class Path(Replication):
    """All nodes on the path from the origin to the copy keep one (Lv et al. 2002)."""

    name: ClassVar[str] = "path"

    def new_holders(self, search: int, seed: int, path: Int32s, visited: Int32s) -> list[int]:  # noqa: ARG002
        """All nodes of the path keep a copy."""
        return list(path[:-1].tolist())


@dataclass(frozen=True)
class Random(Replication):
    """As many nodes as with path replication keep a copy, drawn from all that the walkers visited
    (Lv et al. 2002).
    """

    name: ClassVar[str] = "random"

    def new_holders(self, search: int, seed: int, path: Int32s, visited: Int32s) -> list[int]:
        """Random nodes that the walkers have visited keep a copy."""
        wanted = len(set(path[:-1].tolist()))
        nodes = np.flatnonzero(visited == search).tolist()
        for turn in range(min(wanted, len(nodes))):
            bits = draw(seed, search, _CHOICE, turn)
            other = turn + (bits * (len(nodes) - turn) >> 64)
            nodes[turn], nodes[other] = nodes[other], nodes[turn]
        return nodes[:wanted]


REPLICATIONS: Mapping[str, type[Replication]] = {"owner": Owner, "path": Path, "random": Random}


class NodeStorage:
    """The copies at each node: initial ones, and a limited number of later ones."""

    def __init__(self, scene: Scene, room: int) -> None:
        """Begin with the scene's copies, and `room` empty slots at each node."""
        copies = scene.copies
        nodes = scene.overlay.size
        self._seed = scene.seed
        self.held: Bools = np.zeros((copies.contents, nodes), np.bool_)
        """Shape (contents, nodes): whether the node has a copy of the content."""
        self.held[np.repeat(np.arange(copies.contents), copies.counts), copies.holders] = True
        self._slots: Int64s = np.full((nodes, room), -1, np.int64)
        self._used = np.zeros(nodes, np.int64)
        self._evictions = 0

    def add(self, node: int, content: int) -> None:
        """Keep a copy at a node, in place of another if all its slots are used."""
        if self.held[content, node]:
            return
        slot = int(self._used[node])
        if slot == self._slots.shape[1]:
            slot = draw(self._seed, node, _EVICTION, self._evictions) * slot >> 64
            self._evictions += 1
            self.held[self._slots[node, slot], node] = False
        else:
            self._used[node] += 1
        self._slots[node, slot] = content
        self.held[content, node] = True

    def copies(self) -> Copies:
        """All copies that there are now."""
        contents, holders = np.nonzero(self.held)
        starts = np.zeros(len(self.held) + 1, np.int64)
        np.cumsum(np.bincount(contents, minlength=len(self.held)), out=starts[1:])
        return Copies(starts, holders.astype(np.int32))
