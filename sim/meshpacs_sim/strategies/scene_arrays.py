"""A scene and its searches as arrays, and the functions that all compiled strategies share.

Compiled code cannot use dataclasses. So a `CompiledStrategy` gets `SceneArrays`, and enters what
happens in `SearchCounts`.
"""

import re
from abc import ABC, abstractmethod
from typing import ClassVar, NamedTuple

import numpy as np
import numpy.typing as npt

from meshpacs.mesh.protocol.prng import word
from meshpacs_sim.kernel.compiler import Word, compiled, draw, latency_us
from meshpacs_sim.strategies.strategy import (
    PART_NAMES,
    SIZES,
    Bools,
    Int32s,
    Int64s,
    Kind,
    Outcomes,
    Parameters,
    Scene,
    Searches,
)

Uint64s = npt.NDArray[np.uint64]

# Compiled code knows plain numbers, not members of `Kind`.
ASK = int(Kind.ASK)
GOT = int(Kind.GOT)
CLOSED = int(Kind.CLOSED)
PART = int(Kind.PART)
CHECK = int(Kind.CHECK)
NOTICE = int(Kind.NOTICE)

_NAMES = np.array(PART_NAMES, np.int64)


class SceneArrays(NamedTuple):
    """A scene and its searches; see `Scene`, `Copies` and `Searches`."""

    seed: np.uint64
    starts: Int64s
    ends: Int32s
    up: Bools
    copy_starts: Int64s
    holders: Int32s
    low_us: np.uint64
    high_us: np.uint64
    jitter_us: np.uint64
    link_latencies_us: Int64s | None
    origins: Int32s
    contents: Int32s
    numbers: Int64s


class SearchCounts(NamedTuple):
    """The holders found and the messages sent by the searches so far; see `Outcomes`."""

    found: Int32s
    found_up: Int32s
    """Holders found that are online."""
    kinds: Int64s
    duplicates: Int64s
    hops: Int32s
    latency_us: Int64s
    reached: Int32s
    load: Int64s


def scene_arrays(scene: Scene, searches: Searches) -> SceneArrays:
    """Convert the input of a strategy.

    Raises:
        ValueError: an origin is offline, or an origin or content does not exist.
    """
    origins = searches.origins
    contents = searches.contents
    if len(origins) != len(contents):
        raise ValueError(f"searches have {len(origins)} origins and {len(contents)} contents")
    if len(origins) and not (origins.min() >= 0 and origins.max() < scene.overlay.size):
        raise ValueError(f"an origin is not one of the {scene.overlay.size} nodes")
    if len(contents) and not (contents.min() >= 0 and contents.max() < scene.copies.contents):
        raise ValueError(f"a content is not one of the {scene.copies.contents} contents")
    if not scene.up[origins].all():
        raise ValueError(f"node {origins[~scene.up[origins]][0]} is offline and cannot search")
    return SceneArrays(
        np.uint64(scene.seed % (1 << 64)),
        scene.overlay.starts,
        scene.overlay.ends,
        scene.up,
        scene.copies.starts,
        scene.copies.holders,
        np.uint64(scene.roads.low_us),
        np.uint64(scene.roads.high_us),
        np.uint64(scene.roads.jitter_us),
        scene.link_latencies_us,
        origins,
        contents,
        np.arange(len(origins)) if searches.numbers is None else searches.numbers,
    )


def new_counts(arrays: SceneArrays) -> SearchCounts:
    """Counts for these searches, before anything is sent."""
    searches = len(arrays.origins)
    nodes = len(arrays.up)
    return SearchCounts(
        np.zeros(searches, np.int32),
        np.zeros(searches, np.int32),
        np.zeros((searches, len(SIZES)), np.int64),
        np.zeros(searches, np.int64),
        np.full(searches, -1, np.int32),
        np.full(searches, -1, np.int64),
        np.zeros(searches, np.int32),
        np.zeros(nodes, np.int64),
    )


class CompiledStrategy(Parameters, ABC):
    """Base of the strategies that count their messages in compiled code."""

    name: ClassVar[str]
    """The name in scenarios, such as `ttl_flood` for `TtlFlood`."""

    def __init_subclass__(cls) -> None:
        cls.name = vars(cls).get("name") or re.sub(r"\B(?=[A-Z])", "_", cls.__name__).lower()

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Do all searches, independently of each other."""
        arrays = scene_arrays(scene, searches)
        counts = new_counts(arrays)
        self.count_searches(arrays, counts)
        return outcomes(counts)

    @abstractmethod
    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Record the holders found and the messages sent by all searches."""


def outcomes(counts: SearchCounts) -> Outcomes:
    """Convert the counts to the result of a strategy."""
    shared = counts._asdict()
    found = shared.pop("found")
    found_up = shared.pop("found_up")
    return Outcomes(discovered=found > 0, retrievable=found_up > 0, copies_found=found, **shared)


@compiled
def count_message(counts: SearchCounts, search: Word, kind: Word, receiver: Word) -> None:
    """Count one message that arrives."""
    counts.kinds[search, kind] += 1
    counts.load[receiver] += 1


