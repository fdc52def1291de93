"""Blind search: random walks over the overlay, and random members asked one after another.

**Random walkers** with state and checking (Lv, Cao, Cohen, Li and Shenker, ICS 2002, section 5).
The origin sends k walkers, each of which goes from node to random neighbour. With *state*, nodes
remember to which neighbours they have sent walkers of a query, and prefer others. Before every
c-th step a walker *checks* with the origin whether to continue. A walker that finds a copy tells
the origin and ends. As in the paper, checks and answers go to the origin directly. Not modelled:
the cost of opening these connections.

**Random probing** (Cohen and Shenker 2002) needs no overlay, only a list of members. Of n members,
r of which hold a copy, it asks (n + 1)/(r + 1) on average, or n/r if members may be asked `again`,
as in their model. Members that are offline are not asked. Not modelled: how this is known.
"""

from dataclasses import dataclass
from typing import Annotated

import numpy as np
from msgspec import Meta

from meshpacs_sim.kernel.compiler import Word, below, compiled, draw
from meshpacs_sim.simulation.progress import NoProgress
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    CHECK,
    CLOSED,
    PART,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    count_message,
    holders_of,
    one_way_us,
    purpose,
    record_found,
)
from meshpacs_sim.strategies.strategy import Int32s, Int64s

_STEP = purpose("walkers/step")
_PROBE = purpose("probing/probe")
_32 = np.uint64(32)

NEVER = (1 << 63) - 1
NOBODY = -1

MAX_FUTILE_STEPS = 100_000_000
"""Maximum steps of a search that cannot succeed: 100 for each node of the largest mesh."""


def _refuse_endless(arrays: SceneArrays, steps: int, remedy: str) -> None:
    """Raise `NoProgress` if a search would take all of so many steps, as no holder is online."""
    if steps <= MAX_FUTILE_STEPS or arrays.up.sum() < 2:
        return
    for origin, content in zip(arrays.origins.tolist(), arrays.contents.tolist(), strict=True):
        holders = holders_of(arrays, content)
        if not arrays.up[holders[holders != origin]].any():
            raise NoProgress(
                f"The run makes no progress: no other node that is online holds study {content},"
                f" so the search for it would take {steps:,} steps.",
                remedy,
            )


@dataclass(frozen=True)
class RandomWalkers(CompiledStrategy):
    """Random walkers that avoid the links of earlier ones, and regularly ask the origin whether
    to continue (Lv et al. 2002).
    """

    walkers: Annotated[int, Meta(ge=1, le=4_096)] = 32
    """Number of walkers. The paper uses 16 to 64."""
    check_every: Annotated[int, Meta(ge=0, le=1_000_000)] = 4
    """Steps between two checks; 0: never, so that walkers take all their steps. The paper uses 4.
    """
    steps: Annotated[int, Meta(ge=1, le=10_000_000)] = 1_024
    """Maximum number of steps of one walker. The paper's TTL for walkers that check."""
    state: bool = True
    """Whether a node sends each walker of a query to a neighbour to which it has sent none yet,
    while there is one. As in the paper."""
    both_ways: bool = False
    """Whether it also avoids neighbours from which walkers of the query came, which the paper does
    not. Takes effect with `state`."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Send all walkers of each search."""
        _refuse_endless(arrays, self.walkers * self.steps, "Lower search.steps.")
        walks = RandomWalks(arrays, counts, self)
        holds = np.full(len(arrays.up), -1, np.int32)
        for search, content in enumerate(arrays.contents.tolist()):
            holds[holders_of(arrays, content)] = search
            walks.walk(search, holds)


class RandomWalks:
    """Random walks for the searches of one scene, with their shared buffers."""

    def __init__(
        self,
        arrays: SceneArrays,
        counts: SearchCounts,
        rule: RandomWalkers,
        *,
        record_paths: bool = False,
    ) -> None:
        """Prepare the buffers. The walks add to `counts`."""
        self._arrays = arrays
        self._counts = counts
        self._options = (rule.check_every, rule.steps, rule.both_ways)
        self._used_links = np.full(len(arrays.ends) if rule.state else 0, -1, np.int32)
        self.visited = np.full(len(arrays.up), -1, np.int32)
        """For each node the last search whose walkers visited it."""
        self._walkers = np.empty((3, rule.walkers), np.int64)
        self._paths = np.empty((rule.walkers if record_paths else 0, rule.steps + 1), np.int32)

    def walk(self, search: int, holds: Int32s) -> Int32s:
        """Send the walkers of one search.

        `holds` must have the number of the search at the index of each holder, and is modified.
        Returns the path of the walker whose answer arrived first, from the origin to the holder.
        The path is empty if no walker found a copy, or if paths are not recorded.
        """
        first, hops = _walk(
            self._arrays, self._counts, search, *self._options, holds, self.visited,
            self._used_links, self._walkers, self._paths,
        )  # fmt: skip
        if first == NOBODY or not len(self._paths):
            return np.empty(0, np.int32)
        return self._paths[first, : hops + 1]


