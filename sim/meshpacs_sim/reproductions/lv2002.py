"""The experiments of Lv et al.: floods and 32 checking walkers on three meshes of 10,000 nodes.

Latencies are equal, as in the paper. A hundred contents have copies on 1 % of the nodes each, on
average. Queries follow a Zipf law with exponent 1.2, the paper's value from memory. A flood gets
the smallest TTL that finds 99 % of the contents, which no node can know in advance. Asking everyone
is the cost of missing nothing.
"""

from bisect import bisect_left
from dataclasses import replace

import numpy as np

from meshpacs_sim.figures import tradeoff_plot
from meshpacs_sim.figures.figure import Plot
from meshpacs_sim.figures.line_plot import Axis, Curve, Panel, curves
from meshpacs_sim.graphs.csr import Csr
from meshpacs_sim.graphs.prng import Prng
from meshpacs_sim.kernel import floods
from meshpacs_sim.reproductions.reproduction import (
    Finding,
    Reproduction,
    agreeing,
    all_online,
    at_least,
    certain,
    published,
    sample_meshes,
    within,
)
from meshpacs_sim.simulation.distributions import popularity
from meshpacs_sim.statistics.intervals import Estimate, mean_of, proportion_of
from meshpacs_sim.strategies.flooding import ExpandingRing, TtlFlood
from meshpacs_sim.strategies.placement import PLACEMENTS, random_holders
from meshpacs_sim.strategies.random_search import RandomWalkers
from meshpacs_sim.strategies.strategy import Kind, Outcomes, Scene, Searches

KINDS = ("PLRG", "random graph", "grid")
CONTENTS = 100
ZIPF_PERCENT = 120
COPIES_SHARE = 0.01
SEARCHES = 1_000
RATIOS = (0.00125, 0.0025, 0.005, 0.01, 0.02)
TTLS = (1, 2, 3, 4, 5, 6, 8, 10, 15, 20, 30, 40)
WALKERS = RandomWalkers(walkers=32, check_every=4, steps=8_192)
RINGS = ExpandingRing(ttls=tuple(range(1, 17)))
MIN_EXPECTED = 20
"""Minimum of expected hits and of expected misses; with fewer the variance is not known well enough
for an interval."""
ENOUGH = 0.99
TWO_ORDERS = 10**1.5
"""The smallest factor that is closer to two orders of magnitude than to one."""


