"""The plots of scenarios with `[copies]`: hit rates of rare and popular studies, and losses."""

from collections.abc import Iterator, Sequence

from meshpacs_sim.figures.figure import SERIES, Plot, plain
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curve_grid
from meshpacs_sim.figures.table_plots import Column, Marks, dot_plot
from meshpacs_sim.reports.summaries import Summary
from meshpacs_sim.statistics.intervals import Estimate

PANELS = (
    ("found_rare", "Rare studies found", Axis("hit rate of rare studies", share=True)),
    ("found_popular", "Popular studies found", Axis("hit rate of popular studies", share=True)),
    ("messages", "Messages per query", Axis("messages per query", logarithmic=True)),
    ("bytes", "Bytes per query", Axis("bytes per query", logarithmic=True)),
)
"""Measure, title and axis of each panel of `hit_rates`."""


def hit_rates(summaries: Sequence[Summary], key: str) -> Iterator[Plot]:
    """Hit rates and costs over a swept number, with a curve for each way to keep copies."""
    if not key or not all(each.estimate(measure) for each in summaries for measure, _, _ in PANELS):
        return
    lines: dict[str, list[Summary]] = {}
    for each in sorted(summaries, key=lambda each: each.group.values[key]):
        lines.setdefault(each.group.name_without(key), []).append(each)
    if len(lines) > SERIES:
        return
    names = [_replication(line) for line in lines.values()]
    if len(set(names)) < len(names) or not all(
        each.startswith("copies.") for each in summaries[0].group.values.keys() - {key}
    ):
        names = list(lines)

    def curve(name: str, line: Sequence[Summary], measure: str) -> Curve:
        values = [found for each in line if (found := each.estimate(measure))]
        return Curve(name, [float(each.group.values[key]) for each in line], values)

    named = list(zip(names, lines.values(), strict=True))
    panels = [
        (Panel(title, [curve(name, line, measure) for name, line in named]), axis)
        for measure, title, axis in PANELS
    ]
    word = key.rsplit(".", 1)[-1]
    label = "TTL (hops)" if word == "ttl" else key
    title = f"Hit rates of rare and popular studies, by {label}"
    yield curve_grid(f"by-{word.replace('_', '-')}-hit-rates", title, panels, Axis(label))


def _replication(line: Sequence[Summary]) -> str:
    """How copies are kept, in a few words, with their measured number."""
    table = line[0].group.scenario.copies
    holders = [found.value for each in line if (found := each.estimate("holders"))]
    words = {"meshpacs": "by popularity", "even": "spread evenly", "none": "no replication"}
    name = words.get(table.policy_name, table.policy_name)
    if table.strategy == "meshpacs" and table.least == table.most and not table.cache_gb:
        return f"{table.least} copies of each study"
    if table.strategy == "none":
        return name
    return f"{name}, {plain(sum(holders) / len(holders), 2)} copies on average"


def copies_kept(summaries: Sequence[Summary]) -> Iterator[Plot]:
    """The results of the simulated days of `[copies]`."""
    kept = [each for each in summaries if each.group.scenario.copies.days]
    if not kept or len(kept) > SERIES:
        return

    def marks(key: str, kind: str = "") -> Marks:
        return Marks(kind, [found for each in kept if (found := each.estimate(key))])

    def missed(key: str, kind: str) -> Marks:
        """Of 10,000 requests, those for which no copy was online."""
        served = marks(key, kind).values
        return Marks(
            kind,
            [
                Estimate(
                    10_000 * (1 - each.value),
                    10_000 * (1 - each.high),
                    10_000 * (1 - each.low),
                    each.n,
                )
                for each in served
            ],
        )

    columns = [
        Column(
            "of 10,000\nrequests, no\ncopy online",
            [missed("served_rare", "rare studies"), missed("served_popular", "popular studies")],
        ),
        Column("studies\nlost", [marks("studies_lost")]),
        Column("clinics that\nhold a study", [marks("holders")]),
        Column(
            "messages\nof a search",
            [
                marks("messages_rare", "rare studies"),
                marks("messages_popular", "popular studies"),
            ],
        ),
    ]
    if all(len(each.values) == len(kept) for column in columns for each in column.marks):
        strategies = [each.group.scenario.copies.policy_name for each in kept]
        names = strategies if len(set(strategies)) == len(kept) else [e.group.name for e in kept]
        yield dot_plot("copies-kept", "Copies kept by clinics", names, columns)
