"""Summarises a group of runs: every measure with its confidence interval.

docs/simulator.md, *Reports and plots*, explains the measures.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import SupportsFloat

import numpy as np

from meshpacs.common.ids import SECOND
from meshpacs_sim.lab.observations import Observations
from meshpacs_sim.lab.own_measures import MEAN, PER_QUERY, PREFIX, label_of
from meshpacs_sim.lab.viewers_run import complete_us
from meshpacs_sim.reports.result_groups import Group
from meshpacs_sim.statistics.batch_means import RunEstimate
from meshpacs_sim.statistics.intervals import Estimate, Floats, gini_of
from meshpacs_sim.statistics.replications import mean_of_runs, mean_over, quantile_over, share_over
from meshpacs_sim.workload.models import Workload

MILLISECOND_US = 1_000

P99 = 0.99


@dataclass(frozen=True, slots=True)
class Finding:
    """One measure."""

    key: str
    """The measure's name in `sweep --of` and in code."""
    label: str
    """Description with the unit."""
    estimate: Estimate | None
    """The value and its interval.

    None if there was nothing to observe, or the fidelity does not measure it.
    """
    share: bool = False
    correlated: bool = False
    """Whether the interval is too narrow, because even long batches of queries were correlated."""

    def __post_init__(self) -> None:
        if self.share and (found := self.estimate) is not None and found.bounded:
            within = replace(found, low=max(0.0, found.low), high=min(1.0, found.high))
            object.__setattr__(self, "estimate", within)  # Student's interval can exceed a share


@dataclass(frozen=True, slots=True)
class ByCopies:
    """Success for contents with one number of copies."""

    copies: int
    queries: int
    discovered: Estimate
    retrievable: Estimate
    messages: Estimate | None
    """Messages per query; None if no query was sent."""


@dataclass(frozen=True, slots=True)
class Kind:
    """Messages of one type."""

    purpose: str
    """`search` or `upkeep`."""
    type: str
    messages: Estimate
    """Per query for searches; per node and hour for upkeep."""
    bytes: Estimate | None


@dataclass(frozen=True, eq=False)
class Summary:
    """All measures of one group."""

    group: Group
    findings: dict[str, Finding]
    """The measures, by key."""
    by_copies: tuple[ByCopies, ...]
    kinds: tuple[Kind, ...]

    def estimate(self, key: str) -> Estimate | None:
        """The value and interval of one measure; None also for another protocol's own measure."""
        return self.findings[key].estimate if key in self.findings else None


def summary_of(group: Group) -> Summary:
    """Compute every measure of one group."""
    runs = group.runs
    confidence = group.scenario.measure.confidence
    findings = {}
    for measures in (_queries, _loads, _availability, _copies, _viewers, _own):
        for key, label, estimator, values in measures(runs):
            known = [value for value in values if value is not None]
            found = estimator(known, confidence=confidence) if known else None
            correlated = False
            if isinstance(found, RunEstimate):
                correlated = found.correlated
                found = found.estimate
            share = estimator is share_over or key in MEAN_SHARES
            found = found if measures is _own else _from_0(found)
            findings[key] = Finding(key, label, found, share, correlated)
    by_copies = _by_copies(runs, confidence)
    kinds = _kinds(runs, confidence)
    return Summary(group, findings, tuple(by_copies), tuple(kinds))


Runs = Sequence[Observations]

Measures = Iterator[tuple[str, str, Callable[..., RunEstimate | Estimate | None], Sequence[object]]]
"""Key, label, the function that estimates the measure, and the observations of each run or None."""


def _from_0(estimate: Estimate | None) -> Estimate | None:
    """Cut an interval at 0: no built-in measure is negative, but Student's interval can be."""
    if estimate is None or not -inf < estimate.low < 0:
        return estimate
    return replace(estimate, low=0.0)


