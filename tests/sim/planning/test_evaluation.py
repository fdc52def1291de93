"""Results for a plan: variants, tables, warnings and files."""

import re
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.cli import main
from meshpacs_sim.figures import table_plots
from meshpacs_sim.planning import report, tables
from meshpacs_sim.planning.bandwidth_use import bandwidth_uses, copies_from, warnings_of
from meshpacs_sim.planning.evaluation import Evaluation, evaluate
from meshpacs_sim.planning.plan import Plan
from meshpacs_sim.planning.repetition import PriorAvailability
from meshpacs_sim.simulation.transfers import FETCH
from meshpacs_sim.statistics.intervals import proportion_of
from tests.sim.planning.sample_plans import plan, plan_with_different_hours, site


def check_progress(done: int, of: int) -> None:
    assert 0 < done <= of


def two_repetitions() -> Plan:
    return plan_with_different_hours(7, copies=2, repeats=2)


@pytest.fixture(scope="module")
def evaluation() -> Evaluation:
    steps: list[tuple[int, int]] = []
    result = evaluate(two_repetitions(), lambda done, of: steps.append((done, of)))
    assert steps[-1][0] == steps[-1][1] == len(steps)
    return result


def test_variants_are_one_more_copy_and_the_best_site_always_on(evaluation: Evaluation) -> None:
    names = [variant.name for variant in evaluation.variants]
    assert names[:2] == ["as planned", "3 copies"]
    assert names[2].endswith(" always on")
    assert names[3] == f"3 copies and {names[2]}"
    shares = [variant.share(PriorAvailability.AT_ONCE) for variant in evaluation.variants]
    planned = shares[0]
    assert planned is not None
    assert all(share is not None and share.value >= planned.value for share in shares)


@pytest.mark.expensive
def test_the_summary_names_what_a_plan_leaves_out(evaluation: Evaluation) -> None:
    assert "holidays and outages" in tables.summary(evaluation)[-1]


@pytest.mark.expensive
def test_few_repetitions_give_an_interval_over_lookups(evaluation: Evaluation) -> None:
    planned = evaluation.planned
    at_once = sum(each.count(PriorAvailability.AT_ONCE) for each in planned.repetitions)
    independent = proportion_of(at_once, planned.lookups())
    share = planned.share(PriorAvailability.AT_ONCE)
    assert share is not None
    assert share.value == independent.value
    assert share.half_width < 2 * independent.half_width


@pytest.mark.release
@pytest.mark.slow
def test_the_real_protocol_and_opening_hours_give_the_same_availability(
    evaluation: Evaluation,
) -> None:
    assert evaluation.same_answers == len(evaluation.works[0].lookups) > 50
    thorough = evaluate(two_repetitions(), check_progress, thorough=True)
    assert thorough.thorough
    for pair in zip(evaluation.variants, thorough.variants, strict=True):
        first, second = (variant.share(PriorAvailability.AT_ONCE) for variant in pair)
        assert first == second, pair[0].name


@pytest.mark.release
@pytest.mark.expensive
def test_the_same_seed_gives_the_same_bytes(evaluation: Evaluation, tmp_path: Path) -> None:
    again = evaluate(two_repetitions(), check_progress)
    first, second = (report.write(each, tmp_path / str(id(each))) for each in (evaluation, again))
    assert [file.name for file in first] == [
        "plan.html",
        "plan.toml",
        "sites.csv",
        "hours.csv",
        "lines.csv",
        "transfers.csv",
    ]
    for one, other in zip(first, second, strict=True):
        assert one.read_bytes() == other.read_bytes(), one.name
    assert Plan.load(first[1]) == evaluation.plan


