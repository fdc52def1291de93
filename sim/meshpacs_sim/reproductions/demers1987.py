"""Rumour mongering: the share of 1,000 sites that an update never reaches (Demers et al. 1987).

The protocol uses only the interface of docs/own-protocols.md, so it also checks that interface and
the engine's network against published values. A query stands for an update.
"""

from dataclasses import dataclass, replace
from math import floor

from meshpacs_sim.figures.line_plot import Axis, Curve
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.reproductions.reproduction import (
    Reproduction,
    certain,
    published,
    with_plot,
    within,
)
from meshpacs_sim.simulation.network import OwnMessage, OwnQuery
from meshpacs_sim.statistics.intervals import Estimate, mean_of
from meshpacs_sim.strategies.protocol import Node, SearchProtocol

SITES = 1_000
UPDATES = 20

CYCLE_S = 0.125
"""Length of one of the paper's cycles: enough to open a connection, send, and get an answer."""

TOLERANCE = 0.15
"""As for Lv et al. The smallest residue is 11 sites, and differs by a third between updates."""

VARIANTS = {"feedback and counter": (False, (1, 2, 3)), "blind and coin": (True, (2, 3))}
"""For Tables 1 and 2 of the paper: whether senders are blind, and the values of k."""


@dataclass(frozen=True)
class RumourMongering(SearchProtocol):
    """In each cycle, every infective site pushes the update to a random other site."""

    k: int = 1
    blind: bool = False
    """Whether a site loses interest with probability 1/k after each push. Otherwise it does so
    after k unnecessary pushes in a row."""

    def start(self, node: Node) -> None:
        node.state.infected_in = {}
        node.state.unnecessary = {}
        node.state.timers = {}

    def search(self, node: Node, query: OwnQuery) -> None:
        node.count("infected", query=query)
        node.state.infected_in[query] = _cycle(node)
        node.state.unnecessary[query] = 0
        self._push_in_next_cycle(node, query)

    def _push_in_next_cycle(self, node: Node, query: OwnQuery) -> None:
        wait_s = (_cycle(node) + 1) * CYCLE_S - node.now_s
        node.state.timers[query] = node.after(wait_s, self._push, query)

    def _push(self, node: Node, query: OwnQuery) -> None:
        other = (node.number + node.random.randrange(1, node.mesh_size)) % node.mesh_size
        node.send(other, "update", query=query)
        if not self.blind or node.random.random() >= 1 / self.k:
            self._push_in_next_cycle(node, query)

    def receive(self, node: Node, message: OwnMessage) -> None:
        query = message.query
        state = node.state
        assert query is not None
        if message.kind == "feedback":
            state.unnecessary[query] = 0 if message.data else state.unnecessary[query] + 1
            if state.unnecessary[query] == self.k:
                state.timers[query].cancel()
            return
        if query not in state.infected_in:
            self.search(node, query)
        if not self.blind:
            # The pushes of a cycle are simultaneous, so all that reach a new site are necessary.
            is_necessary = state.infected_in[query] == _cycle(node)
            node.send(message.sender, "feedback", is_necessary, query=query)


def _cycle(node: Node) -> int:
    return floor(node.now_s / CYCLE_S)


def residue(k: int, *, blind: bool, sites: int = SITES, updates: int = UPDATES) -> Estimate:
    """The share of the sites that an update does not reach."""
    tables = {
        "mesh": {"size": sites, "topology": {"kind": "ring"}, "ping_s": 86_400},  # links are unused
        "roads": {"model": "constant", "one_way_us": 1_000},
        "measure": {"queries": updates},
        "search": {"strategy": f"{__name__}:RumourMongering", "k": k, "blind": blind},
    }
    infected = (
        run(Scenario.of(tables), quiet=True).results.queries["own_infected_per_query"].to_numpy()
    )
    return mean_of(1 - infected / sites)


def reproduce() -> Reproduction:
    """Compare the residues of both tables."""
    printed = published("demers1987").values
    findings = []
    series = []
    for variant, (blind, ks) in VARIANTS.items():
        names = [f"{variant}, k = {k}: residue" for k in ks]
        ours = [residue(k, blind=blind) for k in ks]
        for name, found in zip(names, ours, strict=True):
            finding = within(name, printed[name], found, TOLERANCE)
            rule = f"{finding.rule} of {printed[name]:g}"
            findings.append(replace(finding, rule=rule, printed=True))
        paper = [certain(printed[name]) for name in names]
        series += [Curve(variant, ks, ours), Curve(f"{variant}: paper", ks, paper, hollow=True)]
    title = f"Sites that a rumour does not reach, of {SITES:,}"
    x = Axis("k: how long a site stays interested")
    y = Axis("residue", logarithmic=True)
    return with_plot("demers1987", findings, title, series, x, y)
