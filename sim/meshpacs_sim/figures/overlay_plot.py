"""Draws a graph with the path of one query."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np

from meshpacs_sim.figures.figure import COLOURS, INK, Plot, styled_figure

if TYPE_CHECKING:
    from matplotlib.axes import Axes

Pairs = Sequence[tuple[int, int]]

BLUE, RED, GREEN = COLOURS[:3]
GREY = "#C4C4C4"

MAX_NAMES = 100
"""In a larger graph only the origin and the holders have their names written, up to this number."""

NAME_CHARACTERS = 24

CLEAR_ARROWS = 60
"""More arrows of one kind fade, so that the paths to the holders stay visible."""

MAP_GAP = 0.01
"""A node that is nearer to another moves aside. A map's longer side has the length 2."""

LARGEST_NODE = 70
"""Area of a node in a small graph, in square points. The origin and holders are never smaller."""


@dataclass(frozen=True, slots=True)
class OverlayView:
    """A graph and one query in it. Pairs of a query are sender and receiver."""

    names: Mapping[int, str]
    """The name of every node."""
    links: Pairs
    origins: Collection[int]
    """The node that asked, if there is one."""
    holders: Collection[int]
    offline: Collection[int]
    reached: Collection[int]
    first_arrivals: Pairs
    duplicates: Pairs
    recalls: Pairs
    """The queries that the origin sent directly to nodes which the flood had not reached."""
    to_holders: Pairs
    """The hops by which the query went to the holders."""
    arrived_us: Mapping[int, int]
    """The time that the query took to each node."""
    coordinates: Mapping[int, tuple[float, float]]
    """Latitude and longitude of the nodes that have them."""


def overlay_plot(view: OverlayView, note: str) -> Plot:
    """Draw the graph as a map, or else so that distances on the page resemble those in hops."""
    places = _map(view) if view.coordinates else _layout(view)
    top = max(abs(north) for _, north in places.values()) + 0.1
    size = float(np.clip(6_000 / len(places), 14, LARGEST_NODE))
    with styled_figure(height_in=1.6 + 5.6 * top) as (figure, (axes,)):
        figure.suptitle(fill(note, 110), x=0.01, ha="left", fontsize=8.5)
        axes.set(aspect="equal", xlim=(-1.1, 1.1), ylim=(-top, top))
        axes.set_axis_off()
        if view.links:
            ends = [(places[node], places[peer], (np.nan, np.nan)) for node, peer in view.links]
            axes.plot(*np.concatenate(ends).T, color=GREY, linewidth=0.5, label="link", zorder=1)
        for label, pairs, ink, width, dashes in (
            ("recall by the origin", view.recalls, INK, 0.5, ":"),
            ("duplicate", view.duplicates, RED, 0.6, "--"),
            ("first arrival of the query", view.first_arrivals, BLUE, 0.9, "-"),
            ("path to a holder", view.to_holders, GREEN, 2.4, "-"),
        ):
            _arrows(axes, places, pairs, label, size, color=ink, linewidth=width, linestyle=dashes)
        _nodes(axes, places, view, size)
        _names(axes, places, view, size)
        figure.legend(loc="outside lower left", ncols=3)
    return Plot("overlay", "The overlay and one query", note, figure)


def _map(view: OverlayView) -> dict[int, Any]:
    """An equirectangular map, cut in the widest gap between longitudes, not at the date line.

    Nodes without coordinates go between their neighbours. A node that would hide another moves
    aside, along a spiral.
    """
    import networkx as nx

    north, east = np.array([*view.coordinates.values()]).T
    around = np.sort(east % 360)
    west = around[np.diff(around, prepend=around[-1] - 360).argmax()]
    points = np.column_stack(((east % 360 - west) % 360 * np.cos(np.radians(north.mean())), north))
    points -= (points.min(axis=0) + points.max(axis=0)) / 2
    wanted = dict(zip(view.coordinates, points / (np.abs(points).max() or 1), strict=True))
    graph = nx.empty_graph(view.names)
    graph.add_edges_from(view.links)
    by_hops = [node for layer in nx.bfs_layers(graph, [*wanted]) for node in layer]
    step = min(0.12, 0.7 / len(graph) ** 0.5)  # room for a name, in a small graph
    places: dict[int, Any] = {}
    for node in dict.fromkeys([*by_hops, *graph]):
        near = [places[peer] for peer in graph[node] if peer in places] or [(0, 0)]
        centre = place = wanted.get(node, np.mean(near, axis=0))
        taken = np.reshape([*places.values()], (-1, 2))
        turn = 0
        while (
            np.hypot(*(taken - place).T) < (step if turn or node not in wanted else MAP_GAP)
        ).any():
            turn += 1
            place = centre + step * turn**0.5 * np.array((np.cos(2.4 * turn), np.sin(2.4 * turn)))
        places[node] = place
    farthest = max(1, np.abs([*places.values()]).max())
    return {node: place / farthest for node, place in places.items()}