@pytest.mark.expensive
def test_csv_tables_agree_with_the_simulated_transfers_and_lookups(
    evaluation: Evaluation, tmp_path: Path
) -> None:
    report.write(evaluation, tmp_path)
    lines = (tmp_path / "lines.csv").read_text(encoding="utf-8").splitlines()[1:]
    variants, sites = len(evaluation.variants), len(evaluation.plan.site)
    assert len(lines) == variants * sites * 2 * 168
    images = {"up": 0, "down": 0}
    for line in lines:
        words = line.split(",")
        if words[0] == "as planned":
            images[words[2]] += int(words[7]) + int(words[8])
    moved = sum(
        each.size_bytes - each.left
        for repetition in evaluation.planned.repetitions
        for each in repetition.network.transfers
    )
    # Each hour is the rounded mean of two repetitions.
    assert all(abs(2 * total - moved) <= 2 * 2 * sites * 168 for total in images.values())
    hours = (tmp_path / "hours.csv").read_text(encoding="utf-8").splitlines()[1:]
    looked_up = sum(int(line.split(",")[5]) for line in hours)
    assert looked_up == evaluation.planned.lookups()


@pytest.mark.expensive
def test_low_bandwidth_late_copies_and_sites_that_never_meet_get_warnings() -> None:
    result = evaluate(
        plan(
            site("Nord", studies_a_day=200) | {"up_mbit": 4},
            site("Süd", "Mon-Fri 08:00-18:00", questions_a_day=20),
            site("West", "Sat 08:00-18:00", questions_a_day=20),
            copies=3,
            days=3,
        ),
        check_progress,
    )
    warnings = " ".join(warnings_of(result))
    assert "Nord's upload of 4 Mbit/s is more than 80.0 % full in" in warnings
    assert "Copies from Nord fall behind" in warnings
    assert "neither queries nor copies: Süd and West." in warnings
    assert "looked up in all repetitions" in warnings
    upload = bandwidth_uses(result, result.planned)[0]
    assert upload.busiest_share > 0.95
    assert copies_from(result.planned, 0).late > 0
    assert result.variants[1].name in {"West always on", "Süd always on"}
    assert len(result.variants) == 2


@pytest.mark.expensive
def test_sites_that_others_cannot_dial_meet_through_a_relay_and_only_then() -> None:
    result = evaluate(
        plan(
            site("Nord", studies_a_day=60, questions_a_day=40, reachable=False),
            site("Süd", studies_a_day=60, questions_a_day=40, reachable=False),
            site("West", "Mon-Fri 06:00-14:00", questions_a_day=5),
            elsewhere_percent=100,
            recent_percent=0,
            punching=False,
        ),
        check_progress,
    )
    assert result.same_answers >= 0.95 * len(result.works[0].lookups), "as the real protocol does"
    share = result.planned.share(PriorAvailability.AT_ONCE)
    assert share is not None
    assert 0 < share.value < 1
    assert "In 128 hours a week several sites are open, but none" in " ".join(warnings_of(result))
    table = next(
        each
        for each in tables.bandwidth_tables(result, result.planned)
        if "relayed" in each.caption
    )
    assert [row[0] for row in table.rows] == ["West"]
    assert float(table.rows[0][1]) > 0


def behind_routers(south: dict[str, bool], **more: object) -> Evaluation:
    """Two clinics that are open for an hour, and a rented relay."""
    hours = "Mon 08:00-09:00"
    return evaluate(
        plan(
            site("Nord", hours, studies_a_day=10, questions_a_day=5, reachable=False),
            site("Süd", hours, reachable=False, **south),
            site("Relay", hours, rented_relay=True),
            **more,
        ),
        check_progress,
    )


@pytest.mark.parametrize(
    ("more", "south", "is_relayed"),
    [({}, {}, False), ({"punching": False}, {}, True), ({}, {"punching": False}, True)],
)
def test_a_relay_carries_images_only_where_the_plan_says_that_punching_fails(
    more: dict[str, bool], south: dict[str, bool], is_relayed: bool
) -> None:
    result = behind_routers(south, least=2, **more)
    network = result.planned.repetitions[0].network
    assert network.arrived
    assert any(hour.relayed for hour in network.up[2]) == is_relayed


@pytest.mark.parametrize("key", ["least", "copies"])
def test_a_rented_relay_gets_no_copies(key: str) -> None:
    result = behind_routers({}, **{key: 2})
    transfers = result.planned.repetitions[0].network.transfers
    assert [transfer.dst for transfer in transfers] == [1] * len(result.works[0].studies)
    assert {variant.copies for variant in result.variants} == {2}


