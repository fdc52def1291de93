"""Warnings about results: each appears when its reason holds, and only then."""

from dataclasses import replace

import pytest

from meshpacs_sim.lab.results import Results
from meshpacs_sim.lab.scenario import Measure
from meshpacs_sim.reports.comparisons import warnings_of
from meshpacs_sim.reports.result_groups import ResultFolder
from meshpacs_sim.reports.summaries import summary_of
from meshpacs_sim.strategies.catalogue import AskBall
from tests.sim.reports.sample_results import Runs, folder, noisy, queries, run, scenario, tables

pytestmark = pytest.mark.expensive

QUERIES = 400


def good(seed: int) -> Results:
    """A run without a reason for a warning."""
    latencies = [1_000 * each for each in noisy(seed + 100, QUERIES)]
    return tables(queries(QUERIES, messages=noisy(seed, QUERIES), latency_us=latencies))


def result(*made: Results, missing: int = 0, **manifest: object) -> list[str]:
    whole = folder(*made, **manifest)
    whole = ResultFolder(
        whole.name, whole.about, whole.text, whole.words, whole.groups, whole.manifests, missing
    )
    return warnings_of(whole, [summary_of(group) for group in whole.groups])


def test_five_seeds_with_enough_queries_have_no_warnings() -> None:
    assert result(*(good(seed) for seed in range(5))) == []


def test_fewer_than_five_seeds_are_reported() -> None:
    (said,) = result(good(1))
    assert said.startswith("1 seed: the intervals hold for this mesh only")
    (said,) = result(good(1), good(2))
    assert "for these meshes only" in said


def test_missing_interrupted_and_mixed_runs_are_reported() -> None:
    five = [good(seed) for seed in range(5)]
    assert result(*five, missing=2) == ["2 runs of the sweep are missing."]
    assert result(*five, interrupted=True) == [
        "5 of 5 runs were interrupted and have fewer queries."
    ]
    assert result(*five, warnings=["The record ends."]) == ["The record ends."]
    assert result(*five, code={"git": "c0ffee+"}) == ["The program had uncommitted changes."]
    runs: Runs = [(run(good(n), scenario(n), code={"git": str(n)}), {}) for n in range(5)]
    whole = ResultFolder.of(runs)
    assert warnings_of(whole, [summary_of(group) for group in whole.groups]) == [
        "The runs were made by different versions of the program."
    ]


def test_a_warm_up_that_is_too_short_is_reported_with_the_right_length() -> None:
    def begun(seed: int) -> Results:
        costs = [
            cost + max(0, 200 - 4 * number) for number, cost in enumerate(noisy(seed, QUERIES))
        ]
        return tables(queries(QUERIES, messages=costs, warm_up=[n < 10 for n in range(QUERIES)]))

    (said,) = result(*(begun(seed) for seed in range(5)))
    assert "The warm-up is too short: the cost of queries still changes until" in said
    until = int(said.split("about query ")[1].split()[0])
    assert 35 <= until <= 60


def test_neither_a_working_day_nor_the_time_before_a_fault_is_a_warm_up() -> None:
    costs = [cost + 200 * (number < 100) for number, cost in enumerate(noisy(1, QUERIES))]
    made = run(tables(queries(QUERIES, messages=costs)))
    for values, is_warm_up in (
        ({"churn": {"model": "sessions"}}, True),
        ({"churn": {"model": "office_hours"}}, False),
        ({"faults": [{"kind": "crash", "at_s": 100, "percent": 50}]}, False),
    ):
        whole = ResultFolder.of([(replace(made, scenario=made.scenario.vary(values)), {})])
        warnings = warnings_of(whole, [summary_of(whole.groups[0])])
        assert any("warm-up" in each for each in warnings) == is_warm_up


def test_a_sufficient_warm_up_is_not_reported() -> None:
    def cut(seed: int) -> Results:
        costs = [
            cost + max(0, 200 - 4 * number) for number, cost in enumerate(noisy(seed, QUERIES))
        ]
        return tables(queries(QUERIES, messages=costs, warm_up=[n < 60 for n in range(QUERIES)]))

    assert result(*(cut(seed) for seed in range(5))) == []


def test_random_variation_is_not_taken_for_a_warm_up() -> None:
    said = [result(*(good(100 * trial + seed) for seed in range(5))) for trial in range(30)]
    assert sum(map(bool, said)) <= 1


def test_changing_availability_is_reported() -> None:
    sample_times = [(n, 10, max(0, 1_000 - n), 8, 8) for n in range(1_200)]
    rows = queries(QUERIES, messages=noisy(1, QUERIES))
    said = result(*(tables(rows, sample_times=sample_times) for _ in range(5)))
    assert any("not a steady state" in each for each in said)


def test_weekends_are_not_taken_for_a_warm_up() -> None:
    week = [3 if n // 48 < 5 else 1 for n in range(7 * 48)]
    sample_times = [(n, 10, available, 8, 8) for n, available in enumerate(week)]
    rows = queries(QUERIES, messages=noisy(1, QUERIES))
    assert not any(
        "steady state" in each for each in result(tables(rows, sample_times=sample_times))
    )


def test_correlated_queries_are_reported_with_the_measure() -> None:
    rising = queries(QUERIES, messages=range(QUERIES))
    (few, said, *_) = result(tables(rising))
    assert few.startswith("1 seed")
    assert any("queries are correlated" in each for each in (said, *_))
    assert any("(messages per query)" in each for each in (said, *_))


def test_few_missing_and_unsent_queries_are_reported() -> None:
    assert any(each.startswith("Only 8 queries are counted") for each in result(tables()))
    nothing = result(tables(queries(8, warm_up=[True] * 8)))
    assert nothing[-1].startswith("No query is counted")
    half = queries(QUERIES, ended=["answered", "refused"] * (QUERIES // 2))
    said = result(*(tables(half) for _ in range(5)))
    assert any(each.startswith("50.0 % of the queries were never sent") for each in said)


def test_an_unbounded_99th_percentile_is_reported() -> None:
    said = result(*(tables(queries(50)) for _ in range(5)))
    (warning,) = said
    assert warning.startswith("The 99th percentile of latency has no upper bound")


def test_an_interval_wider_than_half_width_is_reported() -> None:
    measure = Measure(queries=QUERIES, half_width=0.001, of="messages")
    runs: Runs = [(run(good(n), scenario(n, measure=measure)), {}) for n in range(5)]
    whole = ResultFolder.of(runs)
    (said,) = warnings_of(whole, [summary_of(group) for group in whole.groups])
    assert said.startswith("The interval of messages is wider than measure.half_width")


def test_a_warning_about_one_group_names_it() -> None:
    runs = [(run(good(seed), scenario(seed)), {"search": 1}) for seed in range(5)]
    runs += [
        (run(tables(queries(20)), scenario(seed, search=AskBall())), {"search": 2})
        for seed in range(5)
    ]
    whole = ResultFolder.of(runs)
    said = warnings_of(whole, [summary_of(group) for group in whole.groups])
    assert [each.split(":")[0] for each in said] == ["ball"]
    assert "Only 100 queries" not in said[0]
