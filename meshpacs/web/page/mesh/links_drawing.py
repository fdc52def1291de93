"""Draws the overlay: the clinics on a ring with their cards outside it, and relays in the middle.

On a ring no link passes through a third clinic, however dense the overlay is.
"""

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from math import ceil, copysign, sqrt

from meshpacs.common.ids import NodeId
from meshpacs.operation.health.views import OverlayView
from meshpacs.web.page.mesh import mesh_drawing as parts
from meshpacs.web.page.mesh.clinics import Clinic
from meshpacs.web.page.mesh.mesh_drawing import Card, Drawing, Figure, Label, Line, Point
from meshpacs.web.page.texts import Texts

Link = frozenset[NodeId]
Order = tuple[NodeId, ...]

WORTH_MOVING = 0.7
"""Clinics change their places only if that shortens the links to this share of their length."""

_PASSES = 4

_LAPTOP_WIDTH = 860
_LAPTOP_CARD_WIDTH = 210
_PHONE_CARD_WIDTH = 106
_MAX_RELAY_WIDTH = 130
_RELAY_WIDTH_IN_RADII = 1.2
_RELAY_MARGIN = 16

# With a roundness of 1 the ring is an ellipse, and with 0 it is two straight columns.
_WIDE_ROUNDNESS = 0.95
_NARROW_ROUNDNESS = 0.3


class Ring:
    """Remembers the order of the clinics, so that they keep their places when a link changes."""

    def __init__(self) -> None:
        self._order: Order = ()

    def arrange(self, nodes: Order, links: frozenset[Link]) -> Order:
        """The nodes in an order in which neighbours are close. The first stays first."""
        best = _short_order(nodes, links)
        is_outdated = set(nodes) != set(self._order)
        if is_outdated or _length(best, links) < WORTH_MOVING * _length(self._order, links):
            self._order = best
        return self._order


@lru_cache(maxsize=1)
def _short_order(order: Order, links: frozenset[Link]) -> Order:
    """Reverse each section of the ring whose reversal shortens the links (2-opt)."""
    shortest = _length(order, links)
    for _ in range(_PASSES):
        for start, end in combinations(range(1, len(order) + 1), 2):
            changed = order[:start] + order[start:end][::-1] + order[end:]
            if (length := _length(changed, links)) < shortest:
                order = changed
                shortest = length
    return order


def _length(order: Order, links: frozenset[Link]) -> int:
    """The total length of the links, in steps along the ring."""
    places = {node: place for place, node in enumerate(order)}
    distances = (abs(places[one] - places[other]) for one, other in links)
    return sum(min(steps, len(order) - steps) for steps in distances)


def link_kinds(members: Sequence[Clinic], overlay: OverlayView) -> dict[Link, str]:
    """The kind of each line. The first member is this node."""
    by_node = {member.node: member for member in members}
    by_name = {member.name: member.node for member in members}
    own = members[0]
    kinds = {}
    for member in members:
        for relay in member.relays:
            if member.is_online and relay in by_name and by_node[by_name[relay]].is_online:
                kinds[frozenset((member.node, by_name[relay]))] = "to_relay"
    for pair in overlay.links:
        kinds[frozenset(pair)] = _way(own, [by_node[node] for node in pair])
    for pair in overlay.one_sided:
        if all(by_node[node].is_online for node in pair):
            kinds[frozenset(pair)] = "one_sided"
    return {link: kind for link, kind in kinds.items() if len(link) > 1}


def _way(own: Clinic, ends: Sequence[Clinic]) -> str:
    """The way that a link takes. Between two routers, only its two ends know that."""
    if any(end.is_relay for end in ends):
        return "to_relay"
    known = [end.connection for end in ends if end.connection]
    if own in ends and known:
        return known[0]
    return "routed" if all(end.relays for end in ends) else "direct"


