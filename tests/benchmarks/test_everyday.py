"""The benchmark of everyday work uses each interface of the node, and must follow their changes."""

import pytest

from benchmarks import everyday
from benchmarks.measurement import BenchmarkContext, Figure
from testbed.nodes import NotHere


def summary(ratios):
    return everyday.summary({row: Figure(row.name, "x", (value,), "") for row, value in ratios})


def test_the_worst_row_is_first_and_the_averages_leave_out_the_extra_row():
    one, other, third, *_ = everyday.ROWS
    (extra,) = (row for row in everyday.ROWS if not row.in_mean)
    *rows, mean, median = summary([(one, 16), (extra, 100), (other, 0.5), (third, 1)])
    assert [row.name for row in rows] == [other.name, third.name, one.name, extra.name]
    assert (mean.median, median.median) == pytest.approx((2, 1))


def test_the_averages_have_their_goal_only_with_all_46_rows():
    ratios = [(row, 1.9) for row in everyday.ROWS]
    for average in summary(ratios)[-2:]:
        assert (len(average.values), average.met) == (46, False)
    assert summary(ratios[1:])[-1].goal is None


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(240)
@pytest.mark.parametrize(
    "rows",
    [everyday.MESH_ROWS, everyday.READING_ROWS + everyday.STORING_ROWS],
    ids=["in a mesh", "alone"],
)
def test_each_row_is_measured(tmp_path, monkeypatch, rows):
    names = {row.name for row in rows}
    monkeypatch.setattr(BenchmarkContext, "wants", lambda _, name: name in names)
    try:
        figures = everyday.bench(
            BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=print)
        )
    except NotHere as error:
        pytest.skip(str(error))
    assert {figure.name for figure in figures} == names | {"geometric mean", "median"}
