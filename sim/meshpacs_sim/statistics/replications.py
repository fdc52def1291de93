"""Statistics of several runs with different seeds: means, comparisons, and when to stop.

With `REPLICATIONS` or more runs each counts as one observation, and intervals hold for all meshes
that the scenario could have drawn. Fewer runs are taken as one long run, whose interval holds for
these meshes only.

`difference_of` compares two strategies with common random numbers (Law 2015, Simulation Modeling
and Analysis, 11.2): both had the same meshes, churn and queries, so only their difference varies.

`Precision` repeats an experiment until its interval is narrow enough (Chow & Robbins 1965, Ann.
Math. Stat. 36:457). With few observations this rule can stop too early, when they are similar by
chance (Law 2015, 9.4.1). So there is a minimum, and the interval is checked rarely.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from statistics import NormalDist

import numpy as np

from meshpacs_sim.statistics.batch_means import RunEstimate, run_mean, run_proportion, run_quantile
from meshpacs_sim.statistics.intervals import (
    CONFIDENCE,
    Estimate,
    Floats,
    Numbers,
    floats,
    mean_of,
    proportion_of,
    student,
)

REPLICATIONS = 5
"""With at least this many runs, each run counts as one observation.

Student's factor is 2.8 then; with four runs it is 3.2, with two 12.7.
"""


def mean_over(runs: Sequence[Numbers], confidence: float = CONFIDENCE) -> RunEstimate | None:
    """The mean over runs, which all have the same weight, whatever their number of observations.

    None if no run has an observation.
    """
    observed = _observed_runs(runs)
    if not observed:
        return None
    if len(observed) < REPLICATIONS:
        return run_mean(np.concatenate(observed), confidence)
    return RunEstimate(
        mean_of([float(run.mean()) for run in observed], confidence), correlated=False, inflation=1
    )


def share_over(runs: Sequence[Numbers], confidence: float = CONFIDENCE) -> RunEstimate | None:
    """The share of hits among all trials of all runs; None without a trial.

    Raises:
        ValueError: an observation is neither 0 nor 1.
    """
    observed = _observed_runs(runs)
    if not observed:
        return None
    if len(observed) < REPLICATIONS:
        return run_proportion(np.concatenate(observed), confidence)
    hits = [int(run.sum()) for run in observed]
    inflation = variance_inflation(hits, [len(run) for run in observed], confidence)
    tries = sum(len(run) for run in observed)
    estimate = proportion_of(sum(hits), tries, inflation=inflation, confidence=confidence)
    return RunEstimate(estimate, correlated=False, inflation=inflation)


def quantile_over(
    runs: Sequence[Numbers], q: float, confidence: float = CONFIDENCE
) -> Estimate | None:
    """A quantile of the observations of all runs; None without any."""
    observed = _observed_runs(runs)
    return run_quantile(np.concatenate(observed), q, confidence) if observed else None


def mean_of_runs(values: Sequence[float], confidence: float = CONFIDENCE) -> Estimate | None:
    """The mean of a value that each run has once, such as the load of its busiest node.

    None without a run.
    """
    return mean_of(values, confidence) if values else None


def variance_inflation(
    hits: Sequence[int], tries: Sequence[int], confidence: float = CONFIDENCE
) -> float:
    """Variance of a share over several runs, relative to that of independent trials; at least 1.

    Uses the ratio estimator's variance over runs (Cochran 1977, Sampling Techniques, 3.12). It is
    multiplied by the square of Student's factor over the normal one, because few runs estimate it
    badly (Korn & Graubard 1998, Survey Methodology 24:193).
    """
    total = sum(tries)
    count = len(tries)
    share = sum(hits) / total
    if share in {0.0, 1.0} or count < 2:
        return 1.0
    apart = np.array(hits, np.float64) - share * np.array(tries, np.float64)
    between = count / (count - 1) * float((apart * apart).sum()) / (total * total)
    ratio = between / (share * (1 - share) / total)
    if ratio <= 1:
        return 1.0
    normal = NormalDist().inv_cdf((1 + confidence) / 2)
    return ratio * (student(count - 1, confidence) / normal) ** 2


def _observed_runs(runs: Sequence[Numbers]) -> list[Floats]:
    return [floats(run) for run in runs if len(run)]


@dataclass(frozen=True, slots=True)
class Paired:
    """The difference of two strategies in paired observations."""

    difference: Estimate
    """Mean of the paired differences, with Student's interval."""
    saved: float
    """Reduction of the variance by pairing: 0 is none, 1 is all; negative if the variance has
    grown."""

    @property
    def differ(self) -> bool:
        """Whether the interval does not contain 0."""
        return self.difference.low > 0 or self.difference.high < 0


