"""Floods: the protocol's queries with and without a TTL, expanding rings, and Gnutella's flood.

A node that accepts a copy of a query opens a *wave*: it forwards the query to all neighbours but
the sender, and answers go back the way the copy came. The floods differ in three options:

- `resend`: a node accepts a later copy too if it has a larger TTL left, and forwards the query once
  more. So all nodes within the TTL are reached whatever the latencies (PROTOCOL 4.3). Without it
  only the first copy counts, which may have come by a detour and end too soon.
- `acknowledged`: each Ask is answered by a Got and a Closed (PROTOCOL 2.5, 4.4).
- `answers`: everybody answers, so that a miss looks like a hit (PROTOCOL 5.5), or only holders do.

Copies arrive by time, then receiver, then sender (PROTOCOL 6.1). Copies that are certain to be
repeats are counted but never queued, so that the queue stays small. `kernel.floods` is faster and
needs less memory, but it has no answers, and its nodes forward only first copies.

Not modelled: the time to search an archive, and answers that wait for each other on a link.
Nor are recalls, pruning, receipts, fixed time-outs of rings, and Gnutella's pings and link limits.
"""

from abc import abstractmethod
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Annotated

import numpy as np
from msgspec import Meta

from meshpacs.common.limits import MAX_TTL
from meshpacs_sim.kernel.compiler import Word, compiled
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    CLOSED,
    GOT,
    PART,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    count_message,
    holders_of,
    one_way_us,
    record_found,
)
from meshpacs_sim.strategies.strategy import Int64s

Ttl = Annotated[int, Meta(ge=1, le=MAX_TTL)]

UNLIMITED = 1 << 30
"""A TTL that no path uses up."""

NO_ANSWERS, HOLDERS_ANSWER, ALL_ANSWER = range(3)
"""The nodes that answer a flood. With `NO_ANSWERS` the caller counts the answers itself."""


class Flooding(CompiledStrategy):
    """Base of the strategies that only flood."""

    @abstractmethod
    def flood(self, arrays: SceneArrays, counts: SearchCounts) -> "Floods":
        """Do all searches; returns the floods, which remember the last one."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Flood for each search."""
        self.flood(arrays, counts)


@dataclass(frozen=True)
class Everyone(Flooding):
    """The protocol's query to all nodes: each forwards the first copy and answers, with or without
    a match (PROTOCOL 4.3, 5.5).
    """

    def flood(self, arrays: SceneArrays, counts: SearchCounts) -> "Floods":
        """Flood the connected part of the mesh around each origin."""
        floods = Floods(arrays, counts, resend=False, acknowledged=True, answers=ALL_ANSWER)
        floods.search((UNLIMITED,))
        return floods


@dataclass(frozen=True)
class Ball(Flooding):
    """The protocol's query to all nodes within `ttl` hops, none left out whatever the latencies
    (PROTOCOL 4.3).
    """

    ttl: Ttl = 5
    """Maximum number of hops."""

    def flood(self, arrays: SceneArrays, counts: SearchCounts) -> "Floods":
        """Flood once for each search."""
        floods = Floods(arrays, counts, resend=True, acknowledged=True, answers=ALL_ANSWER)
        floods.search((self.ttl,))
        return floods


@dataclass(frozen=True)
class ExpandingRing(Flooding):
    """The protocol's floods with larger and larger TTLs, until one finds a copy (Lv et al. 2002).

    Lv et al. wait a fixed time for each ring (section 4.1). Here a ring ends when the protocol
    reports that all its branches have closed (PROTOCOL 4.4). Each ring is a new query, so the nodes
    of the previous ring are asked and answer again.
    """

    ttls: Annotated[tuple[Ttl, ...], Meta(min_length=1, max_length=MAX_TTL)] = (1, 2, 3, 5, 7)
    """Maximum number of hops of each successive query, rising."""

    def __post_init__(self) -> None:
        """Check the TTLs.

        Raises:
            ValueError: they do not rise, or one is out of bounds.
        """
        super().__post_init__()
        rising = list(self.ttls) == sorted(set(self.ttls))
        if not (self.ttls and rising and self.ttls[0] >= 1 and self.ttls[-1] <= MAX_TTL):
            raise ValueError(f"ttls are {list(self.ttls)}; they must rise, from 1 to {MAX_TTL}")

    def flood(self, arrays: SceneArrays, counts: SearchCounts) -> "Floods":
        """Flood with one TTL after the other for each search."""
        floods = Floods(arrays, counts, resend=True, acknowledged=True, answers=ALL_ANSWER)
        floods.search(self.ttls)
        return floods


