"""Durations have the given mean and the quantiles of their distribution."""

import hashlib
import math
from bisect import bisect_left

import pytest

from meshpacs.mesh.protocol.prng import draw
from meshpacs_sim.simulation.distributions import EDGE_SCALE, Durations, Kind, duration_table

HOUR = 3_600_000_000
KINDS: tuple[tuple[Kind, float], ...] = (
    ("exponential", 1.0),
    ("weibull", 0.5),
    ("weibull", 2.0),
    ("pareto", 3.0),
)
COUNT = 8_000


def unit_mean(kind: Kind, shape: float) -> float:
    """The mean of scale 1."""
    if kind == "pareto":
        return 1 / (shape - 1)
    return math.gamma(1 + 1 / shape)


def quantile(kind: Kind, shape: float, share: float) -> float:
    """A quantile of scale 1."""
    log = -math.log1p(-share)
    if kind == "pareto":
        return math.exp(log / shape) - 1
    return float(log ** (1 / shape))


@pytest.mark.parametrize(("kind", "shape"), KINDS)
def test_a_table_has_the_quantiles_and_the_mean_of_its_distribution(
    kind: Kind, shape: float
) -> None:
    table = duration_table(kind, shape)
    assert len(table.edges) == len(table.cumulative) + 1 == 4_095 + 4_096 + 1
    for slot in range(0, 4_096, 91):
        theory = quantile(kind, shape, slot / 4_096)
        assert table.edges[slot] / EDGE_SCALE == pytest.approx(theory, rel=1e-9, abs=1e-9)
        rare = 1 - (4_096 - slot) / 4_096**2
        narrow = table.edges[4_095 + slot] / EDGE_SCALE
        assert narrow == pytest.approx(quantile(kind, shape, rare), rel=1e-7)
    assert table.cumulative[-1] / (2 * 4_096**2 * EDGE_SCALE) == pytest.approx(
        unit_mean(kind, shape), rel=3e-4
    )


@pytest.mark.parametrize(("kind", "shape"), KINDS)
def test_durations_have_exactly_the_given_mean(kind: Kind, shape: float) -> None:
    """The exact mean: that of the middle of each step of the table."""
    durations, middle = Durations(kind, HOUR, shape), 1 << 51
    wide = sum(durations.duration((slot << 52) + middle) for slot in range(4_095))
    narrow = sum(
        durations.duration((4_095 << 52) + (slot << 40) + (1 << 39)) for slot in range(4_096)
    )
    assert (wide * 4_096 + narrow) / 4_096**2 == pytest.approx(HOUR, rel=1e-8)


@pytest.mark.parametrize(("kind", "shape"), KINDS)
@pytest.mark.parametrize("seed", [1])
def test_drawn_durations_follow_the_distribution(kind: Kind, shape: float, seed: int) -> None:
    durations = Durations(kind, HOUR, shape)
    drawn = sorted(durations.duration(draw(seed, at, 0, 0)) for at in range(COUNT))
    scale = HOUR / unit_mean(kind, shape)
    for share in (0.1, 0.5, 0.9, 0.99):
        below = bisect_left(drawn, quantile(kind, shape, share) * scale)
        # Four standard deviations, and the share of the tail that is cut off.
        off = 4 * math.sqrt(share * (1 - share) / COUNT) + 1e-3
        assert abs(below / COUNT - share) < off, (seed, share)


@pytest.mark.parametrize(("kind", "shape"), KINDS[:3])
def test_remaining_durations_have_the_mean_of_renewal_theory(kind: Kind, shape: float) -> None:
    durations, seed = Durations(kind, HOUR, shape), 5
    left = [durations.remaining(draw(seed, at, 0, 0), draw(seed, at, 1, 0)) for at in range(COUNT)]
    mean = sum(left) / COUNT
    theory = math.gamma(1 + 2 / shape) / (2 * math.gamma(1 + 1 / shape) ** 2) * HOUR
    spread = math.sqrt(sum((each - mean) ** 2 for each in left) / COUNT)
    assert abs(mean - theory) < 4 * spread / math.sqrt(COUNT), seed


def test_extreme_random_numbers_give_the_ends_of_the_table() -> None:
    top = (1 << 64) - 1
    durations = Durations("exponential", HOUR)
    assert durations.duration(0) == 1
    assert durations.duration(top) == pytest.approx(25 * math.log(2) * HOUR, rel=1e-4)
    assert durations.remaining(0, 0) == 1
    assert durations.remaining(top, top) == pytest.approx(25 * math.log(2) * HOUR, rel=1e-4)
    assert durations.duration(top, 1) == 17
    assert durations.duration(0, 1) == 1


@pytest.mark.expensive
def test_duration_tables_are_the_same_on_every_host() -> None:
    edges = [duration_table(kind, shape).edges for kind, shape in KINDS]
    digest = hashlib.sha256(repr(edges).encode()).hexdigest()[:16]
    assert digest == "30cb58cecb0c1f3b"


def test_an_invalid_distribution_is_refused() -> None:
    for kind, mean_us, shape, why in (
        ("normal", 1, 1.0, "not normal"),
        ("exponential", 0, 1.0, "mean_us: 0 is less than 1"),
        ("exponential", 1, 2.0, "exponential shape"),
        ("weibull", 1, 0.1, "weibull shape"),
        ("pareto", 1, 1.1, "from 1.2 to 100, not 1.1"),
    ):
        with pytest.raises(ValueError, match=why):
            Durations(kind, mean_us, shape)  # type: ignore[arg-type]
