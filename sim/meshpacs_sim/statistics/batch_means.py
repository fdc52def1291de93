"""Statistics of one long run, whose successive observations are correlated.

Intervals come from 10 to 30 batch means; more gain nothing (Schmeiser 1982, Operations Research
30:556). Batches are long enough when von Neumann's ratio finds their means uncorrelated (Fishman
1978, Management Science 24:510).

The warm-up is found by MSER-5 (White 1997, Simulation 69:323; White, Cobb & Spratt 2000, Winter
Simulation Conference, p. 755, for batches of five and a comparison of five rules).
"""

from dataclasses import dataclass
from math import sqrt
from statistics import NormalDist

import numpy as np

from meshpacs_sim.statistics.intervals import (
    CONFIDENCE,
    Estimate,
    Floats,
    Numbers,
    floats,
    mean_of,
    proportion_of,
    quantile_of,
)

BATCH_COUNTS = (30, 24, 20, 16, 12, 10)
"""Numbers of batches to try, from short batches to long ones."""

SIGNIFICANCE = 0.1
"""Significance level of the test for correlation.

It is the share of uncorrelated runs whose batches are mistaken for correlated. Law 2015 (Simulation
Modeling and Analysis, 9.5.3) warns of tests that miss correlation.
"""

BATCH = 5
"""Observations in a batch of MSER-5."""

LEAST_BATCHES = 10
"""Minimum number of batches needed to look for a warm-up.

Half of them may be cut, and the rest must be enough for a variance.
"""


@dataclass(frozen=True, slots=True)
class RunEstimate:
    """A value of one run with its interval."""

    estimate: Estimate
    """The value and its interval. For a mean, `n` is the number of batches."""
    correlated: bool
    """Whether even the longest batches are correlated.

    The run is then too short, and the interval too narrow.
    """
    inflation: float
    """Variance of the mean, relative to that of independent observations.

    The number of observations divided by this factor is the effective sample size.
    """


def run_mean(series: Numbers, confidence: float = CONFIDENCE) -> RunEstimate:
    """The mean of a run after its warm-up.

    Uses as many batches as are uncorrelated, at least 10. With fewer than 20 observations each is a
    batch.

    Raises:
        ValueError: there is no observation.
    """
    array = floats(series)
    means, correlated = _uncorrelated_batches(array)
    # The batches may leave out the first observations, but the mean counts all.
    shift = array.mean() - means.mean() if len(array) % len(means) else 0.0
    estimate = mean_of(means + shift, confidence)
    return RunEstimate(estimate, correlated, _inflation(array, means))


def run_proportion(hits: Numbers, confidence: float = CONFIDENCE) -> RunEstimate:
    """The share of hits in a run after its warm-up, with Wilson's interval for the effective number
    of trials.

    Raises:
        ValueError: there is no observation, or one is neither 0 nor 1.
    """
    array = floats(hits)
    if not np.isin(array, (0.0, 1.0)).all():
        raise ValueError("observations of hits must be 0 or 1")
    means, correlated = _uncorrelated_batches(array)
    inflation = _inflation(array, means)
    counted = int(array.sum())
    estimate = proportion_of(counted, len(array), inflation=inflation, confidence=confidence)
    return RunEstimate(estimate, correlated, inflation)


def run_quantile(series: Numbers, q: float, confidence: float = CONFIDENCE) -> Estimate:
    """A quantile of a run after its warm-up, with the effective number of observations.

    Raises:
        ValueError: there is no observation, or `q` is not between 0 and 1.
    """
    array = floats(series)
    exceeding = (array > quantile_of(array, q).value).astype(np.float64)
    inflation = _inflation(exceeding, _uncorrelated_batches(exceeding)[0])
    return quantile_of(array, q, inflation=inflation, confidence=confidence)