def _queries(runs: Runs) -> Measures:
    def shares(column: str) -> list[Floats]:
        return [run.share(column) for run in runs]

    def cost(column: str) -> list[Floats]:
        return [run.cost(column) for run in runs]

    median, p99 = (partial(quantile_over, q=quantile) for quantile in (0.5, P99))
    yield "discovered", "queries that discovered a holder", share_over, shares("discovered")
    yield "retrievable", "queries that found a copy online", share_over, shares("retrievable")
    up = [run.share("retrievable", run.column("copies_up") > 0) for run in runs]
    yield "retrievable_if_up", "the same, of those for content with a copy online", share_over, up
    label = "queries that found a copy online, or whose origin had one itself"
    yield "retrievable_or_local", label, share_over, [_retrievable_or_local(run) for run in runs]
    yield "complete", "queries answered by everyone who was asked", share_over, shares("complete")
    label = "queries never sent: nobody was online, or the origin was over its rate limit"
    yield "not_asked", label, share_over, [~run.asked[run.counted] for run in runs]

    yield "messages", "messages per query", mean_over, cost("messages")
    yield "messages_p99", "messages per query: 99th percentile", p99, cost("messages")
    label = "messages per query that carry the query itself, including the warm-up"
    yield "query_messages", label, mean_of_runs, [_query_messages(run) for run in runs]
    yield "bytes", "bytes per query", mean_over, cost("bytes")
    label = "copies per query that reached a node which had it"
    yield "duplicates", label, mean_over, cost("duplicates")
    yield "copies_found", "holders found per query", mean_over, cost("copies_found")

    hops = [run.found("hops") for run in runs]
    yield "hops", "hops from the origin to the first copy", mean_over, hops
    latency = [run.found("latency_us") / MILLISECOND_US for run in runs]
    yield "latency_ms", "milliseconds to the first copy: mean", mean_over, latency
    yield "latency_p50_ms", "milliseconds to the first copy: median", median, latency
    yield "latency_p99_ms", "milliseconds to the first copy: 99th percentile", p99, latency
    took = [run.found("took_us") / MILLISECOND_US for run in runs]
    yield "took_ms", "milliseconds until the origin knew that the search had ended", mean_over, took

    yield "reached", "other nodes that learnt of a query", mean_over, cost("reached")
    yield "coverage", "their share of the nodes online", mean_over, cost("coverage")
    label = "nodes that can know who holds a content without holding it"
    yield "could_tell", label, mean_of_runs, [run.totals.get("could_tell") for run in runs]


def _query_messages(run: Observations) -> float | None:
    """The Asks per query, or else the messages of a custom protocol's first kind; None if none."""
    for purpose, name, messages, _ in run.kinds:
        if purpose == "search" and name.lower() == "ask" and run.sent:
            return messages / run.sent
    of_first_kind = run.totals.get("query_messages")
    return of_first_kind / run.sent if of_first_kind and run.sent else None


def _retrievable_or_local(run: Observations) -> Floats | None:
    """Hits and misses if the origin's own copy counts; None for results from before 0.6.0."""
    queries = run.results.queries
    if "local" not in queries.column_names or queries["local"].null_count:
        return None
    return np.maximum(run.share("retrievable"), run.share("local"))


def _loads(runs: Runs) -> Measures:
    received = "messages received by a node, for 1,000 queries of the mesh"
    sent = received.replace("received", "sent")
    sizes = received.replace("messages", "bytes")
    p99 = partial(np.quantile, q=P99, method="inverted_cdf")
    measures: list[tuple[str, str, Callable[[Floats], SupportsFloat]]] = [
        ("received_mean", f"{received}: mean", np.mean),
        ("received_p99", f"{received}: 99th percentile of the nodes", p99),
        ("received_max", f"{received}: busiest node", np.max),
        ("received_gini", "Gini coefficient of messages received", gini_of),
        ("received_bytes_mean", f"{sizes}: mean", np.mean),
        ("received_bytes_max", f"{sizes}: busiest node", np.max),
        ("sent_mean", f"{sent}: mean", np.mean),
        ("sent_max", f"{sent}: busiest node", np.max),
    ]
    for key, label, measure in measures:
        loads = [run.load(key.rpartition("_")[0]) for run in runs]
        yield key, label, mean_of_runs, [float(measure(load)) for load in loads if load is not None]
    yield (
        "upkeep",
        "messages of upkeep per node and hour",
        mean_of_runs,
        _hourly(runs, "upkeep", "messages"),
    )
    yield (
        "upkeep_bytes",
        "bytes of upkeep per node and hour",
        mean_of_runs,
        _hourly(runs, "upkeep", "bytes"),
    )
    with_lists = [run for run in runs if run.scenario.lists.clinics]
    label = "bytes of open lists per node and hour, including their first answers"
    yield "list_bytes", label, mean_of_runs, _hourly(with_lists, "lists", "bytes")


