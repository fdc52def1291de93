"""Searches of the real protocol while the books of real nodes replicate, and the fast models."""

from functools import cache
from statistics import mean

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.churn.models import DAY, HOUR, MINUTE
from meshpacs_sim.lab import Scenario, run
from meshpacs_sim.lab.run_inputs import RunInputs
from meshpacs_sim.workload import models
from meshpacs_sim.workload.clinics import EXACT, NEW, Arrival
from tests.costs import sampled

QUIET = {"holidays": 0, "vacation_days": 0, "outages": 0, "lost_disks_percent": 0}


def new(when, clinic, patient, megabytes=1):
    return Arrival(when, clinic, NEW, patient, patient, 0, 1, megabytes * 1_000_000)


def search(when, clinic, patient):
    return Arrival(when, clinic, EXACT, patient)


@pytest.fixture
def diary(tmp_path):
    """Runs five clinics with these arrivals; returns the queries and the totals."""

    def run_diary(*arrivals, copies=(), **tables):
        models.write(arrivals, tmp_path / "diary.csv")
        workload = {"kind": "diary", "file": str(tmp_path / "diary.csv")}
        tables = {"mesh": {"size": 5, "ping_s": 86_400}, "workload": workload, **tables}
        tables |= {"copies": {"days": 1, **QUIET, **dict(copies)}, "measure": {"sample_s": 86_400}}
        made = run(Scenario.of(tables))
        return made.results.queries.to_pydict(), totals_of(made)

    return run_diary


def totals_of(made):
    return dict(zip(*made.results.totals.to_pydict().values(), strict=True))


def test_a_copy_takes_the_time_that_the_slower_connection_needs(diary):
    lines = {"lines": [{"up_bps": 1_000_000}]}  # 150 MB take 20 minutes
    arrivals = new(0, 0, 7, megabytes=150), new(0, 1, 8), search(HOUR, 0, 8)
    for minutes, copies in ((18, 0), (23, 1)):
        _, totals = diary(*arrivals[:2], search(minutes * MINUTE, 0, 8), links=lines)
        assert totals["bytes_copied"] // 150_000_000 == copies


def test_fetches_raise_the_demand_and_a_cached_copy_gets_the_lease_without_a_transfer(diary):
    uses = [search(clinic * HOUR, clinic, 7) for clinic in range(5)]
    rare = [new(-HOUR, 0, 7), new(-HOUR, 0, 8), new(-HOUR, 1, 9)]
    queries, totals = diary(*rare, *uses, search(6 * HOUR, 0, 9))
    assert queries["copies_found"][3] >= 3
    # Five clinics have it, four with a lease. Only the first copy of each study was sent for that.
    assert (totals["copies_held"], totals["copies_cached"], totals["copies_made"]) == (9, 1, 3)


@pytest.mark.release
@pytest.mark.expensive
def test_without_a_cache_a_popular_study_has_more_copies_until_it_is_no_longer_used(diary):
    before = [new(-HOUR, 0, 7), new(-HOUR, 1, 9), *(search(n * HOUR, n, 7) for n in range(5))]
    for days, copies in ((1, 4), (56, 2)):
        later = search(days * DAY, 0, 9)
        _, totals = diary(*before, later, copies={"cache_gb": 0})
        assert totals["copies_held"] == copies + 2


def test_a_clinic_fetches_only_what_its_search_has_found(diary):
    ring = {"size": 12, "topology": {"kind": "ring"}}
    arrivals = new(-HOUR, 0, 7), search(MINUTE, 6, 7), search(2 * MINUTE, 1, 7)
    flood = {"strategy": "ball", "ttl": 1}
    queries, totals = diary(*arrivals, mesh=ring, search=flood, copies={"strategy": "none"})
    assert queries["discovered"] == [False, True]
    assert (totals["requests_all"], totals["served_all"], totals["copies_held"]) == (2, 1, 1)


@pytest.mark.parametrize(("crashed", "latest"), [(1, 1), (2, 0)])
def test_an_older_study_does_not_serve_a_request_for_the_latest_prior(diary, crashed, latest):
    arrivals = new(-2 * HOUR, 1, 7), new(-HOUR, 2, 7), search(2 * MINUTE, 0, 7)
    fault = {"kind": "crash", "at_s": 1, "nodes": [crashed]}
    _, totals = diary(*arrivals, faults=[fault], copies={"strategy": "none"})
    assert totals["served_all"] == totals["requests_latest"] == 1
    assert totals["served_latest"] == latest


def test_a_prior_on_the_origins_disk_is_local_but_its_own_study_is_not(diary):
    arrivals = new(-HOUR, 0, 7), new(-HOUR, 1, 7), search(2 * MINUTE, 0, 7)
    alone = {"mesh": {"size": 2}, "faults": [{"kind": "crash", "at_s": 1, "nodes": [1]}]}
    for strategy, has_copy in (("meshpacs", True), ("none", False)):
        queries, totals = diary(*arrivals, copies={"strategy": strategy}, **alone)
        assert (queries["retrievable"], queries["local"]) == ([False], [has_copy])
        assert totals["served_all"] == has_copy


@pytest.mark.parametrize("kind", ["crash", "partition"])
def test_a_copy_waits_until_another_node_can_be_reached(diary, kind):
    fault = {"kind": kind, "at_s": 1, "nodes": [1, 2, 3, 4]}
    arrivals = new(-HOUR, 1, 9), new(5 * MINUTE, 0, 7), search(2 * HOUR, 0, 9)
    assert diary(*arrivals, faults=[{**fault, "for_s": 1_800}])[1]["copies_made"] == 2
    assert diary(*arrivals, faults=[fault])[1]["copies_made"] == 1