def draw_links(texts: Texts, members: Sequence[Clinic], overlay: OverlayView, ring: Ring) -> Figure:
    """Draw every member once. The first is this node."""
    nodes = tuple(member.node for member in members if not member.is_relay)
    if len(members) == 1 or not 0 < len(nodes) <= parts.MAX_DRAWN:
        return Figure()
    kinds = link_kinds(members, overlay)
    order = ring.arrange(nodes, frozenset(link for link in kinds if link.issubset(nodes)))
    labels = {member.node: _label(texts, member) for member in members}
    laptop = _layout(labels, order, kinds, width=_LAPTOP_WIDTH, card_width=_LAPTOP_CARD_WIDTH)
    if len(nodes) > parts.MAX_ON_PHONE:
        return Figure(laptop)
    phone = _layout(labels, order, kinds, width=parts.PHONE_WIDTH, card_width=_PHONE_CARD_WIDTH)
    return Figure(laptop, phone)


def _label(texts: Texts, member: Clinic) -> Label:
    state = member.state_words(texts)
    brief = texts("mesh.off") if member.state == "off" else ""
    detail = f"{state}, {member.rates}" if member.rates else state
    return Label(member.name, member.state, detail, brief=brief, node=member.node.hex())


def _layout(
    labels: Mapping[NodeId, Label], order: Order, kinds: Mapping[Link, str],
    *, width: int, card_width: int,
) -> Drawing:  # fmt: skip
    """Place the clinics down the left side of the ring, and up its right side."""
    relays = [node for node in labels if node not in order]
    on_left = ceil(len(order) / 2)
    rows = max(on_left, len(relays) + 1)
    row_height = parts.spread_row(labels.values(), card_width, rows=rows)
    centre = Point(width / 2, rows * row_height / 2)
    radius = centre.x - card_width
    roundness = _WIDE_ROUNDNESS if radius > card_width else _NARROW_ROUNDNESS
    cards = {}
    for side, nodes in ((-1, order[:on_left]), (1, order[on_left:][::-1])):
        for row, node in enumerate(nodes):
            down = (2 * row + 1) / len(nodes) - 1
            across = side * radius * sqrt(1 - roundness * down**2)
            dot = Point(centre.x + across, centre.y * (1 + down))
            left = min(dot.x, dot.x + side * card_width)
            cards[node] = Card(labels[node], left, dot.y, card_width, dot)
    relay_width = min(_MAX_RELAY_WIDTH, _RELAY_WIDTH_IN_RADII * radius)
    for row, node in enumerate(relays):
        y = centre.y + (row - (len(relays) - 1) / 2) * row_height
        cards[node] = Card(labels[node], centre.x - relay_width / 2, y, relay_width)
    clearance = len(relays) * row_height / 2 + _RELAY_MARGIN if relays else 0
    lines = tuple(
        _line(kind, [cards[node] for node in sorted(link)], centre, clearance)
        for link, kind in kinds.items()
    )
    return Drawing(width=width, row_height=row_height, cards=tuple(cards.values()), lines=lines)


def _line(kind: str, ends: Sequence[Card], centre: Point, clearance: float) -> Line:
    """A link that avoids the cards on its own side, and passes the relays at `clearance`."""
    start, end = (card.dot or Point(centre.x, card.y) for card in ends)
    below_centre = (start.y + end.y) / 2 - centre.y
    bend = Point(0, 0)
    if all(card.dot for card in ends):
        if (start.x < centre.x) == (end.x < centre.x):
            inwards = centre.x - (start.x + end.x) / 2
            bend = Point(inwards * abs(start.y - end.y) / (3 * centre.y), 0)
        elif abs(below_centre) < clearance:
            # Pass the relays on the nearer side, or above them if the link is level with them.
            detour = copysign(clearance, below_centre or -1) - below_centre
            # The middle of a cubic Bézier curve moves 3/4 as far as its two control points.
            bend = Point(0, 4 / 3 * detour)
    first, second = (
        Point((2 * near.x + far.x) / 3 + bend.x, (2 * near.y + far.y) / 3 + bend.y)
        for near, far in ((start, end), (end, start))
    )
    return Line(kind, (start, first, second, end), tuple(card.label.node for card in ends))
