"""Where copies go, and who decides about them."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.mesh.replication.placement import (
    Candidate,
    choose_holder,
    coordinator_of,
)
from meshpacs.mesh.replication.policy import PARTNERS, POLICY
from meshpacs.mesh.replication.presence import ALWAYS

A, B, C, D = (NodeId(bytes([number]) * 32) for number in range(4))
DAY, NIGHT = (1 << 84) - 1, ALWAYS ^ ((1 << 84) - 1)


def test_a_copy_goes_to_a_member_that_is_online_when_the_holders_are_not():
    emptier = Candidate(A, DAY, 1000, 0)
    complement = Candidate(B, NIGHT, 1000, 800)
    assert choose_holder([emptier, complement], [DAY], 10) == complement


def test_of_members_with_nearly_the_best_hours_the_emptiest_gets_the_copy():
    full = Candidate(A, ALWAYS, 1000, 500)
    larger = Candidate(B, ALWAYS ^ 0b11, 2000, 600)
    assert choose_holder([full, larger], [0], 10) == larger


@pytest.mark.parametrize("order", [1, -1])
def test_equal_members_are_chosen_by_their_ids(order):
    candidates = [Candidate(A, ALWAYS, 1000, 0), Candidate(B, ALWAYS, 1000, 0)]
    assert choose_holder(candidates[::order], [DAY], 10) == candidates[0]


def test_nobody_is_chosen_without_space():
    assert choose_holder([Candidate(A, ALWAYS, 1000, 991), Candidate(B, 0, 0, 0)], [], 10) is None
    assert choose_holder([], [DAY], 10) is None


def test_partners_are_few_and_complement_the_nodes_hours():
    nodes = [NodeId(number.to_bytes(32, "big")) for number in range(100)]
    members = {node: NIGHT if at % 2 else DAY for at, node in enumerate(nodes)}
    partners = POLICY.choose_partners(nodes[0], DAY, members)
    assert len(partners) == PARTNERS == len(set(partners))
    assert all(members[partner] == NIGHT for partner in partners)
    assert partners != POLICY.choose_partners(nodes[2], DAY, members)


def test_one_member_with_better_hours_is_not_everybodys_only_partner():
    members = {NodeId(number.to_bytes(32, "big")): DAY for number in range(50)}
    members[B] = ALWAYS
    assert len(POLICY.choose_partners(A, DAY, members)) == PARTNERS


def test_a_partner_that_is_left_out_is_replaced_and_the_others_stay():
    members = {NodeId(number.to_bytes(32, "big")): ALWAYS for number in range(50)}
    partners = POLICY.choose_partners(A, ALWAYS, members)
    del members[partners[0]]
    assert POLICY.choose_partners(A, ALWAYS, members)[:-1] == partners[1:]


def test_a_node_is_not_its_own_partner():
    assert POLICY.choose_partners(A, DAY, {A: NIGHT}) == []
    assert POLICY.choose_partners(A, DAY, {A: NIGHT, B: DAY}) == [B]


def test_the_member_where_a_study_was_received_decides():
    assert coordinator_of("1.2", A, [A, B], gone=[]) == A
    assert coordinator_of("1.2", A, [B, C], gone=[]) == A  # it has lost its copy


def test_if_the_origin_is_gone_all_holders_agree_on_another():
    holders = [A, B, C, D]
    chosen = {coordinator_of(f"1.2.{study}", A, holders, gone=[A, D]) for study in range(50)}
    assert chosen == {B, C}
    assert coordinator_of("1.2", A, holders, [A]) == coordinator_of("1.2", A, holders[::-1], [A])


def test_if_all_holders_are_gone_the_origin_stays_the_coordinator():
    assert coordinator_of("1.2", A, [A, B], gone=[A, B]) == A


def _member(name, hours, free=100):
    return Candidate(NodeId(name * 32), hours, 100, 100 - free)


def test_a_cached_copy_gets_the_lease_even_if_it_adds_no_hours():
    partner, user, cached = _member(b"p", ALWAYS), _member(b"u", ALWAYS), _member(b"c", 0b01)
    assert POLICY.place_copy([partner], [user, cached], [cached.node], [0b01], 1) == cached
    full = _member(b"c", 0b01, free=0)
    assert POLICY.place_copy([partner], [user, full], [full.node], [0b01], 1) == user


def test_a_user_gets_the_copy_unless_only_a_partner_adds_hours():
    partner, user = _member(b"p", 0b111), _member(b"u", 0b011, free=50)
    assert POLICY.place_copy([partner], [user], [], [0b001], 1) == user
    assert POLICY.place_copy([partner], [user], [], [0b011], 1) == partner
    assert POLICY.place_copy([partner], [user], [], [0b111], 1) == user
    assert POLICY.place_copy([partner], [], [], [0b111], 1) == partner


def test_the_leases_end_that_cover_the_fewest_hours_and_first_those_of_users():
    day, night, other_day = (NodeId(name * 32) for name in (b"a", b"b", b"c"))
    holders = {day: 0b01, night: 0b10, other_day: 0b01}
    assert POLICY.choose_surplus(holders, 0b01, [day, night], 2) == [day, other_day]
    assert POLICY.choose_surplus(holders, 0b01, [], 0) == []
