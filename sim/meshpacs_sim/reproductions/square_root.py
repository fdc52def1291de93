"""Search length by placement of copies, and the gain of the square root.

With m contents requested at rates q with the sum 1, and rho copies for each node in total, random
probing takes m/rho probes with uniform and with proportional placement. With square-root placement
it takes (sum sqrt q)^2 / rho, which is the minimum.
"""

import numpy as np

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    agreeing,
    certain,
    with_plot,
    within,
)
from meshpacs_sim.simulation.distributions import popularity
from meshpacs_sim.statistics.intervals import Estimate, Floats, mean_of
from meshpacs_sim.strategies.placement import PLACEMENTS, divide_budget
from meshpacs_sim.strategies.strategy import Int64s

SIZE = 1_000_000
CONTENTS = 100
RHO = 1.0
EXPONENTS_PERCENT = (0, 40, 80, 120, 160, 200)
SEARCHES = 200_000
ROUNDED = 0.005
"""Allowed relative difference, because numbers of copies are whole and at least 1."""


def zipf_rates(exponent_percent: int) -> Floats:
    """Shape (contents,): each content's share of the queries, the most popular first."""
    weights = np.diff(np.array(popularity(CONTENTS, exponent_percent), np.float64), prepend=0)
    rates: Floats = weights / weights.sum()
    return rates


def copies_of(share: str, rates: Floats) -> Int64s:
    """Shape (contents,): the number of copies of each content."""
    budget = round(RHO * SIZE)
    return divide_budget(PLACEMENTS[share](budget).weights(rates), budget, SIZE)


def expected_probes(share: str, rates: Floats) -> float:
    """Expected probes of a search."""
    if share == "square_root":
        return float(np.sqrt(rates).sum() ** 2 / RHO)
    return CONTENTS / RHO


def probes(rates: Floats, counts: Int64s, seed: int) -> Floats:
    """The number of probes of each of many searches; a node may be probed more than once."""
    random = Prng(seed, b"square root")
    limits = np.cumsum(rates)
    wanted = np.searchsorted(limits, random.below("content", 1 << 40, SEARCHES) / 2**40)
    copies = counts[np.minimum(wanted, CONTENTS - 1)]
    probed = np.zeros(SEARCHES)
    searching = np.arange(SEARCHES)
    while len(searching):
        probed[searching] += 1
        asked = random.below("probe", SIZE, len(searching))
        searching = searching[asked >= copies[searching]]
    return probed


def reproduce() -> Reproduction:
    """Compare every placement and Zipf exponent."""
    findings: list[Finding] = []
    exponents = [percent / 100 for percent in EXPONENTS_PERCENT]
    ours: dict[str, list[Estimate]] = {share: [] for share in PLACEMENTS}
    theory: dict[str, list[Estimate]] = {share: [] for share in PLACEMENTS}
    for at, (percent, exponent) in enumerate(zip(EXPONENTS_PERCENT, exponents, strict=True)):
        rates = zipf_rates(percent)
        for share in PLACEMENTS:
            counts = copies_of(share, rates)
            probed = probes(rates, counts, at)
            expected = expected_probes(share, rates)
            whole = certain(float((rates * SIZE / counts).sum()))
            what = f"Zipf {exponent}, {_plain(share)}: probes"
            findings.append(within(f"{what} with whole copies", expected, whole, ROUNDED))
            findings.append(agreeing(what, whole.value, probed))
            ours[share].append(mean_of(probed))
            theory[share].append(certain(expected))
        gain = expected_probes("uniform", rates) / expected_probes("square_root", rates)
        best = ours["square_root"][-1].value
        measured = certain(ours["uniform"][-1].value / best)
        findings.append(within(f"Zipf {exponent}: gain of the square root", gain, measured, 0.03))
    series = []
    for share in PLACEMENTS:
        series.append(Curve(f"{_plain(share)}, formula", exponents, theory[share]))
        series.append(Curve(f"{_plain(share)}, searches", exponents, ours[share], hollow=True))
    title = f"Probes until a copy is found, with {CONTENTS} contents and one copy for each node"
    x = Axis("Zipf exponent of queries")
    y = Axis("nodes asked, mean")
    return with_plot("square_root", findings, title, series, x, y)


def _plain(share: str) -> str:
    return share.replace("_", "-")
