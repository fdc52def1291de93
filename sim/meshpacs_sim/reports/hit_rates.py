"""Arranges the points of a sweep in the plot `hit-rates`.

Each swept key gets a role. The first runs along the curves: the TTL, or else the number that
changes the messages most. The second has a curve for each value, and all others have panels.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path
from statistics import fmean
from typing import Any

from meshpacs_sim.figures.figure import NOTHING, SERIES, THIN, Plot, plain
from meshpacs_sim.figures.hit_rate_plot import CHOSEN, CostPanel, CostPoint, hit_rate_plot
from meshpacs_sim.figures.html_page import Table
from meshpacs_sim.lab.dotted_keys import value_at
from meshpacs_sim.lab.grid import brief
from meshpacs_sim.reports.copy_plots import REAL_NODES, search_label
from meshpacs_sim.reports.overview import hit_rates_of
from meshpacs_sim.reports.policy_comparisons import POLICY_KEYS, is_as_real_nodes, name_of
from meshpacs_sim.reports.summaries import Summary
from meshpacs_sim.statistics.intervals import Estimate

TTL = "search.ttl"
STRATEGY = "search.strategy"
COPIES = "content.copies"

POLICY = "replication"
"""The name of all keys of a replication policy, which count as one key."""

MAX_PANELS = 6
"""Maximum panels of one plot; further ones are in `hit-rates-2` and so on."""

TARGETS = (0.5, 0.75, 0.9)
"""The hit rates for which the cheapest point is named, if copies have a cost."""

TITLES = {"rare found": "Rare studies", "popular found": "Popular studies", "found": ""}


@dataclass(frozen=True, eq=False)
class _Point:
    """A point of the sweep, with the value of each key that may differ."""

    summary: Summary
    values: dict[str, Any]
    messages: float
    further_copies: float
    """Mean holders of a study, without the first."""

    @property
    def copy_cost(self) -> float:
        return self.summary.group.scenario.measure.copy_cost

    @property
    def cost(self) -> float:
        return self.messages + self.copy_cost * self.further_copies

    def of(self, keys: Sequence[str]) -> tuple[str, ...]:
        return tuple(repr(self.values.get(key)) for key in keys)


@dataclass(frozen=True, slots=True)
class _Roles:
    """The keys that vary along a curve, between curves, and between panels."""

    along: str
    curves: list[str]
    panels: list[str]


def hit_rate_plots(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """Hit rate against messages, for a sweep over a search or over several keys."""
    points = _points(summaries)
    keys = _varying(points, [*dict.fromkeys(key for point in points for key in point.values)])
    if not keys:
        return
    has_copies = any(summary.group.scenario.copies.days for summary in summaries)
    of_search = [key for key in keys if key.startswith("search.")]
    along = _along(points, keys)
    joined = [point for point in points if point.values.get(along) is not None]
    share_a_key = along != STRATEGY and joined == points
    if of_search == keys and STRATEGY in keys and not (has_copies or share_a_key):
        return  # `tradeoff` compares strategies
    if len(keys) == 1 and not of_search:
        return  # `mechanisms` and the plots `by-KEY` show one key
    roles = _roles(joined, along, _varying(joined, keys))
    curves = _curve_names(points, roles.curves)
    names = [*dict.fromkeys(curves.values())]
    pages = []
    for first in range(0, len(names), SERIES):
        some = [point for point in points if curves[point] in names[first : first + SERIES]]
        panels = list(_panels(some, roles, curves))
        pages += [panels[at : at + MAX_PANELS] for at in range(0, len(panels), MAX_PANELS)]
    is_priced = any(point.copy_cost for point in points)
    for number, page in enumerate(pages, 1):
        yield hit_rate_plot(
            f"hit-rates-{number}" if number > 1 else "hit-rates",
            page,
            key=_word(along, keys),
            cost="messages per query" + (", plus the cost of copies" if is_priced else ""),
            note=_note(points),
            bold=[name for name in names if name.startswith(REAL_NODES)],
        )


def cheapest_lines(summaries: Sequence[Summary]) -> Iterator[str]:
    """The cheapest point for each target, as the plot's panels mark it if copies have a cost."""
    points = _points(summaries)
    keys = _varying(points, [*dict.fromkeys(key for point in points for key in point.values)])
    if not keys:
        return
    along = _along(points, keys)
    joined = [point for point in points if point.values.get(along) is not None]
    roles = _roles(joined, along, _varying(joined, keys))
    prices = " or ".join(f"{cost:,.10g}" for cost in sorted({it.copy_cost for it in points}))
    for panel in _panels(points, roles, _curve_names(points, roles.curves)):
        if table := panel.table:
            yield f"\n{panel.title}".rstrip()
            yield f"Each copy after the first costs {prices} messages (measure.copy_cost)."
            yield "The cheapest setting for a hit rate, in messages per query with its copies:"
            for at, target in enumerate(table.heads[1:], 1):
                chosen = [f"{row[0]}, {row[at]}" for row in table.rows if CHOSEN in row[at]]
                setting = "".join(chosen).replace(CHOSEN, "").replace(THIN, ",").strip(", ")
                yield f"{target}: {setting or 'not reached'}"


