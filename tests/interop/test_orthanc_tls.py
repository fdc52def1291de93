"""The node and Orthanc call each other over TLS, with certificates that the node has issued."""

from pathlib import Path

import pytest

from tests.cli.installed_program import ANYWHERE, meshpacs, up
from tests.interop.orthanc_or_skip import orthanc_or_skip
from tests.mesh.fetching.fetch_nodes import instance

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(120)]


def test_orthanc_stores_and_is_queried_over_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.dicom.x509_certificates.KEY_BITS", 2048)
    home, pair = tmp_path / "n", tmp_path / "otto"
    (tmp_path / "a.dcm").write_bytes(instance(1, size=300_000))
    assert meshpacs(home, "init", "--name", "Nord", *ANYWHERE, "--dicom-tls-port", "0").code == 0
    assert meshpacs(home, "dicom", "tls", "init").code == 0
    issued = meshpacs(home, "dicom", "tls", "issue", "OTTO", str(pair), "--host", "127.0.0.1")
    assert issued.code == 0, issued.err
    options = {
        "DicomTlsEnabled": True,
        "DicomTlsCertificate": str(pair / "OTTO.pem"),
        "DicomTlsPrivateKey": str(pair / "OTTO.key"),
        "DicomTlsTrustedCertificates": str(pair / "authority.pem"),
        "DicomCheckCalledAet": True,
        "DicomAlwaysAllowFind": True,
    }
    with orthanc_or_skip(tmp_path / "o", title="OTTO", **options) as otto, up(home) as node:
        (address,) = node.ready["dicom_tls"]
        port = int(address.rpartition(":")[2])
        otto.add_modality("us", "MESHPACS", "127.0.0.1", port, UseDicomTls=True)
        otto.ask("/modalities/us/echo", {})
        (taken,) = otto.import_files(tmp_path / "a.dcm")
        assert otto.ask("/modalities/us/store", {"Resources": [taken]})["FailedInstancesCount"] == 0
        assert len(meshpacs(home, "find", "PatientName=*", "--json").json["matches"]) == 1
        whom = f"OTTO@127.0.0.1:{otto.dicom_port}"
        checked = meshpacs(home, "dicom", "check", whom, "--tls")
        assert "OTTO at 127.0.0.1" in checked.out, checked.err
        assert "over TLS 1." in checked.out
        found = meshpacs(home, "dicom", "find", whom, "--tls", "PatientName=*", "--json")
        assert len(found.json["rows"]) == 1, found.err
        plain = meshpacs(home, "dicom", "check", whom)
        assert "OTTO speaks TLS on that port" in plain.err
