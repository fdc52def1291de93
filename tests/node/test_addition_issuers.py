"""A result loses its sender's issuer when it becomes an addition, even if S3 is down then."""

import pytest

from meshpacs.archive.versions import reindexing
from meshpacs.common.disk import BucketUnavailable
from meshpacs.node import archive_check
from meshpacs.node.incoming import arrival_gate
from tests.node.incoming.test_arrival_gate import capture, owned, shown, two_clinics
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.mark.parametrize("event", ["nothing", "restart", "rebuild"])
async def test_an_addition_gets_its_studys_issuer_once_s3_is_back(tmp_path, monkeypatch, event):
    monkeypatch.setattr(arrival_gate, "SEEK_S", 0.1)
    monkeypatch.setattr(archive_check, "LATE_MARKS_S", 0.1)
    failures = []

    def fail(*_):
        failures.append(None)
        raise BucketUnavailable("S3 is down.")

    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh, with_copy=False)
        with monkeypatch.context() as outage:
            outage.setattr(reindexing, "read_header", fail)
            await store(south, "VIEWER", changed(capture(), IssuerOfPatientID="S"))
            await until(lambda: failures and owned(south) == {"North": 3})
            if event != "nothing":
                await south.stop()
                if event == "rebuild":
                    (south.home.archive / "index.sqlite").unlink()
                await south.start()
            assert shown(south) == {"S"}
        await until(lambda: shown(south) == {"N"})
        assert not south.context.archive.late_marked_studies()
