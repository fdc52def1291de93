"""Availability of priors: simulated results agree with exact ones."""

from fractions import Fraction
from functools import cache

import pytest

from meshpacs_sim.planning.copies import StudyCopies
from meshpacs_sim.planning.evaluation import Reachability
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.planning.query_simulation import EngineAnswers, simulate_lookups
from meshpacs_sim.planning.repetition import PriorAvailability, Repetition
from meshpacs_sim.planning.studies import PlanWorkload
from meshpacs_sim.units import MINUTE_US
from tests.costs import sampled
from tests.sim.planning.sample_plans import no_messages, plan, plan_with_different_hours, site


def check_progress(done: int, of: int) -> None:
    assert 0 < done <= of


@cache
def simulated(seed: int) -> tuple[PlanWorkload, EngineAnswers]:
    work = PlanWorkload(plan_with_different_hours(seed, copies=3), 0)
    return work, simulate_lookups(work, work.plan.week, check_progress)


def simulate(planned: Plan) -> tuple[PlanWorkload, Repetition, EngineAnswers]:
    work = PlanWorkload(planned, 0)
    answers = simulate_lookups(work, planned.week, check_progress)
    repetition = Repetition(work, planned.week, planned.copies, answers, answers.message_bytes)
    return work, repetition, answers


@pytest.mark.expensive
def test_only_the_studies_of_a_site_that_is_never_open_are_unavailable() -> None:
    planned = plan(
        site("A", questions_a_day=60),
        site("B", studies_a_day=10),
        site("C", "never", studies_a_day=10),
        copies=2,
    )
    work, repetition, _ = simulate(planned)
    makers = [lookup.study.site for lookup in work.lookups]
    assert 15 < makers.count(2) < 45
    assert repetition.count(PriorAvailability.AT_ONCE) == makers.count(1)
    # No site is ever open together with C, so its studies are never copied.
    assert repetition.count(PriorAvailability.NOT_THAT_DAY) == makers.count(2)
    reachability = Reachability(work, planned.week, 2)
    assert set(reachability.available_by_hour(0)) == {Fraction(1, 2)}
    assert set(reachability.unavailable_by_hour(2)) == {1}
    assert reachability.kept_nowhere_else(2) == 1


def test_studies_are_available_while_opening_hours_overlap() -> None:
    planned = plan(
        site("A", "Mon 08:00-12:00", questions_a_day=40),
        site("B", "Mon 10:30-14:00", studies_a_day=10),
    )
    work, repetition, _ = simulate(planned)
    shares = Reachability(work, planned.week, 1).available_by_hour(0)
    assert shares[8:15] == [0, 0, Fraction(1, 2), 1, 1, 1, 0]
    assert sum(share or 0 for share in shares) == Fraction(7, 2)
    half_past_ten = 630 * MINUTE_US
    early = sum(lookup.when < half_past_ten for lookup in work.lookups)
    assert 0 < early < len(work.lookups)
    assert repetition.count(PriorAvailability.AT_ONCE) == len(work.lookups) - early
    assert repetition.count(PriorAvailability.LATER) == early
    begun = [each.first_minute for each in repetition.network.transfers]
    assert begun
    assert min(begun) == 630
    assert begun.count(630) == sum(
        work.fetches_images(lookup) for lookup in work.lookups if lookup.when < half_past_ten
    )


def test_a_copy_makes_a_study_available_after_its_maker_has_closed() -> None:
    planned = plan(
        site("A", "Mon 08:00-12:00", studies_a_day=60, partner="C"),
        site("B", questions_a_day=60),
        site("C"),
        elsewhere_percent=100,
        recent_percent=100,
    )
    work, week = PlanWorkload(planned, 0), planned.week
    noon = 720 * MINUTE_US
    for copies, expected in ((1, PriorAvailability.NOT_THAT_DAY), (2, PriorAvailability.AT_ONCE)):
        repetition = Repetition(work, week, copies, None, no_messages)
        evening = [each.availability for each in repetition.results if each.lookup.when >= noon]
        assert evening
        assert set(evening) == {expected}


def test_later_that_day_ends_at_midnight_by_the_clock_of_the_site_that_searches() -> None:
    sites = (
        site("B", "Mon 16:00-24:00", studies_a_day=1),
        site("A", "always on", questions_a_day=40, time_zone="+09:00"),
    )
    planned = plan(*sites)
    work, week = PlanWorkload(planned, 0), planned.week
    repetition = Repetition(work, week, 1, None, no_messages)
    # Minutes are by B's clock, by which A's midnight is at 15:00.
    for result in repetition.results:
        minute = result.lookup.when // MINUTE_US
        expected = (
            PriorAvailability.AT_ONCE
            if minute >= 960
            else PriorAvailability.LATER
            if minute >= 900
            else PriorAvailability.NOT_THAT_DAY
        )
        assert result.availability is expected, minute


