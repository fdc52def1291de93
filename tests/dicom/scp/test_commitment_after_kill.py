"""Storage commitment of running nodes: after a kill, and with Orthanc."""

import sys
import time
from pathlib import Path
from typing import Any

import pytest
import trio

from meshpacs.common.addresses import parse_address
from meshpacs.common.instances import InstanceReference
from meshpacs.dataset.uids import EXPLICIT_LITTLE, STORAGE_COMMITMENT
from meshpacs.dicom.protocol.storage_commitment import (
    CommitmentRequest,
    action_request,
    write_commitment_request,
)
from meshpacs.dicom.scu.requestor import AeEndpoint, open_association
from testbed.nodes import free_ports
from tests.cli.installed_program import ANYWHERE, Live, meshpacs, up
from tests.interop.commitment_scu import Modality
from tests.interop.orthanc_or_skip import orthanc_or_skip
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(180)]

ONE, TWO, THREE = (InstanceReference(CT, f"{STUDY}.1.{number}") for number in (1, 2, 3))
END_S = 30.0


def make_home(folder: Path) -> Path:
    """Make the home of a node with the first two instances."""
    home = folder / "nord"
    (folder / "in").mkdir()
    for number in (1, 2):
        (folder / "in" / f"{number}.dcm").write_bytes(instance(number))
    assert meshpacs(home, "init", "--name", "Nord", *ANYWHERE).code == 0
    assert meshpacs(home, "import", str(folder / "in")).code == 0
    return home


def request_and_kill(node: Live, after_s: float) -> None:
    """Send a request and kill the node after its response, while the association is open."""
    host, port = parse_address(node.ready["dicom"][0])
    data = write_commitment_request(CommitmentRequest("1.2.1", (ONE, TWO, THREE)), explicit=True)

    async def work() -> None:
        async with open_association(
            AeEndpoint(host, port, "MESHPACS", "PYNET"), (STORAGE_COMMITMENT, (EXPLICIT_LITTLE,))
        ) as requestor:
            assert (await requestor.ask(1, action_request(1), data)).status == 0
            await trio.sleep(after_s)
            node.process.kill()

    trio.run(work)
    node.process.wait()


@pytest.mark.skipif(sys.platform == "win32", reason="kill -9")
@pytest.mark.parametrize("after_s", [0.0, 0.5, 1.05])
def test_an_accepted_request_is_reported_after_a_kill(tmp_path: Path, after_s: float) -> None:
    home = make_home(tmp_path)
    modality = Modality()
    with modality.listening():
        address = f"127.0.0.1:{modality.port}"
        assert meshpacs(home, "dicom", "ae", "add", "PYNET", address).code == 0
        with up(home) as node:
            request_and_kill(node, after_s)
        assert modality.reports == []
        with up(home) as node:
            (report,) = modality.wait_reports(1)
            assert (report.uid, report.committed) == ("1.2.1", [ONE.sop_uid, TWO.sop_uid])
            assert report.failed == {THREE.sop_uid: 0x0112}
            until_none_is_open(home)
            assert "commitments_resumed" in node.log


def until_none_is_open(home: Path) -> dict[str, Any]:
    """Wait until all transactions are reported, and return the status."""
    until_s = time.monotonic() + END_S
    while True:
        status: dict[str, Any] = meshpacs(home, "status", "--json").json
        if not status["commitments"]["open"]:
            return status
        assert time.monotonic() < until_s, status["commitments"]
        time.sleep(0.05)


def test_orthanc_gets_the_report_on_a_new_association(tmp_path: Path) -> None:
    home = make_home(tmp_path)
    (tmp_path / "3.dcm").write_bytes(instance(3))
    with orthanc_or_skip(tmp_path / "orthanc", title="OTTO") as otto, up(home) as node:
        host, port = parse_address(node.ready["dicom"][0])
        otto.add_modality("us", "MESHPACS", host, port, AllowStorageCommitment=True)
        address = f"127.0.0.1:{otto.dicom_port}"
        assert meshpacs(home, "dicom", "ae", "add", "OTTO", address).code == 0
        holder = otto.import_files(tmp_path / "in" / "1.dcm", tmp_path / "in" / "2.dcm")
        (lacking,) = otto.import_files(tmp_path / "3.dcm")
        assert commitment_by(otto, holder) == ("Success", {})
        status, failures = commitment_by(otto, [*holder, lacking])
        assert (status, failures) == ("Failure", {THREE.sop_uid: 0x0112})
        # As a modality does: send an instance, then request commitment.
        otto.ask("/modalities/us/store", {"Resources": [lacking], "Synchronous": True})
        assert commitment_by(otto, [*holder, lacking]) == ("Success", {})
        until_none_is_open(home)
        assert node.log.count("commitment_reported") == 3
        assert node.log.count("new association") == 3


def test_orthanc_reports_to_the_node_on_a_new_association(tmp_path: Path) -> None:
    home = make_home(tmp_path)
    first, second = (tmp_path / "in" / f"{number}.dcm" for number in (1, 2))
    with orthanc_or_skip(tmp_path / "orthanc", title="OTTO") as otto, up(home) as node:
        host, port = parse_address(node.ready["dicom"][0])
        address = f"OTTO@127.0.0.1:{otto.dicom_port}"
        refused = meshpacs(home, "dicom", "commit", address, "--study", STUDY)
        assert refused.code == 2  # Orthanc does not know the node
        otto.add_modality("us", "MESHPACS", host, port, AllowStorageCommitment=True)
        otto.import_files(first)
        done = meshpacs(home, "dicom", "commit", address, "--study", STUDY, "--json")
        assert done.code == 1
        assert (done.json["reported"], done.json["committed"]) == (True, 1)
        assert done.json["failed"] == [{"sop_uid": TWO.sop_uid, "reason": "0112"}]
        otto.import_files(second)
        done = meshpacs(home, "dicom", "commit", address, str(first), str(second))
        assert (done.code, done.out) == (0, "OTTO has confirmed 2 instances.\n")
        nothing = meshpacs(home, "dicom", "commit", address, "--study", "1.2.3")
        assert nothing.code == 2
        assert "0 instances are selected." in nothing.err
        bad = meshpacs(home, "dicom", "commit", address, str(home / "config.toml"))
        assert (bad.code, "is not a readable DICOM file" in bad.err) == (2, True)
        otto.add_modality("us", "MESHPACS", host, free_ports(1)[0])  # a closed port
        late = meshpacs(home, "dicom", "commit", address, str(first), "--wait", "1")
        assert late.code == 1
        assert "has accepted the request, but not reported within 1 s." in late.out
        assert node.log.count("commitment_told") == 2


def commitment_by(otto: Any, resources: list[str]) -> tuple[str, dict[str, int]]:
    """Request commitment with Orthanc; its status and the failed instances."""
    asked = otto.ask("/modalities/us/storage-commitment", {"Resources": resources})
    until_s = time.monotonic() + END_S
    while True:
        report = otto.ask(f"/storage-commitment/{asked['ID']}")
        if report["Status"] != "Pending":
            failed = {one["SOPInstanceUID"]: one["FailureReason"] for one in report["Failures"]}
            return report["Status"], failed
        assert time.monotonic() < until_s, otto.log[-2000:]
        time.sleep(0.05)
