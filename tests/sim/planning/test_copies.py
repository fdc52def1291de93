"""Where the copies of a plan are when space is limited."""

import pytest

from meshpacs_sim.planning.copies import StudyCopies
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.planning.repetition import Repetition
from meshpacs_sim.planning.studies import PlanWorkload
from meshpacs_sim.simulation.transfers import MOVE
from tests.sim.planning.sample_plans import no_messages, plan, site

OFFICE = "Mon-Fri 08:00-18:00"
OWNER = site("A", OFFICE, studies_a_day={"DX": 30}, questions_a_day=1)
HUB, PRACTICE = 1, 2


def half_fits(practice_gb=1_000, **more):
    """The hub has space for half of the owner's archive."""
    archive_gb = PlanWorkload(plan(OWNER, site("Hub")), 0).archive_bytes(0) / 1e9
    others = site("Hub", space_gb=archive_gb / 2), site("B", OFFICE, space_gb=practice_gb)
    work = PlanWorkload(plan(OWNER, *others, least=2, **more), 0)
    return work, StudyCopies(work, work.plan.week, 2)


def test_an_archive_is_as_large_as_the_studies_of_as_many_simulated_days():
    work = PlanWorkload(plan(OWNER, site("Hub"), days=28, archive_days=28), 0)
    simulated = sum(each.size_bytes for each in work.studies)
    assert work.archive_bytes(0) == pytest.approx(simulated, rel=0.15)


@pytest.mark.parametrize(("moves", "share"), [(True, 0.4), (False, 0.5)])
def test_a_full_hub_has_the_newest_studies_with_moves_and_else_the_oldest(moves, share):
    _, copies = half_fits(moves=moves)
    holders = [holder for each in copies.sample(0) for holder in copies.copied_to(each)]
    assert holders == sorted(holders, reverse=moves)
    assert holders.count(HUB) / len(holders) == pytest.approx(share, abs=0.01)


def test_each_new_study_at_a_full_hub_costs_the_move_of_an_old_one():
    work, _ = half_fits()
    arrived = Repetition(work, work.plan.week, 2, None, no_messages).network.arrived
    moves = [(each.src, each.dst) for each in arrived if each.rank == MOVE]
    assert moves == [(HUB, PRACTICE)] * len(work.studies)


def test_new_studies_get_no_copy_if_old_ones_have_nowhere_to_go():
    work, copies = half_fits(practice_gb=0)
    assert copies.sites(work.studies[0]) == (0,)


def test_a_site_that_adds_many_hours_gets_an_extra_copy():
    others = site("Early", "Mon-Sun 00:00-09:00"), site("Late", "Mon-Sun 17:00-24:00")
    for moves, holders in ((True, 3), (False, 2)):
        work = PlanWorkload(plan(OWNER, *others, site("B", OFFICE), least=2, moves=moves), 0)
        assert len(StudyCopies(work, work.plan.week, 2).sites(work.studies[0])) == holders


@pytest.mark.parametrize("keys", [{}, {"copies": 2}, {"least": 2}, {"copies": 1, "least": 2}])
def test_a_copy_goes_to_the_site_that_adds_most_hours_whichever_key_asks_for_it(keys):
    work = PlanWorkload(Plan.of({"site": [OWNER, site("Hub"), site("B", OFFICE)], **keys}), 0)
    copies = StudyCopies(work, work.plan.week, work.plan.holders)
    assert {copies.copied_to(study) for study in copies.sample(0)} == {(HUB,)}


def test_the_partner_gets_the_copies_among_sites_with_equal_hours():
    work = PlanWorkload(plan(OWNER | {"partner": "C"}, site("B"), site("C")), 0)
    copies = StudyCopies(work, work.plan.week, 2)
    assert {copies.copied_to(study) for study in copies.sample(0)} == {(2,)}
