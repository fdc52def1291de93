"""A holder confirms a statement while it has all its instances, without reading all leases."""

import hashlib
import sqlite3
from itertools import permutations

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication import shared_studies
from meshpacs.mesh.replication.lease_table import LEASE_S, LeaseTable
from meshpacs.mesh.replication.shared_studies import SharedStudies

OWNER, HOLDER, THIRD = (bytes([n]) * 32 for n in (1, 2, 3))
MEMBERS = dict.fromkeys((OWNER, HOLDER, THIRD))


def study(number, instances=2, origin=OWNER):
    root = hashlib.sha256(f"{number} {instances}".encode()).digest()
    return LeasedStudy(str(number), origin, root, instances, 1)


class Node:
    def __init__(self, node):
        self.node, self.con = node, sqlite3.connect(":memory:", isolation_level=None)
        self.table = LeaseTable(self.con, node, 2)
        self.start()

    def start(self):
        self.shared = SharedStudies(self.con, self.node, self.table)

    def state(self):
        return self.shared.state(MEMBERS, 1, stopped=True)

    def check(self, absent, stated, *withheld):
        return self.shared.check(absent, stated, MEMBERS, frozenset(withheld)).confirmation


def share(owner, holder, numbers):
    for each in map(study, numbers):
        owner.table.hold_own(each, 0)
        holder.table.hold_copy(each, [OWNER], 0)
        owner.table.record(HOLDER, LEASE_S, [(each, ())], 0)
    owner.shared.totals()
    holder.shared.totals()


@pytest.fixture
def pair():
    nodes = Node(OWNER), Node(HOLDER)
    share(*nodes, range(5))
    return nodes


HARMLESS = {
    "an attachment": lambda table: table.hold_own(study(1, 3, HOLDER), 0),
    "a third clinic's attachment": lambda table: table.hold_copy(study(1, 3), [THIRD], 0),
    "a further holder": lambda table: table.set_holders(OWNER, "1", MEMBERS),
    "an ending lease": lambda table: table.stop_renewing(["1"]),
    "a further study": lambda table: table.hold_copy(study(9), [OWNER], 0),
}
LOSSES = {
    "deleted": lambda table: table.forget_own("1"),
    "shrunk": lambda table: table.hold_copy(study(1, 1), (), 0),
    "restricted": lambda table: table.set_restricted("1", restricted=True),
    "replaced": lambda table: [table.hold_copy(study(1, n), (), 0) for n in (1, 7)],
}


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("change", HARMLESS)
def test_a_holder_confirms_until_it_lacks_an_instance_even_after_a_restart(pair, change, loss):
    owner, holder = pair
    stated = owner.state()
    HARMLESS[change](holder.table)
    holder.shared.keep_up()
    holder.start()
    assert holder.check(OWNER, stated).holds
    assert holder.check(OWNER, stated, "9").holds
    assert not holder.check(OWNER, stated, "1").holds
    LOSSES[loss](holder.table)
    assert not holder.check(OWNER, stated).holds


@pytest.mark.parametrize("attacher", [HOLDER, THIRD])
def test_an_absent_owner_still_vouches_for_a_holder_after_an_attachment(pair, attacher):
    owner, holder = pair
    of_owner, grown, third = owner.state(), study(1, 3, attacher), Node(THIRD)
    if attacher == HOLDER:
        holder.table.hold_own(grown, 0)
    else:
        third.table.hold_own(grown, 0)
        holder.table.hold_offered(grown, THIRD, [THIRD], 0)
        (named,) = third.table.record(HOLDER, LEASE_S, [(grown, ())], 0)
        holder.table.set_holders(THIRD, "1", named)
        assert holder.state().sets == ()
        assert holder.state().partner(THIRD).kept == third.state().partner(HOLDER).vouched

    def is_vouched():
        stated = holder.shared.state(MEMBERS | {OWNER: of_owner}, 2, stopped=True)
        return stated.partner(OWNER).kept == of_owner.partner(HOLDER).vouched

    assert is_vouched()
    holder.table.hold_copy(study(2, 3), [OWNER], 0)  # an instance that the owner has not stated
    assert not is_vouched()


def copy(offered, offerer, holder):
    holder.table.hold_offered(offered, offerer.node, [offerer.node], 0)
    _, lease = holder.table.lease(offered.study_uid, offerer.node)
    (named,) = offerer.table.record(holder.node, LEASE_S, [lease], 0)
    holder.table.set_holders(offerer.node, offered.study_uid, named)
    offerer.shared.totals()
    holder.shared.totals()


