"""Random distributions as integer tables, so that results are the same on every host.

Tables are computed with `decimal`, whose operations are defined to the last digit (General Decimal
Arithmetic, IEEE 754-2008), and rounded to integers. There are two kinds:

- `exponential`, `lognormal`: a table holds the quantiles (2i + 1) / (2 SLOTS), and a uniform draw
  picks one (`pick`). The rarest 1 in 8,192 at either end are never drawn.
- `Durations`, for sessions and absences, where few long ones make up much of the total time: a
  table holds the edges of equal steps of probability, its last step is divided as finely again, and
  a duration is drawn evenly within a step. The tail ends at 1 in 33 million. Durations are scaled
  so that their mean is exact in spite of that.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from decimal import Context, Decimal, localcontext
from functools import lru_cache
from itertools import accumulate, pairwise
from math import gcd, isqrt
from typing import Literal

from meshpacs.common.ids import Micros

SLOT_BITS = 12
SLOTS = 1 << SLOT_BITS
"""Steps of probability in a table. With these, medians are right to six digits."""


def pick(bits: int) -> int:
    """The slot that 64 random bits choose."""
    return (bits * SLOTS) >> 64


# ---------------------------------------------------------------- exponential and lognormal

SCALE = 1 << 20
"""Represents 1 in the table of the exponential distribution."""

_EXACT = Context(prec=34)
"""A decimal context with twice as many digits as the integers of the tables need."""

_PI = Decimal("3.141592653589793238462643383279502884197")


@lru_cache(maxsize=1)
def exponential() -> tuple[int, ...]:
    """Quantiles of the exponential distribution of mean 1, in units of 1 / `SCALE`."""
    with localcontext(_EXACT):
        return tuple(
            int((-Decimal(2 * (SLOTS - slot) - 1).ln() + Decimal(2 * SLOTS).ln()) * SCALE)
            for slot in range(SLOTS)
        )


@lru_cache(maxsize=64)
def lognormal(median: int, sigma_percent: int) -> tuple[int, ...]:
    """Quantiles of exp(N(ln median, sigma)), rounded down to integers in the median's unit."""
    with localcontext(_EXACT):
        sigma = Decimal(sigma_percent) / 100
        return tuple(int(median * (sigma * z).exp()) for z in _normal())


