"""Viewers of a shared study choose leaves as the page does; the clinic sends few of them twice."""

import json
import random
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshpacs.common.ids import MILLISECOND, SECOND
from meshpacs_sim.simulation.latency import Constant
from meshpacs_sim.strategies import shared_study
from meshpacs_sim.strategies.shared_study import (
    SHOWN,
    OtherBrowser,
    SharedStudy,
    Viewers,
    choose_leaf,
)
from tests.costs import sampled
from tests.web.script_tests import run_script

SCRIPTS = Path(__file__).parents[3] / "meshpacs" / "web" / "page" / "static" / "sharing"

LEAVES = 6

HEADERS = 1.093
"""Bytes on the line for each byte of a leaf."""


def situation(draws: random.Random) -> dict[str, Any]:
    def some(share: float) -> list[int]:
        return [leaf for leaf in range(LEAVES) if draws.random() < share]

    return {
        "missing": some(0.7),
        "browsers": [{"has": some(0.4), "loads": some(0.2)} for _ in range(draws.randrange(5))],
        "isFromClinic": draws.random() < 0.5,
        "isClinicFaster": draws.random() < 0.5,
        "random": draws.random(),
    }


def flags(leaves: list[int]) -> shared_study.Bools:
    return np.isin(np.arange(LEAVES), leaves)


def test_the_simulator_chooses_the_same_leaves_as_the_page() -> None:
    draws = random.Random(1)
    situations = [situation(draws) for _ in range(1_000)]
    ours = [
        choose_leaf(
            flags(each["missing"]),
            [OtherBrowser(flags(one["has"]), flags(one["loads"])) for one in each["browsers"]],
            lambda bound, drawn=each["random"]: int(drawn * bound),  # type: ignore[misc]
            from_clinic=each["isFromClinic"],
            is_clinic_faster=each["isClinicFaster"],
        )
        for each in situations
    ]
    done = run_script(Path(__file__).with_name("choose_leaf.mjs"), given=json.dumps(situations))
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == ours
    assert len(set(ours)) == LEAVES + 1


@pytest.mark.parametrize(
    ("file", "name", "value"),
    [
        ("leaves.js", "FROM_CLINIC", shared_study.FROM_CLINIC),
        ("leaves.js", "FROM_BROWSERS", shared_study.FROM_BROWSERS),
        ("leaves.js", "QUIET_MS", shared_study.POLL_US / MILLISECOND),
        ("leaves.js", "SLOW_MS", shared_study.SLOW_US / MILLISECOND),
        ("leaves.js", "MUCH_FASTER", shared_study.MUCH_FASTER),
        ("leaves.js", "OUTDATED_MS", shared_study.OUTDATED_US / MILLISECOND),
        ("peers.js", "GROUP", shared_study.GROUP),
        ("peers.js", "LOADING_MS", shared_study.LOADING_US / MILLISECOND),
    ],
)
def test_the_simulator_has_the_parameters_of_the_page(file: str, name: str, value: float) -> None:
    found = re.search(rf"const {name} = ([\d_]+);", (SCRIPTS / file).read_text(encoding="utf-8"))
    assert found
    assert int(found[1]) == value


def simulated(seed: int = 1, **values: Any) -> SharedStudy:
    table = Viewers(**{"count": 4, "study_mb": 40.0, "up_mbit": 1000.0, **values})
    study = SharedStudy(table, Constant(), seed)
    study.run()
    return study


def sent(study: SharedStudy) -> float:
    """Leaves sent by the clinic, in times the study."""
    return study.clinic_sent / HEADERS


@pytest.mark.expensive
def test_the_clinic_sends_the_first_images_to_each_browser_and_the_others_about_once() -> None:
    for count in (1, 4, 8):
        expected = 1 + (count - 1) * SHOWN / 160
        assert sent(simulated(count=count, study_mb=80)) == pytest.approx(expected, abs=0.04)


