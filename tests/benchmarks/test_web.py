"""The benchmark of DICOMweb compares the node with Orthanc's plug-in."""

from pathlib import Path

import pytest

from benchmarks import web
from benchmarks.measurement import BenchmarkContext, at_least
from testbed.nodes import NotHere


@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(240)
def test_each_request_is_compared_with_orthanc(tmp_path: Path) -> None:
    said: list[str] = []
    context = BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=said.append)
    try:
        figures = {figure.name: figure for figure in web.bench(context)}
    except NotHere as missing:
        pytest.skip(str(missing))
    for series in ("generated CT", "generated MR"):
        assert figures[f"{series}, a frame: node : Orthanc"].goal == at_least(1)
        assert (f"{series}, {web.TLS}: node" in figures) != said[0].startswith("TLS is left out")
        for row in (web.RETRIEVAL, web.COLD, web.METADATA, web.FRAME, web.JPEG):
            assert figures[f"{series}, {row}: node : Orthanc"].processor
        assert figures[f"{series}, small, {web.JPEG}: node : Orthanc"].goal == at_least(1)
    assert figures["memory of the node"].median > 10