def _hourly(runs: Runs, purpose: str, column: str) -> list[float]:
    """The messages or bytes of one purpose per node and hour, for each run that counts them."""
    rates = []
    for run in runs:
        rows = run.results.messages.to_pylist()
        counts = [row[column] for row in rows if row["purpose"] == purpose]
        if run.hours and None not in counts:
            rates.append(sum(counts) / run.hours / run.size)
    return rates


def _availability(runs: Runs) -> Measures:
    for key, label, column in (
        ("available", "contents with a copy online", "contents_available"),
        ("copies_online", "copies online", "copies_up"),
        ("nodes_online", "nodes online", "nodes_up"),
        ("copies_held", "copies of a content, online or not", "copies"),
    ):
        means = [run.relative(column).mean() for run in runs if len(run.sample_times)]
        yield key, f"{label}, over time", mean_of_runs, means


COPY_SHARES = {
    "served": "requests with a copy online",
    "served_elsewhere": "the same, for all studies of other clinics",
    "served_rare": "the same, for rare studies of other clinics",
    "served_popular": "the same, for popular studies",
    "served_latest": "the same, for a patient's latest prior from another clinic",
    "found_requested": "searches that found a copy online, weighted by the requests for rare and"
    " popular ones",
    "incomplete": "searches while a clinic is absent",
    "warned": "searches that warn of one, since its studies were not all searched elsewhere",
    "warned_falsely": "searches that warn, and find their study all the same",
}

COPY_COUNTS = {
    "studies_lost": "studies lost",
    "copied_lost": "of these, copied ones",
    "copies_made": "copies made for each study",
    "copies_over_needed": "copies made for each that was needed",
    "holders": "clinics that hold a study",
    "stored_gb": "GB stored at a clinic, on average over the days",
    "fullest": "studies at the fullest clinic, in times the mean",
}


MEAN_SHARES = {"coverage", "available", "copies_online", "nodes_online", "held", *COPY_SHARES}
"""The keys of the means that are fractions of 1."""


def copy_measures(run: Observations) -> dict[str, float]:
    """The measures of `COPY_SHARES` and `COPY_COUNTS` that exist for a run with `[copies]`."""
    n = run.totals
    table = run.scenario.copies
    elsewhere = n["requests_rare"] + n["requests_popular"]
    ratios: dict[str, tuple[float, float]] = {
        "served": (n["served_all"], n["requests_all"]),
        "served_elsewhere": (n["served_rare"] + n["served_popular"], elsewhere),
        "served_rare": (n["served_rare"], n["requests_rare"]),
        "served_popular": (n["served_popular"], n["requests_popular"]),
        "studies_lost": (n["studies_lost"] + n["studies_lost_before_copy"], 1),
        "copied_lost": (n["studies_lost"], 1),
        "copies_made": (n["copies_made"], n["studies"]),
        "copies_over_needed": (n["copies_made"], n["copies_made"] - n["copies_needless"]),
        "holders": (n["copies_held"], n["studies"]),
        "fullest": (n["fullest"] * run.size, n["copies_held"]),
    }
    if "requests_latest" in n:  # results from before 0.6.0 lack it
        ratios["served_latest"] = n["served_latest"], n["requests_latest"]
    if "searches" in n:  # only in results of the engine, from 0.5.0 on
        ratios["incomplete"] = n["searches_covered"] + n["searches_warned"], n["searches"]
        ratios |= {
            key: (n[f"searches_{key}"], n["searches"]) for key in ("warned", "warned_falsely")
        }
    if isinstance(run.scenario.workload, Workload):
        if "copy_days" in n:  # results from before 0.4.0 lack it
            ratios["stored_gb"] = n["copy_days"] * table.study_mb / 1000, table.days * run.size
        rare, popular = (run.share("retrievable", run.column("content") % 2 == at) for at in (0, 1))
        part, of = (
            (n["requests_popular"], elsewhere) if table.zipf else (table.popular_percent, 100)
        )
        if len(rare) and len(popular):
            ratios["found_requested"] = (of - part) * rare.mean() + part * popular.mean(), of
    return {key: part / whole for key, (part, whole) in ratios.items() if whole > 0}


