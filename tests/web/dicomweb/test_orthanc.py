"""Orthanc's DICOMweb plug-in searches, stores and retrieves at a node."""

from pathlib import Path

import pytest
import trio

from tests.interop.orthanc_or_skip import orthanc_or_skip
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import local_mesh, uids
from tests.web.dicomweb.web_client import web_client

PLUGINS = Path("/usr/share/orthanc/plugins")
ASK = "/dicom-web/servers/meshpacs"


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(120)
async def test_orthanc_uses_the_node_over_dicomweb(tmp_path):
    if not list(PLUGINS.glob("*DicomWeb*")):
        pytest.skip("It needs Orthanc's plug-in; on Debian: apt-get install orthanc-dicomweb.")
    (tmp_path / "a.dcm").write_bytes(instance(1, study="1.2.1"))
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "b", {"1": instance(1, study="1.2.2")})
        async with web_client(node.service, tmp_path) as web:
            token = web.session.headers["Authorization"].removeprefix("Bearer ")
            server = {"Url": web.url + "/", "Username": "orthanc", "Password": token}
            options = {"Plugins": [str(PLUGINS)], "DicomWeb": {"Servers": {"meshpacs": server}}}

            def use_orthanc() -> None:
                with orthanc_or_skip(tmp_path / "o", **options) as orthanc:
                    taken = orthanc.import_files(tmp_path / "a.dcm")
                    stored = orthanc.ask(f"{ASK}/stow", {"Resources": taken, "Synchronous": True})
                    assert stored["InstancesCount"] == "1"
                    found = orthanc.ask(f"{ASK}/qido", {"Uri": "/studies"})
                    assert {match["0020000D"]["Value"] for match in found} == {"1.2.1", "1.2.2"}
                    wanted = {"Resources": [{"Study": "1.2.2"}], "Synchronous": True}
                    got = orthanc.ask(f"{ASK}/retrieve", wanted)
                    assert got["ReceivedInstancesCount"] == "1"
                    assert len(orthanc.ask("/instances")) == 2

            await trio.to_thread.run_sync(use_orthanc)
        assert uids(await node.find()) == ["1.2.1", "1.2.2"]
