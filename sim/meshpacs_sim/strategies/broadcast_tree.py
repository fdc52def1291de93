"""A broadcast tree in the overlay: Plumtree (Leitao, Pereira and Rodrigues, SRDS 2007).

Queries go along the links of one tree and so reach every node once. Along all other links go only
notices (IHAVE) that the query exists. A node that has a notice but no query after `graft_us`
requests it from the sender of the notice (GRAFT), which repairs the tree. A repeated query is
answered by PRUNE. Holders answer along the way that the query came.

The tree is that of a first flood: each node's parent is the one that sent its first copy. Unless
the tree is `repaired`, it was built while everybody was online, and each search finds it as the
nodes that went offline have left it. Not modelled: how Plumtree shortens its tree over time, and a
second GRAFT to another neighbour. A node in the origin's component of the tree waits for the query
as long as it takes.
"""

from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Annotated

import numpy as np
from msgspec import Meta

from meshpacs_sim.kernel.compiler import Word, below, compiled, draw
from meshpacs_sim.strategies.flooding import (
    NO_ANSWERS,
    NODE,
    PARENT,
    UNLIMITED,
    Floods,
)
from meshpacs_sim.strategies.scene_arrays import (
    ASK,
    NOTICE,
    PART,
    CompiledStrategy,
    SceneArrays,
    SearchCounts,
    count_message,
    holders_of,
    new_counts,
    one_way_us,
    purpose,
    record_found,
)
from meshpacs_sim.strategies.strategy import (
    SIZES,
    Bools,
    Int64s,
    Scene,
    Upkeep,
)

_ROOT = purpose("tree/root")
NOBODY = -1

# Kinds of events.
_ASKED, _NOTICED, _WAITED, _GRAFTED = range(4)

# Columns of a node: the last search that reached it, with sender, hops, time, and the latency of an
# answer to the origin; the last search for which it waits after a notice.
_ASKED_IN, _FROM, _DEPTH, _WHEN, _BACK, _WAITS_IN, _NODE_COLUMNS = range(7)


@dataclass(frozen=True)
class BroadcastTree(CompiledStrategy):
    """Queries go along one tree and reach each node once; notices along all other links repair it
    (Plumtree, Leitao et al. 2007).
    """

    repaired: bool = True
    """Whether the tree has been repaired since nodes went offline; otherwise each search repairs
    it."""
    graft_us: Annotated[int, Meta(ge=0, le=60_000_000)] = 1_000_000
    """How long a node that knows of a query waits for it before it requests it."""

    def count_searches(self, arrays: SceneArrays, counts: SearchCounts) -> None:
        """Broadcast each search."""
        online = arrays.up if self.repaired else np.ones_like(arrays.up)
        if len(arrays.origins):
            _broadcasts(arrays, counts, *_build_tree(arrays, online), self.graft_us)

    def upkeep(self, scene: Scene, joins: int, leaves: int, changes: int) -> Upkeep:  # noqa: ARG002
        """A node that joins gets the first query over every link, and prunes all links but one.

        A tree of n nodes has n - 1 links, so a departing node has two on average, and cuts off one
        subtree that must be grafted. If the tree is not `repaired`, the searches pay for that.
        """
        links = 2 * scene.overlay.edge_count // max(1, scene.overlay.size)
        notices = joins * max(0, links - 1) + (leaves if self.repaired else 0)
        return Upkeep(notices, notices * SIZES[NOTICE], 0.0)


def _build_tree(arrays: SceneArrays, online: Bools) -> tuple[Int64s, Int64s]:
    """Each node's parent in the tree, and the number of its component of online nodes.

    Parts of the overlay that the root does not reach get roots of their own.
    """
    size = len(arrays.up)
    roots = np.zeros(1, np.int32)
    zeros = np.zeros(1, np.int64)
    flooded = arrays._replace(up=online, origins=roots, contents=roots.copy(), numbers=zeros)
    floods = Floods(
        flooded, new_counts(flooded), resend=False, acknowledged=False, answers=NO_ANSWERS
    )
    parents = np.full(size, NOBODY, np.int64)
    components = np.arange(size)
    # numba returns an int, and takes an int for signed, where half of these numbers do not fit.
    bits = np.uint64(draw(arrays.seed, np.uint64(0), _ROOT, np.uint64(0)))
    first = int(below(bits, size))
    done = ~online | (np.diff(arrays.starts) == 0)
    for root in np.roll(np.arange(size), -first).tolist():
        if not done[root]:
            roots[0] = root
            count = floods.flood(0, UNLIMITED, floods.clock)
            done[floods.waves[:count, NODE]] = True
            _add_to_tree(floods.waves[:count], arrays.up, parents, components)
    return parents, components


