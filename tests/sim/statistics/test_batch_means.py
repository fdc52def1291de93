"""Statistics of one long run: warm-up, correlation, and the coverage of intervals."""

from math import sqrt

import numpy as np
import pytest

from meshpacs_sim.statistics.batch_means import (
    BATCH,
    are_correlated,
    batch_means,
    run_mean,
    run_proportion,
    run_quantile,
    von_neumann,
    warm_up_of,
)
from meshpacs_sim.statistics.intervals import Floats, mean_of, quantile_of


def correlated_run(seed: int, length: int, memory: float, mean: float = 0.0) -> Floats:
    """An autoregressive process in its steady state."""
    steps = np.random.default_rng(seed).normal(size=length)
    values = np.empty(length)
    values[0] = steps[0] / sqrt(1 - memory * memory)
    for index in range(1, length):
        values[index] = memory * values[index - 1] + steps[index]
    return values + mean


@pytest.mark.parametrize("seed", range(20))
def test_mser_5_finds_an_artificial_warm_up(seed: int) -> None:
    values = correlated_run(seed, 2_000, 0.5, mean=50)
    values[:300] += np.linspace(60, 0, 300)
    found = warm_up_of(values)
    assert found.settled
    assert 200 <= found.cut <= 400  # its last third is smaller than the noise


def test_the_mean_is_right_only_after_the_cut() -> None:
    values = correlated_run(1, 2_000, 0.5, mean=50)
    values[:300] += np.linspace(60, 0, 300)
    assert abs(values[warm_up_of(values).cut :].mean() - 50) < 0.3
    assert abs(values.mean() - 50) > 4


def test_little_is_cut_from_a_run_without_a_warm_up() -> None:
    cuts = [warm_up_of(correlated_run(seed, 2_000, 0.5)).cut for seed in range(40)]
    assert float(np.median(cuts)) < 100
    assert max(cuts) <= 1_000


def test_nothing_is_cut_from_a_constant_run() -> None:
    found = warm_up_of([3.0] * 200)
    assert (found.cut, found.settled) == (0, True)


def test_a_run_that_still_changes_is_not_settled() -> None:
    found = warm_up_of(np.linspace(0, 100, 500))
    assert not found.settled
    assert found.cut <= 250 + BATCH


def test_nothing_is_cut_from_a_run_with_few_observations() -> None:
    found = warm_up_of(range(49))
    assert (found.cut, found.settled) == (0, False)


def test_the_cut_minimises_the_published_sum() -> None:
    values = correlated_run(3, 103, 0.3)  # three do not fill a batch
    batches = values[:100].reshape(20, 5).mean(axis=1)
    errors = [float(batches[d:].var() / (20 - d)) for d in range(11)]
    assert warm_up_of(values).cut == 5 * int(np.argmin(errors))


def test_von_neumanns_ratio_distinguishes_correlated_from_independent_observations() -> None:
    assert von_neumann([1, 1, 1, 1]) == 0
    assert von_neumann([0, 0, 1, 1]) == pytest.approx(0.5)
    assert von_neumann([0, 1, 0, 1]) == pytest.approx(-0.5)
    positives = sum(
        are_correlated(np.random.default_rng(seed).normal(size=30)) for seed in range(1_000)
    )
    assert abs(positives / 1_000 - 0.1) < 4 * sqrt(0.1 * 0.9 / 1_000)
    assert all(are_correlated(correlated_run(seed, 100, 0.8)) for seed in range(50))
    assert not are_correlated([0, 1])


def test_batches_have_equal_lengths_and_leave_out_the_first_observations() -> None:
    assert batch_means([9, 1, 3, 5, 7], 2).tolist() == [2, 6]
    with pytest.raises(ValueError, match="3 observations do not fill 4 batches"):
        batch_means([1, 2, 3], 4)


def test_the_batch_means_interval_contains_the_mean_of_a_correlated_run() -> None:
    runs, held, naive = 300, 0, 0
    for seed in range(runs):
        values = correlated_run(seed, 2_000, 0.8)
        estimate, simple = run_mean(values).estimate, mean_of(values)
        held += estimate.low <= 0 <= estimate.high
        naive += simple.low <= 0 <= simple.high
    assert abs(held / runs - 0.95) < 4 * sqrt(0.95 * 0.05 / runs)
    assert naive / runs < 0.6


def test_independent_observations_have_no_inflation() -> None:
    runs = [run_mean(np.random.default_rng(seed).normal(size=900)) for seed in range(200)]
    assert float(np.median([run.inflation for run in runs])) < 1.3
    assert sum(run.correlated for run in runs) < 5


def test_a_run_that_is_too_short_is_reported_as_correlated() -> None:
    assert run_mean(np.linspace(0, 1, 400)).correlated


def test_with_few_observations_each_is_a_batch() -> None:
    values = [1.0, 5.0, 2.0, 4.0]
    assert run_mean(values).estimate == mean_of(values)
    assert run_mean([3]).inflation == 1


def test_correlated_hits_count_as_fewer_trials() -> None:
    rare = np.zeros(600)
    rare[200:260] = 1  # one outage of the mesh, or one hour of it
    rows = run_proportion(rare)
    scattered = run_proportion(np.tile([1] + [0] * 9, 60))
    assert rows.estimate.value == scattered.estimate.value == 0.1
    assert rows.inflation > 10
    assert rows.estimate.half_width > 2.5 * scattered.estimate.half_width


def test_the_interval_of_a_run_without_hits_has_a_width() -> None:
    estimate = run_proportion([0] * 100).estimate
    assert (estimate.value, estimate.low) == (0, 0)
    assert 0.03 < estimate.high < 0.04


def test_the_interval_contains_the_proportion_of_correlated_hits() -> None:
    runs, held = 300, 0
    for seed in range(runs):
        hits = correlated_run(seed, 2_000, 0.7) > 0
        estimate = run_proportion(hits).estimate
        held += estimate.low <= 0.5 <= estimate.high
    assert held / runs > 0.95 - 4 * sqrt(0.95 * 0.05 / runs)


@pytest.mark.expensive
def test_the_interval_contains_the_quantile_of_correlated_observations() -> None:
    runs, held, naive = 300, 0, 0
    for seed in range(runs):
        values = correlated_run(seed, 2_000, 0.7)
        estimate, simple = run_quantile(values, 0.5), quantile_of(values, 0.5)
        held += estimate.low <= 0 <= estimate.high
        naive += simple.low <= 0 <= simple.high
    assert held / runs > 0.95 - 4 * sqrt(0.95 * 0.05 / runs)
    assert naive / runs < 0.75


def test_hits_must_be_0_or_1() -> None:
    with pytest.raises(ValueError, match="must be 0 or 1"):
        run_proportion([0, 1, 2])


@pytest.mark.parametrize("count", [23, 80, 1001])
def test_the_mean_of_a_run_counts_observations_that_fill_no_batch(count):
    assert run_mean([count] + [0] * (count - 1)).estimate.value == pytest.approx(1)
