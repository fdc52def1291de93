"""Uses raise the number of copies, and it falls again."""

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_RETRIEVALS_PER_DAY
from meshpacs.mesh.protocol.messages import DifferingGroups
from meshpacs.mesh.replication.demand_table import DemandTable
from meshpacs.mesh.replication.exchange import renew_leases
from meshpacs.mesh.replication.own_offers import OwnOffers
from meshpacs.mesh.replication.placement import Candidate
from meshpacs.mesh.replication.presence import ALWAYS
from tests.mesh.replication.mesh_of_tables import DAY, EAST, NORTH, NOW, SOUTH, WEST, Members, study

STUDY = study()
UID, TODAY, MOST = STUDY.study_uid, NOW // DAY, 4
HOURS = dict.fromkeys((NORTH, SOUTH, EAST, WEST), ALWAYS)


@pytest.fixture
def members():
    """North owns a study, and South has a copy."""
    members = Members(NORTH, SOUTH, EAST, WEST)
    members[NORTH].hold_own(STUDY, NOW)
    members.copy(STUDY, NORTH, SOUTH)
    return members


def demand_at(members, node=NORTH):
    return DemandTable(members[node]._con, node, members[node])


def use(table, *clinics, day=TODAY, instances=0):
    cached = [(UID, instances)] if instances else []
    return [table.note_uses(one, [(UID, one, day)], cached, MOST, day) for one in clinics]


def lacking(table):
    return sum(owed.lacking for owed in table.owed(10))


def test_the_third_clinic_raises_the_number_at_once_even_if_two_are_holders(members):
    assert use(demand_at(members), NORTH, SOUTH, EAST) == [False, False, True]
    assert lacking(members[NORTH]) == 1


def test_a_clinic_counts_once_and_by_its_latest_use(members):
    table = demand_at(members)
    for days_ago in (30, 14, 20):
        use(table, EAST, day=TODAY - days_ago)
    table._con.execute("INSERT INTO retrievals VALUES (?, ?, ?)", (UID, EAST, TODAY - 15))
    (found,) = table.most_used(10, TODAY)
    assert (found.demand, found.clinics, found.last_day) == (0.5, 1, TODAY - 14)


@pytest.mark.parametrize("later", [2, 3650, 1 << 62, -200])
def test_uses_with_a_wrong_clock_do_not_count(members, later):
    table = demand_at(members)
    table.note_uses(EAST, [(UID, one, TODAY + later) for one in HOURS], (), MOST, TODAY)
    assert table.most_used(10, TODAY) == []


def test_uses_of_unknown_and_restricted_studies_and_beyond_a_days_limit_are_not_kept(members):
    table, limit = demand_at(members), MAX_RETRIEVALS_PER_DAY
    table.note_uses(WEST, [("1.2.9", SOUTH, TODAY)] * limit, [("1.2.9", 1)], MOST, TODAY)
    use(table, WEST)
    assert table.most_used(10, TODAY) == []
    many = [(UID, NodeId(number.to_bytes(32, "big")), TODAY) for number in range(limit + 5)]
    table.note_uses(SOUTH, many, (), MOST, TODAY)
    assert table.most_used(10, TODAY)[0].clinics == limit
    members[NORTH].set_restricted(UID, restricted=True)
    assert use(table, EAST) == [False]
    table.update_wanted(MOST, TODAY)
    assert (table.most_used(10, TODAY), lacking(members[NORTH])) == ([], 0)


def test_a_holder_decides_only_once_it_coordinates(members):
    table = demand_at(members, SOUTH)
    assert not any(use(table, SOUTH, EAST, WEST))
    members[SOUTH].set_gone([NORTH])
    table.update_wanted(MOST, TODAY)
    assert lacking(members[SOUTH]) == 2


def offered_to(members, partners, others=()):
    offers = OwnOffers(members[NORTH]._con, NORTH, members[NORTH])
    some = [[Candidate(one, ALWAYS, 10**9, 0) for one in each] for each in (partners, others)]
    return list(offers.plan_offers(some[0], HOURS, NOW, some[1]))


@pytest.mark.parametrize(("whole", "partial"), [(EAST, WEST), (WEST, EAST)])
def test_a_whole_cached_copy_gets_the_lease_even_if_its_clinic_is_no_partner(
    members, whole, partial
):
    table = demand_at(members)
    use(table, NORTH, partial, instances=1)
    use(table, whole, instances=STUDY.instances)
    assert offered_to(members, [partial], [whole]) == [whole]


def test_a_user_that_the_owner_does_not_allow_gets_no_lease(members):
    members[NORTH].set_owners({}, {NORTH: [NORTH, SOUTH, WEST]})
    use(demand_at(members), NORTH, SOUTH, EAST, instances=STUDY.instances)
    assert offered_to(members, [EAST, WEST]) == [WEST]


def test_a_member_that_is_no_partner_and_no_user_gets_nothing(members):
    use(demand_at(members), NORTH, SOUTH, EAST)
    assert offered_to(members, [], [WEST]) == []


def popular_until_weeks_ago(members):
    table = demand_at(members)
    use(table, NORTH, SOUTH)
    use(table, EAST, instances=STUDY.instances)
    members.copy(STUDY, NORTH, EAST)
    table.update_wanted(MOST, TODAY + 14)
    assert not any(table.surplus(one, HOURS) for one in HOURS)
    table.update_wanted(MOST, TODAY + 30)
    return table


def test_weeks_later_one_lease_is_surplus_that_of_the_clinic_with_the_cached_copy(members):
    table = popular_until_weeks_ago(members)
    assert [one for one in HOURS if table.surplus(one, HOURS)] == [EAST]
    able = {one: ALWAYS for one in HOURS if one != EAST}
    assert [one for one in HOURS if table.surplus(one, able)] == [SOUTH], "if East is too old"


def test_a_surplus_lease_is_not_renewed_and_its_coordinator_hears_that_at_once(members):
    steps = renew_leases(members[EAST], NORTH, NOW)
    popular_until_weeks_ago(members)
    first = next(steps)
    second = steps.send(DifferingGroups((), (UID,)))
    assert members[EAST].lease(UID) is None
    assert second.digests != first.digests


def test_no_lease_is_surplus_while_the_other_holder_does_not_count(members):
    table = popular_until_weeks_ago(members)
    members[NORTH].set_gone([SOUTH])
    assert not table.surplus(EAST, HOURS)


def test_a_copy_that_a_repair_has_made_is_not_surplus(members):
    members.copy(STUDY, NORTH, EAST)
    table = demand_at(members)
    use(table, NORTH, SOUTH)
    table.update_wanted(MOST, TODAY + 30)
    assert not any(table.surplus(one, HOURS) for one in HOURS)
