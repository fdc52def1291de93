"""The overlay joins again, and one slow member costs one search."""

import pytest

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.overlay import Overlay
from meshpacs.mesh.protocol.settings import Settings
from meshpacs.query.query import Status
from meshpacs_sim.graphs.graph import graph
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.byzantine_safety import safety
from meshpacs_sim.verification.healing import RULE, check_healing
from meshpacs_sim.verification.safety import Violation
from tests.costs import sampled
from tests.sim.verification.test_pruned_floods import ask, two_holders

pytestmark = pytest.mark.expensive


def run_some():
    for seed in range(8):
        check_healing(seed)


@pytest.mark.release
def test_the_rule_holds_only_with_the_ring(monkeypatch):
    run_some()
    monkeypatch.setattr(Overlay, "_up_to_successor", lambda _: ())
    with pytest.raises(Violation, match=RULE):
        run_some()


@pytest.mark.parametrize("seed", sampled(range(3), every=4))
def test_a_hung_disk_delays_one_search_of_the_whole_mesh(seed):
    world = World(
        seed, graph("own", 20, ()), settings=Settings(), archives=two_holders(20),
        observers=safety(),
    )  # fmt: skip
    world.run(20 * SECOND)
    usual = [ask(world, origin) for origin in [*range(20)] * 2][20:]
    faults.stick_disk(world, 7)
    first, *later = (ask(world, origin) for origin in (0, *range(20)))
    for query in (first, *later):
        missing = {m.node: m.status for m in query.report.members if m.status != "answered"}
        assert missing == {world.hosts[7].node: Status.HUNG}
    assert all(a.took_us <= 2 * b.took_us for a, b in zip(later, usual, strict=True))
    faults.repair_disk(world, 7)
    world.run(world.now + SECOND)
    assert ask(world).report.complete