@dataclass(frozen=True)
class TtlFlood(Flooding):
    """Gnutella's flood up to `ttl` hops: nodes forward only the first copy, and only holders answer
    (Gnutella 0.4).

    After the Gnutella protocol 0.4 (Clip2, 2001), whose clients used a TTL of 7. Nothing is
    acknowledged, so the origin never knows that the search is over. Not modelled: pings, and
    queries that clients dropped because of the limited rate of a link.
    """

    ttl: Annotated[int, Meta(ge=1, le=10_000)] = 7
    """Maximum number of hops."""

    def flood(self, arrays: SceneArrays, counts: SearchCounts) -> "Floods":
        """Flood once for each search."""
        floods = Floods(arrays, counts, resend=False, acknowledged=False, answers=HOLDERS_ANSWER)
        floods.search((self.ttl,))
        return floods


# Columns of a node: the last flood that asked it and the largest TTL that it accepted in it; the
# last flood in which a copy was queued for it, with arrival, TTL and sender of the one that a later
# copy must beat; the last flood whose content it holds.
_ASKED, _BEST, _DUE, _DUE_AT, _DUE_TTL, _DUE_SRC, _HOLDS, _NODE_COLUMNS = range(8)


# Columns of a wave: latency of an answer from it to the origin, whether its node had not been asked
# before, how many answers pass from it to its parent, and when it closes. The origin's wave is
# number 0 and has the parent -1.
NODE, OPENED, DEPTH, PARENT, BACK, NEW, _ANSWERS, _CLOSES, _WAVE_COLUMNS = range(9)


class Floods:
    """Floods for the searches of one scene, with their shared buffers.

    Time continues from flood to flood, so that no buffer has to be cleared in between.
    """

    def __init__(
        self,
        arrays: SceneArrays,
        counts: SearchCounts,
        *,
        resend: bool,
        acknowledged: bool,
        answers: int,
    ) -> None:
        """Prepare the buffers. The floods add to `counts`; the module describes the options."""
        self._arrays = arrays
        self._counts = counts
        self._options = (resend, acknowledged, answers)
        self._nodes = np.full((len(arrays.up), _NODE_COLUMNS), -1, np.int64)
        self._last_arrivals = np.zeros(len(arrays.ends), np.int64)
        self.waves = np.empty((1024, _WAVE_COLUMNS), np.int64)
        """Waves of the last flood, in the order in which they opened."""
        self.clock: Word = 0
        """When the last flood ended."""
        self._number = 0
        self._last_ttl = 0
        self._last_waves = 0

    def search(self, ttls: tuple[int, ...]) -> None:
        """For each search, flood with each TTL in turn until one flood finds a copy."""
        for search in range(len(self._arrays.origins)):
            started = self.clock
            for ttl in ttls:
                self.flood(search, ttl, started)
                if self._counts.found[search]:
                    break

    def flood(self, search: int, ttl: int, started: Word) -> int:
        """Flood one search's query up to `ttl` hops; returns the number of waves.

        Latencies count from `started`, a value of `clock`.
        """
        resend, acknowledged, answers = self._options
        shared = self._arrays, self._counts, search, self._number, acknowledged, self._nodes
        self.waves, count, last = _flood(
            *shared, self.waves, self._last_arrivals, ttl, resend, self.clock
        )
        _return_answers(*shared, self.waves[:count], answers, started)
        self.clock = max(last, self.waves[0, _CLOSES])
        self._number += 1
        self._last_ttl = ttl
        self._last_waves = int(count)
        return int(count)

    def arrivals(self) -> list[tuple[int, int, int, int]]:
        """Sender, receiver, hop and time of the last flood's Asks: first arrivals, then the rest.

        Duplicates are not queued during a flood, so they are derived from its waves here. All
        have the time of the receiver's first arrival, from the start of the flood.
        """
        arrays = self._arrays
        waves = self.waves[: self._last_waves].tolist()
        first = [(waves[it[PARENT]][NODE], it[NODE], it[DEPTH]) for it in waves if it[NEW]]
        every = [
            (wave[NODE], end, wave[DEPTH] + 1)
            for wave in waves
            if wave[DEPTH] < self._last_ttl
            for end in arrays.ends[
                arrays.starts[wave[NODE]] : arrays.starts[wave[NODE] + 1]
            ].tolist()
            if arrays.up[end] and (wave[PARENT] < 0 or end != waves[wave[PARENT]][NODE])
        ]
        times = {wave[NODE]: wave[OPENED] - waves[0][OPENED] for wave in reversed(waves)}
        return [(*ask, times[ask[1]]) for ask in dict.fromkeys(first + every)]