def _points(summaries: Sequence[Summary]) -> list[_Point]:
    """The points that have searched. Their values are those that ran, whichever key set them."""
    points = []
    for summary in summaries:
        group = summary.group
        messages = summary.estimate("messages")
        if not (messages and summary.estimate("retrievable") and group.measures_searches):
            continue
        tree = group.scenario.tree
        values: dict[str, Any] = {}
        for key in group.values:
            if key.partition(".")[0] == "search":
                values |= {f"search.{name}": value for name, value in tree["search"].items()}
            elif key.startswith(POLICY_KEYS):
                swept = [it for it in group.values if it.startswith(POLICY_KEYS)]
                values[POLICY] = {it: value_at(tree, it) for it in swept}
            elif (value := group.values[key]) is not None:
                values[key] = value
            else:
                values[key] = value_at(tree, key)
        if len(values.get(COPIES) or ()) == 1:
            (values[COPIES],) = values[COPIES]
        holders = summary.estimate("holders") or summary.estimate("copies_held")
        further = max(0.0, holders.value - 1) if holders else 0.0
        points.append(_Point(summary, values, messages.value, further))
    return points


def _varying(points: Sequence[_Point], keys: Sequence[str]) -> list[str]:
    """The keys that have several values. A parameter of a search must vary within one strategy."""

    def varies(key: str) -> bool:
        within = [STRATEGY] if key.startswith("search.") and key != STRATEGY else []
        given = [point for point in points if point.values.get(key) is not None]
        return not _follows(given, key, within)

    return [key for key in keys if varies(key)]


def _follows(points: Sequence[_Point], key: str, others: Sequence[str]) -> bool:
    """Whether the values of the other keys determine that of this key."""
    return len({it.of([key, *others]) for it in points}) == len({it.of(others) for it in points})


def _is_number(points: Sequence[_Point], key: str) -> bool:
    return all(type(point.values.get(key)) in (int, float, type(None)) for point in points)


def _along(points: Sequence[_Point], keys: Sequence[str]) -> str:
    """The key along the curves."""

    def rank(key: str) -> tuple[bool, bool, bool, int]:
        messages: dict[tuple[str, ...], list[float]] = {}
        for point in points:
            if point.values.get(key) is not None:
                messages.setdefault(point.of([key]), []).append(point.messages)
        means = [1 + fmean(some) for some in messages.values()]
        # Rounded, so that chance does not choose among keys that leave the messages as they are.
        return key == TTL, _is_number(points, key), key != POLICY, round(max(means) / min(means))

    return max(keys, key=rank)


def _roles(points: Sequence[_Point], along: str, keys: Sequence[str]) -> _Roles:
    """Give the other keys their roles. Keys that vary together, as in `sweep.points`, share one."""
    roles = _Roles(along, [], [])
    for key in sorted(keys, key=lambda key: key not in (POLICY, COPIES)):
        if key == along or (key != STRATEGY and _follows(points, key, [along])):
            continue
        is_second = not roles.curves or _follows(points, key, roles.curves)
        # A key that only some strategies have would leave panels without the others.
        is_partial = any(point.values.get(key) is None for point in points)
        (roles.curves if is_second or is_partial else roles.panels).append(key)
    return roles


def _word(key: str, others: Sequence[str]) -> str:
    """A key in a word or two; in full if another key ends with the same word."""
    last = key.rpartition(".")[2]
    if sum(other.rpartition(".")[2] == last for other in others) > 1:
        return key
    if last in ("kind", "model", "file", "by", "rule"):
        last = key.split(".")[-2]
    return "TTL" if key == TTL else last.replace("_", " ")


def _value(point: _Point, key: str) -> str:
    value = point.values[key]
    if key == POLICY:
        return name_of(point.summary.group.scenario.copies)
    if key.endswith(".file"):
        return Path(value).name
    return plain(value, 6) if type(value) in (int, float) else brief(value).replace("_", " ")


def _label(point: _Point, keys: Sequence[str]) -> str:
    """The values of these keys in words."""
    words = []
    for key in (key for key in keys if point.values.get(key) is not None):
        value = _value(point, key)
        if key == COPIES:
            words.append(f"{value} {'copy' if value == '1' else 'copies'}")
        elif key == POLICY and is_as_real_nodes(point.summary.group.scenario.copies):
            words.append(REAL_NODES + value)
        elif key in (POLICY, STRATEGY):
            words.append(value)
        else:
            words.append(f"{_word(key, [*point.values])} {value}")
    return ", ".join(words)


