"""Where copies are when a run begins: how many of each content, and at which nodes.

A `Placement` divides a budget of copies among contents by how often each is requested (Cohen and
Shenker 2002), and puts the copies of each at different nodes, drawn at random. Every content gets
at least one copy and at most one for each node. Within these limits copies are as close to the
shares as whole numbers can be, and the whole budget is used. Further copies can come from earlier
searches (`meshpacs_sim.strategies.replication`).
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, ClassVar

import numpy as np
import numpy.typing as npt
from msgspec import Meta

from meshpacs.common.ids import NodeId
from meshpacs.common.wrong_result import wrong_result
from meshpacs.mesh.protocol.prng import draw as draw_int
from meshpacs.mesh.protocol.prng import word
from meshpacs.mesh.replication.policy import Policy
from meshpacs_sim.graphs.csr import Csr
from meshpacs_sim.kernel.compiler import Word, below, compiled, draw
from meshpacs_sim.strategies.replication import REPLICATIONS, Replication
from meshpacs_sim.strategies.scene_arrays import purpose
from meshpacs_sim.strategies.strategy import Copies, Int64s, Parameters, Scene, Searches

Floats = npt.NDArray[np.float64]

COPIES = 1_000_000_000
"""Largest budget; four bytes for each copy."""

MAX_REPLICATION_CELLS = 1_000_000_000
"""Maximum of nodes times contents if a replication rule is used; each takes two bytes."""

_HOLDER = purpose("placement/holder")
_CONTENT = word(b"lab/earlier content")
_ASKER = word(b"lab/earlier asker")


@dataclass(frozen=True)
class Placement(Parameters, Policy, ABC):
    """A budget of copies and a rule for dividing it.

    As `copies.strategy`, its budget is `copies.least` for each study.
    """

    name: ClassVar[str]

    budget: Annotated[int, Meta(ge=1, le=COPIES)] = 1_000
    """Number of copies of all contents together."""

    @abstractmethod
    def weights(self, rates: Floats) -> Floats:
        """The proportions of copies, for contents requested at these rates."""

    def choose_partners(
        self, node: NodeId, _hours: int, members: Mapping[NodeId, int]
    ) -> list[NodeId]:
        """Any member can get a copy."""
        return [member for member in members if member != node]

    def place(self, rates: npt.ArrayLike, nodes: int, seed: int) -> Copies:
        """Place copies of contents that are requested at these rates, in any unit.

        An override returns `Copies.of_holders`, with a sorted list of nodes for each content.

        Raises:
            ValueError: the rates or the budget are impossible.
        """
        numbers = np.asarray(rates, np.float64)
        if not _are_weights(numbers):
            raise ValueError("rates of queries must be finite, none negative, and one above 0")
        return random_holders(self.divide(numbers, self.budget, nodes), nodes, seed)

    def divide(self, rates: Floats, budget: int, nodes: int) -> Int64s:
        """The number of copies of each content. Raises `ValueError` for impossible weights."""
        weights = np.asarray(self.weights(rates), np.float64)
        if weights.shape != rates.shape or not _are_weights(weights):
            raise wrong_result(self.weights, weights.tolist(), "a weight for each rate, from 0")
        return divide_budget(weights, budget, nodes)


def _are_weights(numbers: Floats) -> bool:
    return bool(numbers.any() and np.isfinite(numbers).all() and numbers.min() >= 0)


@dataclass(frozen=True)
class Uniform(Placement):
    """Every content has the same number of copies (Cohen and Shenker 2002)."""

    name: ClassVar[str] = "uniform"

    def weights(self, rates: Floats) -> Floats:
        """Give all contents the same weight."""
        return np.ones_like(rates)


@dataclass(frozen=True)
class Proportional(Placement):
    """The number of copies is proportional to how often a content is requested, as if every node
    that asked kept one (Cohen and Shenker 2002).
    """

    name: ClassVar[str] = "proportional"

    def weights(self, rates: Floats) -> Floats:
        """Use the request rates themselves as weights."""
        return rates


@dataclass(frozen=True)
class SquareRoot(Placement):
    """The number of copies is proportional to the square root of how often a content is requested,
    which makes blind search shortest (Cohen and Shenker 2002).
    """

    name: ClassVar[str] = "square_root"

    def weights(self, rates: Floats) -> Floats:
        """Use the square roots of the rates, which IEEE 754 rounds alike on every host."""
        return np.sqrt(rates)


PLACEMENTS: Mapping[str, type[Placement]] = {
    "uniform": Uniform,
    "proportional": Proportional,
    "square_root": SquareRoot,
}


@dataclass(frozen=True, slots=True)
class GivenCounts:
    """Each content has the number of copies in `content.copies`."""


@dataclass(frozen=True, slots=True)
class NoReplication:
    """There were no earlier searches."""


PLACEMENT_CHOICES: Mapping[str, type[GivenCounts | Placement]] = {
    "counted": GivenCounts,
    **PLACEMENTS,
}
"""The choices of `content.placement.by`."""

REPLICATION_CHOICES: Mapping[str, type[NoReplication | Replication]] = {
    "none": NoReplication,
    **REPLICATIONS,
}
"""The choices of `content.replication.rule`."""


def divide_budget(weights: Floats, budget: int, nodes: int) -> Int64s:
    """Shape (contents,): each content's number of copies, from 1 to `nodes`, adding up to `budget`.

    Copies that the limits take from one content go to the others. Fractions are only multiplied,
    which is rounded alike on every host, and only whole numbers are added.

    Raises:
        ValueError: the budget is too small or too large.
    """
    contents = len(weights)
    if not contents <= budget <= contents * nodes:
        raise ValueError(
            f"{budget} copies cannot be divided among {contents} contents on {nodes} nodes: "
            "each has at least one copy, and at most one for each node"
        )
    low = 0.0
    high = (nodes + 1.0) / float(weights[weights > 0].min())
    while low < (middle := low + (high - low) / 2) < high:
        spent = int(_limited(weights * middle, nodes).sum())
        low, high = (middle, high) if spent <= budget else (low, middle)
    wanted = weights * low
    counts = _limited(wanted, nodes)
    # The rest is less than one for each content. Those that rounding reduced most get it first.
    missing = np.minimum(wanted, nodes) - counts
    while rest := budget - int(counts.sum()):
        order = np.argsort(-missing, kind="stable")
        order = order[counts[order] < nodes][:rest]
        counts[order] += 1
        missing[order] -= 1
    return counts


def _limited(wanted: Floats, nodes: int) -> Int64s:
    return np.clip(np.floor(wanted), 1, nodes).astype(np.int64)


def random_holders(counts: Int64s, nodes: int, seed: int) -> Copies:
    """Draw `counts` different holders for each content."""
    starts = np.concatenate((np.zeros(1, np.int64), np.cumsum(counts, dtype=np.int64)))
    holders = np.empty(starts[-1], np.int64)
    _draw_holders(np.uint64(seed % (1 << 64)), starts, nodes, np.full(nodes, -1, np.int64), holders)
    # Sort each row.
    holders += np.repeat(np.arange(len(counts)), counts) * nodes
    holders.sort()
    return Copies(starts, (holders % nodes).astype(np.int32))


@compiled
def _draw_holders(
    seed: np.uint64, starts: Int64s, nodes: Word, used_by: Int64s, holders: Int64s
) -> None:
    """Floyd's sampling without replacement (Bentley and Floyd, CACM 1987)."""
    for content in range(len(starts) - 1):
        first, last = starts[content], starts[content + 1]
        for at in range(first, last):
            highest = nodes - (last - at)
            bits = draw(seed, np.uint64(content), _HOLDER, np.uint64(at - first))
            node = below(bits, highest + 1)
            if used_by[node] == content:
                node = highest
            used_by[node] = content
            holders[at] = node


def after_searches(
    copies: Copies, rule: Replication, searches: int, sums: tuple[int, ...], mesh: Csr, seed: int
) -> Copies:
    """The copies after `searches` searches by random nodes, while everybody is online.

    `sums` are running sums of how often each content is requested. A node may ask for a content
    that it holds.
    """
    limits = np.array(sums, np.float64)
    bits = [draw_int(seed, 0, _CONTENT, turn) >> 11 for turn in range(searches)]
    wanted = np.searchsorted(limits, np.array(bits) / 2.0**53 * limits[-1], side="right")
    origins = [draw_int(seed, 0, _ASKER, turn) * mesh.size >> 64 for turn in range(searches)]
    scene = Scene(seed, mesh, np.ones(mesh.size, np.bool_), copies)
    return rule.replicate(scene, Searches(np.array(origins, np.int32), wanted.astype(np.int32)))
