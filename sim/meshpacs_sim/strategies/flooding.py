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
"""

from dataclasses import dataclass
from typing import Annotated, ClassVar

import numpy as np
from msgspec import Meta

from meshpacs.common.limits import MAX_TTL
from meshpacs_sim.kernel.compiler import Word, compiled
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    CLOSED,
    GOT,
    PART,
    SceneArrays,
    SearchCounts,
    count_message,
    new_counts,
    one_way_us,
    outcomes,
    record_found,
    scene_arrays,
)
from meshpacs_sim.strategies.strategy import Int32s, Int64s, Outcomes, Parameters, Scene, Searches

Ttl = Annotated[int, Meta(ge=1, le=MAX_TTL)]

UNLIMITED = 1 << 30
"""A TTL that no path uses up."""

NO_ANSWERS, HOLDERS_ANSWER, ALL_ANSWER = range(3)
"""The nodes that answer a flood. With `NO_ANSWERS` the caller counts the answers itself."""


@dataclass(frozen=True)
class Everyone(Parameters):
    """The protocol's query to all nodes: each forwards the first copy and answers, with or without
    a match (PROTOCOL 4.3, 5.5).
    """

    name: ClassVar[str] = "everyone"

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Flood the connected part of the mesh around each origin."""
        return flood_all(
            scene, searches, (UNLIMITED,), resend=False, acknowledged=True, answers=ALL_ANSWER
        )


@dataclass(frozen=True)
class Ball(Parameters):
    """The protocol's query to all nodes within `ttl` hops, none left out whatever the latencies
    (PROTOCOL 4.3).
    """

    name: ClassVar[str] = "ball"

    ttl: Ttl = 5
    """Maximum number of hops."""

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Flood once for each search."""
        return flood_all(
            scene, searches, (self.ttl,), resend=True, acknowledged=True, answers=ALL_ANSWER
        )


@dataclass(frozen=True)
class ExpandingRing(Parameters):
    """The protocol's floods with larger and larger TTLs, until one finds a copy (Lv et al. 2002).

    Lv et al. wait a fixed time for each ring (section 4.1). Here a ring ends when the protocol
    reports that all its branches have closed (PROTOCOL 4.4). Each ring is a new query, so the nodes
    of the previous ring are asked and answer again.
    """

    name: ClassVar[str] = "expanding_ring"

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

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Flood with one TTL after the other for each search."""
        return flood_all(
            scene, searches, self.ttls, resend=True, acknowledged=True, answers=ALL_ANSWER
        )


@dataclass(frozen=True)
class TtlFlood(Parameters):
    """Gnutella's flood up to `ttl` hops: nodes forward only the first copy, and only holders answer
    (Gnutella 0.4).

    After the Gnutella protocol 0.4 (Clip2, 2001), whose clients used a TTL of 7. Nothing is
    acknowledged, so the origin never knows that the search is over. Not modelled: pings, and
    queries that clients dropped because of the limited rate of a link.
    """

    name: ClassVar[str] = "ttl_flood"

    ttl: Annotated[int, Meta(ge=1, le=10_000)] = 7
    """Maximum number of hops."""

    def search(self, scene: Scene, searches: Searches) -> Outcomes:
        """Flood once for each search."""
        return flood_all(
            scene, searches, (self.ttl,), resend=False, acknowledged=False, answers=HOLDERS_ANSWER
        )


def flood_all(
    scene: Scene,
    searches: Searches,
    ttls: tuple[int, ...],
    *,
    resend: bool,
    acknowledged: bool,
    answers: int,
) -> Outcomes:
    """Flood with each TTL in turn until one flood finds a copy."""
    arrays = scene_arrays(scene, searches)
    counts = new_counts(arrays)
    floods = Floods(arrays, counts, resend=resend, acknowledged=acknowledged, answers=answers)
    for search in range(len(arrays.origins)):
        started = floods.clock
        for ttl in ttls:
            floods.flood(search, ttl, started)
            if counts.found[search]:
                break
    return outcomes(counts)


# Columns of a node: the last flood that asked it and the largest TTL that it accepted in it; the
# last flood in which a copy was queued for it, with arrival, TTL and sender of the one that a later
# copy must beat; the last flood whose content it holds.
_ASKED, _BEST, _DUE, _DUE_AT, _DUE_TTL, _DUE_SRC, _HOLDS, _NODE_COLUMNS = range(8)

# Columns of a queued copy. The queue is ordered by the first three.
AT, DST, SRC, _TTL, _HOPS, _WAVE, _COPY_COLUMNS = range(7)

