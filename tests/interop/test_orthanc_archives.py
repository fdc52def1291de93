"""Whole archives move between Orthanc and a node, by `import` and `export --all`."""

import io
from contextlib import closing

import pydicom
import pytest

from testbed.images import SMALL_SIDE, Study, data_set, slices
from testbed.nodes import single_node
from tests.features.export.test_archive_export import listed
from tests.features.export.test_exports import KINDS, of_anna
from tests.interop.orthanc_or_skip import orthanc_or_skip

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.filterwarnings("ignore::UserWarning")]


def data_sets(orthanc):
    files = (orthanc.fetch(f"/instances/{each}/file") for each in orthanc.ask("/instances"))
    return {pydicom.dcmread(io.BytesIO(file)).SOPInstanceUID: data_set(file) for file in files}


@pytest.mark.parametrize("compression", [True, False])
def test_an_archive_comes_from_orthanc_and_returns_unchanged(tmp_path, compression):
    files = [of_anna(name, "1.1", number) for number, name in enumerate(KINDS)]
    files += [file for n in range(20) for file in slices(Study(n), 5, side=SMALL_SIDE)]
    with orthanc_or_skip(tmp_path / "old", StorageCompression=compression) as old:
        for file in files:
            old.ask("/instances", file)
        before = data_sets(old)
    out = tmp_path / "out"
    with single_node(tmp_path) as node:
        node.up()
        done = node.run("import", str(tmp_path / "old" / "storage"))
        assert (done["stored"], done["conflicts"], done["refused"]) == (len(files), 0, 0)
        body = {"folder": str(out), "all": True}
        with closing(node.client().lines("/v1/export/archive", body)) as events:
            next(events)  # one study is done
            node.kill()
        node.up()
        done = node.run("export", str(out), "--all")
    assert (done["instances"], done["complete"], done["unchanged"] > 0) == (len(files), True, True)
    assert listed(out).keys() == before.keys()
    with orthanc_or_skip(tmp_path / "new") as new:
        new.import_files(*out.rglob("IM*"))
        assert data_sets(new) == before