@pytest.mark.parametrize(
    ("clinic", "relay"),
    [
        ({}, {"reachable": False}),
        ({}, {"studies_a_day": 1}),
        ({}, {"questions_a_day": 1}),
        ({"partner": "B"}, {}),
    ],
)
def test_a_rented_relay_is_reachable_and_no_clinic(
    clinic: dict[str, object], relay: dict[str, object]
) -> None:
    with pytest.raises(LocalFault, match=r"site\[1\].rented_relay"):
        plan(
            site("A", studies_a_day=1, questions_a_day=1) | clinic,
            site("B", rented_relay=True) | relay,
        )


@pytest.mark.parametrize("step", [1, -1], ids=["thin first", "thin last"])
def test_the_order_of_the_sites_does_not_choose_the_holder(step: int) -> None:
    hours = "Mon 08:00-12:00"
    sites = [
        site("Thin", hours, studies_a_day=1) | {"up_mbit": 2},
        site("Fast", hours, studies_a_day=20) | {"up_mbit": 50},
        site("Asking", hours, questions_a_day=30),
    ]
    sites[1]["partner"] = "Thin"
    sites[0]["partner"] = "Fast"
    planned = plan(*sites[::step], copies=2, elsewhere_percent=100, recent_percent=0)
    network = evaluate(planned, check_progress).planned.repetitions[0].network
    sources = {transfer.src for transfer in network.transfers if transfer.rank == FETCH}
    assert [planned.site[source].name for source in sources] == ["Fast"]


def test_without_a_site_that_others_can_dial_nothing_is_available() -> None:
    result = evaluate(
        plan(
            site("Nord", studies_a_day=20, reachable=False),
            site("Süd", questions_a_day=20, reachable=False),
            elsewhere_percent=100,
        ),
        check_progress,
    )
    assert result.planned.repetitions[0].count(PriorAvailability.AT_ONCE) == 0
    assert any(each.startswith("No site can be dialled") for each in warnings_of(result))


@pytest.mark.expensive
def test_a_plan_without_lookups_of_priors_from_elsewhere_has_no_shares() -> None:
    result = evaluate(
        plan(site("A", studies_a_day=5, questions_a_day=5), site("B"), elsewhere_percent=0),
        check_progress,
    )
    assert tables.summary(result) == ["Nobody looked up a prior that was made at another site."]
    assert report.html_of(result)


@pytest.mark.journey
def test_the_example_can_be_copied_edited_and_evaluated(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, out = tmp_path / "mine.toml", tmp_path / "out"
    assert main.run(["plan", str(file), "--new"]) == 0
    assert f"meshpacs-sim plan {file}" in capsys.readouterr().out
    assert main.run(["plan", str(file), "--new"]) == main.BROKEN
    text = file.read_text(encoding="utf-8")
    text = text.replace("days = 7", "days = 1").replace("repeats = 5", "repeats = 1")
    text = re.sub(r"questions_a_day = .*", "questions_a_day = 5", text)
    file.write_text(text, encoding="utf-8")
    assert main.run(["plan", str(file), "--out", str(out)]) == 0
    result = capsys.readouterr().out
    for name in ("Hospital", "Radiology North", "Night practice", "With 3 copies:", "Warnings"):
        assert name in result
    page = (out / "plan.html").read_text(encoding="utf-8")
    assert "What would help" in page
    assert "<script" not in page
    file.write_text(text.replace("up_mbit", "upload", 1), encoding="utf-8")
    assert main.run(["plan", str(file)]) == main.BROKEN
    assert "mine.toml, line " in capsys.readouterr().err


def test_the_plot_of_a_week_describes_its_worst_hour() -> None:
    values = [1.0] * 168
    values[30] = 0.25
    plot = table_plots.week(
        "w", "A week", [("A", values), ("B", [None] * 168)], "share", bad_is_low=True
    )
    assert "A: 25.0 % to 100 %, worst on Tue 06:00. B: nothing." in plot.description
    with pytest.raises(ValueError, match="168 hours"):
        table_plots.week("w", "A week", [("A", [1.0])], "share", bad_is_low=True)
