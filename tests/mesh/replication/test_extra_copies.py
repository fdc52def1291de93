"""Copies beyond `least` give way to those that studies need, and only those."""

import pytest

from meshpacs.mesh.protocol.messages import OfferAnswer, Space
from meshpacs.mesh.replication.accepted_offers import AWAITED_S, AcceptedOffers
from meshpacs.mesh.replication.demand_table import DemandTable
from meshpacs.mesh.replication.extra_copies import KEPT_UP_TO, PLACED_UP_TO
from meshpacs.mesh.replication.own_offers import REFUSED_S, OwnOffers
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.policy import POLICY, Policy
from meshpacs.mesh.replication.presence import ALWAYS
from tests.mesh.replication.mesh_of_tables import DAY, EAST, NORTH, NOW, SOUTH, WEST, Members, study

MB = 1_000_000
OFFERED = 100 * MB
PLACED, KEPT = int(PLACED_UP_TO * OFFERED), int(KEPT_UP_TO * OFFERED)
FULL = Space(OFFERED, OFFERED)
HOURS = dict.fromkeys((NORTH, SOUTH, EAST, WEST), ALWAYS)
OLD = study("1.2.1")


class Hoarding(Policy):
    def wanted_copies(self, study):
        return study.most

    def choose_surplus(self, *_):
        return []


def mesh(*studies, holders=(SOUTH, EAST), least=2):
    """North owns the studies, and each of `holders` has a copy."""
    members = Members(*HOURS, least=least)
    for each in studies:
        members[NORTH].hold_own(each, NOW)
        for holder in holders:
            members.copy(each, NORTH, holder)
    members.renew_all()
    return members


def coordinator(members, spaces, policy=POLICY):
    table = DemandTable(members[NORTH]._con, NORTH, members[NORTH], policy)
    for member, space in spaces.items():
        table.note_space(member, space)
    return table


def offers_at(members, node):
    return OwnOffers(members[node]._con, node, members[node])


def accepted_at(members, node):
    return AcceptedOffers(members[node]._con, node, members[node], offers_at(members, node))


def plan(offers, used, now_s=NOW):
    members = [Candidate(node, ALWAYS, OFFERED, its) for node, its in used.items()]
    planned = offers.plan_offers(members, HOURS, now_s)
    return {node: [each.study_uid for each, _ in some] for node, some in planned.items()}


def ending(table):
    return {one: found for one in (SOUTH, EAST, WEST) if (found := table.surplus(one, HOURS))}


@pytest.mark.parametrize(
    ("space", "gives_way"),
    [(Space(OFFERED, KEPT), False), (Space(OFFERED, KEPT + 1), True), (Space(0, 1, True), False)],
)
def test_an_extra_copy_gives_way_only_where_space_is_short(space, gives_way):
    table = coordinator(mesh(OLD), {SOUTH: FULL})
    table.note_space(SOUTH, space)
    assert ending(table) == ({SOUTH: (OLD.study_uid,)} if gives_way else {})


