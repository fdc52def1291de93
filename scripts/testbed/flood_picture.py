"""Draws the trace of a flood as SVG: a box for each clinic, and an arrow for each message."""

import math
from statistics import mean
from xml.sax.saxutils import escape

from testbed.flood_trace import FloodTrace, Message

Point = tuple[float, float]

BOX_WIDTH, BOX_HEIGHT = 140, 32
COLUMN_WIDTH, ROW_HEIGHT, MARGIN, HEADING_HEIGHT = 220, 68, 16, 26

BLUE, RED, GREY = "#0b62c4", "#c8401e", "#57606a"
DASHES = {BLUE: "none", RED: "6 4"}


def flood_svg(flood: FloodTrace) -> str:
    """The picture, with a column for each distance from the origin."""
    columns = _columns(flood)
    rows = max(map(len, columns))
    top = MARGIN + HEADING_HEIGHT + BOX_HEIGHT / 2
    centres = {
        name: (_column_x(hops), top + (row + (rows - len(names)) / 2) * ROW_HEIGHT)
        for hops, names in enumerate(columns)
        for row, name in enumerate(names)
    }
    width = _column_x(len(columns) - 1) + BOX_WIDTH / 2 + MARGIN
    legend_y = top + (rows - 1) * ROW_HEIGHT + BOX_HEIGHT / 2 + 28
    height = legend_y + MARGIN + 4
    size = f'width="{width:.0f}" height="{height:.0f}" viewBox="0 0 {width:.0f} {height:.0f}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" rx="8" fill="white"/>',
    ]
    for hops in range(len(columns)):
        heading = f"{hops} hop{'s' * (hops > 1)} away" if hops else "origin"
        parts.append(_text((_column_x(hops), MARGIN + 6), heading, GREY))
    for name, centre in centres.items():
        parts.append(_box(centre, name, is_origin=name == flood.origin))
    kinds = (
        (BLUE, flood.accepted, f"{len(flood.accepted)} messages deliver the query"),
        (RED, flood.duplicates, f"{len(flood.duplicates)} duplicates are dropped"),
    )
    for number, (colour, messages, label) in enumerate(kinds):
        parts += (_arrow(*_ends(message, flood, centres), colour) for message in messages)
        x = width / 2 - 270 + 300 * number
        parts.append(_arrow((x, legend_y), (x + 45, legend_y), colour))
        parts.append(_text((x + 54, legend_y), label, "black", anchor="start"))
    return "\n".join([*parts, "</svg>\n"])


def _column_x(hops: int) -> float:
    return MARGIN + BOX_WIDTH / 2 + hops * COLUMN_WIDTH


def _columns(flood: FloodTrace) -> list[list[str]]:
    """The clinics by their distance from the origin, each near its neighbours on the left."""
    links = {*flood.sent, *((receiver, sender) for sender, receiver in flood.sent)}
    columns, placed = [[flood.origin]], {flood.origin}
    while True:
        rows: dict[str, list[int]] = {}
        for one, other in links:
            if one in columns[-1] and other not in placed:
                rows.setdefault(other, []).append(columns[-1].index(one))
        if not rows:
            return columns
        columns.append([name for _, name in sorted((mean(at), name) for name, at in rows.items())])
        placed.update(rows)


def _ends(message: Message, flood: FloodTrace, centres: dict[str, Point]) -> tuple[Point, Point]:
    """The ends of a message's arrow. Two messages that have crossed on a link lie side by side."""
    (x1, y1), (x2, y2) = (centres[name] for name in message)
    right, down = (x2 > x1) - (x2 < x1), (y2 > y1) - (y2 < y1)
    aside = 6 if message[::-1] in flood.sent else 0
    if not right:
        x, dy = x1 + aside * down, (BOX_HEIGHT / 2 + 3) * down
        return (x, y1 + dy), (x, y2 - dy)
    dx, dy = (BOX_WIDTH / 2 + 3) * right, 9 * down
    return (x1 + dx, y1 + dy - aside * right), (x2 - dx, y2 - dy - aside * right)


def _arrow(start: Point, end: Point, colour: str) -> str:
    length = math.dist(start, end)
    angle = math.degrees(math.atan2(end[1] - start[1], end[0] - start[0]))
    return (
        f'<g transform="translate({end[0]:.0f} {end[1]:.0f}) rotate({angle:.1f})">'
        f'<path d="M-9 0H{-length:.0f}" stroke="{colour}" stroke-width="2" '
        f'stroke-dasharray="{DASHES[colour]}"/><path d="M0 0l-10 4.5v-9z" fill="{colour}"/></g>'
    )


def _box(centre: Point, name: str, *, is_origin: bool) -> str:
    fill, ink = (BLUE, "white") if is_origin else ("#eef4fc", "black")
    return (
        f'<rect x="{centre[0] - BOX_WIDTH / 2:.0f}" y="{centre[1] - BOX_HEIGHT / 2:.0f}" '
        f'width="{BOX_WIDTH}" height="{BOX_HEIGHT}" rx="6" fill="{fill}" stroke="{BLUE}"/>'
    ) + _text(centre, name, ink)


def _text(at: Point, words: str, colour: str, anchor: str = "middle") -> str:
    return (
        f'<text x="{at[0]:.0f}" y="{at[1] + 5:.0f}" text-anchor="{anchor}" fill="{colour}">'
        f"{escape(words)}</text>"
    )