@compiled
def _flood(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    number: Word,
    acknowledged: bool,
    nodes: Int64s,
    waves: Int64s,
    last_arrivals: Int64s,
    ttl: Word,
    resend: bool,
    clock: Word,
) -> tuple[Int64s, Word, Word]:
    """Spread one query. `last_arrivals` has the last arrival on each link, which keeps the order.

    Returns the waves, whose buffer may have grown, their number, and when the last copy arrived.
    """
    # A heap of the copies under way: arrival, receiver, sender, and the sender's wave.
    queue = [(clock, np.int64(arrays.origins[search]), np.int64(-1), -1)]
    wave = -1
    last = clock
    turn = arrays.numbers[search]
    while queue:
        opened, node, sender, parent = heappop(queue)
        hops = waves[parent, DEPTH] + 1 if parent >= 0 else 0
        is_new = nodes[node, _ASKED] != number
        if not (is_new or (resend and ttl - hops > nodes[node, _BEST])):
            continue
        nodes[node, _ASKED] = number
        nodes[node, _BEST] = ttl - hops
        wave += 1
        if wave == len(waves):
            waves = np.concatenate((waves, np.empty_like(waves)))
        back = waves[parent, BACK] + one_way_us(arrays, turn + hops, node, sender) if wave else 0
        waves[wave, NODE] = node
        waves[wave, OPENED] = opened
        waves[wave, DEPTH] = hops
        waves[wave, PARENT] = parent
        waves[wave, BACK] = back
        waves[wave, NEW] = is_new and wave > 0
        waves[wave, _CLOSES] = opened
        waves[wave, _ANSWERS] = 0
        ttl_left = ttl - hops - 1
        for slot in range(arrays.starts[node], arrays.starts[node + 1] if ttl_left >= 0 else 0):
            end = np.int64(arrays.ends[slot])
            if end == sender or not arrays.up[end]:
                continue
            arrives = opened + one_way_us(arrays, turn + hops + 1, node, end)
            last_arrivals[slot] = arrives = max(arrives, last_arrivals[slot])
            last = max(last, arrives)
            counts.kinds[search, ASK] += 1
            counts.load[end] += 1
            if acknowledged:
                counts.kinds[search, GOT] += 1
                counts.kinds[search, CLOSED] += 1
                counts.load[node] += 2
                closes = arrives + one_way_us(arrays, turn + hops + 1, end, node)
                waves[wave, _CLOSES] = max(waves[wave, _CLOSES], closes)
            if nodes[end, _ASKED] == number and (not resend or ttl_left <= nodes[end, _BEST]):
                continue
            if nodes[end, _DUE] == number:
                sooner = (nodes[end, _DUE_AT], nodes[end, _DUE_SRC]) < (arrives, node)
                if sooner and (not resend or ttl_left <= nodes[end, _DUE_TTL]):
                    continue
            nodes[end, _DUE], nodes[end, _DUE_AT] = number, arrives
            nodes[end, _DUE_TTL] = ttl_left
            nodes[end, _DUE_SRC] = node
            heappush(queue, (arrives, end, node, wave))
    return waves, wave + 1, last


@compiled
def _return_answers(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    number: Word,
    acknowledged: bool,
    nodes: Int64s,
    waves: Int64s,
    answers: Word,
    started: Word,
) -> None:
    """Count the answers from the last wave back to the first, and compute when each wave closes."""
    for holder in holders_of(arrays, arrays.contents[search]):
        nodes[holder, _HOLDS] = number
    asked = 0
    for wave in range(len(waves) - 1, 0, -1):
        node = waves[wave, NODE]
        parent = waves[wave, PARENT]
        if waves[wave, NEW]:
            asked += 1
            holds = answers != NO_ANSWERS and nodes[node, _HOLDS] == number
            if holds or answers == ALL_ANSWER:
                waves[wave, _ANSWERS] += 1
            if holds:
                when = waves[wave, OPENED] + waves[wave, BACK] - started
                record_found(arrays, counts, search, node, waves[wave, DEPTH], when)
        passed = waves[wave, _ANSWERS]
        waves[parent, _ANSWERS] += passed
        counts.kinds[search, PART] += passed
        counts.load[waves[parent, NODE]] += passed
        if acknowledged:
            back = waves[wave, BACK] - waves[parent, BACK]
            waves[parent, _CLOSES] = max(waves[parent, _CLOSES], waves[wave, _CLOSES] + back)
    counts.reached[search] = asked
    counts.duplicates[search] = counts.kinds[search, ASK] - asked


@compiled
def return_answer(
    counts: SearchCounts, search: Word, waves: Int64s, wave: Word, kind: Word
) -> None:
    """Count one answer on its way back to the origin."""
    parent = waves[wave, PARENT]
    while parent >= 0:
        count_message(counts, search, kind, waves[parent, NODE])
        parent = waves[parent, PARENT]