@pytest.mark.parametrize("loss", LOSSES)
@pytest.mark.parametrize("copier", [0, 1])
def test_a_second_owners_version_ends_no_cover_but_a_lacking_instance_does(pair, copier, loss):
    owner, holder = pair
    third, from_cd = Node(THIRD), replace(study(1, origin=THIRD), root=b"c" * 32)
    third.table.hold_own(from_cd, 0)
    copy(from_cd, third, pair[copier])
    owner.table.hold_own(study(2, 3), 0)  # a later change, which the history cannot skip
    copy(study(2, 3), owner, holder)
    for absent, witness in permutations((owner, holder, third), 2):
        stated = absent.state()
        assert all(holders for holders, _ in stated.sets)
        if stated.partner(witness.node):
            confirmation = witness.check(absent.node, stated)
            assert (confirmation.holds, confirmation.owns) == (True, True)
    LOSSES[loss](pair[copier].table)
    assert not pair[copier].check(THIRD, third.state()).holds


def test_an_owner_confirms_a_copy_of_its_instances_in_another_version(pair):
    owner, holder = pair
    owner.table.hold_own(replace(study(1), root=b"c" * 32), 0)
    assert owner.check(HOLDER, holder.state()).owns
    owner.table.hold_own(study(1, 1), 0)
    assert not owner.check(HOLDER, holder.state()).owns


def test_a_failed_check_is_repeated_when_the_copy_is_back_and_a_success_is_kept(pair):
    owner, holder = pair
    stated = owner.state()
    holder.table.forget_own("1")
    assert not holder.check(OWNER, stated).holds
    holder.table.hold_copy(study(1), [OWNER], 0)
    assert holder.check(OWNER, stated).holds
    holder.table.hold_own(study(9, origin=HOLDER), 0)
    assert holder.shared.known(OWNER, stated).confirmation.holds


def test_a_holder_confirms_if_the_owner_has_heard_of_new_copies_but_not_of_an_ending_lease(pair):
    owner, holder = pair
    holder.table.stop_renewing(["1"])
    share(owner, holder, [7])
    holder.table.hold_copy(study(8), [OWNER], 0)
    assert holder.check(OWNER, owner.state()).holds


def test_an_owner_confirms_a_grown_or_erased_study_but_not_a_lost_one(pair):
    owner, holder = pair
    stated = holder.state()
    owner.table.hold_own(study(1, 3), 0)
    owner.table.forget_study("2")
    assert owner.check(HOLDER, stated).owns
    owner.table.forget_own("3")
    assert not owner.check(HOLDER, stated).owns
    assert owner.shared.left_out() == ["3"]


def test_an_ending_lease_is_a_gap_if_the_owner_lacks_the_study(pair):
    owner, holder = pair
    holder.table.stop_renewing(["1"])
    owner.table.release(HOLDER, [study(1)], 0)
    assert owner.check(HOLDER, holder.state()).owns
    owner.table.forget_own("1")
    assert not owner.check(HOLDER, holder.state()).owns
    holder.table.set_holders(OWNER, "1", ())
    assert holder.state().sets == ((0, 1),)


@pytest.mark.parametrize("has_heard", [False, True])
def test_only_an_owner_with_its_disk_confirms_a_holder_whose_leases_all_end(pair, has_heard):
    owner, holder = pair
    holder.table.stop_renewing(map(str, range(5)))
    if has_heard:
        owner.table.release(HOLDER, [*map(study, range(5))], 0)
    stated = holder.state()
    assert stated.partner(OWNER).kept
    assert owner.check(HOLDER, stated).owns
    assert not Node(OWNER).check(HOLDER, stated).owns


def test_a_table_without_totals_is_summed_in_batches(pair, monkeypatch):
    owner, _ = pair
    stated = owner.state()
    for table in ("placements", "summed", "unsummed", "summed_for", "term_history"):
        owner.con.execute(f"DROP TABLE {table}")
    monkeypatch.setattr(shared_studies, "BATCH", 2)
    monkeypatch.setattr(shared_studies, "HISTORY", 3)
    owner.start()
    assert not owner.shared.keep_up()
    assert owner.state() == stated
    assert owner.con.execute("SELECT count(*) FROM term_history").fetchone() == (3,)


def test_statements_and_checks_take_no_more_steps_with_more_studies(pair):
    owner, holder = pair

    def steps():
        counted = []
        for node in pair:
            node.con.set_progress_handler(lambda: counted.append(1), 1)
        assert holder.check(OWNER, owner.state()).holds
        assert owner.check(HOLDER, holder.state()).owns
        return len(counted)

    few = steps()
    share(owner, holder, range(5, 200))
    assert steps() <= few + 20
