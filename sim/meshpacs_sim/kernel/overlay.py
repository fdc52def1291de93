"""The overlay that real nodes build and repair (PROTOCOL 7), as a compiled model.

The rules are those of `meshpacs.mesh.protocol.overlay`, with its `Settings`. Time passes in rounds:
in each, all nodes that lack neighbours dial random members at once. Nodes also accept the links of
others, so they have 10 to 12 neighbours after a common start, not the 6 that each wants.

Not modelled: the seconds that a repair takes, and pauses before a member is dialled again.
"""

import numpy as np

from meshpacs.mesh.protocol.overlay import FAILURES
from meshpacs.mesh.protocol.prng import word
from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.graphs.csr import Bools, Csr, Int32s, from_edges
from meshpacs_sim.kernel.compiler import below, compiled, draw

_DIAL = np.uint64(word(b"overlay dial"))


class OwnOverlay:
    """The links between the nodes that are online."""

    def __init__(self, size: int, seed: int, settings: Settings | None = None) -> None:
        """Begin without links, and with all nodes offline."""
        self._name = f"meshpacs({size},seed={seed})"
        self._seed = np.uint64(seed % (1 << 64))
        settings = settings or Settings()
        wanted = size - 1 if size <= settings.full_mesh else settings.neighbours
        self._rules = wanted, settings.self_dialled, settings.dials_most
        self._dialled = np.zeros((size, wanted + settings.dials_most), np.int32)
        """For each node the neighbours that it has dialled; the first `_counts` of its row."""
        self._counts = np.zeros(size, np.int32)
        self._draws = np.zeros(size, np.int32)
        self._online = np.zeros(size, np.bool_)
        self._graph: Csr | None = None

    def update(self, online: Bools) -> None:
        """Close the links of offline nodes, and let the others dial until they have enough."""
        if (online != self._online).any():
            self._online = online
            self._graph = None
            _repair(self._dialled, self._counts, self._draws, online, self._seed, *self._rules)

    def graph(self) -> Csr:
        """The present links."""
        if self._graph is None:
            size, width = self._dialled.shape
            callees = self._dialled[np.arange(width) < self._counts[:, None]]
            callers = np.repeat(np.arange(size, dtype=np.int32), self._counts)
            self._graph = from_edges(self._name, size, callers, callees)
        return self._graph


@compiled
def _repair(
    dialled: Int32s,
    counts: Int32s,
    draws: Int32s,
    online: Bools,
    seed: np.uint64,
    wanted: int,
    self_dialled: int,
    dials_most: int,
) -> None:
    size = len(online)
    others = online.sum() - 1
    degrees = _close_links(dialled, counts, online)
    failures = np.zeros(size, np.int32)
    tried = np.zeros(dials_most, np.int32)
    lacking = np.flatnonzero(online)
    while len(lacking):
        missing = np.maximum(wanted - degrees[lacking], self_dialled - counts[lacking])
        dials = (missing > 0) & (degrees[lacking] < others)
        lacking = lacking[dials]
        missing = missing[dials]
        before = counts.copy()
        linked = degrees[lacking]
        for at in range(len(lacking)):
            node = lacking[at]
            at_once = missing[at] * (1 + failures[node] // FAILURES)
            at_once = min(at_once, dials_most, size - 1 - linked[at])
            done = 0
            while done < at_once:
                peer = below(draw(seed, node, _DIAL, draws[node]), size)
                draws[node] += 1
                if peer == node or _has(tried, done, peer):
                    continue
                if _has(dialled[node], before[node], peer):
                    continue
                if _has(dialled[peer], before[peer], node):
                    continue
                tried[done] = peer
                done += 1
                if not online[peer]:
                    failures[node] += 1
                elif not _has(dialled[peer], counts[peer], node):  # else both dial at once
                    dialled[node, counts[node]] = peer
                    counts[node] += 1
                    degrees[node] += 1
                    degrees[peer] += 1


@compiled
def _close_links(dialled: Int32s, counts: Int32s, online: Bools) -> Int32s:
    """Remove the links of offline nodes, and return the number of neighbours of each node."""
    degrees = np.zeros(len(online), np.int32)
    for node in range(len(online)):
        kept = 0
        for at in range(counts[node] if online[node] else 0):
            peer = dialled[node, at]
            if online[peer]:
                dialled[node, kept] = peer
                kept += 1
                degrees[peer] += 1
        counts[node] = kept
        degrees[node] += kept
    return degrees


@compiled
def _has(nodes: Int32s, count: int, node: np.int64) -> bool:
    for at in range(count):  # noqa: SIM110 - numba has no generators
        if nodes[at] == node:
            return True
    return False
