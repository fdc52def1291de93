"""The benchmark of shared studies uses the page's own modules, and must follow their changes."""

import pytest

from benchmarks import browsers
from benchmarks.measurement import BenchmarkContext, Unmeasurable
from testbed.nodes import NotHere


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(240)
def test_the_images_are_loaded_by_each_way(tmp_path):
    context = BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=print)
    try:
        figures = browsers.bench(context)
    except Unmeasurable as error:
        if isinstance(error.__cause__, NotHere):
            pytest.skip(str(error))
        raise
    assert [figure.name for figure in figures if figure.median > 0] == list(browsers.WAYS)