# Columns of a wave: latency of an answer from it to the origin, whether its node had not been asked
# before, how many answers pass from it to its parent, and when it closes. The origin's wave is
# number 0 and has the parent -1.
NODE, OPENED, DEPTH, PARENT, BACK, NEW, _TTL_LEFT, _ANSWERS, _CLOSES, _WAVE_COLUMNS = range(10)

# Progress of a flood: copies queued, copies created, when the last one arrives.
_QUEUED, _CREATED, _LAST = range(3)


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
        self._copies = np.empty((1024, _COPY_COLUMNS), np.int64)
        self._heap = np.empty(1024, np.int32)
        self.waves = np.empty((1024, _WAVE_COLUMNS), np.int64)
        """Waves of the last flood, in the order in which they opened."""
        self.clock: Word = 0
        """When the last flood ended."""
        self._number = 0

    def flood(self, search: int, ttl: int, started: Word) -> int:
        """Flood one search's query up to `ttl` hops; returns the number of waves.

        Latencies count from `started`, a value of `clock`.
        """
        self._copies, self._heap, self.waves, count, self.clock = _flood(
            self._arrays, self._counts, search, ttl, *self._options, self._nodes,
            self._last_arrivals, self._copies, self._heap, self.waves, self.clock, self._number,
            started,
        )  # fmt: skip
        self._number += 1
        return int(count)


@compiled
def _flood(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    ttl: Word,
    resend: bool,
    acknowledged: bool,
    answers: Word,
    nodes: Int64s,
    last_arrivals: Int64s,
    copies: Int64s,
    heap: Int32s,
    waves: Int64s,
    clock: Word,
    number: Word,
    started: Word,
) -> tuple[Int64s, Int32s, Int64s, Word, Word]:
    """Do one flood. `last_arrivals` has the last arrival on each link, because links keep the
    order.

    Returns the buffers, which may have grown, the number of waves, and when the flood ended.
    """
    origin, content = arrays.origins[search], arrays.contents[search]
    for at in range(arrays.copy_starts[content], arrays.copy_starts[content + 1]):
        nodes[arrays.holders[at], _HOLDS] = number
    nodes[origin, _ASKED], nodes[origin, _BEST] = number, ttl
    waves[0, NODE], waves[0, OPENED], waves[0, _TTL_LEFT] = origin, clock, ttl
    waves[0, DEPTH], waves[0, PARENT], waves[0, BACK], waves[0, NEW] = 0, -1, 0, 0
    progress = np.array([0, 0, clock])
    count = 1
    while True:
        node = waves[count - 1, NODE]
        if progress[_CREATED] + arrays.starts[node + 1] - arrays.starts[node] > len(copies):
            copies = np.concatenate((copies, np.empty_like(copies)))
            heap = np.concatenate((heap, np.empty_like(heap)))
            continue
        _forward(
            arrays, counts, search, resend, acknowledged,
            nodes, last_arrivals, copies, heap, waves, count - 1, number, progress,
        )  # fmt: skip
        copy = _next_accepted(resend, nodes, copies, heap, number, progress)
        if copy < 0:
            break
        if count == len(waves):
            waves = np.concatenate((waves, np.empty_like(waves)))
        end, ttl_left, parent = copies[copy, DST], copies[copy, _TTL], copies[copy, _WAVE]
        back = one_way_us(
            arrays, arrays.numbers[search] + copies[copy, _HOPS], end, copies[copy, SRC]
        )
        waves[count, NODE], waves[count, OPENED] = end, copies[copy, AT]
        waves[count, _TTL_LEFT], waves[count, DEPTH] = ttl_left, copies[copy, _HOPS]
        waves[count, PARENT], waves[count, BACK] = parent, waves[parent, BACK] + back
        waves[count, NEW] = nodes[end, _ASKED] != number
        nodes[end, _ASKED], nodes[end, _BEST] = number, ttl_left
        count += 1
    _return_answers(
        arrays, counts, search, acknowledged, answers, nodes, waves, count, number, started
    )
    return copies, heap, waves, count, max(progress[_LAST], waves[0, _CLOSES])


