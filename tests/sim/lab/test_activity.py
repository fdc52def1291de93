"""Searches that follow the clinics' activity."""

import numpy as np
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.churn.models import DAY, HOUR
from meshpacs_sim.lab import Scenario
from meshpacs_sim.lab.run_inputs import PlannedQuery, RunInputs
from meshpacs_sim.replication.calendar import Calendar

BASE = Scenario.of(
    {
        "mesh": {"size": 12},
        "workload": {"timing": "activity", "queries_per_minute": 0.2},
        "churn": {"model": "office_hours", "zones": [0, 12], "begins": 30},
        "measure": {"queries": 10_000, "duration_s": 7 * 86_400},
    }
)


def test_searches_are_spread_over_the_week_as_requests_are():
    inputs = RunInputs(BASE)
    calendar = Calendar(BASE.copies, inputs.churn, 12, inputs.seed("world"), 168)
    requests = calendar.activity[calendar.start :].sum(axis=1)
    searches = np.bincount([each.when // HOUR % 168 for each in inputs.queries()], minlength=168)
    assert abs(np.cumsum(searches / searches.sum() - requests / requests.sum())).max() < 0.03


def test_a_week_has_the_same_queries_as_at_a_constant_rate_and_none_in_the_warm_up():
    late = BASE.vary({"measure.warm_up_s": 8 * 86_400 + 100})
    active = list(RunInputs(late).queries())
    constant = RunInputs(late.vary({"workload.timing": "constant"})).queries()
    assert [each.content for each in active] == [each.content for each in constant]
    times = [8 * DAY, *(each.when for each in active)]
    assert times == sorted(times)


def test_origins_are_online_have_no_copy_and_are_mostly_where_it_is_day():
    inputs, online = RunInputs(BASE), np.arange(12) > 1
    origins = [inputs.origin_of(PlannedQuery(n, 4 * HOUR, 0), online) for n in range(200)]
    assert not {0, 1, *inputs.copies.of(0)} & set(origins)
    assert sum(inputs.churn.zone_us(inputs.seed("world"), each) == 0 for each in origins) > 180
    assert inputs.origin_of(PlannedQuery(0, 0, 0), np.zeros(12, bool)) == -1


def test_other_holders_leave_the_origin_of_a_query_unless_it_is_one_of_them():
    few, many = (RunInputs(BASE.vary({"content.copies": [count]})) for count in (1, 4))
    online = np.ones(12, bool)
    for query in (PlannedQuery(n, 4 * HOUR, 0) for n in range(50)):
        assert few.origin_of(query, online) in (many.origin_of(query, online), *many.copies.of(0))


def test_a_mesh_without_activity_is_refused():
    never = {"closes": 8.1, "ragged_minutes": 0, "stay_on_percent": 0, "left_on_percent": 0}
    with pytest.raises(LocalFault, match="no clinic is online"):
        next(RunInputs(BASE.vary({"churn": {"model": "office_hours", **never}})).queries())