@compiled
def _add_to_tree(waves: Int64s, up: Bools, parents: Int64s, components: Int64s) -> None:
    for wave in range(1, len(waves)):
        node = waves[wave, NODE]
        parent = waves[waves[wave, PARENT], NODE]
        parents[node] = parent
        if up[node] and up[parent]:
            components[node] = components[parent]


@compiled
def _broadcasts(
    arrays: SceneArrays, counts: SearchCounts, parents: Int64s, components: Int64s, graft_us: Word
) -> None:
    nodes = np.full((len(arrays.up), _NODE_COLUMNS), -1, np.int64)
    holds = np.full(len(arrays.up), -1, np.int32)
    reached = np.empty(len(arrays.up), np.int64)
    for search in range(len(arrays.origins)):
        for holder in holders_of(arrays, arrays.contents[search]):
            holds[holder] = search
        count = _broadcast(arrays, counts, search, parents, components, graft_us, nodes, reached)
        counts.reached[search] = count - 1
        counts.duplicates[search] = counts.kinds[search, ASK] - (count - 1)
        for at in range(1, count):
            node = reached[at]
            if holds[node] == search:
                when = nodes[node, _WHEN] + nodes[node, _BACK]
                record_found(arrays, counts, search, node, nodes[node, _DEPTH], when)
                while nodes[node, _FROM] != NOBODY:
                    node = nodes[node, _FROM]
                    count_message(counts, search, PART, node)


@compiled
def _broadcast(
    arrays: SceneArrays,
    counts: SearchCounts,
    search: Word,
    parents: Int64s,
    components: Int64s,
    graft_us: Word,
    nodes: Int64s,
    reached: Int64s,
) -> Word:
    """Send one query to all nodes. Fills `reached`, the origin first; returns their number."""
    origin = np.int64(arrays.origins[search])
    # A heap of events: time, node, sender, number, kind, hops.
    queue: list[tuple[Word, ...]] = [(0, origin, NOBODY, 0, _ASKED, 0)]
    created = 0
    count = 0
    turn = arrays.numbers[search]
    while queue:
        now, node, sender, _, what, hops = heappop(queue)
        got = nodes[node, _ASKED_IN] == search
        created += 1
        if what == _ASKED and not got:
            nodes[node, _ASKED_IN] = search
            nodes[node, _FROM] = sender
            nodes[node, _DEPTH] = hops
            nodes[node, _WHEN] = now
            nodes[node, _BACK] = 0
            if count:
                back = one_way_us(arrays, turn + hops, node, sender)
                nodes[node, _BACK] = nodes[sender, _BACK] + back
            reached[count] = node
            count += 1
            # The query goes to neighbours in the tree, and a notice to all others.
            for end in arrays.ends[arrays.starts[node] : arrays.starts[node + 1]]:
                if not arrays.up[end] or end == sender:
                    continue
                eager = parents[end] == node or parents[node] == end
                count_message(counts, search, ASK if eager else NOTICE, end)
                if eager or components[end] != components[origin]:
                    when = now + one_way_us(arrays, turn + hops + 1, node, end)
                    kind = _ASKED if eager else _NOTICED
                    heappush(queue, (when, np.int64(end), node, created, kind, hops + 1))
        elif what == _ASKED:
            count_message(counts, search, NOTICE, sender)
        elif what == _NOTICED and not got and nodes[node, _WAITS_IN] != search:
            nodes[node, _WAITS_IN] = search
            heappush(queue, (now + graft_us, node, sender, created, _WAITED, hops))
        elif what == _GRAFTED or (what == _WAITED and not got):
            count_message(counts, search, NOTICE if what == _WAITED else ASK, sender)
            when = now + one_way_us(arrays, turn, node, sender)
            kind = _GRAFTED if what == _WAITED else _ASKED
            heappush(queue, (when, sender, node, created, kind, nodes[node, _DEPTH] + 1))
    return count
