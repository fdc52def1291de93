"""The plots of scenarios with `[copies]`: hit rates, requests served, and losses."""

from collections.abc import Callable, Iterator, Sequence
from textwrap import fill

from meshpacs_sim.figures.figure import SERIES, Plot
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curve_grid
from meshpacs_sim.figures.table_plots import Column, Marks, dot_plot
from meshpacs_sim.reports.policy_comparisons import (
    POLICY_KEYS,
    Policies,
    by_conditions,
    difference,
    is_as_real_nodes,
    name_of,
)
from meshpacs_sim.reports.result_groups import Group, short_values
from meshpacs_sim.reports.summaries import Summary
from meshpacs_sim.statistics.intervals import Estimate

PANELS = (
    ("found_rare", "Rare studies found", Axis("hit rate of rare studies", share=True)),
    ("found_popular", "Popular studies found", Axis("hit rate of popular studies", share=True)),
    ("messages", "Messages per query", Axis("messages per query", logarithmic=True)),
    ("bytes", "Bytes per query", Axis("bytes per query", logarithmic=True)),
)
"""Measure, title and axis of each panel of `hit_rates_by_key`."""

KINDS = {"rare": "rare studies", "popular": "popular studies"}

REAL_NODES = "as real nodes: "
"""The beginning of the label of the policy that real nodes have."""

DEFAULT_SEARCH = "default search"

ROWS = 3
"""Maximum rows of panels, one for each condition, in one plot of `served_by_bytes`."""


def hit_rates_by_key(summaries: Sequence[Summary], key: str) -> Iterator[Plot]:
    """Hit rates and costs over a swept number, with a curve for each policy."""
    if not all(
        summary.estimate("found_requested") and summary.estimate("messages")
        for summary in summaries
    ):
        return
    swept = [summary for summary in summaries if summary.group.values.get(key) is not None]
    if 0 < len(lines := lines_of(swept, lambda group: group.name_without(key))) <= SERIES:
        panels = [(panel_of(title, lines, key, y), axis) for y, title, axis in PANELS]
        word = key.rsplit(".", 1)[-1]
        label = "TTL (hops)" if word == "ttl" else key
        title = f"Hit rates of rare and popular studies, by {label}"
        yield curve_grid(f"by-{word.replace('_', '-')}-hit-rates", title, panels, Axis(label))


def lines_of(summaries: Sequence[Summary], line_of: Callable[[Group], str]) -> Policies:
    """Group the summaries into curves.

    A curve is named after its policy, and the conditions in which the curves of that policy differ.
    If that is ambiguous, it has the name that `line_of` gives it.
    """
    lines: Policies = {}
    for summary in summaries:
        lines.setdefault(line_of(summary.group), []).append(summary)
    if not all(summary.estimate("holders") for summary in summaries):
        return lines
    policies = [_policy_label(line) for line in lines.values()]
    names = []
    for policy, line in zip(policies, lines.values(), strict=True):
        alike = [other for other in lines.values() if _policy_label(other) == policy]
        names.append(", ".join(filter(None, (policy, _own_conditions(line, alike)))))
    return {
        (name if names.count(name) == 1 else key) + _holders_label(line): line
        for name, (key, line) in zip(names, lines.items(), strict=True)
    }


def _policy_label(line: Sequence[Summary]) -> str:
    """The policy of a curve; for a single point, also its search."""
    group = line[0].group
    name = name_of(group.scenario.copies)
    if len(line) == 1:
        return f"{DEFAULT_SEARCH if _is_default_search(group) else group.search}, {name}"
    return REAL_NODES + name if is_as_real_nodes(group.scenario.copies) else name


def _own_conditions(line: Sequence[Summary], alike: Sequence[Sequence[Summary]]) -> str:
    """The swept values that tell a curve from the others of its policy, such as its degree."""
    values = line[0].group.values
    keys = [
        key
        for key, value in values.items()
        if not key.startswith(POLICY_KEYS)
        and all(point.group.values[key] == value for point in line)
        and any(other[0].group.values[key] != value for other in alike)
    ]
    return short_values(values, keys)


def _holders_label(line: Sequence[Summary]) -> str:
    holders = sum(_at(summary, "holders") for summary in line) / len(line)
    return f" ({holders:.1f} holders)" if len(line) > 1 and holders > 1 else ""


def _is_default_search(group: Group) -> bool:
    """Whether a point has the pruned flood of real nodes, which only the engine runs."""
    scenario = group.scenario
    return group.search == "everyone" and scenario.fidelity == "engine" and scenario.mesh.pruning


def _at(summary: Summary, key: str) -> float:
    """The value of a measure, or of a swept key."""
    found = summary.estimate(key) if key in summary.findings else None
    return found.value if found else float(summary.group.values[key])


