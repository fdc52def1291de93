"""The benchmark of the delay probes a line while replication and other programs fill it."""

from pathlib import Path

import pytest

from benchmarks import wan_delay
from benchmarks.measurement import BenchmarkContext
from benchmarks.wan_delay import COPIES, ROWS, Load, figures_of
from benchmarks.wan_ways import RSYNC
from testbed.nodes import NotHere


def missed_goals(load: Load, way: str = COPIES) -> list[str]:
    figures = figures_of(ROWS[0], way, [load])
    return [figure.name.rpartition(", ")[2] for figure in figures if figure.met is False]


def quick_context(folder: Path, only: str) -> BenchmarkContext:
    return BenchmarkContext(folder, quick=True, rounds=1, seed=1, say=lambda _: None, only=[only])


def test_copies_must_keep_the_delay_low_and_the_line_in_use() -> None:
    assert missed_goals(Load([49] * 100, share=0.8)) == []
    assert missed_goals(Load([51] * 100, share=0.8)) == ["median delay"]
    assert missed_goals(Load([49] * 100, share=0.79)) == ["share of the line"]


def test_only_a_few_probes_may_be_very_late() -> None:
    assert missed_goals(Load([0] * 96 + [900] * 4, share=1)) == []
    assert missed_goals(Load([0] * 94 + [201] * 6, share=1)) == ["95th percentile"]


def test_the_peers_have_no_goals() -> None:
    assert missed_goals(Load([900] * 100, share=0.1), RSYNC) == []


def test_nothing_starts_if_only_other_rows_are_wanted(tmp_path: Path) -> None:
    assert wan_delay.bench(quick_context(tmp_path, only="holders")) == []


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(120)
def test_one_row_is_measured_alone_while_its_line_carries_a_copy(tmp_path: Path) -> None:
    try:
        measured = wan_delay.bench(quick_context(tmp_path, only="telephone at 2 Mbit/s"))
    except NotHere as missing:
        pytest.skip(str(missing))
    figures = {figure.name.removeprefix("telephone at 2 Mbit/s: "): figure for figure in measured}
    assert not any(name.startswith("telephone") for name in figures)
    assert sum(figure.goal is not None for figure in measured) == 3
    assert 1 < figures["copies, share of the line"].median < 110
