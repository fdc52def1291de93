"""Which offers are accepted, and when their studies are copied."""

from random import Random

import pytest

from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.messages import OfferAnswer
from meshpacs.mesh.replication import accepted_offers
from meshpacs.mesh.replication.accepted_offers import RETRY_S, AcceptedOffers
from meshpacs.mesh.replication.lease_table import LEASE_S
from meshpacs.mesh.replication.own_offers import DELIVER_S
from tests.mesh.replication.mesh_of_tables import EAST, NORTH, NOW, SOUTH, WEST, study
from tests.mesh.replication.test_own_offers import SIZE, STUDY, UID, Node


def offer(node, *studies, offered_bytes=10 * SIZE, offerer=NORTH, now_s=NOW):
    offers = [(one, (NORTH,)) for one in studies]
    return node.accepted.answer_offers(offerer, offers, offered_bytes, now_s)


def test_studies_are_accepted_while_there_is_space():
    node = Node(SOUTH)
    others = [study(f"1.2.{number}") for number in range(3)]
    accepted, full = OfferAnswer.ACCEPTED, OfferAnswer.NO_SPACE
    assert offer(node, *others, offered_bytes=2 * SIZE) == (accepted, accepted, full)
    assert node.accepted.held_bytes() == 2 * SIZE
    assert offer(node, *others, offered_bytes=2 * SIZE) == (accepted, accepted, full)
    first, second = node.accepted.next_accepted(10, NOW)
    assert (first.study, second.study) == tuple(others[:2])


def test_a_promised_study_is_held_and_a_grown_one_accepted_again():
    node = Node(SOUTH)
    offer(node, STUDY)
    (accepted,) = node.accepted.next_accepted(1, NOW)
    node.accepted.copy_made(accepted, STUDY, NOW)
    assert node.accepted.next_accepted(1, NOW) == ()
    assert offer(node, STUDY, offered_bytes=0) == (OfferAnswer.HELD,)
    assert offer(node, study(instances=9)) == (OfferAnswer.ACCEPTED,)


@pytest.mark.parametrize("copied", [False, True])
def test_a_study_that_has_grown_is_accepted_only_if_there_is_space_for_what_it_has_gained(copied):
    node = Node(SOUTH)
    offer(node, STUDY)
    if copied:
        node.accepted.copy_made(node.accepted.get(UID), STUDY, NOW)
    grown = study(instances=5)
    assert offer(node, grown, offered_bytes=grown.bytes - 1) == (OfferAnswer.NO_SPACE,)
    assert offer(node, grown, offered_bytes=grown.bytes) == (OfferAnswer.ACCEPTED,)
    assert node.accepted.held_bytes() == grown.bytes
    assert node.accepted.coming_bytes() == grown.bytes - (STUDY.bytes if copied else 0)


def test_a_study_that_is_larger_than_it_was_offered_is_copied_only_if_there_is_space():
    node = Node(SOUTH)
    offer(node, STUDY, study("1.2.4"))
    assert not node.accepted.reserve(UID, 2 * SIZE, 3 * SIZE - 1)
    assert node.accepted.reserve(UID, 2 * SIZE, 3 * SIZE)
    assert node.accepted.held_bytes() == 3 * SIZE
    assert not node.accepted.reserve("1.2.4", 2 * SIZE, 3 * SIZE)
    assert node.accepted.reserve("1.2.4", SIZE, 0), "it was accepted with this size"


def test_few_studies_of_one_member_wait_to_be_copied(monkeypatch):
    monkeypatch.setattr(accepted_offers, "MAX_ACCEPTED_PER_MEMBER", 1)
    node = Node(SOUTH)
    accepted, full = OfferAnswer.ACCEPTED, OfferAnswer.NO_SPACE
    for _ in range(2):
        assert offer(node, STUDY, study("1.2.4")) == (accepted, full)
    assert offer(node, study("1.2.4"), offerer=EAST) == (accepted,)


def test_the_size_of_a_copy_is_what_the_archive_has():
    node = Node(SOUTH)
    offer(node, replace(STUDY, bytes=1))
    node.accepted.copy_made(node.accepted.get(UID), STUDY, NOW)
    assert node.accepted.held_bytes() == SIZE