def panel_of(title: str, lines: Policies, x: str, y: str, minus: Group | None = None) -> Panel:
    """Curves of the measure `y`, or of its paired difference, over a measure or swept key."""
    series = []
    for name, line in lines.items():
        points = [
            (summary, found)
            for summary in sorted(line, key=lambda summary: _at(summary, x))
            if (found := difference([([summary], minus)], y) if minus else summary.estimate(y))
        ]
        places = [_at(summary, x) for summary, _ in points]
        values = [found for _, found in points]
        series.append(Curve(name, places, values, bold=name.startswith(REAL_NODES)))
    return Panel(title, series)


def search_label(group: Group) -> str:
    """The parameters that tell a search from others of its strategy, else its TTL or its name."""
    if _is_default_search(group):
        return DEFAULT_SEARCH
    strategy, _, parameters = group.search.partition(", ")
    if parameters:
        return parameters.replace("ttl", "TTL")
    ttl = group.scenario.tree["search"].get("ttl")
    return f"TTL {ttl}" if ttl else strategy


def mechanisms(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """The gain and the space of each policy, if the points differ in nothing but their policy."""
    for base, policies in by_conditions(summaries).values():
        if len(policies) != len(summaries) or len(policies) > SERIES:
            return
        served, found = (
            [_marks(summaries, f"{measure}_{key}", kind) for key, kind in KINDS.items()]
            for measure in ("served", "found")
        )
        columns = [
            Column("requests with\na copy online", served, share=True, numbered=True),
            Column(f"hit rate\n({search_label(base)})", found, share=True, numbered=True),
            Column("space: holders\nof a study", [_marks(summaries, "holders")]),
        ]
        names = [
            REAL_NODES + name
            if only.group is base and is_as_real_nodes(base.scenario.copies)
            else name
            for name, (only,) in policies.items()
        ]
        if _is_complete(columns, len(names)):
            rows = [fill(name, width=28) for name in names]
            yield dot_plot("mechanisms", "What each mechanism gains", rows, columns)


def _marks(summaries: Sequence[Summary], key: str, kind: str = "") -> Marks:
    return Marks(kind, [found for summary in summaries if (found := summary.estimate(key))])


def _is_complete(columns: Sequence[Column], rows: int) -> bool:
    return all(len(marks.values) == rows for column in columns for marks in column.marks)


def served_by_bytes(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """Requests served against bytes stored: a curve for each policy, a row for each condition."""
    if len({summary.group.search for summary in summaries}) > 1:
        return
    axis = Axis("requests with a copy online", share=True, zoomed=True)
    x = "stored_gb"
    panels = []
    for words, (base, lines) in by_conditions(
        [summary for summary in summaries if summary.estimate(x)]
    ).items():
        panels += [
            (panel_of(f"{words}\nRare studies served", lines, x, "served_rare"), axis),
            (panel_of("Popular studies served", lines, x, "served_popular"), axis),
            (panel_of("All: paired difference", lines, x, "served_elsewhere", base), axis),
        ]
    for number, first in enumerate(range(0, len(panels), 3 * ROWS), 1):
        title = "Requests served against bytes stored"
        some = panels[first : first + 3 * ROWS]
        yield curve_grid(f"served-{number}", title, some, Axis("GB stored at a clinic"), 3)


def copies_kept(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """A dot plot of the results of the simulated days of `[copies]`."""
    kept = [summary for summary in summaries if summary.group.scenario.copies.days]
    if not kept or len(kept) > SERIES:
        return

    def missed(key: str, kind: str) -> Marks:
        """The number of requests in 10,000 for which no copy was online."""
        served = _marks(kept, key).values
        ends = [([10_000 * (1 - x) for x in (it.value, it.high, it.low)], it.n) for it in served]
        return Marks(kind, [Estimate(value, low, high, n) for (value, low, high), n in ends])

    unserved = [missed(f"served_{key}", kind) for key, kind in KINDS.items()]
    messages = [_marks(kept, f"messages_{key}", kind) for key, kind in KINDS.items()]
    columns = [
        Column("of 10,000\nrequests, no\ncopy online", unserved),
        Column("studies\nlost", [_marks(kept, "studies_lost")]),
        Column("clinics that\nhold a study", [_marks(kept, "holders")]),
        Column("messages\nof a search", messages),
    ]
    if _is_complete(columns, len(kept)):
        strategies = [summary.group.scenario.copies.policy_name for summary in kept]
        names = (
            strategies
            if len(set(strategies)) == len(kept)
            else [summary.group.name for summary in kept]
        )
        yield dot_plot("copies-kept", "Copies kept by clinics", names, columns)
