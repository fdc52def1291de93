"""Draws a graph with the path of one query."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from math import dist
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

SIDES = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
GAPS = (0, 6, 12, 20, 30)
"""The directions in which a label can stand from its node, and its distances in points."""

ARROWHEAD_WEIGHT = 40
"""Covering a corner of an arrowhead is as bad as covering this many dots of a link."""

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
        figure.legend(loc="outside lower left", ncols=3)
        _names(axes, places, view, size)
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
    """Write each label where it covers least, and leave out one that would cover a node or a label.

    A label that is not next to its node gets a line to it. All lengths here are in points.
    """
    figure = axes.get_figure(root=True)
    assert figure is not None
    figure.draw_without_rendering()  # computes the position of the panel
    scale = 72 / figure.dpi
    spots = {node: axes.transData.transform(place) * scale for node, place in places.items()}
    marked = [*view.origins, *view.holders]
    radii = {node: 8 if node in marked else 1 + size**0.5 / 2 for node in spots}
    taken = {node: (*(spots[node] - r), *(spots[node] + r)) for node, r in radii.items()}
    written: list[tuple[float, ...]] = []
    lines = [*view.links] + 4 * [*view.to_holders]  # these paths matter most
    dots, weights = _dots_of_lines(axes, [(spots[one], spots[other]) for one, other in lines])
    left, low, right, high = np.array(axes.bbox.padded(8 / scale).extents) * scale
    chief = marked[:MAX_NAMES]
    others = view.names if len(view.names) <= MAX_NAMES else ()
    crowded_first = sorted(others, key=lambda it: sum(dist(spots[it], at) for at in spots.values()))
    left_out = 0
    for node in dict.fromkeys([*chief, *crowded_first]):
        text = _label(axes, places[node], view, node, is_chief=node in chief)
        spot, half = spots[node], text.get_window_extent().size * scale / 2 + 1
        near = (np.abs(dots - spot) < 2 * half + radii[node] + GAPS[-1]).all(axis=1)
        near_dots, near_weights = dots[near], weights[near]
        boxes = np.reshape([*(box for it, box in taken.items() if it != node), *written], (-1, 4))
        free = []
        for gap, side in product(GAPS, np.array(SIDES)):
            centre = spot + side * (half + radii[node] + gap)
            line = np.linspace(spot + side * radii[node], centre - side * half, 1 + gap // 2)
            parts = np.array([(*(centre - half), *(centre + half)), *np.tile(line[1:], 2)])
            overlaps = (boxes[:, None, :2] < parts[:, 2:]) & (boxes[:, None, 2:] > parts[:, :2])
            is_inside = (parts[0, :2] > (left, low)).all() and (parts[0, 2:] < (right, high)).all()
            if is_inside and not overlaps.all(axis=2).any():
                covered = near_weights[(np.abs(near_dots - centre) < half + 1).all(axis=1)].sum()
                free.append((covered + 3 * gap, centre, parts, line[-1], gap or side.all()))
        if not free:
            text.remove()
            left_out += 1
            continue
        _, centre, parts, corner, has_line = min(free, key=lambda place: place[0])
        text.xyann = centre - spot
        written += map(tuple, parts)
        if has_line:
            ends = axes.transData.inverted().transform(np.array((spot, corner, centre)) / scale)
            axes.plot(*ends.T, color=INK, linewidth=0.5, zorder=3)
    if left_out:
        figure.text(0.99, 0.01, f"Labels without room: {left_out}", ha="right", size=6.5)


def _dots_of_lines(axes: "Axes", links: Sequence[Any]) -> tuple[Any, Any]:
    """Dots on the links and the arrowheads, and how much a label loses by covering each."""
    along = [np.linspace(one, other, 2 + int(dist(one, other) / 2)) for one, other in links]
    heads = [arrow.get_path().transformed(axes.transData).vertices for arrow in axes.patches]
    corners = np.reshape([np.array(head)[-4:-1] for head in heads], (-1, 2)) * 72 / axes.figure.dpi
    dots = np.concatenate((corners, *along))
    return dots, np.where(np.arange(len(dots)) < len(corners), ARROWHEAD_WEIGHT, 1)


def _label(axes: "Axes", place: Any, view: OverlayView, node: int, *, is_chief: bool) -> Any:
    name = view.names[node]
    label = name if len(name) <= NAME_CHARACTERS else f"{name[: NAME_CHARACTERS - 1]}…"
    if node in view.arrived_us:
        label += f"\n{view.arrived_us[node] / 1000:,.1f} ms"
    return axes.annotate(
        label,
        place,
        (0, 0),
        textcoords="offset points",
        ha="center",
        va="center",
        size=8 if is_chief else 6.5,
        weight="bold" if is_chief else "normal",
        style="italic" if view.coordinates and node not in view.coordinates else "normal",
        bbox={"boxstyle": "square,pad=0.05", "fc": "white", "ec": "none"},
        zorder=4,
        in_layout=False,
    )
