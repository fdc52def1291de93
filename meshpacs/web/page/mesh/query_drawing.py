"""Draws a test query as a tree, with a column for each hop.

Each subtree has rows of its own, so no two arrows that deliver the query cross.

The test query takes every link, and the tree shows the shortest path, not the fastest.
"""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil, copysign

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Frozen, replace
from meshpacs.operation.health.query_path import NOT_REACHED, TracedQuery
from meshpacs.query.query import MemberAnswer, Status
from meshpacs.web.page.mesh import mesh_drawing as parts
from meshpacs.web.page.mesh.clinics import Clinic
from meshpacs.web.page.mesh.mesh_drawing import Card, Drawing, Figure, Heading, Label, Line, Point
from meshpacs.web.page.texts import Texts

MAX_DUPLICATE_ARROWS = 10
"""With more duplicates, each clinic only shows its count."""

_WIDTH = 1180
_MIN_COLUMN_STEP = 196
_MAX_COLUMN_STEP = 340
_COMPACT_GAP = 36
_MIN_CARD_WIDTH = 150
_CARD_SHARE_OF_STEP = 0.62
_MAX_ARROW_SPACING = 10
_MAX_INDENT = 36
_MAX_TOTAL_INDENT = 150

# The arrow of a duplicate within one column is a loop to the right of the cards.
_LOOP_WIDTH = 42
_RIGHT_MARGIN = 44


class Arrival(Frozen):
    """How the query has reached one clinic."""

    node: NodeId
    label: Label
    hops: int
    parent: NodeId | None
    duplicates: tuple[NodeId, ...] | None
    """The senders of the copies that it has dropped; None if they are unknown."""


class Flood(Frozen):
    """A test query, as the drawing and its table show it."""

    arrivals: tuple[Arrival, ...]
    """The clinics that it has reached, depth first from this one."""
    missed: tuple[Label, ...]
    answered: int
    took_ms: int

    @property
    def clinics(self) -> int:
        return len(self.arrivals) + len(self.missed)

    @property
    def hops(self) -> int:
        return max(arrival.hops for arrival in self.arrivals)

    @property
    def duplicates(self) -> int:
        return sum(len(arrival.duplicates or ()) for arrival in self.arrivals)


def flood_of(texts: Texts, members: Sequence[Clinic], query: TracedQuery, ttl: int) -> Flood:
    """Join the members' traces. The first member is this node.

    A member accepts a further copy only if that has more hops left. So its last parent is on its
    shortest path, which is the one that the TTL limits.
    """
    answers = {answer.node: answer for answer in query.answers}
    asked = {member.node: member for member in members if member.node in answers}
    reached = [node for node in asked if answers[node].status not in NOT_REACHED]
    parents = {node: trace.parents[-1] for node, trace in query.traces.items() if trace.parents}
    arrivals: dict[NodeId, Arrival] = {}

    def lacks_placed_sender(node: NodeId) -> bool:
        """Sort first those with a duplicate from a row above, so that its arrow is short."""
        return arrivals.keys().isdisjoint(query.traces[node].duplicates or ())

    def visit(clinic: Clinic, hops: int, parent: NodeId | None) -> None:
        duplicates = query.traces[clinic.node].duplicates
        label = _reached_label(texts, clinic, answers.get(clinic.node), duplicates)
        arrivals[clinic.node] = Arrival(clinic.node, label, hops, parent, duplicates)
        for child in sorted(reached, key=lacks_placed_sender):
            if parents.get(child) == clinic.node and child not in arrivals:
                visit(asked[child], hops + 1, clinic.node)

    visit(members[0], 0, None)
    for node in sorted(reached, key=lambda node: answers[node].hops):
        if node not in arrivals:  # its parent is unknown
            visit(asked[node], min(max(1, answers[node].hops), ttl), None)
    is_spent = any(arrival.hops >= ttl for arrival in arrivals.values())
    missed = tuple(
        _missed_label(texts, clinic, is_beyond=is_spent and answers[node].status is Status.OUTSIDE)
        for node, clinic in asked.items()
        if node not in arrivals
    )
    times = [answers[node].took_us for node in reached if answers[node].status is Status.ANSWERED]
    return Flood(
        tuple(arrivals.values()), missed,
        answered=len(times) + 1, took_ms=ceil(max(times, default=0) / 1000),
    )  # fmt: skip


def _reached_label(
    texts: Texts, clinic: Clinic, answer: MemberAnswer | None, duplicates: Sequence[NodeId] | None
) -> Label:
    if answer is None:
        label = Label(clinic.name, "own", texts("mesh.sends"))
    elif answer.status is Status.ANSWERED:
        time = f"{texts.number(ceil(answer.took_us / 1000))} ms"
        label = Label(clinic.name, "on", texts("mesh.answered_in", time=time), brief=time)
    else:
        status = texts(f"mesh.status_{answer.status}")
        label = Label(clinic.name, "slow", status, brief=status)
    if duplicates is None:
        return replace(label, warning=texts("mesh.duplicates_unknown"), brief_warning="✕?")
    if duplicates:
        count = len(duplicates)
        return replace(label, warning=texts("mesh.dropped", n=count), brief_warning=f"✕{count}")
    return label


def _missed_label(texts: Texts, clinic: Clinic, *, is_beyond: bool) -> Label:
    if not clinic.is_online:
        return Label(clinic.name, clinic.state, clinic.state_words(texts), brief=texts("mesh.off"))
    words = texts("mesh.beyond" if is_beyond else "mesh.no_answer")
    return Label(clinic.name, "beyond" if is_beyond else "off", words, brief=words)