@compiled
def record_found(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    holder: Word,
    hops: Word,
    when_us: Word,
) -> None:
    """Record that the origin learns of one more holder.

    If it learns of several at the same time, the nearest counts as the first.
    """
    counts.found[search] += 1
    if arrays.up[holder]:
        counts.found_up[search] += 1
    best = counts.latency_us[search]
    if best < 0 or when_us < best or (when_us == best and hops < counts.hops[search]):
        counts.latency_us[search] = when_us
        counts.hops[search] = hops


@compiled
def one_way_us(arrays: SceneArrays, turn: Word, src: Word, dst: Word) -> Word:
    """Latency of a message, from the same tables as in the simulated network.

    The jitters of a direction are used in turn. Search i takes its first hop's at place i of the
    table, and the next place for each further hop.
    """
    given_us = _link_latency_us(arrays.starts, arrays.ends, arrays.link_latencies_us, src, dst)
    if given_us:
        return given_us
    return latency_us(arrays.seed, src, dst, turn, arrays.low_us, arrays.high_us, arrays.jitter_us)


@compiled
def _link_latency_us(
    starts: Int64s, ends: Int32s, latencies_us: Int64s | None, src: Word, dst: Word
) -> Word:
    """The latency that a graph file gives a link, or 0. For None, numba omits the search."""
    if latencies_us is None:
        return np.int64(0)
    slot = starts[src] + np.searchsorted(ends[starts[src] : starts[src + 1]], dst)
    return np.int64(latencies_us[slot]) if slot < starts[src + 1] and ends[slot] == dst else 0


@compiled
def answer_kind(names: Word) -> int:
    """The smallest kind of answer that has space for this number of node names."""
    for size in range(len(_NAMES) - 1):
        if names <= _NAMES[size]:
            return PART + size
    return PART + len(_NAMES) - 1


@compiled
def holders_of(arrays: SceneArrays, content: Word) -> Int32s:
    """The holders of a content in rising order, online or not."""
    return arrays.holders[arrays.copy_starts[content] : arrays.copy_starts[content + 1]]


# Random numbers. A draw is keyed by seed, number, purpose and counter.

_STALE = np.uint64(word(b"index/stale"))
_CERTAIN = np.uint64((1 << 64) - 1)


def purpose(name: str) -> np.uint64:
    """Encode the name of a draw's purpose as the 64-bit word that compiled code takes."""
    return np.uint64(word(name.encode()))


def probability(share: float) -> np.uint64:
    """Encode a probability as the 64-bit threshold that `happens` takes."""
    return np.uint64(min(int(share * 2.0**64), int(_CERTAIN)))


@compiled
def happens(bits: np.uint64, share: np.uint64) -> bool | np.bool_:
    """Whether a random event happens, decided by 64 random bits.

    It never happens with `probability(0.0)`, and always with `probability(1.0)`.
    """
    return share == _CERTAIN or bits < share


@compiled
def draws(seed: np.uint64, count: Word, purpose: np.uint64) -> Uint64s:
    """Draw 64 bits for each number below `count`."""
    bits = np.empty(count, np.uint64)
    for at in range(count):
        bits[at] = draw(seed, np.uint64(at), purpose, np.uint64(0))
    return bits


@compiled
def is_listed(
    arrays: SceneArrays, holder: Word, content: Word, stale: np.uint64
) -> bool | np.bool_:
    """Whether an index that knew of this copy still names it.

    Entries of a holder that is offline are kept with probability `stale`. The draw is the same for
    all indexes, so that strategies differ only by how they search.
    """
    if arrays.up[holder]:
        return True
    return happens(draw(arrays.seed, np.uint64(holder), _STALE, np.uint64(content)), stale)


# Searching in the overlay.

# Columns of the nodes that `nodes_within` finds.
NEAR_NODE = 0
NEAR_HOPS = 1


@compiled
def nearby_buffers(nodes: Word) -> tuple[Int64s, Int64s]:
    """The buffers `seen` and `near` for `nodes_within`."""
    return np.zeros(nodes + 1, np.int64), np.empty((nodes, 2), np.int64)


@compiled
def nodes_within(
    starts: Int64s,
    ends: Int32s,
    up: Bools,
    centres: Word,
    hops: Word,
    seen: Int64s,
    near: Int64s,
) -> Word:
    """Breadth-first search: fill `near` with all nodes within `hops` hops; returns their number.

    `near` begins with the centres. Links need both ends online, with two exceptions that model what
    neighbours know of a node that has gone: a node offline is found by its neighbours but leads no
    further, and a centre that is offline is still found by its neighbours.
    """
    # The last element of `seen` numbers the calls, so that nothing has to be cleared in between.
    seen[-1] += 1
    call = seen[-1]
    count = centres
    at = 0
    for centre in range(centres):
        seen[near[centre, NEAR_NODE]] = call
        near[centre, NEAR_HOPS] = 0
    while at < count and near[at, NEAR_HOPS] < hops:
        node = near[at, NEAR_NODE]
        if up[node] or near[at, NEAR_HOPS] == 0:
            for slot in range(starts[node], starts[node + 1]):
                end = ends[slot]
                if seen[end] != call:
                    seen[end] = call
                    near[count, NEAR_NODE] = end
                    near[count, NEAR_HOPS] = near[at, NEAR_HOPS] + 1
                    count += 1
        at += 1
    return count
