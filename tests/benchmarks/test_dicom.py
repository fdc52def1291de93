"""The benchmark of DICOM transfers compares the node with Orthanc and a bare archive."""

from pathlib import Path

import pytest

from benchmarks import dicom
from benchmarks.measurement import BenchmarkContext
from testbed.nodes import NotHere


@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.timeout(240)
def test_each_transfer_is_compared_with_orthanc_and_a_bare_archive(tmp_path: Path) -> None:
    context = BenchmarkContext(tmp_path, quick=True, rounds=1, seed=1, say=lambda _: None)
    try:
        figures = {figure.name: figure for figure in dicom.bench(context)}
    except NotHere as missing:
        pytest.skip(str(missing))
    for series in ("generated CT", "generated MR"):
        assert figures[f"{series}, {dicom.STORE}: node : bare archive"].median > 0
        for row in dicom.GOALS:
            assert figures[f"{series}, {row}: node : Orthanc"].processor
    assert not list(tmp_path.iterdir())