def draw_query(texts: Texts, flood: Flood) -> Figure:
    """Draw the query's path, and beside it the clinics that it has not reached."""
    if flood.clinics > parts.MAX_DRAWN:
        return Figure()
    phone = _indented(texts, flood) if flood.clinics <= parts.MAX_ON_PHONE else None
    return Figure(_in_columns(texts, flood), phone)


def _rows(arrivals: Sequence[Arrival]) -> dict[NodeId, float]:
    """Give each leaf a row, and put each parent midway between its children."""
    parents = {arrival.parent for arrival in arrivals}
    leaves = [arrival.node for arrival in arrivals if arrival.node not in parents]
    rows: dict[NodeId, float] = {node: row for row, node in enumerate(leaves)}
    for arrival in reversed(arrivals):
        if children := [rows[child.node] for child in arrivals if child.parent == arrival.node]:
            rows[arrival.node] = (children[0] + children[-1]) / 2
    return rows


def _in_columns(texts: Texts, flood: Flood) -> Drawing:
    titles = [texts("mesh.start"), *(texts("mesh.hop", n=hop + 1) for hop in range(flood.hops))]
    if flood.missed:
        titles.append(texts("mesh.not_reached"))
    rows = _rows(flood.arrivals)
    count = max(int(max(rows.values())) + 1, len(flood.missed))
    step = min(_MAX_COLUMN_STEP, max(_MIN_COLUMN_STEP, _WIDTH // len(titles)))
    if count > parts.MAX_SPACIOUS_ROWS:
        width = step - _COMPACT_GAP
    else:
        width = max(_MIN_CARD_WIDTH, round(_CARD_SHARE_OF_STEP * step))
    labels = [*(arrival.label for arrival in flood.arrivals), *flood.missed]
    row_height = parts.spread_row(labels, width, rows=count)

    def card(label: Label, *, column: int, row: float) -> Card:
        return Card(label, column * step, parts.HEADING_HEIGHT + (row + 0.5) * row_height, width)

    cards = {
        arrival.node: card(arrival.label, column=arrival.hops, row=rows[arrival.node])
        for arrival in flood.arrivals
    }
    missed = [card(label, column=flood.hops + 1, row=row) for row, label in enumerate(flood.missed)]
    lines = [
        parts.arrow("query", cards[arrival.parent].right(), cards[arrival.node].left())
        for arrival in flood.arrivals
        if arrival.parent
    ]
    if flood.duplicates <= MAX_DUPLICATE_ARROWS:
        lines += _duplicates(flood, cards, spacing=min(_MAX_ARROW_SPACING, row_height / 6))
    return Drawing(
        width=(len(titles) - 1) * step + width + _RIGHT_MARGIN, row_height=row_height,
        cards=(*cards.values(), *missed), lines=tuple(lines),
        headings=tuple(Heading(title, column * step) for column, title in enumerate(titles)),
    )  # fmt: skip


def _duplicates(flood: Flood, cards: Mapping[NodeId, Card], *, spacing: float) -> Iterator[Line]:
    """An arrow for each duplicate. Those in opposite directions lie `spacing` apart."""
    for arrival in flood.arrivals:
        receiver = cards[arrival.node]
        for sender in filter(None, map(cards.get, arrival.duplicates or ())):
            shift = copysign(spacing, receiver.y - sender.y)
            landing = shift if receiver.y == sender.y else -2 * shift
            if sender.x < receiver.x:
                yield parts.arrow("duplicate", sender.right(shift), receiver.left(landing))
            elif sender.x > receiver.x:
                yield parts.arrow("duplicate", sender.left(shift), receiver.right(landing))
            else:
                down = shift if shift > 0 else 2 * shift
                start = sender.right(down)
                end = receiver.right(-down)
                outside = start.x + _LOOP_WIDTH + shift
                loop = start, Point(outside, start.y), Point(outside, end.y), end
                yield Line("duplicate", loop)


def _indented(texts: Texts, flood: Flood) -> Drawing:
    """For a phone: a row for each clinic, indented by its hops."""
    indent = min(_MAX_INDENT, _MAX_TOTAL_INDENT // max(1, flood.hops))
    width = parts.PHONE_WIDTH - indent * flood.hops
    labels = [_with_hop(texts, arrival) for arrival in flood.arrivals]
    row_height = parts.tight_row([*labels, *flood.missed], width)
    cards = {
        arrival.node: Card(labels[row], arrival.hops * indent, (row + 0.5) * row_height, width)
        for row, arrival in enumerate(flood.arrivals)
    }
    heading = Heading(texts("mesh.not_reached"), 0, len(cards) * row_height)
    missed = [
        Card(label, 0, heading.y + parts.HEADING_HEIGHT + (row + 0.5) * row_height, width)
        for row, label in enumerate(flood.missed)
    ]
    lines = tuple(
        parts.branch("query", cards[arrival.parent], cards[arrival.node])
        for arrival in flood.arrivals
        if arrival.parent
    )
    return Drawing(
        width=parts.PHONE_WIDTH, row_height=row_height, cards=(*cards.values(), *missed),
        lines=lines, headings=(heading,) if missed else (),
    )  # fmt: skip


def _with_hop(texts: Texts, arrival: Arrival) -> Label:
    if not arrival.hops:
        return arrival.label
    hop = texts("mesh.hop", n=arrival.hops)
    return replace(arrival.label, detail=f"{hop} · {arrival.label.brief}")