def test_the_engine_has_no_oracle():
    with pytest.raises(LocalFault, match='strategy oracle, which takes fidelity = "kernel"'):
        Scenario.of({"copies": {"days": 1, "strategy": "oracle"}})


@cache
def under_churn(fidelity, **copies):
    """Two working days before the searches, and a day and a night of them."""
    table = {"days": 2, "studies_a_day": 4, "requests_a_day": 16, "popular_one_in": 10, **copies}
    churn = {"model": "office_hours", "stay_on_percent": 50, "zones": [-1, 1], "begins": 56}
    tables = {
        "fidelity": fidelity,
        "mesh": {"size": 24, "ping_s": 86_400},
        "search": {"strategy": "ball", "ttl": 1},
        "copies": table,
        "churn": churn,
        "workload": {"queries_per_minute": 0.25},
        "measure": {"queries": 360, "batch": 1, "sample_s": 3_600},
    }
    return run(Scenario.of(tables))


@pytest.mark.release
@pytest.mark.expensive
@pytest.mark.parametrize("copies", sampled([{}, {"cache_gb": 0}], every=2))
def test_under_churn_the_kernel_and_the_years_agree_with_the_engine(copies):
    kernel, engine = under_churn("kernel", **copies), under_churn("engine", **copies)
    for total in ("studies", "copies_made", "copies_held", "served_all"):
        assert totals_of(kernel)[total] == pytest.approx(totals_of(engine)[total], rel=0.08)
    fast, real = (each.results.queries.to_pydict() for each in (kernel, engine))
    for kind in (0, 1):  # rare, popular
        for column, tolerance in (("copies", 0.1), ("copies_up", 0.1), ("retrievable", 0.15)):
            means = [
                mean(v for v, n in zip(each[column], each["content"], strict=True) if n % 2 == kind)
                for each in (fast, real)
            ]
            assert means[0] == pytest.approx(means[1], rel=tolerance), (column, kind)
    assert mean(fast["messages"]) == pytest.approx(mean(real["messages"]), rel=0.15)


@pytest.mark.expensive
def test_messages_about_copies_are_counted_apart_from_searches():
    messages = under_churn("engine").results.messages.to_pylist()
    types = {row["type"] for row in messages if row["purpose"] == "copies"}
    assert {"OfferCopies", "Promises", "RenewPromises", "ReportRetrievals"} <= types


def with_hub(fidelity, **copies):
    """Node 0 is always on, and three practices have the same hours."""
    table = {"days": 7, "studies_a_day": 2, "requests_a_day": 0, **QUIET, **copies}
    churn = {"model": "office_hours", "always_on": 1, "stay_on_percent": 0, "left_on_percent": 0}
    tables = {"mesh": {"size": 4}, "copies": table, "churn": churn, "measure": {"queries": 1}}
    return RunInputs(Scenario.of(tables | {"fidelity": fidelity})).copy_simulation


@pytest.mark.expensive
@pytest.mark.parametrize("fidelity", ["kernel", "engine"])
def test_each_clinic_offers_its_own_space(fidelity):
    assert with_hub(fidelity, space_gb=[100, 0]).totals["copies_made"] == 3 * 14
    assert with_hub(fidelity, space_gb=[0, 100]).totals["fullest"] < 3 * 14


@pytest.mark.expensive
@pytest.mark.parametrize("fidelity", ["kernel", "engine"])
def test_without_moves_a_late_hub_gets_only_new_studies(fidelity):
    totals = with_hub(fidelity, days=21, join_days=[7], moves=False).totals
    assert totals["studies"] == 2 * (3 * 21 + 14)
    assert 2 * 4 * 12 <= totals["fullest"] <= 2 * 4 * 14


@pytest.mark.expensive
def test_searches_warn_of_hard_stops_and_days_off_but_not_of_a_future_member():
    def warned(**copies):
        return with_hub("engine", requests_a_day=10, **copies).totals["searches_warned"]

    assert warned() == warned(join_days=[0, 6]) == 0
    assert warned(hard_off_percent=1) > 0
    assert warned(days_off=100) > 0


@pytest.mark.parametrize(
    ("copies", "message"),
    [
        ({"space_gb": [1] * 5}, "5 values in copies.space_gb for 4 nodes"),
        ({"space_gb": []}, "copies.space_gb is wrong"),
        ({"join_days": [7]}, "join_days 7, which must be less than copies.days"),
        ({"demand": "visits", "strategy": "square_root"}, 'takes copies.demand = "lookups"'),
    ],
)
def test_values_that_cannot_be_simulated_are_refused(copies, message):
    with pytest.raises(LocalFault, match=message):
        with_hub("kernel", **copies)


def test_one_clinics_slow_copies_do_not_hold_up_another_clinics(diary):
    """Clinic 2 is the only one with space, and each study of clinic 0 takes over two hours."""
    links = {"lines": [{"up_bps": 100_000}, {}], "line_of": [0, 1, 1, 1, 1]}
    backlog = [new(0, 0, patient, megabytes=100) for patient in range(6)]
    arrivals = *backlog, new(10 * MINUTE, 1, 7), search(30 * MINUTE, 3, 7)
    _, totals = diary(*arrivals, copies={"space_gb": [0.0, 0.0, 10.0, 0.0]}, links=links)
    assert totals["bytes_copied"] == 1_000_000
