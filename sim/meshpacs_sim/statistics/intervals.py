"""Means, proportions and quantiles with intervals, for independent observations; inequality of
load.

For the correlated observations of one long run see `batch_means`. The Gini coefficient and the
Lorenz curve describe all nodes of a mesh, not a sample, so they have no interval within one run.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, inf, sqrt
from statistics import NormalDist

import numpy as np
import numpy.typing as npt

Floats = npt.NDArray[np.float64]
Numbers = Sequence[float] | Sequence[int] | npt.NDArray[np.integer | np.floating | np.bool_]

CONFIDENCE = 0.95
"""Share of repeated experiments whose interval contains the true value."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """A value and its confidence interval."""

    value: float
    low: float
    """The interval's lower end; -inf if there are too few observations."""
    high: float
    """The interval's upper end; inf if there are too few observations."""
    n: int
    """Number of independent observations."""

    @property
    def bounded(self) -> bool:
        """Whether both ends are known."""
        return self.low > -inf and self.high < inf

    @property
    def half_width(self) -> float:
        """The distance from the value to the farther end of the interval."""
        return max(self.high - self.value, self.value - self.low)

    @property
    def relative(self) -> float:
        """The half-width relative to the value; inf if the value is 0 and the width is not."""
        if self.half_width == 0:
            return 0.0
        return self.half_width / abs(self.value) if self.value else inf


def floats(values: Numbers) -> Floats:
    """Convert observations to a one-dimensional array of floats.

    Raises:
        ValueError: there are none, or one is not finite.
    """
    array = np.asarray(values, np.float64)
    if array.ndim != 1 or not len(array):
        raise ValueError(f"observations have the shape {array.shape}; one row is needed")
    if not np.isfinite(array).all():
        raise ValueError("an observation is not a finite number")
    return array


def mean_of(values: Numbers, confidence: float = CONFIDENCE) -> Estimate:
    """The mean with Student's interval (Student 1908, Biometrika 6:1).

    One observation says nothing about its spread, so its interval is not bounded.
    """
    array = floats(values)
    n = len(array)
    mean = float(array.mean())
    if n == 1:
        return Estimate(mean, -inf, inf, 1)
    half = student(n - 1, confidence) * float(array.std(ddof=1)) / sqrt(n)
    return Estimate(mean, mean - half, mean + half, n)


def student(freedom: int, confidence: float = CONFIDENCE) -> float:
    """Number of standard errors on each side of a mean, for these degrees of freedom."""
    from scipy.special import stdtrit

    return float(stdtrit(freedom, (1 + confidence) / 2))


def proportion_of(
    hits: int, n: int, *, inflation: float = 1.0, confidence: float = CONFIDENCE
) -> Estimate:
    """A share with Wilson's score interval (Wilson 1927, JASA 22:209).

    It stays within 0 and 1, and also has a width if there were no hits or only hits, as is common
    with rare content.

    Args:
        hits: number of hits.
        n: number of trials.
        inflation: variance of the share relative to that of `n` independent trials. The interval
            is that of `n / inflation` trials (Dean & Pagano 2015, J. Survey Stat. Methodol.
            3:484). Values below 1 count as 1.
        confidence: probability that the interval contains the true value.

    Raises:
        ValueError: there was no trial, or more hits than trials.
    """
    if n < 1 or not 0 <= hits <= n:
        raise ValueError(f"{hits} hits in {n} trials are impossible")
    p = hits / n
    tries = n / max(1.0, inflation)
    z2 = NormalDist().inv_cdf((1 + confidence) / 2) ** 2
    middle = (p + z2 / (2 * tries)) / (1 + z2 / tries)
    half = sqrt(z2) * sqrt(p * (1 - p) / tries + z2 / (4 * tries * tries)) / (1 + z2 / tries)
    # The formula gives exactly 0 and 1 here, but floating-point arithmetic does not.
    low = 0.0 if hits == 0 else middle - half
    high = 1.0 if hits == n else middle + half
    return Estimate(p, low, high, int(tries))


def quantile_of(
    values: Numbers, q: float, *, inflation: float = 1.0, confidence: float = CONFIDENCE
) -> Estimate:
    """A quantile with an interval between two observations, chosen by their ranks.

    The interval holds for any distribution (David & Nagaraja 2003, Order Statistics, 7.1). The
    value is the smallest observation that a share `q` of all do not exceed. An end beyond the
    outermost observation is unknown: a 99th percentile has an upper end with 368 observations, but
    not with 100. As in `proportion_of`, correlated observations count `inflation` times less
    (Woodruff 1952, JASA 47:635).

    Raises:
        ValueError: there is no observation, or `q` is not between 0 and 1.
    """
    if not 0 < q < 1:
        raise ValueError(f"q is {q}; it must be between 0 and 1")
    from scipy.special import bdtr

    array = np.sort(floats(values))
    n = len(array)
    tail = (1 - confidence) / 2
    worth = max(1, int(n / max(1.0, inflation)))
    # The true quantile lies below the k-th smallest of independent observations with the
    # probability that at most k - 1 of them lie below the quantile.
    below = bdtr(np.arange(worth, dtype=np.float64), worth, q)
    # Ranks from 1: the largest k with P(at most k - 1 below) <= tail, 0 if none has it; the
    # smallest with P(at most k - 1 below) >= 1 - tail, `worth` + 1 if none has it.
    under = int(np.searchsorted(below, tail, side="right"))
    over = int(np.searchsorted(below, 1 - tail, side="left")) + 1
    low = float(array[max(1, under * n // worth) - 1]) if under else -inf
    high = float(array[min(n, ceil(over * n / worth)) - 1]) if over <= worth else inf
    rank = max(1, ceil(n * q - 1e-9))
    return Estimate(float(array[rank - 1]), low, high, worth)


def gini_of(shares: Numbers) -> float:
    """The Gini coefficient (Gini 1912) of n values.

    It is 0 if all values are equal, even if they are all 0, and (n - 1) / n if only one is not 0.
    It is computed from the ranks: sum((2i - n - 1) x_i) / (n sum x) over x in ascending order
    (Damgaard & Weiner 2000, Ecology 81:1139).

    Raises:
        ValueError: there is no share, or one is negative.
    """
    rising = _rising(shares)
    n = len(rising)
    total = float(rising.sum())
    if total == 0:
        return 0.0
    ranks = 2 * np.arange(1, n + 1, dtype=np.float64) - n - 1
    return float((ranks * rising).sum()) / (n * total)


def lorenz_of(shares: Numbers) -> tuple[Floats, Floats]:
    """The Lorenz curve (Lorenz 1905): the share of the least loaded nodes, and their share of the
    whole.

    Both have the shape (n + 1,), from 0 to 1.

    Raises:
        ValueError: there is no share, or one is negative.
    """
    rising = _rising(shares)
    nodes = np.arange(len(rising) + 1, dtype=np.float64) / len(rising)
    total = float(rising.sum())
    if total == 0:
        return nodes, nodes.copy()
    cumulative = np.concatenate((np.zeros(1), np.cumsum(rising))) / total
    cumulative[-1] = 1.0
    return nodes, cumulative


def _rising(shares: Numbers) -> Floats:
    rising = np.sort(floats(shares))
    if rising[0] < 0:
        raise ValueError(f"a share is {rising[0]:g}; shares must not be negative")
    return rising