def _copies(runs: Runs) -> Measures:
    """The measures of the days of `[copies]`, and of searches for rare and popular studies."""
    runs = [run for run in runs if run.scenario.copies.days]
    measured = [copy_measures(run) for run in runs]
    for key, label in (COPY_SHARES | COPY_COUNTS).items():
        yield key, label, mean_of_runs, [measures.get(key) for measures in measured]
    runs = [run for run in runs if isinstance(run.scenario.workload, Workload)]
    for at, kind in enumerate(("rare", "popular")):
        found = [run.share("retrievable", run.column("content") % 2 == at) for run in runs]
        label = f"searches for {kind} studies that found a copy online"
        yield f"found_{kind}", label, share_over, found
        cost = [run.cost("messages", run.column("content") % 2 == at) for run in runs]
        yield f"messages_{kind}", f"messages per search for {kind} studies", mean_over, cost


def _viewers(runs: Runs) -> Measures:
    """The measures of how the browsers of `[viewers]` loaded their study."""
    totals = [run.totals for run in runs if run.scenario.viewers.count]
    label = "bytes sent by the clinic, in times the study"
    yield "clinic_sent", label, mean_of_runs, [run["clinic_sent"] for run in totals]
    complete = [complete_us(run) for run in totals if run["clinic_lost_us"] < 0]
    label = "seconds until the first browser had the whole study"
    yield "first_complete_s", label, mean_of_runs, [times[0] / SECOND for times in complete]
    label = "seconds until the last one had it"
    yield "last_complete_s", label, mean_of_runs, [times[-1] / SECOND for times in complete]
    lost = [run for run in totals if run["clinic_lost_us"] >= 0]
    label = "part of the study that a browser had without the clinic"
    yield "held", label, mean_of_runs, [run["leaves_held"] / run["contents"] for run in lost]
    label = "seconds until it had that, after the clinic went offline"
    seconds = [(run["simulated_us"] - run["clinic_lost_us"]) / SECOND for run in lost]
    yield "exchanged_s", label, mean_of_runs, seconds


def _own(runs: Runs) -> Measures:
    """The measures of a user-defined protocol. A count that a run has never added to is 0."""
    names = {name for run in runs for name in (*run.results.queries.column_names, *run.totals)}
    for key in sorted(name for name in names if name.startswith(PREFIX)):
        if key.endswith(PER_QUERY):
            counts = [
                run.cost(key)
                if key in run.results.queries.column_names
                else np.zeros(run.asked.sum())
                for run in runs
            ]
            yield key, label_of(key), mean_over, counts
        else:
            missing = None if key.endswith(MEAN) else 0.0
            yield key, label_of(key), mean_of_runs, [run.totals.get(key, missing) for run in runs]


def _by_copies(runs: Runs, confidence: float) -> list[ByCopies]:
    rows = []
    for copies in sorted({int(n) for run in runs for n in run.column("copies")[run.counted]}):
        among = [(run, run.column("copies") == copies) for run in runs]
        hits = [run.share("discovered", these) for run, these in among]
        known = share_over(hits, confidence)
        online = share_over([run.share("retrievable", these) for run, these in among], confidence)
        cost = mean_over([run.cost("messages", these) for run, these in among], confidence)
        if known and online:
            mean = _from_0(cost.estimate) if cost else None
            rows.append(
                ByCopies(copies, sum(map(len, hits)), known.estimate, online.estimate, mean)
            )
    return rows


def _kinds(runs: Runs, confidence: float) -> list[Kind]:
    """The messages of each type, sorted by purpose, then the most frequent first."""
    names = dict.fromkeys((kind[0], kind[1]) for run in runs for kind in run.kinds)
    kinds = []
    for purpose, name in names:
        rates = [rate for run in runs if (rate := _rate(run, purpose, name))]
        messages = mean_of_runs([rate[0] for rate in rates], confidence)
        if messages is not None:
            known = [rate[1] for rate in rates if rate[1] is not None]
            size = mean_of_runs(known, confidence) if len(known) == len(rates) else None
            kinds.append(Kind(purpose, name, _from_0(messages) or messages, _from_0(size)))
    return sorted(kinds, key=lambda kind: (kind.purpose, -kind.messages.value, kind.type))


def _rate(run: Observations, purpose: str, name: str) -> tuple[float, float | None] | None:
    """Messages and bytes of one type in one run: per query, or per node and hour."""
    per = run.sent if purpose == "search" else (run.hours or 0.0) * run.size
    if not per:
        return None
    for each_purpose, each_name, messages, size in run.kinds:
        if (each_purpose, each_name) == (purpose, name):
            return messages / per, None if size is None else size / per
    return 0.0, 0.0