@pytest.mark.parametrize("seed", range(3))
def test_the_size_of_copies_for_others_stays_the_sum_of_them(seed):
    random, node = Random(seed), Node(SOUTH)
    con = node.table._con
    for _ in range(300):
        one = study(f"1.2.{random.randrange(12)}", instances=random.randrange(1, 9))
        change = random.choice(("own", "copy", "copy", "holder", "lost", "erased", "undone"))
        if change == "undone":
            con.execute("BEGIN")
        if change == "own":
            node.table.hold_own(replace(one, study_uid=one.study_uid + ".1", origin=SOUTH), NOW)
        elif change in {"copy", "undone"}:
            node.table.hold_copy(one, [NORTH], NOW)
        elif change == "holder":
            node.table.record(EAST, NOW + LEASE_S, [(one, (WEST,))], NOW)
        elif change == "lost":
            node.table.forget_own(one.study_uid)
        else:
            node.table.forget_study(one.study_uid)
        if change == "undone":
            con.execute("ROLLBACK")
        (size,) = con.execute(
            "SELECT coalesce(sum(size), 0) FROM copies JOIN studies USING (study)"
            " WHERE holder = ?1 AND origin != ?1",
            (SOUTH,),
        ).fetchone()
        assert node.accepted.held_bytes() == size, seed
    assert size > 0
    assert AcceptedOffers(con, SOUTH, node.table, node.offers).held_bytes() == size, "after a start"


def test_the_size_of_copies_is_known_without_a_look_at_each():
    def steps(copies):
        node, ticks = Node(SOUTH), []
        for number in range(copies):
            node.table.hold_copy(study(f"1.2.{number}"), [NORTH], NOW)
        node.table._con.set_progress_handler(lambda: ticks.append(1), 1)
        assert node.accepted.held_bytes() == copies * SIZE
        return len(ticks)

    assert steps(500) == steps(5)


def test_more_than_was_accepted_is_promised_and_a_newer_state_stays_accepted():
    node = Node(SOUTH)
    offer(node, STUDY)
    accepted = node.accepted.get(UID)
    offer(node, study(instances=5))
    node.accepted.copy_made(accepted, study(instances=4), NOW)
    assert node.table.lease(UID)[1][0] == study(instances=4)
    assert node.accepted.get(UID).study == study(instances=5)


def test_a_study_with_other_contents_is_promised_as_it_was_accepted():
    node = Node(SOUTH)
    offer(node, STUDY)
    node.accepted.copy_made(node.accepted.get(UID), study("1.2.9"), NOW)
    assert node.table.lease(UID)[1][0] == STUDY


def test_a_study_that_must_not_be_copied_now_is_refused_unless_it_is_held():
    node = Node(SOUTH)
    refused = {UID: OfferAnswer.REFUSED}
    offers = [(STUDY, (NORTH,))]
    answers = node.accepted.answer_offers(NORTH, offers, SIZE, NOW, refused)
    assert answers == (OfferAnswer.REFUSED,)
    node.table.hold_copy(STUDY, [NORTH], NOW)
    answers = node.accepted.answer_offers(NORTH, offers, SIZE, NOW, refused)
    assert answers == (OfferAnswer.HELD,)


def test_a_node_repairs_its_own_study_without_offered_space():
    node = Node(NORTH)
    assert offer(node, STUDY, offered_bytes=0, offerer=NORTH) == (OfferAnswer.ACCEPTED,)
    assert node.accepted.reserve(UID, 2 * SIZE, 0)
    assert node.accepted.held_bytes() == 0


def test_a_failed_copy_is_repeated_after_growing_pauses_for_a_day():
    node = Node(SOUTH)
    offer(node, STUDY)
    for attempt in range(3):
        assert not node.accepted.copy_failed(node.accepted.get(UID), NOW)
        wait_s = RETRY_S.first << attempt
        assert node.accepted.next_accepted(1, NOW + wait_s - 1) == ()
        assert len(node.accepted.next_accepted(1, NOW + wait_s)) == 1
    assert node.accepted.copy_failed(node.accepted.get(UID), NOW + DELIVER_S + 1)
    assert node.accepted.get(UID) is None


@pytest.mark.parametrize("online", [True, False])
def test_who_does_not_deliver_what_it_promised_is_not_counted_unless_it_was_offline(online):
    node = Node(NORTH)
    newer = study(instances=9)
    node.table.hold_own(STUDY, NOW)
    node.table.record(SOUTH, NOW + LEASE_S, [(STUDY, ())], NOW)
    node.table.record(WEST, NOW + LEASE_S, [(newer, ())], NOW)
    assert node.plan()[NORTH] == [UID]
    node.accepted.answer_offers(NORTH, [(newer, (NORTH, WEST))], 0, NOW)
    later = NOW + DELIVER_S + 1
    if online:
        node.table.record(WEST, later + LEASE_S, [(newer, ())], later)
    node.accepted.copy_failed(node.accepted.get(UID), later)
    assert [owed.study for owed in node.table.owed(10)] == ([] if online else [newer])


def test_what_a_wrong_clock_has_noted_delays_no_copy():
    node = Node(SOUTH)
    offer(node, STUDY)
    node.accepted.copy_failed(node.accepted.get(UID), NOW + 3600)
    assert len(node.accepted.next_accepted(1, NOW)) == 1
