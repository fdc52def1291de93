"""The benchmark of forwarding writes into the feature's store, and must follow its changes."""

import pytest

from benchmarks import forward
from benchmarks.measurement import BenchmarkContext
from testbed.nodes import NotHere


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(240)
def test_all_four_goals_are_measured(tmp_path):
    try:
        figures = forward.bench(BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=print))
    except NotHere as error:
        pytest.skip(str(error))
    assert sum(figure.goal is not None for figure in figures) == 4