def _curve_names(points: Sequence[_Point], keys: Sequence[str]) -> dict[_Point, str]:
    """The curve of each point. A policy's name has the space that it takes."""
    labels = {point: _label(point, keys) for point in points}
    if POLICY not in keys:
        return labels
    names = {}
    for point, label in labels.items():
        alike = [other for other in points if labels[other] == label]
        policy = point.values[POLICY]
        words = [label] + [
            f"{_word(key, [])} {brief(value)}"
            for key, value in policy.items()
            if any(other.values[POLICY][key] != value for other in alike)
        ]
        own = [it for it in alike if it.values[POLICY] == policy]
        holders = 1 + fmean(it.further_copies for it in own)
        names[point] = ", ".join(words) + (f" ({holders:.1f} holders)" if holders > 1 else "")
    return names


def _panels(
    points: Sequence[_Point], roles: _Roles, curves: dict[_Point, str]
) -> Iterator[CostPanel]:
    """A panel for each condition; two, if all points tell rare from popular studies."""
    along = roles.along
    is_number = _is_number(points, along)
    rates = {point: hit_rates_of(point.summary) for point in points}
    kinds = [kind for kind in TITLES if all(kind in found for found in rates.values())]
    if not kinds:
        kinds = ["found"]
        rates = {
            it: {"found": rate} for it in points if (rate := it.summary.estimate("retrievable"))
        }
    lone = [point for point in points if point.values.get(along) is None]
    conditions: dict[str, list[_Point]] = {}
    for point in points:
        if point not in lone:
            conditions.setdefault(_label(point, roles.panels), []).append(point)
    names = [*dict.fromkeys(curves[it] for it in points if it not in lone), *curves.values()]
    for words, joined in conditions.items():
        joined.sort(key=lambda point: point.values[along] if is_number else point.cost)
        joined.sort(key=lambda point: names.index(curves[point]))
        titles = {point: _label(point, roles.panels) for point in lone}
        beside = [it for it in lone if titles[it] == words or titles[it] not in conditions]
        for kind in kinds:
            drawn = {
                point: _cost_point(point, along, curves[point], rates[point][kind])
                for point in (*joined, *beside)
            }
            table = _cheapest(drawn) if any(point.copy_cost for point in drawn) else None
            title = ", ".join(filter(None, (TITLES[kind], words)))
            yield CostPanel(title, [*drawn.values()], table)


def _cost_point(point: _Point, along: str, curve: str, found: Estimate) -> CostPoint:
    if point.values.get(along) is None:
        label = search_label(point.summary.group)
        return CostPoint(curve, label, label, point.cost, found, is_lone=True)
    return CostPoint(curve, _label(point, [along]), _value(point, along), point.cost, found)


def _cheapest(drawn: dict[_Point, CostPoint]) -> Table:
    """For each target, the cheapest point of each curve, and the prices at which the best wins."""
    curves = [*dict.fromkeys(shown.curve for shown in drawn.values())]
    columns = []
    for target in TARGETS:
        enough = [point for point, shown in drawn.items() if shown.found.value >= target]
        enough.sort(key=lambda point: point.cost)
        cells: dict[str, str] = {}
        for point in enough:
            text = f"{drawn[point].label}: {plain(round(point.cost))}"
            cells.setdefault(drawn[point].curve, text if cells else CHOSEN + text)
        prices = _prices(enough[0], enough) if enough else NOTHING
        columns.append([*(cells.get(curve, "not reached") for curve in curves), prices])
    heads = ["hit rate", *(f"at least {100 * target:g} %" for target in TARGETS)]
    names = [*curves, f"{CHOSEN.strip()} wins if a copy costs"]
    caption = "The cheapest point that reaches a hit rate, and its cost in messages per query"
    return Table(caption, heads, [*zip(names, *columns, strict=True)])


def _prices(best: _Point, others: Sequence[_Point]) -> str:
    """The costs of a copy at which no other point is cheaper than the best."""
    low, high = 0.0, inf
    for other in others:
        if more := other.further_copies - best.further_copies:
            even = (best.messages - other.messages) / more
            low, high = (max(low, even), high) if more > 0 else (low, min(high, even))
    if high == inf:  # a point with fewer copies may lie beyond the sweep
        return f"{plain(low)} or more, in this sweep"
    return f"{plain(low)} to {plain(high)} messages"


def _note(points: Sequence[_Point]) -> str:
    """What the axes count."""
    note = (
        "A hit is a copy that is online. Messages: all that the nodes send for one search (the "
        "query, acknowledgements and answers, on every hop), without upkeep"
    )
    if all("rare found" in hit_rates_of(point.summary) for point in points):
        note += "; the mean of rare and popular studies"
    prices = sorted({point.copy_cost for point in points})
    if any(prices):
        price = " or ".join(map(plain, prices))
        note += f". Each copy after the first is assumed to cost {price} messages per query"
        note += ". At one hit rate, further left is cheaper"
    elif any(point.further_copies for point in points):
        note += ". Making and storing copies is not counted"
    confidence = points[0].summary.group.scenario.measure.confidence
    return f"{note}. Bars: {100 * confidence:g} % confidence."
