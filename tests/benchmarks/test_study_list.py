"""The benchmark of separate practices writes indexes that a node can list."""

import pytest

from benchmarks import study_list
from benchmarks.measurement import BenchmarkContext


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
def test_separate_practices_are_compared_with_browsing(tmp_path):
    figures = study_list.bench_practices(BenchmarkContext(tmp_path, True, 1, 1, lambda _: None))
    assert [figure.unit for figure in figures if figure.goal] == ["x", "x"]
