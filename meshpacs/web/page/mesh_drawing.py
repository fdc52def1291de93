"""Places the clinics and their links for the drawing of the mesh.

Coordinates are percentages, so that the drawing fits any screen and its text keeps its size. All
clinics lie on one ellipse: then no link passes through a third one.
"""

from collections.abc import Mapping, Sequence
from math import cos, sin, tau

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen
from meshpacs.node.health.history_views import QueryPathView

MOST_LABELLED, MOST_NAMED, MOST_DRAWN = 8, 24, 200
"""The maximum clinics for labelled links, for named clinics, and for any drawing."""

NAME_CHARACTERS = 20


class Clinic(Frozen):
    """One member as the page shows it."""

    node: NodeId
    name: str
    state: str
    """`on`, `slow` or `off`, which is also the colour of its dot."""
    words: str
    """Its state in words."""
    facts: tuple[tuple[str, str], ...]
    """Names and values."""
    link: str = ""
    """From this node: `direct`, `busy` (with a transfer), `down`, or none."""
    link_label: str = ""
    relays: tuple[str, ...] = ()
    """The names of the members through which it is reached."""


class Spot(Frozen):
    """A clinic in the drawing."""

    clinic: Clinic
    x: float
    y: float
    label: str


class Line(Frozen):
    """A link. `kind` is its CSS class."""

    start: Spot
    end: Spot
    kind: str
    label: str = ""

    def at(self, share: float) -> tuple[float, float]:
        """The point at this share of the way between the line's ends."""
        a, b = self.start, self.end
        return round(a.x + share * (b.x - a.x), 1), round(a.y + share * (b.y - a.y), 1)


class Drawing(Frozen):
    spots: tuple[Spot, ...]
    lines: tuple[Line, ...]


def draw(clinics: Sequence[Clinic], path: QueryPathView | None = None) -> Drawing | None:
    """The links of the first clinic, which is this one; or all links and the path of a query."""
    if not 1 < len(clinics) <= MOST_DRAWN:
        return None
    spots = {each.node: _spot(each, place, len(clinics)) for place, each in enumerate(clinics)}
    lines = _own_links(list(spots.values())) if path is None else _query_links(spots, path)
    return Drawing(tuple(spots.values()), tuple(lines))


def _spot(clinic: Clinic, place: int, count: int) -> Spot:
    angle = tau * (place / count + (0.5 if count == 2 else 0.75))  # this clinic: left, or on top
    name = clinic.name if count <= MOST_NAMED or not place else ""
    label = name if len(name) <= NAME_CHARACTERS else f"{name[: NAME_CHARACTERS - 1]}…"
    return Spot(clinic, round(50 + 36 * cos(angle), 1), round(52 + 37 * sin(angle), 1), label)


def _own_links(spots: Sequence[Spot]) -> list[Line]:
    own, *others = spots
    by_name, lines = {spot.clinic.name: spot for spot in spots}, []
    for spot in others:
        clinic = spot.clinic
        label = clinic.link_label if len(spots) <= MOST_LABELLED else ""
        if clinic.link:
            lines.append(Line(own, spot, clinic.link, label))
        elif relay := next(filter(None, map(by_name.get, clinic.relays)), None):
            lines.append(Line(relay, spot, "relayed", label))
    return lines


def _query_links(spots: Mapping[NodeId, Spot], path: QueryPathView) -> list[Line]:
    hops = [hop for hop in path.members if hop.node in spots]
    used = [(hop.parent, hop) for hop in hops if hop.parent is not None and hop.parent in spots]
    links = {(min(hop.node, n), max(hop.node, n)) for hop in hops for n in hop.neighbours}
    unused = [Line(spots[a], spots[b], "unused") for a, b in sorted(links) if {a, b} <= set(spots)]
    return unused + [
        Line(spots[parent], spots[hop.node], f"query hop-{min(hop.hops, 4)}")
        for parent, hop in used
    ]