def by_ttl(kind: str, mesh: Csr) -> tuple[list[Finding], Plot]:
    """Success of floods by TTL, for each share of nodes with a copy.

    A flood that asks k other nodes finds one of r copies among the other n - 1 nodes with
    probability 1 - prod (1 - r / (n - 1 - j)) over j < k. Each search is compared with its own
    probability.
    """
    findings = []
    series = []
    origins = [search * mesh.size // SEARCHES for search in range(SEARCHES)]
    hops = [floods.flood(mesh, origin).hops() for origin in origins]
    asked = np.array([np.searchsorted(np.sort(distances), TTLS, "right") - 1 for distances in hops])
    orders = [Prng(origin, b"lv/copies").order("holders", mesh.size) for origin in origins]
    for ratio in RATIOS:
        copies = round(ratio * mesh.size)
        remaining = mesh.size - 1 - np.arange(mesh.size - 1)
        missing = np.cumprod(np.concatenate(([1.0], 1 - np.minimum(1, copies / remaining))))
        # A copy at the origin is not searched for.
        holders = [
            order[order != origin][:copies] for origin, order in zip(origins, orders, strict=True)
        ]
        nearest = np.array(
            [distances[at].min() for distances, at in zip(hops, holders, strict=True)]
        )
        found = nearest[:, None] <= np.array(TTLS)
        expected = 1 - missing[asked]
        success = [proportion_of(hits, SEARCHES) for hits in found.sum(axis=0).tolist()]
        series.append(Curve(f"{100 * ratio:g} % hold it", TTLS, success))
        findings += [
            agreeing(
                f"{kind}, {100 * ratio:g} % hold it, TTL {ttl}: success, minus its probability for "
                "so many nodes",
                0.0,
                found[:, at] - expected[:, at],
            )
            for at, ttl in enumerate(TTLS)
            if MIN_EXPECTED <= expected[:, at].sum() <= SEARCHES - MIN_EXPECTED
        ]
    name = f"lv2002-{_file_name(kind)}"
    title = f"Success of a flood by its TTL: {kind} of {mesh.size} nodes"
    picture = curves(
        name,
        title,
        [Panel("", series)],
        Axis("TTL, hops", logarithmic=True),
        Axis("successful searches", share=True),
    )
    return findings, picture


def by_copies(kind: str, mesh: Csr) -> tuple[list[Finding], Plot]:
    """Cost of walkers, expanding rings and floods, for three placements of copies."""
    running = np.array(popularity(CONTENTS, ZIPF_PERCENT))
    random = Prng(1, b"lv/" + kind.encode())
    asked = np.searchsorted(running, random.below("content", running[-1], SEARCHES), "right")
    origins = random.below("origin", mesh.size, SEARCHES)
    searches = Searches(origins.astype(np.int32), asked.astype(np.int32))
    everyone = 2 * mesh.edge_count - (mesh.size - 1)
    findings: list[Finding] = []
    panels: list[tradeoff_plot.TradeoffPanel] = []
    for share, placement in PLACEMENTS.items():
        budget = round(COPIES_SHARE * CONTENTS * mesh.size)
        rates = np.diff(running, prepend=0)
        scene = all_online(mesh, placement(budget).place(rates, mesh.size, 1))
        shared = f"copies {share.replace('_', '-')}"
        walked = _point("32 walkers, checking every 4 steps", WALKERS.search(scene, searches))
        flooded = _sufficient_flood(scene, searches)
        ringed = _point("expanding rings", RINGS.search(scene, searches))
        cost = walked.messages
        less = Estimate(everyone / cost.value, everyone / cost.high, everyone / cost.low, cost.n)
        what = f"{kind}, {shared}: times fewer messages by 32 walkers than by asking everyone"
        unjudged = Finding(what, np.nan, less, "no published value is known", None)
        findings.append(unjudged if kind == "grid" else at_least(what, TWO_ORDERS, less))
        found = f"{kind}, {shared}: successful searches of walkers"
        findings.append(at_least(found, ENOUGH, walked.discovered))
        whole = certain(1.0)
        asking = tradeoff_plot.StrategyPoint("everyone", certain(everyone), whole, whole)
        panels.append(tradeoff_plot.TradeoffPanel(shared, [asking, flooded, ringed, walked]))
    name = f"lv2002-{_file_name(kind)}-messages"
    title = f"Cost of a search: {kind} of {mesh.size} nodes"
    return findings, tradeoff_plot.tradeoff(panels, name, title)


def table_2(mesh: Csr) -> list[Finding]:
    """The paper's values for a random graph with uniform copies and queries. Only Asks count."""
    copies = random_holders(np.full(CONTENTS, round(COPIES_SHARE * mesh.size)), mesh.size, 1)
    origins = Prng(1, b"lv/table").below("origin", mesh.size, SEARCHES).astype(np.int32)
    searches = Searches(origins, np.arange(SEARCHES, dtype=np.int32) % CONTENTS)
    findings = []
    for name, strategy in (
        ("flood with TTL 8", TtlFlood(ttl=8)),
        ("expanding ring", ExpandingRing(ttls=tuple(range(1, 16, 2)))),
        ("32 checking walkers", replace(WALKERS, state=False)),
    ):
        done = strategy.search(all_online(mesh, copies), searches)
        asks = done.kinds[:, Kind.ASK] / mesh.size
        for measure, values in (("messages a node", asks), ("nodes visited", done.reached)):
            printed = published("lv2002").values[f"{name}: {measure}"]
            ours = mean_of(values)
            found = within(f"Table 2 (second-hand), {name}: {measure}", printed, ours, 0.15)
            rule = f"{found.rule} of {printed:g}; deviates by {ours.value / printed - 1:+.1%}"
            findings.append(replace(found, rule=rule, printed=True))
    return findings


def _point(name: str, outcomes: Outcomes) -> tradeoff_plot.StrategyPoint:
    found = proportion_of(int(outcomes.discovered.sum()), SEARCHES)
    return tradeoff_plot.StrategyPoint(name, mean_of(outcomes.messages), found, found)


def _sufficient_flood(scene: Scene, searches: Searches) -> tradeoff_plot.StrategyPoint:
    """The flood with the smallest TTL that finds at least the share `ENOUGH` of the contents."""
    floods: dict[int, Outcomes] = {}

    def finds(ttl: int) -> bool:
        floods[ttl] = TtlFlood(ttl=ttl).search(scene, searches)
        return bool(floods[ttl].discovered.mean() >= ENOUGH)

    most = 1
    while not finds(most):
        most *= 2
    least = most // 2 + 1
    ttl = least + bisect_left(range(least, most), True, key=finds)
    return _point(f"flood of TTL {ttl}", floods[ttl])


def reproduce() -> Reproduction:
    """Compute everything on the three meshes."""
    findings: list[Finding] = []
    pictures: list[Plot] = []
    every = sample_meshes()
    for kind in KINDS:
        by_ttl_findings, success_plot = by_ttl(kind, every[kind])
        by_copies_findings, cost_plot = by_copies(kind, every[kind])
        findings += by_ttl_findings + by_copies_findings
        pictures += [success_plot, cost_plot]
    findings += table_2(every["random graph"])
    return Reproduction(published("lv2002"), findings, pictures)


def _file_name(kind: str) -> str:
    return kind.replace(" ", "-").lower()
