"""Places the clinics and their links for the drawing of the mesh.

Coordinates are percentages, so that the drawing fits any screen and its text keeps its size. All
clinics lie on one ellipse: then no link passes through a third one.
"""

from collections.abc import Mapping, Sequence
from math import asin, copysign, cos, sin, sqrt, tau

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen
from meshpacs.node.health.history_views import QueryPathView
from meshpacs.node.health.views import OverlayView

MOST_LABELLED, MOST_NAMED, MOST_DRAWN = 8, 40, 200
"""The maximum clinics for labelled links, for named clinics, and for any drawing."""

NAME_CHARACTERS = 20


class Clinic(Frozen):
    """One member as the page shows it."""

    node: NodeId
    name: str
    state: str
    """The CSS class of its dot: `own`, `on`, `unknown` (its health), `slow`, `idle` or `off`."""
    words: str
    """The member's state in words."""
    facts: tuple[tuple[str, str], ...]
    """Details about the member, as pairs of label and value."""
    rates: str = ""
    """The speed of a running transfer with this node."""
    relays: tuple[str, ...] = ()
    """The names of the members through which it is reached."""
    verdict: str = ""
    note: str = ""
    """The explanation of a verdict that is not a problem."""
    usual_hours: tuple[str, ...] = ()

    @property
    def is_online(self) -> bool:
        return self.state not in ("idle", "off")


class Spot(Frozen):
    """A clinic in the drawing."""

    clinic: Clinic
    x: float
    y: float
    label: str
    side: str
    """Where the label is: `above`, `below`, `left` or `right`."""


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


def draw(clinics: Sequence[Clinic], view: OverlayView | QueryPathView) -> Drawing | None:
    """Lay out the overlay, or the path of a query over it. The first clinic is this node's."""
    if not 1 < len(clinics) <= MOST_DRAWN:
        return None
    spots = {each.node: _spot(each, place, len(clinics)) for place, each in enumerate(clinics)}
    lines = _links(spots, view) if isinstance(view, OverlayView) else _query_links(spots, view)
    return Drawing(tuple(spots.values()), tuple(lines))


def _spot(clinic: Clinic, place: int, count: int) -> Spot:
    angle = tau * (place / count + (0.5 if count == 2 else 0.75))  # this clinic: left, or on top
    name = clinic.name if count <= MOST_NAMED or not place else ""
    label = name if len(name) <= NAME_CHARACTERS else f"{name[: NAME_CHARACTERS - 1]}…"
    x, y = cos(angle), sin(angle)
    side, width, height = "above" if y < -0.2 else "below", 36, 36
    if count > MOST_LABELLED:
        # Nearly equal steps in height give each name a line of its own, beside the ellipse.
        y = 0.7 * asin(y) / (tau / 4) + 0.3 * y
        x, width, height = copysign(sqrt(1 - y * y), x), 28, 43
        if abs(x) > 0.01:
            side = "right" if x > 0 else "left"
    return Spot(clinic, round(50 + width * x, 1), round(50 + height * y, 1), label, side)


def _links(spots: Mapping[NodeId, Spot], overlay: OverlayView) -> list[Line]:
    own, *others = spots.values()
    by_name = {spot.clinic.name: node for node, spot in spots.items()}
    kinds = {frozenset(pair): "direct" for pair in overlay.links}
    kinds |= {frozenset(pair): "one_sided" for pair in overlay.one_sided}
    for clinic in (spot.clinic for spot in others if spot.clinic.is_online):
        relay = next(filter(None, map(by_name.get, clinic.relays)), clinic.node)
        if relay != clinic.node:
            kinds[frozenset((relay, clinic.node))] = "relayed"
    lines = [Line(spots[min(pair)], spots[max(pair)], kind) for pair, kind in kinds.items()]
    return lines + [
        Line(own, spot, "busy", spot.clinic.rates if len(spots) <= MOST_LABELLED else "")
        for spot in others
        if spot.clinic.rates
    ]


def _query_links(spots: Mapping[NodeId, Spot], path: QueryPathView) -> list[Line]:
    hops = [hop for hop in path.members if hop.node in spots]
    used = [(hop.parent, hop) for hop in hops if hop.parent is not None and hop.parent in spots]
    links = {(min(hop.node, n), max(hop.node, n)) for hop in hops for n in hop.neighbours}
    unused = [Line(spots[a], spots[b], "unused") for a, b in sorted(links) if {a, b} <= set(spots)]
    return unused + [
        Line(spots[parent], spots[hop.node], f"query hop-{min(hop.hops, 4)}")
        for parent, hop in used
    ]
