"""Summarises a group of runs: every measure with its confidence interval.

docs/simulator.md, *Reports and plots*, explains the measures.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from math import inf

import numpy as np

from meshpacs.common.ids import SECOND
from meshpacs_sim.lab.viewers_run import complete_us
from meshpacs_sim.reports.result_groups import Bools, Group, Observations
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
    """None if there was nothing to observe, or the fidelity does not measure it."""
    share: bool = False
    correlated: bool = False
    """The interval is too narrow, because even long batches of queries were correlated."""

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
        """The value and interval of one measure."""
        return self.findings[key].estimate


def summary_of(group: Group) -> Summary:
    """Compute every measure of one group."""
    runs, confidence = group.runs, group.scenario.measure.confidence
    found = [
        *_success(runs, confidence),
        *_cost(runs, confidence),
        *_speed(runs, confidence),
        *_disclosure(runs, confidence),
        *_loads(runs, confidence),
        *_upkeep(runs, confidence),
        *_availability(runs, confidence),
        *_copies(runs, confidence),
        *_viewers(runs, confidence),
    ]
    findings = {each.key: replace(each, estimate=_from_0(each.estimate)) for each in found}
    by_copies, kinds = _by_copies(runs, confidence), _kinds(runs, confidence)
    return Summary(group, findings, tuple(by_copies), tuple(kinds))


Runs = Sequence[Observations]


def _from_0(estimate: Estimate | None) -> Estimate | None:
    """Cut an interval at 0: no measure is negative, but Student's interval can be."""
    if estimate is None or not -inf < estimate.low < 0:
        return estimate
    return replace(estimate, low=0.0)


def _finding(key: str, label: str, batched: RunEstimate | None, *, share: bool = False) -> Finding:
    if batched is None:
        return Finding(key, label, None, share)
    return Finding(key, label, batched.estimate, share, batched.correlated)


def _success(runs: Runs, confidence: float) -> list[Finding]:
    def share(key: str, label: str, column: str) -> Finding:
        hits = [run.share(column) for run in runs]
        return _finding(key, label, share_over(hits, confidence), share=True)

    if_up = [run.share("retrievable", run.column("copies_up") > 0) for run in runs]
    not_sent = [~run.asked[run.counted] for run in runs]
    return [
        share("discovered", "queries that discovered a holder", "discovered"),
        share("retrievable", "queries that found a copy online", "retrievable"),
        _finding(
            "retrievable_if_up",
            "the same, of those for content with a copy online",
            share_over(if_up, confidence),
            share=True,
        ),
        share("complete", "queries answered by everyone who was asked", "complete"),
        _finding(
            "not_asked",
            "queries never sent: nobody was online, or the origin was over its rate limit",
            share_over(not_sent, confidence),
            share=True,
        ),
    ]


def _mean_cost(
    runs: Runs, confidence: float, key: str, label: str, *, share: bool = False
) -> Finding:
    return _finding(key, label, mean_over([run.cost(key) for run in runs], confidence), share=share)


def _cost(runs: Runs, confidence: float) -> list[Finding]:
    messages = [run.cost("messages") for run in runs]
    return [
        _mean_cost(runs, confidence, "messages", "messages per query"),
        Finding(
            "messages_p99",
            "messages per query: 99th percentile",
            quantile_over(messages, P99, confidence),
        ),
        _mean_cost(runs, confidence, "bytes", "bytes per query"),
        _mean_cost(
            runs, confidence, "duplicates", "copies per query that reached a node which had it"
        ),
        _mean_cost(runs, confidence, "copies_found", "holders found per query"),
    ]


def _speed(runs: Runs, confidence: float) -> list[Finding]:
    label = "milliseconds to the first copy"
    hops = [run.found("hops") for run in runs]
    latency = [run.found("latency_us") / MILLISECOND_US for run in runs]
    took = [run.found("took_us") / MILLISECOND_US for run in runs]
    return [
        _finding("hops", "hops from the origin to the first copy", mean_over(hops, confidence)),
        _finding("latency_ms", f"{label}: mean", mean_over(latency, confidence)),
        Finding("latency_p50_ms", f"{label}: median", quantile_over(latency, 0.5, confidence)),
        Finding(
            "latency_p99_ms", f"{label}: 99th percentile", quantile_over(latency, P99, confidence)
        ),
        _finding(
            "took_ms",
            "milliseconds until the origin knew that the search had ended",
            mean_over(took, confidence),
        ),
    ]


