"""Which studies are offered to whom."""

import sqlite3

import pytest

from meshpacs.mesh.protocol.messages import OfferAnswer
from meshpacs.mesh.replication.accepted_offers import AcceptedOffers
from meshpacs.mesh.replication.lease_table import LEASE_S, LeaseTable
from meshpacs.mesh.replication.own_offers import (
    ASK_AGAIN_S,
    DELIVER_S,
    MAX_DEFERRED,
    OPEN_OFFERS,
    REFUSED_S,
    UNREACHED_S,
    OwnOffers,
)
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.presence import ALWAYS
from tests.mesh.replication.mesh_of_tables import DAY, EAST, NORTH, NOW, SOUTH, WEST, study

STUDY = study()
UID = STUDY.study_uid
SIZE = STUDY.bytes


class Node:
    def __init__(self, node=NORTH, least=2):
        con = sqlite3.connect(":memory:", isolation_level=None)
        self.table = LeaseTable(con, node, least)
        self.offers = OwnOffers(con, node, self.table)
        self.accepted = AcceptedOffers(con, node, self.table, self.offers)
        self.members = [
            Candidate(NORTH, ALWAYS, 1 << 50, 0),
            Candidate(SOUTH, ALWAYS, 1 << 40, 0),
            Candidate(EAST, ALWAYS, 1 << 40, 1 << 30),
        ]

    def plan(self, now_s=NOW):
        """Studies by member to which they are offered."""
        offers = self.offers.plan_offers(self.members, {}, now_s)
        return {node: [offered.study_uid for offered, _ in some] for node, some in offers.items()}

    def answered(self, holder, answer, now_s=NOW, uid=UID):
        return self.offers.offers_answered(holder, [(uid, answer)], now_s)


def origin(least=2):
    node = Node(least=least)
    node.table.hold_own(STUDY, NOW)
    return node


def test_only_so_many_new_studies_wait_for_a_policy_that_chooses_no_partner():
    node = Node()
    for number in range(MAX_DEFERRED + 3):
        node.table.hold_own(study(f"1.2.{number}"), NOW)
    assert node.offers.plan_offers([], {}, NOW + DAY, node.members) == {}
    offers = node.offers.plan_offers([], {}, NOW, node.members, places_overdue=True)
    assert sum(map(len, offers.values())) == 3


def test_a_copy_that_is_lost_soon_after_it_was_promised_is_offered_again_at_once():
    node = origin()
    assert node.plan() == {SOUTH: [UID]}
    node.offers.offers_fulfilled(SOUTH, [UID])
    assert node.plan() == {SOUTH: [UID]}


def test_a_study_is_offered_to_the_emptiest_member_until_that_has_promised_it():
    node = origin()
    assert node.plan() == {SOUTH: [UID]}
    assert node.plan() == {}
    assert not node.answered(SOUTH, OfferAnswer.ACCEPTED)
    assert node.plan(NOW + ASK_AGAIN_S) == {SOUTH: [UID]}
    node.table.record(SOUTH, NOW + LEASE_S, [(STUDY, ())], NOW)
    assert node.plan(NOW + 2 * ASK_AGAIN_S) == {}


def test_a_copy_at_a_member_that_the_owner_no_longer_allows_is_replaced():
    node = origin()
    node.table.record(SOUTH, NOW + LEASE_S, [(STUDY, ())], NOW)
    assert node.plan() == {}
    node.table.set_owners({}, {NORTH: [NORTH, EAST]})
    node.table.set_gone(())
    assert node.plan() == {EAST: [UID]}


def test_a_study_that_lacks_only_its_owners_copy_is_offered_to_nobody_else():
    node = origin()
    for holder in (SOUTH, WEST):
        node.table.record(holder, NOW + LEASE_S, [(STUDY, ())], NOW)
    node.table.forget_own(UID)
    assert node.plan() == {NORTH: [UID]}
    node.answered(NORTH, OfferAnswer.NO_SPACE)
    assert node.plan() == {}


def test_a_grown_study_is_offered_at_once_first_to_who_has_some_of_it():
    node = origin()
    node.table.record(EAST, NOW + LEASE_S, [(STUDY, ())], NOW)
    node.table.hold_own(study(instances=4), NOW)
    assert node.plan() == {EAST: [UID]}
    node.table.hold_own(study(instances=5), NOW)
    assert node.plan() == {EAST: [UID]}


@pytest.mark.parametrize("answer", [OfferAnswer.NO_SPACE, OfferAnswer.REFUSED])
def test_a_refused_study_is_offered_to_another_member_for_some_hours(answer):
    node = origin()
    node.plan()
    assert node.answered(SOUTH, answer)
    assert node.plan() == {EAST: [UID]}
    node.answered(EAST, answer)
    assert node.plan() == {}
    assert node.plan(NOW + REFUSED_S) == {SOUTH: [UID]}


def test_who_cannot_be_reached_gets_no_study_that_it_has_not_accepted():
    node = origin()
    node.plan()
    node.offers.offers_unanswered(SOUTH, NOW)
    assert node.plan() == {EAST: [UID]}
    node.answered(EAST, OfferAnswer.ACCEPTED)
    node.offers.offers_unanswered(EAST, NOW)
    assert node.plan() == {}
    assert node.plan(NOW + UNREACHED_S + 1) == {SOUTH: [UID]}


def test_a_member_that_is_back_can_get_the_studies_that_it_did_not_hear_of():
    node = origin()
    node.members = node.members[:2]
    assert node.plan() == {SOUTH: [UID]}
    node.offers.offers_unanswered(SOUTH, NOW)
    assert node.plan() == {}
    node.offers.repeat_offers(SOUTH)
    assert node.plan() == {SOUTH: [UID]}


def test_who_does_not_deliver_is_replaced():
    node = origin()
    node.plan()
    now_s = NOW
    while now_s <= NOW + DELIVER_S:
        node.answered(SOUTH, OfferAnswer.ACCEPTED, now_s)
        assert EAST not in node.plan(now_s)
        now_s += ASK_AGAIN_S
    assert node.plan(now_s) == {EAST: [UID]}


def test_a_member_has_few_open_offers():
    node = Node()
    node.members = node.members[:2]
    for number in range(OPEN_OFFERS + 5):
        node.table.hold_own(study(f"1.2.{number}"), NOW)
    assert len(node.plan()[SOUTH]) == OPEN_OFFERS


def test_offers_are_repeated_after_a_restart():
    node = origin()
    node.plan()
    node.offers.repeat_offers(EAST)
    assert node.plan() == {}
    node.offers.repeat_offers()
    assert node.plan() == {SOUTH: [UID]}


@pytest.mark.parametrize("offered_s", [NOW, NOW + 365 * DAY])
def test_what_a_wrong_clock_has_noted_delays_no_offer(offered_s):
    node = origin()
    node.plan(offered_s)
    node.answered(SOUTH, OfferAnswer.NO_SPACE, NOW + 365 * DAY)
    assert node.plan() == {SOUTH: [UID]}


def test_a_damaged_study_is_offered_to_this_node_itself():
    node = origin()
    node.table.record(SOUTH, NOW + LEASE_S, [(STUDY, ())], NOW)
    node.table.forget_own(UID)
    assert node.plan() == {NORTH: [UID]}


def test_a_member_without_space_gets_nothing():
    node = origin()
    node.members = [Candidate(SOUTH, ALWAYS, SIZE - 1, 1)]
    assert node.plan() == {}
