"""Moves between the tables of real nodes, whose steps interleave in any order."""

import pytest

from meshpacs.common.ids import DAY_S
from meshpacs.mesh.replication.always_on import MAX_MOVES
from meshpacs.mesh.replication.policy import Policy
from meshpacs.mesh.replication.presence import ALWAYS
from meshpacs_sim.replication.copy_hosts import INSTANCE_BYTES, leased_study
from meshpacs_sim.replication.using_hosts import UsingHost
from meshpacs_sim.verification.copy_histories import CopyWorld
from meshpacs_sim.verification.copy_rules import check_liveness
from tests.costs import sampled
from tests.mesh.replication.mesh_of_tables import OFFICE

pytestmark = pytest.mark.expensive


class Mesh(CopyWorld):
    """Three practices, and a hub that offers no space yet. Each study has the same size."""

    def __init__(self, seed=1, *, most=4, least=2, policy=None):
        super().__init__(seed, only=("crash", "partition"))
        self.least, self.policy = least, policy or self.policy
        self.hosts = [UsingHost(self, index, self.rules) for index in range(4)]
        self.hub, self.north, self.south, self.west = self.hosts
        self.by_node = {host.node: host for host in self.hosts}
        self.hours = dict.fromkeys(self.by_node, OFFICE) | {self.hub.node: ALWAYS}
        for host in self.hosts:
            host.moves_copies, host.most, host.space_bytes = True, most, 1000 * INSTANCE_BYTES
            host.start()
        self.offer(0)

    def offer(self, studies):
        self.hub.space_bytes = studies * INSTANCE_BYTES

    def store(self, owner, ages):
        uids = [f"1.{len(self.origins) + n}" for n in range(len(ages))]
        for uid, age in zip(uids, ages, strict=True):
            owner.disk.archive[uid], self.origins[uid] = 1, owner.node
            owner.disk.owned.add(uid)
            self.days[uid] = self.now_s // DAY_S - age
            owner.table.hold_own(leased_study(uid, owner.node, 1), self.now_s)
        return set(uids)

    def _run_round(self, *, faults):
        """Without faults, accepted studies are copied before their offers expire."""
        super()._run_round(faults=faults)
        for host in () if faults else 4 * self.hosts:
            list(host._copy())

    def settle(self):
        """Run until nothing but upkeep has been sent for five days."""
        quiet = 0
        for _ in range(100):
            self.news.clear()
            self._run_round(faults=False)
            quiet = 0 if self.news else quiet + 1
            if quiet == 5:
                return set(self.hub.disk.archive)
        raise AssertionError("The mesh does not come to rest.")

    def copy_counts(self):
        return {sum(uid in host.disk.archive for host in self.hosts) for uid in self.origins}


def test_a_late_hub_gets_the_newest_studies_that_fit():
    mesh = Mesh()
    newest = mesh.store(mesh.north, range(100, 115))
    mesh.store(mesh.north, range(200, 220))
    mesh.settle()
    mesh.offer(20)
    assert mesh.settle() == newest


def test_clinics_with_similar_hours_exchange_nothing():
    mesh = Mesh()
    mesh.hours |= {mesh.south.node: OFFICE << 2, mesh.west.node: OFFICE >> 2}
    mesh.store(mesh.north, range(10))
    mesh.settle()
    assert (mesh.moved.total, mesh.copy_counts()) == (0, {2})


def full_hub(**options):
    mesh = Mesh(**options)
    mesh.offer(20)
    oldest, old = mesh.store(mesh.north, range(900, 905)), mesh.store(mesh.north, range(500, 511))
    assert mesh.settle() == oldest | old
    return mesh, oldest, old


def test_the_oldest_copies_make_way_for_the_studies_of_another_owner():
    mesh, _, old = full_hub()
    new = mesh.store(mesh.south, [0] * 5)
    assert mesh.settle() == old | new
    assert min(mesh.copy_counts()) == 2


def test_an_old_study_returns_only_after_a_use_or_to_a_larger_hub():
    mesh, oldest, _ = full_hub()
    mesh.store(mesh.south, [0] * 5)
    assert not mesh.settle() & oldest
    mesh.north.use(used := min(oldest))
    assert mesh.settle() & oldest == {used}
    mesh.offer(28)
    assert mesh.settle() == set(mesh.origins)


def test_the_last_use_outlasts_the_demand():
    mesh, oldest, _ = full_hub()
    mesh.north.use(used := min(oldest))
    mesh.settle()
    mesh.now_s += 200 * DAY_S
    mesh.store(mesh.south, [0] * 5)
    assert mesh.settle() & oldest == {used}


def test_a_holder_that_closes_pushes_nothing_out():
    mesh, oldest, old = full_hub()
    mesh.hours[mesh.hub.node] = OFFICE << 12
    mesh.store(mesh.south, [0] * 5)
    assert mesh.settle() >= oldest | old


def test_nothing_makes_way_without_space_elsewhere():
    mesh, oldest, old = full_hub()
    mesh.south.space_bytes = mesh.west.space_bytes = 0
    mesh.store(mesh.north, [0] * 3)
    assert mesh.settle() >= oldest | old


def test_an_archive_with_one_date_leaves_only_as_far_as_needed():
    mesh = Mesh()
    mesh.offer(20)
    mesh.store(mesh.north, [900] * 19)
    assert len(mesh.settle()) == 16


class Staying(Policy):
    def extend_hours(self, *_):
        return None


@pytest.mark.parametrize("reason", ["setting", "least", "members", "restriction", "policy"])
def test_a_study_stays_away_from_the_hub_if_it_must(reason):
    mesh = Mesh(least=1 if reason == "least" else 2, policy=reason == "policy" and Staying())
    (uid,), north = mesh.store(mesh.north, [0]), mesh.north
    mesh.settle()
    north.moves.configure(is_on=reason != "setting", most=4)
    north.table.set_restricted(uid, restricted=reason == "restriction")
    if reason == "members":
        north.table.set_owners({}, {north.node: [host.node for host in mesh.hosts[1:]]})
    mesh.offer(20)
    assert not mesh.settle()


@pytest.mark.parametrize("seed", sampled(range(12, 20), every=4))
def test_moves_keep_enough_copies_through_crashes_and_come_to_rest(seed):
    """`CopyRules` checks each lease and each removal meanwhile."""
    mesh = Mesh(seed, most=2 + seed % 2)
    for owner in mesh.hosts[1:]:
        mesh.store(owner, [mesh.draws.below("age", 400) for _ in range(12)])
    mesh.settle()
    mesh.offer(20)
    for _ in range(20):
        mesh._cause_fault()
        mesh._run_round(faults=True)
        assert min(mesh.copy_counts()) >= 2
    mesh._repair()
    mesh.offer(20)
    assert 14 <= len(mesh.settle()) <= 16
    check_liveness(mesh)
    assert 1 <= mesh.moved.most <= MAX_MOVES


@pytest.mark.parametrize("seed", sampled(range(2), every=4))
def test_a_move_exceeds_most_by_one_and_only_for_a_while(seed):
    mesh = Mesh(seed, most=2)
    for owner in mesh.hosts[1:]:
        mesh.store(owner, range(20, 32))
    mesh.settle()
    mesh.offer(20)
    for _ in range(20):
        mesh._run_round(faults=False)
        assert mesh.copy_counts() <= {2, 3}
    assert mesh.settle()
    assert mesh.copy_counts() == {2}