@pytest.mark.expensive
def test_browsers_exchange_leaves_in_groups_of_eight() -> None:
    groups = [sent(simulated(count=count, study_mb=80)) for count in (8, 1, 9)]
    assert groups[2] == pytest.approx(groups[0] + groups[1], abs=0.04)


@pytest.mark.parametrize("count", sampled([2, 4, 8], every=3))
@pytest.mark.parametrize("up_mbit", [1, 2, 5])
def test_browsers_that_send_slowly_are_not_slower_together_than_alone(
    count: int, up_mbit: float
) -> None:
    values = {"count": count, "up_mbit": up_mbit, "study_mb": 79, "image_mb": 1.0}
    alone, together = (simulated(strategy=each, **values) for each in ("alone", "meshpacs"))
    # The last leaves of a browser can come so slowly that the clinic is asked for them, too.
    assert together.now < alone.now + 10 * SECOND


@pytest.mark.expensive
def test_with_quick_browsers_the_clinic_sends_little_twice() -> None:
    for opened_s in (2, 120):
        assert simulated(study_mb=200, up_mbit=50, opened_s=opened_s).clinic_sent < 1.3


@pytest.mark.parametrize(("study_mb", "measured"), [(53, 1.26), (79, 1.26), (200, 1.17)])
def test_the_clinic_sends_as_much_as_with_four_real_browsers(
    study_mb: float, measured: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_study, "SHOWN", 5)  # these browsers decoded four images ahead
    study = simulated(study_mb=study_mb, image_mb=0.525, down_mbit=1000)
    assert study.clinic_sent == pytest.approx(measured, abs=0.06)


def test_without_each_other_all_wait_until_the_clinic_has_sent_everything_to_each() -> None:
    study = simulated(strategy="alone")
    assert sent(study) == pytest.approx(4, abs=0.01)
    # 20 Mbit/s carry 2.5 MB/s.
    for browser in study.browsers:
        assert browser.complete_us / SECOND == pytest.approx(4 * HEADERS * 40 / 2.5, rel=0.06)


@pytest.mark.expensive
def test_browsers_that_load_in_order_ask_the_clinic_for_the_same_leaves() -> None:
    for seed in range(1, 4):
        assert sent(simulated(seed, strategy="in_order")) > sent(simulated(seed)) + 0.02


def test_without_the_clinic_all_get_what_one_of_them_has() -> None:
    study = simulated(lost_percent=50)
    first, *others = (browser.has for browser in study.browsers)
    assert 0.5 <= first.mean() < 0.6
    assert all((first == other).all() for other in others)
    assert study.now < study.lost_us + SECOND
    assert [browser.complete_us for browser in study.browsers] == [-1] * 4


def test_whoever_comes_after_the_clinic_has_gone_cannot_open_the_study() -> None:
    study = simulated(lost_percent=2, opened_s=600)
    late = [browser for browser in study.browsers if browser.opened_us > study.lost_us]
    assert len(late) == 3
    assert not any(browser.has.any() for browser in late)


def test_a_leaf_that_another_browser_sends_too_slowly_comes_from_the_clinic() -> None:
    large = {"image_mb": 1.0, "study_mb": 20}
    quick, slow = (sent(simulated(**large, up_mbit=up_mbit)) for up_mbit in (100, 0.2))
    assert slow > quick + 0.5


@pytest.mark.expensive
def test_a_leaf_that_takes_the_clinic_long_is_requested_by_others_as_well() -> None:
    quick, slow = (sent(simulated(clinic_mbit=mbit, study_mb=10)) for mbit in (20, 0.1))
    assert slow > quick + 0.05


def test_large_images_have_a_smaller_leaf_at_the_end() -> None:
    study = simulated(image_mb=2.5, study_mb=5)
    assert study.sizes == [1 << 20, 1 << 20, 2_500_000 - (2 << 20)] * 2


def test_the_same_seed_gives_the_same_run() -> None:
    one, again, other = (
        [browser.complete_us for browser in simulated(seed).browsers] for seed in (1, 1, 2)
    )
    assert one == again != other
