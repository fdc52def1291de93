"""`meshpacs dicom tls`, with DCMTK's programs as modality and workstation."""

import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from meshpacs.dicom.x509_certificates import as_pem, read_certificates
from testbed.nodes import free_ports, wait_listening
from tests.cli.installed_program import ANYWHERE, Live, meshpacs, up
from tests.dicom.running_server import tool
from tests.mesh.fetching.fetch_nodes import STUDY, instance

TLS = ("--dicom-tls-port", "0")


@pytest.fixture
def home(tmp_path: Path) -> Path:
    assert meshpacs(tmp_path / "n", "init", "--name", "Nord", *ANYWHERE, *TLS).code == 0
    return tmp_path / "n"


@pytest.fixture(autouse=True)
def small_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshpacs.dicom.x509_certificates.KEY_BITS", 2048)


def tls(home: Path, *arguments: str) -> Any:
    done = meshpacs(home, "dicom", "tls", *arguments, "--json")
    assert done.code == 0, done.err
    return done.json


def tls_port(node: Live) -> str:
    (address,) = node.ready["dicom_tls"]
    return str(address.rpartition(":")[2])


def run_tool(name: str, *arguments: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(
        [tool(name), "-v", *arguments], capture_output=True, text=True, check=False, timeout=60
    )


@contextmanager
def tls_storescp(folder: Path, pair: Path, trusted: Path) -> Iterator[int]:
    """Run DCMTK's storescp with TLS. Yields its port."""
    (port,) = free_ports(1)
    folder.mkdir()
    arguments = [tool("storescp"), "-aet", "WARD", "-od", str(folder), str(port)]
    arguments += ["+tls", str(pair / "WARD.key"), str(pair / "WARD.pem"), "+cf", str(trusted)]
    with subprocess.Popen(arguments) as process:
        try:
            wait_listening(port, process)
            yield port
        finally:
            process.kill()


def test_init_creates_private_keys_once_and_renews_them_on_request(home: Path) -> None:
    missing = meshpacs(home, "dicom", "tls", "list")
    assert missing.code == 2
    assert "meshpacs dicom tls init" in missing.err
    created = meshpacs(home, "dicom", "tls", "init", "--host", "pacs.example.org")
    assert created.code == 0, created.err
    assert "valid for    pacs.example.org" in created.out
    assert str(home / "dicom-tls/authority.pem") in created.out
    for name in ("node.key", "authority.key"):
        assert (home / "dicom-tls" / name).stat().st_mode & 0o777 == 0o600
    assert "--renew" in meshpacs(home, "dicom", "tls", "init").err
    before = tls(home, "list")
    after = tls(home, "init", "--renew")
    assert before["own"]["sha256"] != after["own"]["sha256"]
    assert before["authority"] == after["authority"]
    assert after["own"]["hosts"] == ["pacs.example.org"]
    (home / "dicom-tls/node.pem").unlink()
    assert "--renew" in meshpacs(home, "dicom", "tls", "init").err, "a key is not overwritten"
    again = tls(home, "init", "--renew")
    assert {"localhost", "127.0.0.1", "::1"} <= set(again["own"]["hosts"])
    (home / "dicom-tls/authority.key").unlink()
    assert "no authority" in meshpacs(home, "dicom", "tls", "init", "--renew").err


def test_certificates_are_trusted_listed_and_removed(home: Path, tmp_path: Path) -> None:
    tls(home, "init")
    tls(home, "issue", "CT 1", str(tmp_path / "ct"), "--host", "192.0.2.7")
    file = tmp_path / "ct" / "CT 1.pem"
    assert (tmp_path / "ct" / "CT 1.key").stat().st_mode & 0o777 == 0o600
    (leaf, authority) = read_certificates(file.read_bytes(), "")
    assert [one["name"] for one in tls(home, "list")["trusted"]] == ["CT 1"]
    # Of a chain its first alone: what else its signer signs is not that AE.
    assert [one["name"] for one in tls(home, "trust", "CT 1", str(file))["trusted"]] == ["CT 1"]
    der = tmp_path / "ct.der"
    der.write_bytes(leaf.public_bytes(Encoding.DER))
    tls(home, "trust", "MR/1", str(der))
    shown = meshpacs(home, "dicom", "tls", "list").out
    assert "MR/1: CN=CT 1, until" in shown
    assert "SHA-256" in shown
    clinic = tmp_path / "clinic.pem"
    clinic.write_bytes(as_pem([authority, leaf]))
    assert len(tls(home, "trust", "CLINIC", str(clinic))["trusted"]) == 2
    tls(home, "remove", "CLINIC")
    tls(home, "remove", "CT 1")
    assert [one["name"] for one in tls(home, "list")["trusted"]] == ["MR/1"]
    for arguments, message in (
        (("remove", "CT 1"), "No certificate is trusted as 'CT 1'"),
        (("trust", " ", str(file)), "cannot be used as a name"),
        (("trust", "X", str(tmp_path / "none")), "cannot be read"),
        (("trust", "X", str(tmp_path / "ct" / "CT 1.key")), "holds no certificate"),
        (("issue", "X", str(file / "below"), "--host", "x"), "cannot be written"),
        (("issue", "Authority", str(tmp_path), "--host", "x"), "authority.pem is another file"),
    ):
        done = meshpacs(home, "dicom", "tls", *arguments)
        assert (done.code, message in done.err) == (2, True), done.err


@pytest.mark.slow
@pytest.mark.live
def test_modality_and_workstation_use_tls_with_the_plain_port_closed(
    home: Path, tmp_path: Path
) -> None:
    (tmp_path / "a.dcm").write_bytes(instance(1, size=300_000))
    tls(home, "init")
    tls(home, "issue", "CT1", str(tmp_path / "ct1"), "--host", "127.0.0.1")
    tls(home, "issue", "WARD", str(tmp_path / "ward"), "--host", "127.0.0.1")
    authority = tmp_path / "ct1" / "authority.pem"
    ct1 = ["+tls", str(tmp_path / "ct1/CT1.key"), str(tmp_path / "ct1/CT1.pem"), "+cf"]
    with tls_storescp(tmp_path / "got", tmp_path / "ward", authority) as port:
        address = f"127.0.0.1:{port}"
        assert meshpacs(home, "dicom", "ae", "add", "WARD", address, "--tls").code == 0
        assert f"{address} over TLS" in meshpacs(home, "dicom", "ae", "list").out
        check = meshpacs(home, "dicom", "check", "WARD")
        assert "answers over TLS 1." in check.out, check.err
        plain = meshpacs(home, "dicom", "check", f"WARD@{address}")
        assert (plain.code, "WARD speaks TLS on that port" in plain.err) == (2, True), plain.err
        with up(home, "--no-plain-dicom") as node:  # config.toml says otherwise
            assert node.ready["dicom"] == []
            place = ("-aet", "CT1", "-aec", "MESHPACS", "127.0.0.1", tls_port(node))
            sent = run_tool("storescu", *ct1, str(authority), *place, str(tmp_path / "a.dcm"))
            assert sent.returncode == 0, sent.stdout
            assert moved(tmp_path / "ct1", int(tls_port(node))) == (0x0000, 1)
            own = f"MESHPACS@127.0.0.1:{tls_port(node)}"
            found = meshpacs(home, "dicom", "find", own, "--tls")
            assert "1 found" in found.out, found.err
            status = meshpacs(home, "status", "--json").json
            purposes = [listener["purpose"] for listener in status["reach"]]
            assert purposes == ["mesh", "http", "web", "dicom_tls"]
    (received,) = (tmp_path / "got").iterdir()
    assert received.stat().st_size > 300_000


def moved(pair: Path, port: int) -> tuple[int, int]:
    """Request a C-MOVE to WARD; return its status and the number of instances sent.

    Uses pynetdicom, because movescu of DCMTK 3.6.7 has no TLS.
    """
    from pydicom import Dataset
    from pynetdicom import AE

    from meshpacs.dataset.uids import STUDY_ROOT_MOVE

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(pair / "authority.pem")
    context.load_cert_chain(pair / "CT1.pem", pair / "CT1.key")
    ae = AE(ae_title="CT1")
    ae.add_requested_context(STUDY_ROOT_MOVE)
    association = ae.associate(
        "127.0.0.1", port, ae_title="MESHPACS", tls_args=(context, "127.0.0.1")
    )  # fmt: skip
    wanted = Dataset()
    wanted.QueryRetrieveLevel = "STUDY"
    wanted.StudyInstanceUID = STUDY
    *_, (last, _) = association.send_c_move(wanted, "WARD", STUDY_ROOT_MOVE)
    association.release()
    return int(last.Status), int(last.NumberOfCompletedSuboperations)


@pytest.mark.expensive
def test_contradicting_options_are_refused(home: Path) -> None:
    done = meshpacs(home, "up", "--no-plain-dicom", "--dicom-port", "0")
    assert done.code == 2
    assert "--no-plain-dicom cannot be combined with" in done.err


def test_status_reports_a_missing_key(home: Path) -> None:
    with up(home):
        done = meshpacs(home, "status")
    assert done.code == 1
    assert "This node has no key for DICOM over TLS." in done.out
