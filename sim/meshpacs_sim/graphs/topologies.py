"""Connected graphs in plain Python, for simulations of up to thousands of nodes.

Each is a function of its parameters and a seed, the same on every host (PROTOCOL 6.1).
`lattices`, `random_graphs` and `power_laws` build arrays of up to a million nodes.
"""

from collections.abc import Callable

from meshpacs.mesh.protocol.prng import Draws
from meshpacs_sim.graphs.graph import Edge, Graph, graph

TRIES = 1_000
"""Maximum number of graphs drawn until one is connected. With degree 3 or more, nearly all are."""


def complete(size: int) -> Graph:
    """The complete graph, which has all possible edges."""
    return graph(f"complete({size})", size, [(a, b) for a in range(size) for b in range(a)])


def ring(size: int) -> Graph:
    """A ring, which has the longest paths of all connected graphs of degree 2."""
    return graph(f"ring({size})", size, [(a, (a + 1) % size) for a in range(size)])


def grid(width: int, height: int) -> Graph:
    """A grid without wrapped edges. The node at (x, y) has the number x + width * y."""
    across = [(x + width * y, x + 1 + width * y) for y in range(height) for x in range(width - 1)]
    down = [(x + width * y, x + width * (y + 1)) for y in range(height - 1) for x in range(width)]
    return graph(f"grid({width},{height})", width * height, across + down)


def regular(size: int, degree: int, seed: int) -> Graph:
    """A random graph in which every node has `degree` neighbours.

    Stubs are paired at random. A pair that would be a loop or a parallel edge is exchanged with a
    random earlier pair, until none is left (switchings of McKay and Wormald). The result is not
    exactly uniform over all regular graphs; nothing here relies on that.

    Raises:
        ValueError: no such graph exists, or none was found.
    """
    if size * degree % 2 or not 0 < degree < size:
        raise ValueError(f"no graph of {size} nodes has degree {degree} everywhere")
    for attempt in range(TRIES):
        draws = Draws(seed, b"regular/%d" % attempt)
        stubs = [node for node in range(size) for _ in range(degree)]
        _shuffle(stubs, draws)
        edges = _paired(stubs, draws)
        if edges is None:
            continue
        found = graph(f"regular({size},{degree},seed={seed})", size, edges)
        if found.connected:
            return found
    raise ValueError(f"no connected regular graph found in {TRIES} tries (seed {seed})")


def random(size: int, mean_degree: float, seed: int) -> Graph:
    """An Erdős–Rényi graph G(n, m) with size * mean_degree / 2 edges, drawn until connected.

    Sparse ones are hardly ever connected (the threshold is ln n). After a few tries the smaller
    components are linked to the largest by one random edge each, and the name says so.

    Raises:
        ValueError: so few edges cannot connect all nodes.
    """
    edge_count = min(round(size * mean_degree / 2), size * (size - 1) // 2)
    if edge_count < size - 1:
        raise ValueError(f"{edge_count} edges cannot connect {size} nodes")
    found = graph("", size, [])
    for attempt in range(8):
        draws = Draws(seed, b"random/%d" % attempt)
        chosen: dict[Edge, None] = {}
        while len(chosen) < edge_count:
            a, b = draws.below("end", size), draws.below("end", size)
            if a != b:
                chosen[(min(a, b), max(a, b))] = None
        found = graph(f"random({size},{mean_degree},seed={seed})", size, chosen)
        if found.connected:
            return found
    return _tied(found, Draws(seed, b"tie"))


def power_law(size: int, links: int, seed: int) -> Graph:
    """A graph built by `preferential_attachment`, which raises ValueError for too many links."""
    draws = Draws(seed, b"power_law")
    ends = preferential_attachment(size, links, lambda: draws.bits("end"))
    edges = zip(ends[::2], ends[1::2], strict=True)
    return graph(f"power_law({size},{links},seed={seed})", size, edges)


def preferential_attachment(size: int, links: int, bits: Callable[[], int]) -> list[int]:
    """Both ends of each edge in turn (Barabási and Albert, Science 286, 1999).

    Each new node links to `links` nodes with probabilities proportional to their degrees, which
    then have a power law with exponent 3. It begins with a complete graph of links + 1 nodes.

    Raises:
        ValueError: there are more links than nodes to link to.
    """
    if not 0 < links < size:
        raise ValueError(f"a new node cannot have {links} links in a graph of {size} nodes")
    ends = [node for a in range(links + 1) for b in range(a) for node in (a, b)]
    for new_node in range(links + 1, size):
        chosen: dict[int, None] = {}
        while len(chosen) < links:
            chosen[ends[bits() * len(ends) >> 64]] = None
        for node in chosen:
            ends += (new_node, node)
    return ends


def _shuffle(items: list[int], draws: Draws) -> None:
    """Shuffle in place (Fisher and Yates)."""
    for last in range(len(items) - 1, 0, -1):
        other = draws.below("shuffle", last + 1)
        items[last], items[other] = items[other], items[last]


def _paired(stubs: list[int], draws: Draws) -> list[Edge] | None:
    """Pair stubs to edges; None if invalid pairs could not all be exchanged."""
    pairs = [(stubs[at], stubs[at + 1]) for at in range(0, len(stubs), 2)]
    for _ in range(100 * len(pairs)):
        seen: dict[Edge, int] = {}
        bad = -1
        for at, (a, b) in enumerate(pairs):
            key = (min(a, b), max(a, b))
            if a == b or key in seen:
                bad = at
                break
            seen[key] = at
        if bad < 0:
            return pairs
        other = draws.below("switch", len(pairs))
        (a, b), (c, d) = pairs[bad], pairs[other]
        pairs[bad], pairs[other] = (a, d), (c, b)
    return None


def _tied(loose: Graph, draws: Draws) -> Graph:
    """Link every component to that of node 0 by one random edge."""
    edges = list(loose.edges)
    while True:
        tied = graph(loose.name.replace(")", ",tied)"), loose.size, edges)
        hops = tied.distances(0)
        inside = [node for node in range(tied.size) if hops[node] is not None]
        outside = [node for node in range(tied.size) if hops[node] is None]
        if not outside:
            return tied
        edges.append(
            (inside[draws.below("in", len(inside))], outside[draws.below("out", len(outside))])
        )
