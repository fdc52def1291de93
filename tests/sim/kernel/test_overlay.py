"""The model of the overlay that real nodes build, and how it compares with the engine."""

from statistics import mean

import numpy as np
import pytest

from meshpacs.mesh.protocol.settings import Settings
from meshpacs_sim.kernel.overlay import OwnOverlay
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.lab.topology import Meshpacs, Regular, grow_overlay

pytestmark = pytest.mark.expensive

NIGHT = {"model": "office_hours", "begins": 2.0, "stay_on_percent": 33}


@pytest.mark.parametrize("size", [2, 5, 8, 9, 20, 60])
def test_nodes_have_as_many_neighbours_as_those_of_the_engine(size):
    model = mean(Meshpacs().built(size, seed).edge_count for seed in range(20))
    engine = mean(len(grow_overlay(size, seed).edges) for seed in range(2))
    assert model == pytest.approx(engine, rel=0.07)


def test_online_nodes_replace_their_offline_neighbours_and_keep_the_others():
    overlay, random = OwnOverlay(80, 1), np.random.default_rng(1)
    for share in (1, 0.5, 0.02, 0, 0.3, 0.9, 0.1, 1):
        before, online = overlay.graph().graph().edges, random.random(80) < share
        overlay.update(online)
        graph = overlay.graph()
        assert not graph.degrees[~online].any()
        assert (graph.degrees[online] >= min(Settings().neighbours, online.sum() - 1)).all()
        assert {(a, b) for a, b in before if online[a] and online[b]} <= set(graph.graph().edges)


@pytest.mark.parametrize("churn", [NIGHT, {"model": "sessions", "up_hours": 1, "down_hours": 1}])
def test_under_churn_a_flood_reaches_and_costs_as_much_as_with_the_engine(churn):
    tables = {
        "mesh": {"size": 60, "ping_s": 3_600},
        "search": {"strategy": "ball", "ttl": 2},
        "churn": churn,
        "workload": {"queries_per_minute": 0.5},
        "measure": {"queries": 60, "batch": 1, "warm_up_s": 150},
    }
    kernel, engine = (
        run(Scenario.of({**tables, "fidelity": each})).results.queries.to_pydict()
        for each in ("kernel", "engine")
    )
    for column, tolerance in (("reached", 0.1), ("messages", 0.2), ("bytes", 0.15)):
        assert mean(kernel[column]) == pytest.approx(mean(engine[column]), rel=tolerance)


def test_a_named_topology_is_not_repaired_and_a_frozen_default_has_a_warning():
    night = Scenario.of({"fidelity": "kernel", "churn": NIGHT, "measure": {"queries": 20}})
    named = night.vary({"mesh.topology": {"kind": "regular", "degree": 4}})
    frozen = night.vary({"mesh.overlay": "frozen"})
    assert named.mesh.topology == Regular(4)
    runs = [run(each) for each in (night, named, frozen)]
    coverage = [mean(each.results.queries["coverage"].to_pylist()) for each in runs]
    assert coverage[0] == 1 > coverage[1]
    assert [len(each.manifest["warnings"]) for each in runs] == [0, 0, 1]
