"""Tests can run an Orthanc, import files into it and add modalities."""

from pathlib import Path

import pytest

from testbed.nodes import Broken
from tests.interop.orthanc_or_skip import orthanc_or_skip
from tests.mesh.fetching.fetch_nodes import instance

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(120)]


def test_an_orthanc_imports_files_lists_modalities_and_ends(tmp_path: Path) -> None:
    (tmp_path / "a.dcm").write_bytes(instance(1))
    with orthanc_or_skip(tmp_path / "o", title="OTTO", DicomAssociationCloseDelay=1) as found:
        assert found.ask("/system")["DicomAet"] == "OTTO"
        (taken,) = found.import_files(tmp_path / "a.dcm")
        assert found.ask("/instances") == [taken]
        found.add_modality("us", "MESHPACS", "127.0.0.1", 104)
        assert found.ask("/modalities") == ["us"]
        with pytest.raises(Broken, match="404"):
            found.ask("/nothing")
    assert found.process.poll() is not None