def _disclosure(runs: Runs, confidence: float) -> list[Finding]:
    could_tell = [run.totals["could_tell"] for run in runs if "could_tell" in run.totals]
    return [
        _mean_cost(runs, confidence, "reached", "other nodes that learnt of a query"),
        _mean_cost(runs, confidence, "coverage", "their share of the nodes online", share=True),
        Finding(
            "could_tell",
            "nodes that can know who holds a content without holding it",
            mean_of_runs(could_tell, confidence),
        ),
    ]


def _loads(runs: Runs, confidence: float) -> list[Finding]:
    received, sent = (
        f"messages {verb} by a node, for 1,000 queries of the mesh" for verb in ("received", "sent")
    )
    sizes = received.replace("messages", "bytes")
    measures: list[tuple[str, str, str, Callable[[Floats], float]]] = [
        ("received_mean", f"{received}: mean", "received", _mean),
        ("received_p99", f"{received}: 99th percentile of the nodes", "received", _p99),
        ("received_max", f"{received}: busiest node", "received", _max),
        ("received_gini", "Gini coefficient of messages received", "received", gini_of),
        ("received_bytes_mean", f"{sizes}: mean", "received_bytes", _mean),
        ("received_bytes_max", f"{sizes}: busiest node", "received_bytes", _max),
        ("sent_mean", f"{sent}: mean", "sent", _mean),
        ("sent_max", f"{sent}: busiest node", "sent", _max),
    ]
    found = []
    for key, label, column, measure in measures:
        loads = [run.load(column) for run in runs]
        values = [measure(load) for load in loads if load is not None]
        found.append(Finding(key, label, mean_of_runs(values, confidence)))
    return found


def _mean(load: Floats) -> float:
    return float(load.mean())


def _max(load: Floats) -> float:
    return float(load.max())


def _p99(load: Floats) -> float:
    return float(np.sort(load)[max(0, int(np.ceil(len(load) * P99)) - 1)])


def _upkeep(runs: Runs, confidence: float) -> list[Finding]:
    def hourly(column: int) -> Estimate | None:
        rates = []
        for run in runs:
            counts = [kind[column] for kind in run.kinds if kind[0] == "upkeep"]
            if run.hours and None not in counts:
                total = sum(int(count or 0) for count in counts)
                rates.append(total / run.hours / run.size)
        return mean_of_runs(rates, confidence)

    return [
        Finding("upkeep", "messages of upkeep per node and hour", hourly(2)),
        Finding("upkeep_bytes", "bytes of upkeep per node and hour", hourly(3)),
    ]


def _availability(runs: Runs, confidence: float) -> list[Finding]:
    sampled = [run for run in runs if len(run.sample_times)]

    def over_time(part: str, whole: Callable[[Observations], Floats | int]) -> Estimate | None:
        shares = (run.over_time(part) / np.maximum(1, whole(run)) for run in sampled)
        return mean_of_runs([float(each.mean()) for each in shares], confidence)

    return [
        Finding(
            "available",
            "contents with a copy online, over time",
            over_time("contents_available", lambda run: run.contents),
            share=True,
        ),
        Finding(
            "copies_online",
            "copies online, over time",
            over_time("copies_up", lambda run: run.over_time("copies")),
            share=True,
        ),
        Finding(
            "nodes_online",
            "nodes online, over time",
            over_time("nodes_up", lambda run: run.size),
            share=True,
        ),
        Finding(
            "copies_held",
            "copies of a content, online or not, over time",
            over_time("copies", lambda run: run.contents),
        ),
    ]