def _layout(view: OverlayView) -> dict[int, Any]:
    """Kamada and Kawai's layout, which needs no random numbers; nodes without a path go outside."""
    import networkx as nx

    graph = nx.empty_graph(view.names)
    graph.add_edges_from(view.links)
    hops = dict(nx.all_pairs_shortest_path_length(graph))
    far = 1 + max(max(row.values()) for row in hops.values())
    distances = {node: {peer: row.get(peer, far) for peer in graph} for node, row in hops.items()}
    return dict(nx.kamada_kawai_layout(graph, distances))


def _arrows(
    axes: "Axes", places: Mapping[int, Any], pairs: Pairs, label: str, size: float, **look: Any
) -> None:
    """Duplicates are bent, as they often run against another arrow on the same link."""
    from matplotlib.patches import FancyArrowPatch

    if pairs:
        axes.plot([], [], label=label, **look)
    for sender, receiver in pairs:
        arrow = FancyArrowPatch(
            places[sender],
            places[receiver],
            arrowstyle="-|>",
            connectionstyle=f"arc3,rad={0 if look['linestyle'] == '-' else 0.15}",
            mutation_scale=4 + size**0.5 / 2,
            shrinkB=1 + size**0.5 / 2,
            alpha=max(0.2, min(1.0, CLEAR_ARROWS / len(pairs))),
            zorder=2,
            **look,
        )
        arrow.set_in_layout(False)
        axes.add_artist(arrow)


def _nodes(axes: "Axes", places: Mapping[int, Any], view: OverlayView, size: float) -> None:
    holders, offline, reached = set(view.holders), set(view.offline), set(view.reached)
    drawn: set[int] = set()
    for label, nodes, shape, area, face, edge in (
        ("origin", set(view.origins), "*", 4 * LARGEST_NODE, INK, INK),
        ("holder, reached", holders & reached, "D", LARGEST_NODE, GREEN, INK),
        ("holder, offline", holders & offline, "D", LARGEST_NODE, GREY, INK),
        ("holder, not reached", holders, "D", LARGEST_NODE, "white", GREEN),
        ("node, reached", reached, "o", size, BLUE, BLUE),
        ("node, offline", offline, "X", size, GREY, GREY),
        ("node, not reached", set(places), "o", size, "white", "#777777"),
    ):
        if new := sorted(nodes - drawn):
            x, y = np.array([places[node] for node in new]).T
            axes.scatter(x, y, area, face, marker=shape, edgecolors=edge, label=label, zorder=5)
            drawn.update(new)


def _names(axes: "Axes", places: Mapping[int, Any], view: OverlayView, size: float) -> None:
    chief = [*view.origins, *view.holders][:MAX_NAMES]
    for node in view.names if len(view.names) <= MAX_NAMES else dict.fromkeys(chief):
        name = view.names[node]
        is_chief = node in chief
        label = name if len(name) <= NAME_CHARACTERS else f"{name[: NAME_CHARACTERS - 1]}…"
        if node in view.arrived_us:
            label += f"\n{view.arrived_us[node] / 1000:,.1f} ms"
        axes.annotate(
            label,
            places[node],
            (0, 10 if is_chief else 2 + size**0.5 / 2),
            textcoords="offset points",
            ha="center",
            size=8 if is_chief else 6.5,
            weight="bold" if is_chief else "normal",
            style="italic" if view.coordinates and node not in view.coordinates else "normal",
            bbox={"boxstyle": "square,pad=0.05", "fc": "white", "ec": "none", "alpha": 0.7},
            zorder=6 if is_chief else 4,
        )