@pytest.mark.expensive
@pytest.mark.parametrize("seed", range(2))
def test_a_second_copy_makes_no_lookup_worse(seed: int) -> None:
    work, answers = simulated(seed)
    week = work.plan.week
    for model in (answers, None):
        one_copy, two_copies = (
            Repetition(work, week, copies, model, no_messages).results for copies in (1, 2)
        )
        pairs = [
            (a.availability, b.availability) for a, b in zip(one_copy, two_copies, strict=True)
        ]
        assert all(two <= one for one, two in pairs), seed
        assert any(two < one for one, two in pairs), seed


@pytest.mark.parametrize("seed", range(3))
def test_a_site_that_never_closes_makes_no_lookup_worse(seed: int) -> None:
    work = PlanWorkload(plan_with_different_hours(seed), 0)
    week = work.plan.week
    always = week.with_always_open(3)
    before, after = (
        Repetition(work, hours, 1, None, no_messages).results for hours in (week, always)
    )
    assert all(b.availability <= a.availability for a, b in zip(before, after, strict=True)), seed


def test_copies_go_to_sites_that_are_open_when_the_others_are_closed() -> None:
    example = plan(
        site("A", "Mon-Fri 08:00-18:00", studies_a_day=10, questions_a_day=1, partner="B"),
        site("B", "Mon-Fri 09:00-18:00"),
        site("C", "Mon-Fri 12:00-23:00"),
        site("D", "Mon-Fri 12:00-23:00"),
        site("E", "Sat-Sun 00:00-24:00"),  # never open together with A
        least=2,
    )
    work = PlanWorkload(example, 0)
    copies = StudyCopies(work, example.week, example.holders)
    chosen = {copies.copied_to(work.old_study(0, turn)) for turn in range(40)}
    assert chosen == {(2,), (3,)}
    all_holders = StudyCopies(work, example.week, 5).copied_to(work.old_study(0, 0))
    assert sorted(all_holders) == [1, 2, 3]


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(2), every=4))
def test_all_open_sites_answer_and_all_holders_among_them_find_the_study(seed: int) -> None:
    work, answers = simulated(seed)
    copies = StudyCopies(work, work.plan.week, work.plan.copies)
    assert answers.refused == 0
    assert len(answers.answered_by) == len(work.lookups)
    # In the minute in which a site opens, its node is still linking.
    edges = {start for start in work.plan.week.starts if work.plan.week.mask(start)}
    for lookup in work.lookups:
        answered = answers.answered(lookup)
        if lookup.when // MINUTE_US not in edges:
            assert answered == lookup.open_sites(work.plan.week), (seed, lookup)
        holders = copies.holders(lookup.study) & ~(1 << lookup.site)
        if lookup.study.when < 0:
            assert answers.found_by[lookup.number] == answered & holders, (seed, lookup)


def test_messages_are_counted_on_the_lines_of_both_sites() -> None:
    _, answers = simulated(0)
    sent = sum(hour.queries for hours in answers.up for hour in hours)
    received = sum(hour.queries for hours in answers.down for hour in hours)
    assert sent == received > 0
    for lines in (answers.up, answers.down):
        totals = [hour.total for hours in lines for hour in hours]
        assert sent < sum(totals)
        assert min(totals) >= 0


def test_sites_have_the_planned_number_of_lookups_within_their_opening_hours() -> None:
    planned = plan(
        site("A", "Mon-Fri 09:00-17:00", questions_a_day=400, studies_a_day={"CT": 300}),
        site("B", studies_a_day=300),
        days=7,
    )
    work = PlanWorkload(planned, 0)
    week = planned.week
    mine = [lookup for lookup in work.lookups if lookup.site == 0]
    assert all(week.mask(each.when // MINUTE_US) & 1 for each in mine)
    monday = sum(each.when < 1440 * MINUTE_US for each in mine)
    assert abs(monday - 400) < 4 * 400**0.5  # Poisson: four standard deviations
    assert {study.modality for study in work.studies if study.site == 0} == {2}
    assert (
        PlanWorkload(plan_with_different_hours(5, copies=1), 0).lookups
        == PlanWorkload(plan_with_different_hours(5, copies=3), 0).lookups
    )