def test_no_policy_can_keep_an_extra_copy():
    table = coordinator(mesh(OLD), {SOUTH: FULL}, Hoarding())
    table.decide(OLD.study_uid, 4, NOW // DAY)
    assert ending(table) == {SOUTH: (OLD.study_uid,)}


@pytest.mark.parametrize(("least", "count"), [(2, 2), (3, 1), (4, 0)])
def test_holders_that_are_all_full_leave_the_coordinators_least(least, count):
    members = mesh(OLD, holders=(SOUTH, EAST, WEST), least=least)
    assert len(ending(coordinator(members, dict.fromkeys(HOURS, FULL)))) == count


def test_a_full_holder_ends_the_lease_that_a_lower_demand_has_made_surplus():
    table = coordinator(mesh(OLD), {SOUTH: FULL})
    table.resume(OLD.study_uid, 4, NOW // DAY)
    assert ending(table) == {SOUTH: (OLD.study_uid,)}


def test_a_copy_is_not_extra_while_the_other_holder_is_gone():
    members = mesh(OLD)
    members[NORTH].set_gone([EAST])
    assert ending(coordinator(members, {SOUTH: FULL})) == {}


def test_an_outdated_copy_gives_way_once_enough_others_count():
    members, grown = mesh(OLD), study(OLD.study_uid, instances=4)
    members[NORTH].hold_own(grown, NOW)
    table = coordinator(members, {SOUTH: FULL})
    assert ending(table) == {}
    members.copy(grown, NORTH, EAST)
    assert ending(table) == {SOUTH: (OLD.study_uid,)}


def test_a_holder_whose_release_ends_no_surplus_lease_is_passed_over():
    table = coordinator(mesh(OLD), dict.fromkeys(HOURS, FULL))
    for older, newer in ((SOUTH, EAST), (EAST, SOUTH)):
        hours = {one: ALWAYS for one in HOURS if one != older}
        assert (table.surplus(older, hours), table.surplus(newer, hours)) == ((), (OLD.study_uid,))


def test_only_the_missing_space_is_freed_and_unwanted_copies_go_first():
    members = mesh(OLD, study("1.2.2"), study("1.2.3"), study("1.2.4"))
    members[NORTH].set_wanted(OLD.study_uid, 3)
    table = coordinator(members, {SOUTH: Space(OFFERED, KEPT + OLD.bytes + 1)})
    assert ending(table) == {SOUTH: ("1.2.2", "1.2.3")}
    members[SOUTH].end_surplus(NORTH, ["1.2.2", "1.2.3"])
    members.renew(SOUTH, NORTH)
    assert ending(table) == {}


def test_a_copy_that_has_given_way_is_not_made_again_until_there_is_plenty_of_space():
    members = mesh(OLD)
    members[NORTH].set_wanted(OLD.study_uid, 3)
    members[SOUTH].end_surplus(NORTH, [OLD.study_uid])
    members.renew(SOUTH, NORTH)
    offers = offers_at(members, NORTH)
    assert plan(offers, {SOUTH: KEPT - OLD.bytes, WEST: PLACED - OLD.bytes + 1}) == {}
    assert plan(offers, {WEST: PLACED - OLD.bytes}) == {WEST: [OLD.study_uid]}


def test_of_a_popular_study_only_the_needed_copy_uses_the_reserve():
    members = mesh(OLD, holders=())
    members[NORTH].set_wanted(OLD.study_uid, 4)
    used = {SOUTH: KEPT, EAST: KEPT + 1, WEST: KEPT + 1}
    assert plan(offers_at(members, NORTH), used) == {SOUTH: [OLD.study_uid]}


def test_a_full_member_is_asked_for_space_for_the_smallest_study_every_few_hours():
    members = mesh(study("1.2.2", instances=9), OLD, study("1.2.3", instances=5), holders=())
    offers, used = offers_at(members, NORTH), {SOUTH: OFFERED}
    assert plan(offers, used) == {SOUTH: [OLD.study_uid]}
    offers.offers_answered(SOUTH, [(OLD.study_uid, OfferAnswer.NO_SPACE)], NOW)
    assert plan(offers, used, NOW + REFUSED_S - 1) == {}
    assert plan(offers, used, NOW + REFUSED_S) == {SOUTH: [OLD.study_uid]}


def test_no_member_is_asked_for_more_space_than_it_offers():
    members = mesh(study(instances=101), holders=())
    assert plan(offers_at(members, NORTH), {SOUTH: 0}) == {}


def test_a_large_study_of_one_clinic_displaces_the_extra_copy_of_another():
    members, large = mesh(OLD), study("1.2.9", WEST, instances=99)
    members[WEST].hold_own(large, NOW)
    assert plan(offers_at(members, WEST), {SOUTH: OLD.bytes}) == {SOUTH: [large.study_uid]}
    south, offer = accepted_at(members, SOUTH), [(large, (WEST,))]
    assert south.answer_offers(WEST, offer, OFFERED, NOW) == (OfferAnswer.NO_SPACE,)
    space = Space(OFFERED, south.held_bytes() + south.awaited_bytes(NOW))
    assert ending(coordinator(members, {SOUTH: space})) == {SOUTH: (OLD.study_uid,)}
    members[SOUTH].forget_own(OLD.study_uid)
    assert south.answer_offers(WEST, offer, OFFERED, NOW) == (OfferAnswer.ACCEPTED,)
    assert south.awaited_bytes(NOW) == 0


@pytest.mark.parametrize(("holders", "claimed"), [((SOUTH, EAST), 99 * MB), ((SOUTH,), 0)])
def test_space_is_claimed_for_some_days_and_only_if_extra_copies_are_in_the_way(holders, claimed):
    south = accepted_at(mesh(OLD, holders=holders), SOUTH)
    for instances in (99, 98, 101):
        south.answer_offers(WEST, [(study("1.2.9", WEST, instances), (WEST,))], OFFERED, NOW)
    assert south.awaited_bytes(NOW + AWAITED_S) == claimed
    assert south.awaited_bytes(NOW + AWAITED_S + 1) == 0