def difference_of(one: Numbers, other: Numbers, confidence: float = CONFIDENCE) -> Paired:
    """The difference `one` - `other` of paired observations.

    Raises:
        ValueError: there are none, or the numbers of observations differ.
    """
    first, second = floats(one), floats(other)
    if len(first) != len(second):
        raise ValueError(f"{len(first)} observations cannot be paired with {len(second)}")
    apart = first - second
    if len(first) == 1:
        return Paired(mean_of(apart, confidence), 0.0)
    unpaired = float(first.var(ddof=1) + second.var(ddof=1))
    saved = 1 - float(apart.var(ddof=1)) / unpaired if unpaired else 0.0
    return Paired(mean_of(apart, confidence), saved)


class Verdict(Enum):
    """Whether to go on repeating, or why to stop."""

    MORE = "more are needed"
    PRECISE = "the interval is narrow enough"
    LIMIT = "the limit was reached first"


@dataclass(frozen=True, slots=True)
class Precision:
    """When to stop repeating. Meeting one of the two widths is enough."""

    relative: float = 0.05
    """Half-width as a share of the value; 0: use the absolute width only."""
    absolute: float = 0.0
    """Half-width in the unit of the value.

    It is needed for shares near 0, which never meet a relative half-width.
    """
    least: int = 10
    """Repetitions before the first check (Law 2015, 9.4.1)."""
    most: int = 1_000
    """Maximum number of repetitions."""
    confidence: float = CONFIDENCE
    """Probability that an interval contains the true value."""

    def __post_init__(self) -> None:
        """Check the limits.

        Raises:
            ValueError: no interval could meet them.
        """
        if self.relative < 0 or self.absolute < 0 or not (self.relative or self.absolute):
            raise ValueError("a relative or an absolute half-width must be above 0")
        if not 2 <= self.least <= self.most:
            raise ValueError(
                f"repetitions are {self.least} to {self.most}; they must be at least 2, and rise"
            )
        if not 0 < self.confidence < 1:
            raise ValueError(f"confidence is {self.confidence}; it must be between 0 and 1")

    def met_by(self, estimate: Estimate) -> bool:
        """Whether an interval is narrow enough."""
        if estimate.half_width <= self.absolute:
            return True
        return bool(self.relative) and estimate.relative <= self.relative

    def after(self, done: int, estimate: Estimate | None) -> Verdict:
        """The verdict after `done` repetitions. The estimate is None if none had a value."""
        if done < self.least:
            return Verdict.MORE
        if estimate is not None and self.met_by(estimate):
            return Verdict.PRECISE
        return Verdict.LIMIT if done >= self.most else Verdict.MORE

    def next_look(self, done: int) -> int:
        """The number of repetitions at the next check: half as many again as are done.

        Checks are rare because each one is a chance to stop too early, and because parallel
        processes need enough work between them.
        """
        return min(self.most, max(self.least, done + max(1, done // 2)))


@dataclass(frozen=True, slots=True)
class Stopped:
    """The result of `repeat`."""

    estimate: Estimate
    values: tuple[float, ...]
    """The observed value of each repetition, in order."""
    verdict: Verdict
    """`PRECISE` or `LIMIT`."""


def repeat(observe: Callable[[int], float], precision: Precision) -> Stopped:
    """Observe repetitions 0, 1, 2 and so on, until the rule stops them.

    Checks come at fixed numbers, so the same observations give the same result.
    """
    values: list[float] = []
    while True:
        for number in range(len(values), precision.next_look(len(values))):
            values.append(observe(number))  # noqa: PERF401 - what is observed may see what was
        estimate = mean_of(values, precision.confidence)
        verdict = precision.after(len(values), estimate)
        if verdict is not Verdict.MORE:
            return Stopped(estimate, tuple(values), verdict)
