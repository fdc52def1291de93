"""The benchmark of two holders compares each fetch with one from the faster holder alone."""

from pathlib import Path

import pytest

from benchmarks import wan_holders
from benchmarks.measurement import BenchmarkContext
from benchmarks.wan_holders import Fetched, Row, Work, figures_of
from testbed.images import Study
from testbed.nodes import NotHere
from testbed.series import generated_ct

CT = generated_ct(seed=1)

ALONE = Fetched(seconds=10, received_bytes=20_000_000, slower_bytes=0)


def missed_goals(uploads_mbit: tuple[int, int], both: Fetched, images: int = 84) -> list[str]:
    row = Row(Work(CT, images, Study(1), Study(2)), *uploads_mbit)
    figures = figures_of(row, both=[both], alone=[ALONE])
    return [figure.name.removeprefix(f"{row.name}: ") for figure in figures if figure.met is False]


def test_a_second_holder_may_cost_three_tenths_and_a_second() -> None:
    assert missed_goals((10, 40), Fetched(13.9, 20_000_000, 0)) == []
    assert missed_goals((10, 40), Fetched(14.1, 20_000_000, 0)) == ["both"]


def test_an_equal_holder_must_save_three_tenths() -> None:
    assert missed_goals((20, 20), Fetched(6.9, 20_000_000, 10_000_000)) == []
    assert missed_goals((20, 20), Fetched(7.1, 20_000_000, 10_000_000)) == ["both : alone"]


def test_a_thin_line_and_duplicates_have_limits_for_a_series_but_not_for_one_image() -> None:
    wasteful = Fetched(seconds=10, received_bytes=22_100_000, slower_bytes=2_600_000)
    assert missed_goals((2, 50), wasteful) == ["sent by the slower", "duplicates"]
    assert missed_goals((2, 50), wasteful, images=1) == []


def test_no_node_starts_unless_a_row_is_selected(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    context = BenchmarkContext(tmp_path, True, rounds=1, seed=1, say=lambda _: None, only=["loss"])
    assert wan_holders.bench(context) == []


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(120)
def test_a_selected_row_is_fetched_from_both_holders_and_from_one(tmp_path: Path) -> None:
    row = "holders at 20 + 20 Mbit/s, generated CT"
    context = BenchmarkContext(tmp_path, True, rounds=1, seed=1, say=lambda _: None, only=[row])
    try:
        figures = {figure.name: figure for figure in wan_holders.bench(context)}
    except NotHere as missing:
        pytest.skip(str(missing))
    assert all(name.startswith(row) for name in figures)
    assert figures[f"{row}: both : alone"].goal is not None
    assert figures[f"{row}: sent by the slower"].median > 0
