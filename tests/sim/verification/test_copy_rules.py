"""The rules for copies find what no planted bug shows."""

import pytest

from meshpacs_sim.replication.copy_hosts import leased_study
from meshpacs_sim.verification.copy_histories import CopyWorld
from meshpacs_sim.verification.copy_rules import BrokenRule, check_liveness

UID = "1.2.3"


@pytest.fixture
def world():
    """A mesh in which two nodes have a study that their books do not know."""
    world = next(world for seed in range(9) if len((world := CopyWorld(seed)).hosts) > 2)
    for host in world.hosts[:2]:
        host.disk.archive[UID] = 1
    return world


def test_an_origin_must_not_remove_its_study(world):
    world.hosts[0].disk.owned.add(UID)
    with pytest.raises(BrokenRule, match="OriginsKeepTheirStudies"):
        world.rules.removes(world.hosts[0], UID)


def test_nobody_must_remove_the_last_copy(world):
    del world.hosts[1].disk.archive[UID]
    with pytest.raises(BrokenRule, match="TheLastCopyStays"):
        world.rules.removes(world.hosts[0], UID)


def test_somebody_must_decide_about_each_study(world):
    world.least = 2
    with pytest.raises(BrokenRule, match="SomebodyCoordinates"):
        check_liveness(world)


def test_copies_that_nobody_has_promised_are_not_enough(world):
    world.least = 2
    origin, holder = world.hosts[:2]
    study = leased_study(UID, origin.node, 1)
    origin.table.hold_own(study, world.now_s)
    holder.table.hold_copy(study, [origin.node], world.now_s)
    with pytest.raises(BrokenRule, match="LeasesAreRenewed"):
        check_liveness(world)


def test_what_a_liar_removes_breaks_no_rule(world):
    world.hosts[0].lying = True
    world.rules.removes(world.hosts[0], UID)
    assert world.rules.removals == 1