@compiled
def _walk(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    check_every: Word,
    steps: Word,
    both_ways: bool,
    holds: Int32s,
    visited: Int32s,
    used_links: Int32s,
    walkers: Int64s,
    paths: Int32s,
) -> tuple[Word, Word]:
    """Do one search; returns the walker whose answer arrived first, and its number of steps."""
    origin = np.int64(arrays.origins[search])
    node_of, steps_done, due = walkers[0], walkers[1], walkers[2]
    holds[origin] = NOBODY
    visited[origin] = search
    node_of[:] = origin
    steps_done[:] = 0
    due[:] = 0
    if len(paths):
        paths[:, 0] = origin
    found_us = np.int64(NEVER)
    first = np.int64(NOBODY)
    hops = np.int64(0)
    while True:
        walker = np.argmin(due)
        now = due[walker]
        node = node_of[walker]
        step = steps_done[walker]
        if now == NEVER:
            return first, hops
        due[walker] = NEVER
        if step == steps:
            continue
        if check_every and step and step % check_every == 0:
            now = _ask_to_continue(arrays, counts, search, node, now, found_us, step)
            if now == NEVER:
                continue
        counter = (np.uint64(walker) << _32) + np.uint64(step)
        bits = draw(arrays.seed, np.uint64(arrays.numbers[search]), _STEP, counter)
        end = _next_node(arrays, node, bits, used_links, both_ways, search)
        if end < 0:
            continue
        count_message(counts, search, ASK, end)
        now += one_way_us(arrays, arrays.numbers[search] + step, node, end)
        node_of[walker] = end
        steps_done[walker] = step + 1
        due[walker] = now
        if len(paths):
            paths[walker, step + 1] = end
        counts.duplicates[search] += 1 if visited[end] == search else 0
        counts.reached[search] += 1 if visited[end] != search else 0
        visited[end] = search
        if holds[end] == search or holds[end] == -2 - search:
            count_message(counts, search, PART, origin)
            when = now + one_way_us(arrays, arrays.numbers[search] + step, end, origin)
            if when < found_us:
                found_us, first, hops = when, walker, step + 1
            if holds[end] == search:
                record_found(arrays, counts, search, end, step + 1, when)
            holds[end] = -2 - search
            due[walker] = NEVER


@compiled
def _ask_to_continue(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    node: Word,
    now: Word,
    found_us: Word,
    step: Word,
) -> Word:
    """When a walker that checks with the origin may continue; `NEVER` if a copy has been found."""
    origin = arrays.origins[search]
    count_message(counts, search, CHECK, origin)
    count_message(counts, search, CHECK, node)
    asked = now + one_way_us(arrays, arrays.numbers[search] + step, node, origin)
    if found_us <= asked:
        return NEVER
    return asked + one_way_us(arrays, arrays.numbers[search] + step, origin, node)


@compiled
def _next_node(
    arrays: SceneArrays,
    node: Word,
    bits: np.uint64,
    used_links: Int32s,
    both_ways: bool,
    search: Word,
) -> Word:
    """A random neighbour that is online, if possible over a link that no walker has used."""
    unused = online = 0
    for slot in range(arrays.starts[node], arrays.starts[node + 1]):
        if arrays.up[arrays.ends[slot]]:
            online += 1
            unused += 1 if len(used_links) > 0 and used_links[slot] != search else 0
    if not online:
        return -1
    choice = below(bits, unused or online)
    for slot in range(arrays.starts[node], arrays.starts[node + 1]):
        if arrays.up[arrays.ends[slot]] and (not unused or used_links[slot] != search):
            if choice == 0:
                break
            choice -= 1
    end = np.int64(arrays.ends[slot])
    if len(used_links):
        used_links[slot] = search
        if both_ways:
            first, last = arrays.starts[end], arrays.starts[end + 1]
            used_links[first + np.searchsorted(arrays.ends[first:last], node)] = search
    return end


@dataclass(frozen=True)
class RandomProbing(CompiledStrategy):
    """Online members are asked directly, in random order, until one holds a copy (Cohen and Shenker
    2002).
    """

    probes: Annotated[int, Meta(ge=1, le=1_000_000_000)] = 1_000_000_000
    """Maximum number of members asked."""
    again: bool = False
    """Whether a member may be asked more than once."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Ask members for each search until one has a copy."""
        if self.again:
            _refuse_endless(arrays, self.probes, "Limit search.probes, or turn search.again off.")
        _probe(arrays, counts, self.probes, self.again)


@compiled
def _probe(arrays: SceneArrays, counts: SearchCounts, probes: int, again: bool) -> None:
    holds = np.full(len(arrays.up), -1, np.int32)
    asked = np.full(len(arrays.up), -1, np.int32)
    members = np.flatnonzero(arrays.up)
    swapped = np.empty(len(members), np.int64)
    for search in range(len(arrays.origins)):
        origin = np.int64(arrays.origins[search])
        for holder in holders_of(arrays, arrays.contents[search]):
            holds[holder] = search
        now = np.int64(0)
        count = 0
        draws_done = 0
        while count < probes and (again or draws_done < len(members)):
            bits = draw(
                arrays.seed, np.uint64(arrays.numbers[search]), _PROBE, np.uint64(draws_done)
            )
            first = 0 if again else draws_done
            other = first + below(bits, len(members) - first)
            if again and len(members) == 1:
                break
            member = members[other]
            if not again:
                members[draws_done], members[other] = member, members[draws_done]
                swapped[draws_done] = other
            draws_done += 1
            if member == origin:
                continue
            count += 1
            count_message(counts, search, ASK, member)
            count_message(counts, search, PART if holds[member] == search else CLOSED, origin)
            now += one_way_us(arrays, arrays.numbers[search] + count, origin, member)
            now += one_way_us(arrays, arrays.numbers[search] + count, member, origin)
            counts.duplicates[search] += 1 if asked[member] == search else 0
            counts.reached[search] += 1 if asked[member] != search else 0
            asked[member] = search
            if holds[member] == search:
                record_found(arrays, counts, search, member, count, now)
                break
        # Restore the order, so that searches do not depend on each other.
        for turn in range(-1 if again else draws_done - 1, -1, -1):
            other = swapped[turn]
            members[turn], members[other] = members[other], members[turn]
