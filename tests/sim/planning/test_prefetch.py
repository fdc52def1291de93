"""Prefetched priors are there in time, and what is fetched in vain is counted."""

import tomllib

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.lab import toml_tables
from meshpacs_sim.lab.scenario import shipped_files
from meshpacs_sim.planning import report, tables
from meshpacs_sim.planning.evaluation import Variant, evaluate
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.planning.repetition import Repetition
from meshpacs_sim.planning.studies import PlanWorkload
from meshpacs_sim.simulation.transfers import PREFETCH
from tests.sim.planning.sample_plans import no_messages, plan, site

pytestmark = pytest.mark.expensive


def simulated(planned):
    work, week = PlanWorkload(planned, 0), planned.week
    done = Repetition(work, week, planned.holders, None, no_messages)
    return tables.prefetched(Variant("", planned.holders, week, [done])), done


def two_sites(hours="always on", up_mbit=1000, **prefetch):
    holder = site("B", hours, studies_a_day={"CT": 1}) | {"up_mbit": up_mbit}
    busy = site("A", "08:00-18:00", studies_a_day=40, questions_a_day=1)
    return plan(busy, holder, elsewhere_percent=100, prefetch=prefetch)


@pytest.mark.release
@pytest.mark.parametrize("copies", [1, 2])
def test_in_a_week_of_five_clinics_95_percent_are_local_if_a_holder_was_online_in_time(copies):
    clinics = tomllib.loads(shipped_files("plans")["clinics"].read_text())
    found, _ = simulated(Plan.of(clinics | {"copies": copies, "prefetch": {}}))
    assert found.online_in_time > 200
    assert found.local_if_online >= 0.95 * found.online_in_time
    assert 0 < found.no_show_bytes < found.unopened_bytes < found.bytes / 2


def test_nothing_is_in_vain_if_all_come_and_open_all_and_each_byte_has_crossed_the_network():
    found, done = simulated(two_sites(no_show_percent=0, opened_percent=100, priors=20))
    moved = sum(each.size_bytes for each in done.network.arrived if each.rank == PREFETCH)
    assert found.local == found.opened > 0
    assert (found.no_show_bytes, found.unopened_bytes) == (0, 0)
    assert 0 < moved <= found.bytes


def test_priors_are_late_from_a_slow_holder_and_absent_from_one_that_is_closed():
    slow, _ = simulated(two_sites(up_mbit=1, booked_percent=0))
    assert slow.local < slow.online_in_time / 2
    closed, _ = simulated(two_sites("Sun 08:00-09:00"))
    assert (closed.opened > 0, closed.online_in_time, closed.bytes) == (True, 0, 0)


def test_only_a_plan_that_asks_for_prefetch_shows_it():
    sites = site("A", "08:00-08:30", studies_a_day=1, questions_a_day=1), site("B", "never")
    asking = plan(*sites, prefetch={"days": 1})
    assert Plan.of(toml_tables.dump(asking)) == asking
    assert b"there in time" in report.html_of(evaluate(asking, lambda *_: None))
    other = plan(*sites)
    assert b"refetch" not in report.html_of(evaluate(other, lambda *_: None))
    with pytest.raises(LocalFault, match=r"prefetch\.prior is not known"):
        two_sites(prior=2)