def _uncorrelated_batches(array: Floats) -> tuple[Floats, bool]:
    """The batch means of a series, and whether they are still correlated.

    Uses the largest number of batches whose means are uncorrelated, or else the smallest number of
    batches.
    """
    if len(array) < 2 * BATCH_COUNTS[-1]:
        return array, are_correlated(array)
    means = array
    for count in BATCH_COUNTS:
        if len(array) < 2 * count:
            continue
        means = batch_means(array, count)
        if not are_correlated(means):
            return means, False
    return means, True


def batch_means(series: Numbers, count: int) -> Floats:
    """The means of `count` batches of equal length. The first observations are left out if the
    length cannot be divided, because they are closest to the warm-up.

    Raises:
        ValueError: there are fewer observations than batches.
    """
    array = floats(series)
    length = len(array) // count
    if count < 1 or length < 1:
        raise ValueError(f"{len(array)} observations do not fill {count} batches")
    means: Floats = array[len(array) - count * length :].reshape(count, length).mean(axis=1)
    return means


def are_correlated(values: Numbers, significance: float = SIGNIFICANCE) -> bool:
    """Test whether successive values are correlated.

    The test takes von Neumann's ratio as normally distributed, with mean 0 and variance (n - 2) /
    (n^2 - 1) (Fishman 1978).
    """
    n = len(values)
    if n < 3:
        return False
    limit = NormalDist().inv_cdf(1 - significance) * sqrt((n - 2) / (n * n - 1))
    return von_neumann(values) > limit


def von_neumann(values: Numbers) -> float:
    """Correlation of neighbours: 0 for independent observations, towards 1 for equal neighbours.

    1 - sum((x_i - x_{i+1})^2) / (2 sum((x_i - mean)^2)), after von Neumann 1941, Ann. Math. Stat.
    12:367.

    Raises:
        ValueError: there is no observation.
    """
    array = floats(values)
    around = array - array.mean()
    squares = float((around * around).sum())
    if squares == 0:
        return 0.0
    steps = np.diff(array)
    return 1 - float((steps * steps).sum()) / (2 * squares)


def _inflation(array: Floats, means: Floats) -> float:
    """The variance of the mean, estimated from batch means, relative to independent observations.

    The result is at least 1.
    """
    if len(means) < 2:
        return 1.0
    independent = float(array.var(ddof=1)) / len(array)
    if independent == 0:
        return 1.0
    return max(1.0, float(means.var(ddof=1)) / len(means) / independent)


@dataclass(frozen=True, slots=True)
class WarmUp:
    """The beginning of a run that should not be counted."""

    cut: int
    """Number of observations to leave out."""
    settled: bool
    """Whether the run is long enough. If not, the best cut was in its second half, where the rule
    only shows that the rest is short."""


def warm_up_of(series: Numbers) -> WarmUp:
    """Find the cut after which the mean is estimated best (MSER-5).

    Of all cuts after d of k batches, d at most k / 2, it is the one with the smallest sum((Y_i -
    mean)^2) / (k - d)^2 over the remaining batches.

    Raises:
        ValueError: there is no observation.
    """
    array = floats(series)
    count = len(array) // BATCH
    if count < LEAST_BATCHES:
        return WarmUp(0, settled=False)
    batches = array[: count * BATCH].reshape(count, BATCH).mean(axis=1)
    # Variances from sums of squares are accurate only around a value near the mean, such as the
    # mean of the second half.
    around = batches - batches[count // 2 :].mean()
    left = np.arange(count, 0, -1, dtype=np.float64)
    sums = np.cumsum(around[::-1])[::-1]
    squares = np.cumsum((around * around)[::-1])[::-1]
    errors = np.maximum(squares - sums * sums / left, 0.0) / (left * left)
    # A few batches at the end can be equal by chance, so at least five must remain.
    judged = errors[: count - LEAST_BATCHES // 2 + 1]
    best = int(np.argmin(judged))
    if best > count // 2:
        return WarmUp(int(np.argmin(errors[: count // 2 + 1])) * BATCH, settled=False)
    return WarmUp(best * BATCH, settled=True)