@compiled
def _forward(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    resend: bool,
    acknowledged: bool,
    nodes: Int64s,
    last_arrivals: Int64s,
    copies: Int64s,
    heap: Int32s,
    waves: Int64s,
    wave: Word,
    number: Word,
    progress: Int64s,
) -> None:
    """Open a wave: send copies to all neighbours. Certain repeats are counted but not queued."""
    node, opened, parent = waves[wave, NODE], waves[wave, OPENED], waves[wave, PARENT]
    ttl_left, hops = waves[wave, _TTL_LEFT] - 1, waves[wave, DEPTH] + 1
    waves[wave, _CLOSES], waves[wave, _ANSWERS] = opened, 0
    came_from = waves[parent, NODE] if parent >= 0 else -1
    if ttl_left < 0:
        return
    for slot in range(arrays.starts[node], arrays.starts[node + 1]):
        end = np.int64(arrays.ends[slot])
        if end == came_from or not arrays.up[end]:
            continue
        arrives = max(
            opened + one_way_us(arrays, arrays.numbers[search] + hops, node, end),
            last_arrivals[slot],
        )
        last_arrivals[slot] = arrives
        progress[_LAST] = max(progress[_LAST], arrives)
        counts.kinds[search, ASK] += 1
        counts.load[end] += 1
        if acknowledged:
            counts.kinds[search, GOT] += 1
            counts.kinds[search, CLOSED] += 1
            counts.load[node] += 2
            closes = arrives + one_way_us(arrays, arrays.numbers[search] + hops, end, node)
            waves[wave, _CLOSES] = max(waves[wave, _CLOSES], closes)
        if nodes[end, _ASKED] == number and (not resend or ttl_left <= nodes[end, _BEST]):
            continue
        if nodes[end, _DUE] == number:
            due_at, due_src = nodes[end, _DUE_AT], nodes[end, _DUE_SRC]
            sooner = due_at < arrives or (due_at == arrives and due_src < node)
            if sooner and (not resend or ttl_left <= nodes[end, _DUE_TTL]):
                continue
        nodes[end, _DUE], nodes[end, _DUE_AT] = number, arrives
        nodes[end, _DUE_TTL], nodes[end, _DUE_SRC] = ttl_left, node
        created = progress[_CREATED]
        copies[created, AT], copies[created, DST], copies[created, SRC] = arrives, end, node
        copies[created, _TTL], copies[created, _HOPS], copies[created, _WAVE] = ttl_left, hops, wave
        push(heap, progress[_QUEUED], created, copies)
        progress[_QUEUED] += 1
        progress[_CREATED] += 1


@compiled
def _next_accepted(
    resend: bool, nodes: Int64s, copies: Int64s, heap: Int32s, number: Word, progress: Int64s
) -> Word:
    """The next copy that its receiver accepts; -1 if all have arrived."""
    while progress[_QUEUED]:
        copy = pop(heap, progress[_QUEUED], copies)
        progress[_QUEUED] -= 1
        end, ttl_left = copies[copy, DST], copies[copy, _TTL]
        if nodes[end, _ASKED] != number or (resend and ttl_left > nodes[end, _BEST]):
            return copy
    return -1


@compiled
def _return_answers(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    acknowledged: bool,
    answers: Word,
    nodes: Int64s,
    waves: Int64s,
    count: Word,
    number: Word,
    started: Word,
) -> None:
    """Count answers from the last wave to the first, and when each wave closes."""
    asked = 0
    for wave in range(count - 1, 0, -1):
        node, parent = waves[wave, NODE], waves[wave, PARENT]
        if waves[wave, NEW]:
            asked += 1
            holds = answers != NO_ANSWERS and nodes[node, _HOLDS] == number
            waves[wave, _ANSWERS] += holds or answers == ALL_ANSWER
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


# The queue: a binary heap of row numbers. Rows are ordered by arrival, receiver, sender, number.


@compiled
def push(heap: Int32s, size: Word, row: Word, rows: Int64s) -> None:
    """Add a row to a heap of `size` rows, which must have space for it."""
    at = size
    while at:
        above = (at - 1) >> 1
        if not _before(rows, row, heap[above]):
            break
        heap[at] = heap[above]
        at = above
    heap[at] = row


@compiled
def pop(heap: Int32s, size: Word, rows: Int64s) -> Word:
    """Remove the first row from a heap of `size` rows."""
    first, moved = int(heap[0]), int(heap[size - 1])
    at, size = 0, size - 1
    while True:
        below = 2 * at + 1
        if below >= size:
            break
        if below + 1 < size and _before(rows, heap[below + 1], heap[below]):
            below += 1
        if not _before(rows, heap[below], moved):
            break
        heap[at] = heap[below]
        at = below
    heap[at] = moved
    return first


@compiled
def _before(rows: Int64s, one: Word, other: Word) -> bool:
    for column in (AT, DST, SRC):
        earlier: bool = rows[one, column] < rows[other, column]
        if earlier or rows[one, column] > rows[other, column]:
            return earlier
    return bool(one < other)
