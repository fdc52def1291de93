"""Floods in which each node forwards the first copy of a query to all neighbours but its sender.

Of copies that arrive together, that of the node with the smallest number is first, as in the
simulated network (PROTOCOL 6.1). There are no links to offline nodes, so nothing is sent to them.

A flood runs in rounds as long as the lowest latency. What nodes send in one round arrives in later
ones. So the first copies of a round are all known when it begins, and nodes may forward them in any
order: no copy has to be queued or sorted by time.

With equal latencies a round is one hop. The first copy has come by a shortest path and has the most
hops left, so the nodes within `ttl` hops are all asked (PROTOCOL 4.3). With different latencies
that takes nodes that forward later copies too, which `strategies.flooding` simulates.
"""

from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from meshpacs_sim.graphs.csr import Bools, Csr, Int32s, Int64s
from meshpacs_sim.kernel.compiler import Word, compiled, latency_us

Uint8s = npt.NDArray[np.uint8]

LatencyParameters = tuple[Word, int, int, int]
"""The seed, the lowest and the highest base latency, and the jitter."""

NOBODY = -1
"""Sender of the origin's own copy; also hops and arrival of nodes that were not reached."""

# The states of a node. `_DUE` means that a copy of the query is on its way to the node.
_UNASKED = np.uint8(0)
_DOWN = np.uint8(1)
_ASKED = np.uint8(2)
_DUE = np.uint8(3)

SORT_BELOW = 64
"""If less than 1 of 64 nodes is new, the new nodes are sorted; otherwise all nodes are scanned."""

_MASK = (1 << 64) - 1


@dataclass(frozen=True, eq=False)
class Flood:
    """The result of one flood: which nodes were reached, from which sender, and when."""

    order: Int32s
    """All nodes reached, each after the sender of its first copy; with equal latencies by hops and
    then by number."""
    senders: Int32s
    """Shape (n,): sender of the first copy; `NOBODY` for the origin and nodes that were not
    reached."""
    messages: int
    """Copies sent (Asks)."""
    arrived_us: Int64s
    """Shape (n,): arrival of the first copy since the query; `NOBODY` for nodes that were not
    reached. Empty with equal latencies."""

    @property
    def duplicates(self) -> int:
        """Copies sent to nodes that already had the query, including the origin."""
        return self.messages - (len(self.order) - 1)

    def hops(self) -> Int32s:
        """Shape (n,): hops of the first copy; `NOBODY` for nodes that were not reached."""
        hops = np.full(len(self.senders), NOBODY, np.int32)
        _count_hops(self.order, self.senders, hops)
        return hops


def flood(graph: Csr, origin: int, ttl: int = 0, up: Bools | None = None) -> Flood:
    """Flood with equal latencies up to `ttl` hops; 0 is unlimited. Without `up` all are online.

    Raises:
        ValueError: the origin is offline.
    """
    return _run(graph, origin, ttl, up, None, np.empty(0, np.int64))


def timed_flood(
    graph: Csr,
    origin: int,
    seed: int,
    *,
    low_us: int = 2_000,
    high_us: int = 40_000,
    jitter_us: int = 5_000,
    up: Bools | None = None,
) -> Flood:
    """Flood all nodes, with latencies drawn from seed, sender and receiver.

    Each direction of a link has a latency from `low_us` to `high_us`, and each message up to
    `jitter_us` more. Without `up` all nodes are online.

    Raises:
        ValueError: the origin is offline, or the latencies are impossible.
    """
    if not 0 < low_us <= high_us or jitter_us < 0:
        raise ValueError(
            f"latencies of {low_us} to {high_us} us with {jitter_us} us of jitter are impossible"
        )
    latencies = (np.uint64(seed & _MASK), low_us, high_us, jitter_us)
    return _run(graph, origin, 0, up, latencies, np.full(graph.size, NOBODY, np.int64))


def _run(
    graph: Csr,
    origin: int,
    ttl: int,
    up: Bools | None,
    latencies: LatencyParameters | None,
    arrived: Int64s,
) -> Flood:
    states = np.full(graph.size, _UNASKED) if up is None else np.where(up, _UNASKED, _DOWN)
    if states[origin] == _DOWN:
        raise ValueError(f"node {origin} is offline and cannot search")
    order = np.empty(graph.size, np.int32)
    senders = np.full(graph.size, NOBODY, np.int32)
    reached, messages = _flood(
        graph.starts, graph.ends, origin, ttl, latencies, states, order, senders, arrived
    )
    return Flood(order[:reached], senders, messages, arrived)


@compiled
def _flood(
    starts: Int64s,
    ends: Int32s,
    origin: int,
    ttl: int,
    latencies: LatencyParameters | None,
    states: Uint8s,
    order: Int32s,
    senders: Int32s,
    arrived: Int64s,
) -> tuple[int, int]:
    """Run a flood into the last three arrays, and return the numbers of nodes and copies.

    These are the nodes reached and the copies sent. Without `latencies`, numba compiles a version
    that omits the code for them.
    """
    states[origin] = _ASKED
    order[0] = origin
    if latencies is not None:
        arrived[origin] = 0
    # order[first:last] forward the query in this round; copies to order[last:free] are under way.
    first, last, free = 0, 1, 1
    rounds = messages = 0
    while first < free and (ttl == 0 or rounds < ttl):
        for at in range(first, last):
            node = order[at]
            sender = senders[node]
            for edge in range(starts[node], starts[node + 1]):
                end = ends[edge]
                state = states[end]
                if state == _DOWN or end == sender:
                    continue
                messages += 1
                if latencies is None:
                    if state != _UNASKED:
                        continue
                else:
                    seed, low_us, high_us, jitter_us = latencies
                    now = arrived[node]
                    if state == _ASKED or (state == _DUE and arrived[end] < now + low_us):
                        continue
                    when = now + latency_us(seed, node, end, 0, low_us, high_us, jitter_us)
                    if state == _DUE and (arrived[end], senders[end]) < (when, node):
                        continue
                    arrived[end] = when
                senders[end] = node
                if state == _UNASKED:
                    states[end] = _DUE
                    order[free] = end
                    free += 1
        first, last = last, free
        rounds += 1
        if latencies is None:
            _sort(order, first, last, states)
        else:
            last = _begin_round(order, first, free, states, arrived, (rounds + 1) * latencies[1])
    return free, messages


@compiled
def _sort(order: Int32s, first: int, last: int, states: Uint8s) -> None:
    """Sort the new nodes of this round and mark them as asked."""
    if (last - first) * SORT_BELOW < len(states):
        order[first:last].sort()
        for at in range(first, last):
            states[order[at]] = _ASKED
        return
    at = first
    for node in range(len(states)):
        if states[node] == _DUE:
            states[node] = _ASKED
            order[at] = node
            at += 1


@compiled
def _begin_round(
    order: Int32s, first: int, free: int, states: Uint8s, arrived: Int64s, until_us: int
) -> int:
    """Move the nodes whose copies arrive before `until_us` to the front, and mark them as asked.

    Returns the index in `order` at which the remaining nodes begin.
    """
    last = first
    for at in range(first, free):
        node = order[at]
        if arrived[node] < until_us:
            order[at], order[last] = order[last], node
            states[node] = _ASKED
            last += 1
    return last


@compiled
def _count_hops(order: Int32s, senders: Int32s, hops: Int32s) -> None:
    hops[order[0]] = 0
    for node in order[1:]:
        hops[node] = hops[senders[node]] + 1