COPY_SHARES = {
    "served": "requests with a copy online",
    "served_elsewhere": "the same, for all studies of other clinics",
    "served_rare": "the same, for rare studies of other clinics",
    "served_popular": "the same, for popular studies",
    "found_requested": "searches that found a copy online, weighted by the requests for rare and"
    " popular ones",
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


def copy_measures(run: Observations) -> dict[str, float]:
    """Those of `COPY_SHARES` and `COPY_COUNTS` that a run with `[copies]` has."""
    n, table = run.totals, run.scenario.copies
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
    if isinstance(run.scenario.workload, Workload):
        if "copy_days" in n:  # since release 0.4.0
            ratios["stored_gb"] = n["copy_days"] * table.study_mb / 1000, table.days * run.size
        rare, popular = (run.share("retrievable", run.column("content") % 2 == at) for at in (0, 1))
        part, of = (
            (n["requests_popular"], elsewhere) if table.zipf else (table.popular_percent, 100)
        )
        if len(rare) and len(popular):
            ratios["found_requested"] = (of - part) * rare.mean() + part * popular.mean(), of
    return {key: part / whole for key, (part, whole) in ratios.items() if whole > 0}


def _copies(runs: Runs, confidence: float) -> list[Finding]:
    """The simulated days of `[copies]`, and searches for rare and popular studies."""
    simulated = [run for run in runs if run.scenario.copies.days]
    measured, findings = [copy_measures(run) for run in simulated], []
    for key, label in (COPY_SHARES | COPY_COUNTS).items():
        mean = mean_of_runs([each[key] for each in measured if key in each], confidence)
        findings.append(Finding(key, label, mean, share=key in COPY_SHARES))
    simulated = [run for run in simulated if isinstance(run.scenario.workload, Workload)]
    for at, kind in enumerate(("rare", "popular")):
        among = [run.column("content") % 2 == at for run in simulated]
        found = [
            run.share("retrievable", these) for run, these in zip(simulated, among, strict=True)
        ]
        cost = [run.cost("messages", these) for run, these in zip(simulated, among, strict=True)]
        label = f"searches for {kind} studies that found a copy online"
        findings += [
            _finding(
                f"found_{kind}", label, share_over(found, confidence) if found else None, share=True
            ),
            _finding(
                f"messages_{kind}",
                f"messages per search for {kind} studies",
                mean_over(cost, confidence) if cost else None,
            ),
        ]
    return findings


def _viewers(runs: Runs, confidence: float) -> list[Finding]:
    """How the browsers of `[viewers]` have loaded their study."""
    all_totals = [run.totals for run in runs if run.scenario.viewers.count]
    complete = [complete_us(each) for each in all_totals if each["clinic_lost_us"] < 0]
    lost = [totals for totals in all_totals if totals["clinic_lost_us"] >= 0]

    def mean(key: str, label: str, values: list[float], *, share: bool = False) -> Finding:
        return Finding(key, label, mean_of_runs(values, confidence), share=share)

    return [
        mean(
            "clinic_sent",
            "bytes sent by the clinic, in times the study",
            [each["clinic_sent"] for each in all_totals],
        ),
        mean(
            "first_complete_s",
            "seconds until the first browser had the whole study",
            [times[0] / SECOND for times in complete],
        ),
        mean(
            "last_complete_s",
            "seconds until the last one had it",
            [times[-1] / SECOND for times in complete],
        ),
        mean(
            "held",
            "part of the study that a browser had without the clinic",
            [each["leaves_held"] / each["contents"] for each in lost],
            share=True,
        ),
        mean(
            "exchanged_s",
            "seconds until it had that, after the clinic went offline",
            [(each["simulated_us"] - each["clinic_lost_us"]) / SECOND for each in lost],
        ),
    ]


def _by_copies(runs: Runs, confidence: float) -> list[ByCopies]:
    def column(name: str, among: Sequence[Bools]) -> list[Floats]:
        return [run.share(name, these) for run, these in zip(runs, among, strict=True)]

    rows = []
    for copies in sorted({int(n) for run in runs for n in run.column("copies")[run.counted]}):
        among = [run.column("copies") == copies for run in runs]
        hits = column("discovered", among)
        discovered = share_over(hits, confidence)
        retrievable = share_over(column("retrievable", among), confidence)
        assert discovered is not None
        assert retrievable is not None
        cost = mean_over(
            [run.cost("messages", these) for run, these in zip(runs, among, strict=True)],
            confidence,
        )
        rows.append(
            ByCopies(
                copies,
                sum(map(len, hits)),
                discovered.estimate,
                retrievable.estimate,
                _from_0(cost.estimate) if cost else None,
            )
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