@lru_cache(maxsize=1)
def _normal() -> tuple[Decimal, ...]:
    """Quantiles of the standard normal distribution, by Newton's method from one to the next."""
    upper: list[Decimal] = []
    z = Decimal(0)
    root = (2 * _PI).sqrt()
    for slot in range(SLOTS // 2):
        wanted = Decimal(2 * slot + 1) / (2 * SLOTS)
        while True:
            density = (-z * z / 2).exp() / root
            step = (wanted - density * _series(z)) / density
            z += step
            # Convergence is quadratic: the remaining error is the square of this step.
            if abs(step) < Decimal("1e-12"):
                break
        upper.append(z)
    return (*(-z for z in reversed(upper)), *upper)


def _series(z: Decimal) -> Decimal:
    """(Phi(z) - 1/2) / phi(z) = z + z^3/3 + z^5/15 + ... (Abramowitz & Stegun 26.2.11)."""
    term = total = z
    odd = 1
    while term > Decimal("1e-30"):
        odd += 2
        term = term * z * z / odd
        total += term
    return total


# ---------------------------------------------------------------- Zipf

_WEIGHT_SCALE = 1 << 40


@lru_cache(maxsize=8)
def popularity(size: int, exponent_percent: int) -> tuple[int, ...]:
    """Cumulative Zipf weights: rank r weighs r to the power of minus the exponent.

    Weights are rounded down to multiples of 2^-40, but are never less than one of them.
    """
    shared = gcd(exponent_percent, 100)
    above = exponent_percent // shared
    below = 100 // shared
    return tuple(accumulate(_power(rank, above, below) for rank in range(1, size + 1)))


def rank_of(cumulative: Sequence[int], bits: int) -> int:
    """The rank, from 0, that 64 random bits choose by cumulative weights."""
    return bisect_right(cumulative, bits * cumulative[-1] >> 64)


def _power(rank: int, above: int, below: int) -> int:
    """2^40 rank^(-above / below), rounded down: estimated with floats, corrected with integers."""
    weight = int(rank ** (-above / below) * _WEIGHT_SCALE)
    # It is not too large if weight^below rank^above <= 2^(40 below).
    base = rank**above
    most = _WEIGHT_SCALE**below
    while weight**below * base > most:
        weight -= 1
    while (weight + 1) ** below * base <= most:
        weight += 1
    return max(weight, 1)


# ---------------------------------------------------------------- durations

EDGE_SCALE = 1 << 32
"""Represents 1 in the table of a duration."""

Kind = Literal["exponential", "weibull", "pareto"]

SHAPES: dict[Kind, tuple[float, float]] = {
    "exponential": (1, 1),
    "weibull": (0.2, 100),
    "pareto": (1.2, 100),
}
"""Lowest and highest shape of each kind. A Pareto distribution has no mean up to 1; at 1.2 the tail
that is cut off holds 6 % of the total time. The other limits are arbitrary."""

_DURATION_DIGITS = Context(prec=28)
"""The integers have at most 18 digits, except for the longest Pareto durations."""


@dataclass(frozen=True, slots=True)
class Durations:
    """A distribution of durations with a given mean.

    `weibull` with a shape below 1 has many short and a few very long durations. Stutzbach and
    Rejaie (IMC 2006) found that it fits sessions in file sharing networks best. `pareto` is shifted
    to begin at 0: 1 - (1 + x/b)^-shape (Yao, Leonard, Wang and Loguinov, ICNP 2006). `exponential`
    is what analyses assume; its shape is 1.
    """

    kind: Kind
    mean_us: Micros
    shape: float = 1.0

    def __post_init__(self) -> None:
        if self.kind not in SHAPES:
            raise ValueError(f"kind: must be one of {', '.join(SHAPES)}, not {self.kind}")
        if self.mean_us < 1:
            raise ValueError(f"mean_us: {self.mean_us} is less than 1")
        least, most = SHAPES[self.kind]
        if not least <= self.shape <= most:
            raise ValueError(f"a {self.kind} shape is from {least} to {most}, not {self.shape}")

    def duration(self, bits: int, mean_us: Micros | None = None) -> Micros:
        """A duration drawn with 64 random bits; `mean_us` replaces the mean."""
        low, high, between, places = self._table.step(bits)
        drawn = low + ((high - low) * between >> places)
        return max(1, self._scaled(drawn, mean_us))

    def remaining(self, bits: int, more: int, mean_us: Micros | None = None) -> Micros:
        """The residual life: the rest of the duration that is under way at a random time.

        A random time falls into a duration with a probability proportional to its length, and
        anywhere within it. `bits` and `more` are 64 random bits each.
        """
        table = self._table
        # Choose a point in the sum of all durations. Within a step, durations rise evenly.
        target = bits * table.cumulative[-1] >> 64
        step = bisect_right(table.cumulative, target)
        start = table.cumulative[step - 1] if step else 0
        low, high = table.edges[step], table.edges[step + 1]
        share = target - start
        whole = table.cumulative[step] - start
        drawn = isqrt(low * low + (high * high - low * low) * share // whole)
        return max(1, self._scaled(drawn, mean_us) * more >> 64)

    def _scaled(self, drawn: int, mean_us: Micros | None) -> Micros:
        mean_us = self.mean_us if mean_us is None else mean_us
        return drawn * mean_us * 2 * SLOTS * SLOTS // self._table.cumulative[-1]

    @property
    def _table(self) -> "DurationTable":
        return duration_table(self.kind, self.shape)


@dataclass(frozen=True, slots=True)
class DurationTable:
    """Steps of probability of one distribution, whatever its mean."""

    edges: tuple[int, ...]
    """The edges of the steps, ascending, in units of 1 / `EDGE_SCALE`.

    There are 4,095 wide steps, then 4,096 narrow ones.
    """
    cumulative: tuple[int, ...]
    """The running sum of the durations, up to the end of each step.

    A step adds the sum of its two edges, multiplied by `SLOTS` if it is a wide one.
    """

    def step(self, bits: int) -> tuple[int, int, int, int]:
        """The step that 64 random bits choose, and a position within it.

        Returns (lower edge, upper edge, place, places). The position is place / 2^places of the way
        from the lower edge to the upper one.
        """
        places = 64 - SLOT_BITS
        slot = bits >> places
        between = bits & ((1 << places) - 1)
        if slot == SLOTS - 1:
            places -= SLOT_BITS
            slot = slot + (between >> places)
            between = between & ((1 << places) - 1)
        return self.edges[slot], self.edges[slot + 1], between, places


@lru_cache(maxsize=16)
def duration_table(kind: Kind, shape: float) -> DurationTable:
    """The table of one kind and shape. Cached, because it takes half a second."""
    with localcontext(_DURATION_DIGITS):
        quantile = _QUANTILES[kind]
        power = Decimal(shape)
        # -ln(1 - u), where u is the probability of a shorter duration.
        wide = Decimal(SLOTS).ln()
        narrow = Decimal(SLOTS * SLOTS).ln()
        logs = [wide - Decimal(SLOTS - slot).ln() for slot in range(SLOTS - 1)]
        logs += [narrow - Decimal(SLOTS - slot).ln() for slot in range(SLOTS)]
        logs += [narrow + Decimal(2).ln()]
        edges = tuple(round(quantile(log, power) * EDGE_SCALE) for log in logs)
    weights = [SLOTS] * (SLOTS - 1) + [1] * SLOTS
    sums = ((low + high) * by for (low, high), by in zip(pairwise(edges), weights, strict=True))
    return DurationTable(edges, tuple(accumulate(sums)))


_QUANTILES: dict[Kind, Callable[[Decimal, Decimal], Decimal]] = {
    "exponential": lambda log, _: log,
    "weibull": lambda log, shape: (log.ln() / shape).exp() if log else log,
    "pareto": lambda log, shape: (log / shape).exp() - 1,
}
"""The quantile function of each kind at scale 1. Its arguments are -ln(1 - u) and the shape."""
