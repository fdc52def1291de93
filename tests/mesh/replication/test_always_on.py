"""The age limit of an always-on holder."""

from hypothesis import given
from hypothesis import strategies as st

from meshpacs.common.limits import MAX_AGE_GROUPS
from meshpacs.mesh.replication.always_on import LEAVING, age_limit, group_by_age
from tests.mesh.replication.mesh_of_tables import NORTH, SOUTH


@given(st.dictionaries(st.integers(0, 200), st.integers(1, 10**12), min_size=1))
def test_groups_keep_all_bytes_and_fit_into_a_message(days):
    groups = group_by_age(days.items())
    assert len(groups) <= MAX_AGE_GROUPS
    assert sum(size for _, size in groups) == sum(days.values())
    assert dict(groups).get(LEAVING) == days.get(LEAVING)


def test_the_oldest_copies_make_way_whoever_owns_them():
    reports = {NORTH: [(10, 15), (30, 35)], SOUTH: [(20, 10), (40, 40)]}
    limit = age_limit(reports, offered_bytes=100, used_bytes=100)
    assert (limit.day, limit.excess_bytes) == (30, {NORTH: 15, SOUTH: 5})


def test_copies_that_are_leaving_count_towards_the_shortage():
    reports = {NORTH: [(10, 60)], SOUTH: [(LEAVING, 40)]}
    limit = age_limit(reports, offered_bytes=100, used_bytes=100)
    assert (limit.day, limit.excess_bytes[NORTH]) == (10, 0)


def test_an_owner_does_not_bear_the_shortage_of_those_that_have_not_reported():
    limit = age_limit({NORTH: [(10, 20)]}, offered_bytes=100, used_bytes=100)
    assert limit.excess_bytes == {NORTH: 4}
