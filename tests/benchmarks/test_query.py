"""The benchmark of queries compares a mesh with Orthancs, and two sizes of archive and of mesh."""

import pytest

from benchmarks import query
from benchmarks.measurement import BenchmarkContext
from testbed.nodes import NotHere


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(300)
def test_each_search_has_a_goal_and_a_ratio(tmp_path, monkeypatch):
    monkeypatch.setattr("benchmarks.measurement.SETTLED_S", 1.0)
    try:
        figures = query.bench(BenchmarkContext(tmp_path, True, 1, 1, lambda _: None))
    except NotHere as missing:
        pytest.skip(str(missing))
    judged = [figure for figure in figures if figure.goal]
    assert len(judged) == len(query.BESIDE_ORTHANCS) + len(query.FEW_MATCHES) + 1
    assert all(figure.unit == "x" for figure in judged)
