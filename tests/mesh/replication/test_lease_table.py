"""What a member records of copies: which count, which are lacking, and which may be removed."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.replication import coordinator_leases, lease_rows
from meshpacs.mesh.replication.exchange import ask_release
from meshpacs.mesh.replication.lease_table import LEASE_S, STILL_KEPT_S, LeaseTable
from meshpacs.mesh.replication.placement import coordinator_of
from tests.mesh.replication.mesh_of_tables import (
    DAY,
    EAST,
    HOUR,
    NORTH,
    NOW,
    SOUTH,
    WEST,
    Members,
    new_book,
    study,
    talk,
)

STUDY = study()
UID = STUDY.study_uid


def lacking(table):
    return {owed.study.study_uid: owed.lacking for owed in table.owed(100)}


def copied(*holders, least=2, started_s=0):
    """Members of which NORTH has a study, and the others have copied it."""
    members = Members(NORTH, SOUTH, EAST, WEST, least=least, started_s=started_s)
    members[NORTH].hold_own(STUDY, NOW)
    for holder in holders:
        members.copy(STUDY, NORTH, holder)
    return members


# ---------------------------------------------------------------- copies that count


def test_a_new_study_lacks_copies_until_enough_members_have_promised_it():
    members = copied()
    (owed,) = members[NORTH].owed(10)
    assert (owed.study, owed.lacking, owed.holders, owed.settled) == (STUDY, 1, (NORTH,), (NORTH,))
    members.copy(STUDY, NORTH, SOUTH)
    assert members[NORTH].owed(10) == ()


def test_another_least_number_of_copies_is_valid_for_known_studies_too():
    north = copied(SOUTH)[NORTH]
    assert lacking(LeaseTable(north._con, NORTH, least=4)) == {UID: 2}
    assert lacking(LeaseTable(north._con, NORTH, least=2)) == {}


def test_who_only_holds_a_copy_owes_nothing():
    assert copied(SOUTH, least=4)[SOUTH].owed(10) == ()


def test_copies_of_an_older_state_do_not_count_and_are_renewed_first():
    members = copied(SOUTH)
    grown = study(instances=5)
    members[NORTH].hold_own(grown, NOW)
    (owed,) = members[NORTH].owed(10)
    assert (owed.study, owed.holders, owed.settled) == (grown, (NORTH, SOUTH), (NORTH,))
    members.copy(grown, NORTH, SOUTH)
    assert members[NORTH].owed(10) == ()


def test_studies_with_the_fewest_copies_come_first_then_the_newest():
    members = copied(SOUTH, least=3)
    table = members[NORTH]
    table.hold_own(study("1.2.4"), NOW)
    table.hold_own(study("1.2.5"), NOW + 1)
    assert list(lacking(table)) == ["1.2.5", "1.2.4", UID]
    assert len(table.owed(2)) == 2


def test_the_copies_of_a_member_that_is_gone_do_not_count_until_it_returns():
    table = copied(SOUTH)[NORTH]
    table.set_gone([SOUTH])
    (owed,) = table.owed(10)
    assert (owed.lacking, owed.holders) == (1, (NORTH,))
    table.set_gone([SOUTH])
    table.set_gone([])
    assert table.owed(10) == ()


def test_a_retired_member_offers_what_only_it_has_and_does_not_count_itself():
    table = copied()[NORTH]
    table.set_gone([NORTH])
    (owed,) = table.owed(10)
    assert (owed.lacking, owed.holders, owed.settled) == (2, (NORTH,), (NORTH,))
    table.record(SOUTH, NOW + LEASE_S, [(STUDY, ())], NOW)
    assert lacking(table) == {}  # now the holder decides


def test_a_copy_without_proof_does_not_count_although_it_is_promised():
    members = copied(SOUTH)
    members[NORTH].set_proved(SOUTH, UID, proved=False)
    members.renew(SOUTH, NORTH)
    members.copy(STUDY, NORTH, SOUTH)
    (owed,) = members[NORTH].owed(10)
    assert owed.settled == (NORTH, SOUTH)
    members[NORTH].set_proved(SOUTH, UID, proved=True)
    assert members[NORTH].owed(10) == ()


def test_unknown_studies_are_ignored():
    table = new_book()
    table.set_proved(SOUTH, UID, proved=False)
    table.set_wanted(UID, 3)
    table.note_undelivered(UID, NOW)
    table.forget_own(UID)
    table.set_holders(SOUTH, UID, [SOUTH])
    table.stop_renewing([UID])
    assert table.release(SOUTH, [STUDY], NOW) == ()
    assert table.lease(UID) is None
    assert not table.is_releasable(UID, NOW)


# ---------------------------------------------------------------- loss and deletion


def test_a_lost_study_is_fetched_again_but_not_one_that_a_user_deleted():
    table = copied(SOUTH)[NORTH]
    table.forget_own(UID)
    (lost,) = table.owed(10)
    assert (lost.holders, lost.settled) == ((SOUTH,), (SOUTH,))
    table.forget_own(UID, declined=True)
    (deleted,) = table.owed(10)
    assert deleted.settled == (SOUTH, NORTH)


def test_only_a_deleted_study_with_enough_copies_may_be_cached():
    for holders, declined, expected in (
        ((SOUTH, EAST), True, True),
        ((SOUTH, EAST), False, False),
        ((SOUTH,), True, False),
    ):
        table = copied(*holders)[NORTH]
        table.forget_own(UID, declined=declined)
        assert (table.absent(), table.may_be_cached(UID)) == ([UID], expected)


def test_a_deleted_study_comes_back_only_if_no_clinic_can_replace_a_newly_barred_holder():
    table = copied(SOUTH, EAST)[NORTH]
    others = SOUTH, EAST, WEST
    assert not table.stranded(others, [])  # it is here
    table.forget_own(UID, declined=True)
    assert not table.stranded(others, [SOUTH, WEST])
    assert table.stranded(others, [SOUTH]) == {UID: STUDY.bytes}
    table.set_owners({}, {NORTH: [NORTH, SOUTH]})
    assert not table.stranded(others, [SOUTH])


def test_a_copy_whose_lease_ends_is_lost_unless_its_holder_is_barred():
    members = copied(SOUTH)
    table = members[NORTH]
    table.forget_own(UID, declined=True)
    table.record(SOUTH, NOW, [], NOW, (0, 1))
    assert table.lost() == {UID: False}
    table.set_owners({}, {NORTH: [NORTH]})
    assert table.lost() == {}


def test_erased_instances_are_not_fetched_again_from_a_holder_that_still_has_them():
    members = copied(SOUTH)
    members[NORTH].hold_own(study(instances=2), NOW, erased=True)
    members.copy(STUDY, NORTH, SOUTH)  # it still has all three
    assert not members[NORTH].owed(10)


def test_instances_that_an_older_archive_lacks_are_fetched_again():
    members = copied(SOUTH)
    members[NORTH].hold_own(study(instances=2), NOW)
    (owed,) = members[NORTH].owed(10)
    assert (owed.study, owed.settled) == (STUDY, (SOUTH,))


def test_a_study_without_any_copy_is_forgotten():
    table = copied()[NORTH]
    table.forget_own(UID)
    assert table.owed(10) == ()


def test_an_erased_study_is_forgotten_with_its_holders():
    table = copied(SOUTH, least=3)[NORTH]
    table.forget_study(UID)
    assert table.owed(10) == ()
    assert table.lease(UID) is None


def test_a_holder_that_has_removed_its_copy_forgets_the_study():
    members = copied(SOUTH)
    members[SOUTH].forget_own(UID)
    assert members[SOUTH].leases(NORTH, (0, 1)) == ()
    members[SOUTH].set_gone([NORTH])
    assert members[SOUTH].owed(10) == ()


def test_an_origin_that_lost_everything_learns_its_studies_and_all_their_holders():
    members = copied(SOUTH, EAST, least=3)
    members.renew(SOUTH, NORTH)  # hears of EAST
    members[NORTH] = new_book(NORTH, least=3)
    members.renew(SOUTH, NORTH)
    (owed,) = members[NORTH].owed(10)
    assert (owed.study, owed.lacking, owed.holders) == (STUDY, 1, (SOUTH, EAST))


def test_an_origin_restored_from_a_backup_learns_of_newer_states():
    members = copied()
    grown = study(instances=5)
    members.copy(grown, NORTH, SOUTH)
    (owed,) = members[NORTH].owed(10)
    assert (owed.study, owed.settled) == (grown, (SOUTH,))


def test_who_failed_a_proof_is_not_believed_to_have_a_newer_state():
    members = copied(SOUTH)
    members[NORTH].set_proved(SOUTH, UID, proved=False)
    members.copy(study(instances=5), NORTH, SOUTH)
    (owed,) = members[NORTH].owed(10)
    assert owed.study == STUDY


def test_one_member_cannot_fill_a_book_with_studies_that_only_it_knows(monkeypatch):
    monkeypatch.setattr(coordinator_leases, "MAX_UNKNOWN_STUDIES_PER_MEMBER", 2)
    table = new_book(NORTH)
    first, second, _, fourth = studies = [study(f"1.2.{number}") for number in range(4)]
    promised = [(one, ()) for one in studies]
    for _ in range(2):
        noted = table.record(SOUTH, NOW + LEASE_S, promised, NOW)
        assert noted == ((SOUTH,), (SOUTH,), (), ())
    assert table.release(SOUTH, [fourth, fourth], NOW) == ()
    assert lacking(table).keys() == {first.study_uid, second.study_uid}
    table.record(EAST, NOW + LEASE_S, [(fourth, ())], NOW)  # another one has its own limit
    table.hold_copy(first, [SOUTH], NOW)  # it was fetched, which makes room
    noted = table.record(SOUTH, NOW + LEASE_S, promised, NOW)
    assert noted == ((NORTH, SOUTH), (SOUTH,), (SOUTH,), (SOUTH, EAST))


def test_others_name_a_limited_number_of_holders(monkeypatch):
    monkeypatch.setattr(lease_rows, "MAX_NAMED_HOLDERS", 3)
    south = copied(SOUTH)[SOUTH]
    south.record(
        EAST, NOW + LEASE_S, [(STUDY, [NodeId(bytes([n]) + WEST[1:]) for n in range(9)])], NOW
    )
    assert len(south.lease(UID)[1][1]) == 4  # and EAST has promised it itself


# ---------------------------------------------------------------- another coordinator


@pytest.mark.parametrize("least", [2, 3])
def test_if_the_origin_is_gone_its_holders_agree_on_one_coordinator(least):
    members = copied(SOUTH, EAST, WEST, least=least)
    members.renew_all()
    del members[NORTH]
    for table in members.values():
        table.set_gone([NORTH])
    members.renew_all()
    expected = coordinator_of(UID, NORTH, [SOUTH, EAST, WEST], [NORTH])
    for node, table in members.items():
        assert bool(table.leases(expected, (0, 1))) == (node != expected) or node == expected
        table.set_wanted(UID, 9)
        assert bool(table.owed(1)) == (node == expected)


def test_that_a_member_is_gone_or_has_returned_is_noted_in_steps():
    table = new_book(NORTH)
    for number in range(5):
        table.hold_own(study(f"1.2.{number}"), NOW)
        table.record(SOUTH, NOW + LEASE_S, [(study(f"1.2.{number}"), ())], NOW)
    assert table.set_gone([SOUTH], 2)
    assert len(lacking(table)) == 2
    assert table.set_gone([SOUTH], 2)
    assert len(lacking(table)) == 4
    assert table.set_gone([], 3)  # it has returned meanwhile
    assert len(lacking(table)) == 1
    assert not table.set_gone([], 3)
    assert lacking(table) == {}


def test_two_coordinators_that_did_not_know_each_other_become_one():
    members = Members(SOUTH, EAST, WEST)
    for table in members.values():
        table.set_gone([NORTH])
    members[SOUTH].hold_copy(STUDY, [], NOW)  # each believes that it is alone
    members[EAST].hold_copy(STUDY, [], NOW)
    assert lacking(members[SOUTH]) == lacking(members[EAST]) == {UID: 1}
    members.copy(STUDY, SOUTH, EAST)
    members.renew_all()
    assert lacking(members[SOUTH]) == lacking(members[EAST]) == {}
    assert members.renew_all() == 6


def test_a_holder_stops_promising_to_who_does_not_have_the_study_any_more():
    members = Members(SOUTH, EAST)
    for table in members.values():
        table.set_gone([NORTH])
    decides = coordinator_of(UID, NORTH, [SOUTH, EAST], [NORTH])
    holder = SOUTH if decides == EAST else EAST
    members[holder].hold_copy(STUDY, [decides], NOW)
    assert members[holder].owed(10) == ()
    members.renew(holder, decides)
    assert lacking(members[holder]) == {UID: 1}


def test_the_last_present_holder_keeps_its_copy_and_decides():
    members = copied(SOUTH)
    members[SOUTH].stop_renewing([UID])
    members[SOUTH].set_gone([NORTH])
    assert lacking(members[SOUTH]) == {UID: 1}
    assert members[SOUTH].releasable(NOW + 3 * DAY) == {}


# ---------------------------------------------------------------- removal


def test_a_copy_is_removed_after_its_lease_if_enough_others_are_kept():
    members = copied(SOUTH, EAST)
    south = members[SOUTH]
    south.stop_renewing([UID])
    assert south.releasable(NOW + LEASE_S) == {}
    later = NOW + LEASE_S + 1
    assert south.releasable(later) == {NORTH: (UID,)}
    assert members[NORTH].release(SOUTH, [STUDY], later) == ()  # the promise of EAST has ended, too
    members.renew(EAST, NORTH, later)
    assert members[NORTH].release(SOUTH, [STUDY], later) == (UID,)
    assert south.is_releasable(UID, later)
    south.forget_own(UID)
    assert members[NORTH].owed(10) == ()


def test_no_copy_is_removed_if_too_few_others_are_kept():
    assert copied(SOUTH)[NORTH].release(SOUTH, [STUDY], NOW) == ()


@pytest.mark.parametrize(
    "spoil",
    [
        lambda table: table.set_gone([EAST]),
        lambda table: table.set_proved(EAST, UID, proved=False),
        lambda table: table.record(EAST, NOW, [], NOW, (0, 1)),
        lambda table: table.hold_own(study(instances=5), NOW),
    ],
    ids=["gone", "without proof", "not renewed", "an older state"],
)
def test_a_copy_is_not_removed_because_of_one_that_does_not_count(spoil):
    table = copied(SOUTH, EAST)[NORTH]
    spoil(table)
    assert table.release(SOUTH, [STUDY], NOW) == ()


def test_leases_from_before_the_start_do_not_allow_removals():
    members = copied(SOUTH, EAST, started_s=NOW + 1)
    assert members[NORTH].release(SOUTH, [STUDY], NOW + HOUR) == ()
    members.renew(EAST, NORTH, NOW + HOUR)
    assert members[NORTH].release(SOUTH, [STUDY], NOW + HOUR) == (UID,)


def test_leases_noted_by_a_wrong_clock_do_not_allow_removals():
    members = copied()
    for holder in (SOUTH, EAST):
        members.copy(STUDY, NORTH, holder, NOW + 30 * DAY)
    assert members[NORTH].release(SOUTH, [STUDY], NOW) == ()


def test_a_lease_by_a_fast_clock_is_not_longer_than_any():
    members = copied(SOUTH, EAST)
    members[NORTH].record(EAST, NOW + 365 * DAY, [(STUDY, ())], NOW)
    assert members[NORTH].release(SOUTH, [STUDY], NOW + LEASE_S) == ()


def test_a_coordinator_keeps_its_own_copy_as_long_as_those_that_it_counts():
    members = Members(SOUTH, EAST, WEST)
    for table in members.values():
        table.set_gone([NORTH])
    decides = coordinator_of(UID, NORTH, [SOUTH, EAST, WEST], [NORTH])
    others = [node for node in members if node != decides]
    members[decides].hold_copy(STUDY, [], NOW - 2 * DAY)
    for holder in others:
        members.copy(STUDY, decides, holder)
    assert members[decides].release(others[0], [STUDY], NOW) == (UID,)
    members[decides].set_gone([])  # now NORTH decides
    members[decides].stop_renewing([UID])
    assert members[decides].releasable(NOW + STILL_KEPT_S) == {}
    assert members[decides].releasable(NOW + STILL_KEPT_S + 1) == {NORTH: (UID,)}


def test_the_copy_where_a_study_was_received_is_never_removed():
    members = copied(SOUTH, EAST)
    members[NORTH].stop_renewing([UID])
    assert members[NORTH].releasable(NOW + 365 * DAY) == {}
    members[NORTH].forget_own(UID)
    members.copy(STUDY, NORTH, NORTH)  # the same if it was lost and fetched again
    members[NORTH].stop_renewing([UID])
    assert members[NORTH].releasable(NOW + 365 * DAY) == {}


def test_a_copy_whose_removal_is_refused_for_a_day_is_promised_again():
    members = copied(SOUTH)
    south = members[SOUTH]
    south.stop_renewing([UID])
    south.resume_renewing([UID], NOW + LEASE_S + STILL_KEPT_S)
    assert south.lease(UID) is None
    later = NOW + LEASE_S + STILL_KEPT_S + 1
    released = []
    talk(ask_release(south, [UID], released, later), SOUTH, members[NORTH], later)
    assert released == []
    assert south.lease(UID) == (later + LEASE_S, (STUDY, (NORTH, SOUTH)))


def test_a_copy_whose_lease_a_wrong_clock_has_noted_can_still_be_removed():
    south = copied()[SOUTH]
    south.hold_copy(STUDY, [NORTH], NOW + 365 * DAY)
    south.stop_renewing([UID])
    south.forget_lost(NOW)
    assert south.releasable(NOW + LEASE_S + 1) == {NORTH: (UID,)}


def test_a_copy_that_its_holder_does_not_name_any_more_is_lost_after_two_days():
    members = copied(SOUTH)
    members[SOUTH] = new_book(SOUTH)
    members.renew(SOUTH, NORTH)
    members[NORTH].forget_lost(NOW + LEASE_S + 2 * STILL_KEPT_S)
    assert members[NORTH].owed(10)[0].holders == (NORTH, SOUTH)
    members[NORTH].forget_lost(NOW + LEASE_S + 2 * STILL_KEPT_S + 1)
    assert members[NORTH].owed(10)[0].holders == (NORTH,)


def test_to_make_space_copies_are_removed_that_most_others_hold_then_the_oldest():
    members = Members(NORTH, SOUTH, EAST)
    studies = [study(f"1.2.{number}") for number in range(4)]
    for number, one in enumerate(studies):
        members[NORTH].hold_own(one, NOW + number)
        members[SOUTH].hold_copy(one, [NORTH, EAST] if number == 3 else [NORTH], NOW + number)
    south = members[SOUTH]
    south.hold_own(study("1.2.9", SOUTH), NOW)
    later = NOW + LEASE_S + 9
    south.make_space(0)
    assert south.releasable(later) == {}
    south.make_space(STUDY.bytes)
    assert south.releasable(later) == {NORTH: ("1.2.3",)}
    south.make_space(STUDY.bytes + 1)  # what is being removed counts
    assert south.releasable(later) == {NORTH: ("1.2.0", "1.2.3")}
    south.make_space(100 * STUDY.bytes)
    assert south.releasable(later) == {NORTH: ("1.2.0", "1.2.1", "1.2.2", "1.2.3")}


def test_no_space_is_expected_from_copies_that_must_stay():
    south = new_book(SOUTH)
    for number in range(3):
        south.hold_copy(study(f"1.2.{number}"), [NORTH], NOW + number)
    south.make_space(STUDY.bytes)
    south.make_space(STUDY.bytes, lambda uid: uid != "1.2.2")
    assert south.releasable(NOW + LEASE_S + 9) == {NORTH: ("1.2.0", "1.2.2")}


def test_a_copy_that_was_offered_again_is_not_removed():
    members = copied(SOUTH, EAST)
    members[SOUTH].stop_renewing([UID])
    later = NOW + LEASE_S + 1
    members.renew(EAST, NORTH, later)
    assert members[NORTH].release(SOUTH, [STUDY], later) == (UID,)
    members.copy(STUDY, NORTH, SOUTH, later)  # before it has removed the copy
    assert not members[SOUTH].is_releasable(UID, later)


# ---------------------------------------------------------------- cached copies


def test_a_cached_copy_may_go_only_if_enough_others_have_leases_of_that_state():
    table = copied(SOUTH)[NORTH]
    assert table.confirm(EAST, [STUDY, study("1.2.9")], NOW) == (UID,)
    assert not table.confirm(EAST, [study(instances=4)], NOW)
    assert not table.confirm(EAST, [STUDY], NOW + LEASE_S - STILL_KEPT_S + 1), "it ends soon"
    table.set_proved(SOUTH, UID, proved=False)
    assert not table.confirm(EAST, [STUDY], NOW)


def test_two_caches_cannot_rely_on_each_other():
    table = copied()[NORTH]
    assert not any(table.confirm(cache, [STUDY], NOW) for cache in (EAST, WEST, EAST))
    assert table.owed(1)[0].holders == (NORTH,), "asking makes no holder"


def test_only_the_coordinator_confirms_and_not_to_a_member_whose_lease_it_counts_on():
    members = copied(SOUTH, EAST)
    assert not members[NORTH].confirm(EAST, [STUDY], NOW)
    members[SOUTH].least = 1
    assert not members[SOUTH].confirm(WEST, [STUDY], NOW)


def test_only_its_coordinator_can_call_a_lease_surplus():
    holder = copied(SOUTH, EAST)[SOUTH]
    assert not holder.end_surplus(EAST, [UID])
    assert holder.lease(UID) is not None


def test_a_study_of_equal_size_is_not_newer():
    members = copied(SOUTH)
    other = replace(STUDY, root=study("1.2.9").root)
    members[NORTH].record(SOUTH, NOW + LEASE_S, [(other, ())], NOW)
    (owed,) = members[NORTH].owed(10)
    assert owed.study == STUDY


def test_a_coordinator_that_forgot_a_study_learns_of_it_when_a_holder_wants_to_remove_it():
    members = copied()
    members[NORTH] = new_book(NORTH)
    members[SOUTH].hold_copy(STUDY, [NORTH], NOW)
    assert members[NORTH].release(SOUTH, [STUDY], NOW) == ()
    (owed,) = members[NORTH].owed(10)
    assert (owed.holders, owed.settled) == ((SOUTH,), ())


def test_a_newer_state_than_the_others_have_is_not_removed():
    table = copied(SOUTH, EAST)[NORTH]
    assert table.release(SOUTH, [study(instances=4)], NOW) == ()
