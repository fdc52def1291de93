"""Credentials for DICOM over TLS: their files, certificates, and what `status` says of them."""

import datetime as dt
import errno
import shutil
import ssl
from pathlib import Path
from typing import NoReturn

import pytest
import structlog.testing
import trio
import trio.testing
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S
from meshpacs.dicom import tls_key_store as tls_credentials
from meshpacs.dicom import x509_certificates as certificates
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.scu.requestor import endpoint_of
from meshpacs.dicom.tls_key_store import (
    CredentialsWatcher,
    credential_problems,
    read_credentials,
    trusted_file,
)
from meshpacs.dicom.x509_certificates import (
    NODE_DAYS,
    KeyAndCertificate,
    expiry_us,
    fingerprint_of,
    hosts_of,
    is_trusted,
    make_certificate,
    read_certificates,
    subject_of,
)
from meshpacs.node.core.home import Home
from tests.dicom.tls_files import TlsFiles, credentials_of, make_tls_files
from tests.waiting import until


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> TlsFiles:
    return make_tls_files(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def home(files: TlsFiles, tmp_path: Path) -> Home:
    """A copy of the node's home, which a test may change."""
    home = Home(tmp_path / "home")
    shutil.copytree(files.home.dicom_tls, home.dicom_tls)
    return home


# ---------------------------------------------------------------- files


def test_a_home_without_a_key_is_an_error_only_where_tls_is_used(tmp_path: Path) -> None:
    home = Home(tmp_path)
    assert read_credentials(home) is None
    assert list(credential_problems(home, listening=False)) == []
    (trouble,) = credential_problems(home, listening=True)
    assert "meshpacs dicom tls init" in trouble.mend
    assert endpoint_of(RemoteAe("A", "h", 1), "US", None).tls is None
    with pytest.raises(LocalFault, match="no key"):
        endpoint_of(RemoteAe("A", "h", 1, tls=True), "US", None)


@pytest.mark.parametrize(
    ("file", "content", "message"),
    [
        ("node.pem", b"not a certificate", "node.pem holds no certificate"),
        ("node.pem", b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", "node.pem"),
        ("node.pem", b"x" * (tls_credentials.MAX_FILE_BYTES + 1), "too large"),
        ("node.key", b"not a key", "cannot be used together"),
        ("authority.pem", b"", "authority.pem holds no certificate"),
        ("trusted/X.pem", b"\x30\x82", "X.pem holds no certificate"),
    ],
)
def test_an_unusable_file_is_named_by_the_error_and_by_status(
    home: Home, file: str, content: bytes, message: str
) -> None:
    (home.dicom_tls / file).write_bytes(content)
    with pytest.raises(LocalFault, match=message):
        read_credentials(home)
    (trouble,) = credential_problems(home, listening=True)
    assert "is not applied" in trouble.what
    assert trouble.mend


def test_an_unreadable_folder_is_named_by_the_error_and_by_status(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    def denied(_: Path) -> NoReturn:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(Path, "exists", denied)
    with pytest.raises(LocalFault, match="dicom-tls cannot be read: Permission denied"):
        read_credentials(home)
    (trouble,) = credential_problems(home, listening=True)
    assert "Permission denied" in trouble.what


def test_a_key_is_refused_if_others_can_read_it(home: Home) -> None:
    (home.dicom_tls / "node.key").chmod(0o640)
    with pytest.raises(LocalFault, match="by others"):
        read_credentials(home)


def test_a_key_is_refused_if_it_is_encrypted_or_does_not_fit_the_certificate(
    files: TlsFiles, home: Home
) -> None:
    file = home.dicom_tls / "node.key"
    key = serialization.load_pem_private_key(file.read_bytes(), None)
    file.write_bytes(
        key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    with pytest.raises(LocalFault, match="cannot be used together") as caught:
        read_credentials(home)  # without asking for the passphrase
    assert "encrypted" in caught.value.mend
    shutil.copy(files.ward.key, file)
    with pytest.raises(LocalFault, match="cannot be used together"):
        read_credentials(home)


def test_the_number_of_trusted_files_is_limited(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tls_credentials, "MAX_TRUSTED", 1)
    with pytest.raises(LocalFault, match="2 files"):
        read_credentials(home)


def test_the_name_of_a_trusted_certificate_cannot_leave_its_folder(home: Home) -> None:
    for name in ("../../X", "A/B", "a b", "ß", "..", "%2F"):
        file = trusted_file(home, name)
        assert file.parent == home.dicom_tls / "trusted"
        shutil.copy(home.dicom_tls / "trusted/CT1.pem", file)
        assert name in credentials_of(home).trusted


# ---------------------------------------------------------------- certificates


def test_the_node_certificate_has_its_names_and_is_signed_by_the_authority(
    files: TlsFiles,
) -> None:
    own, authority = read_certificates((files.home.dicom_tls / "node.pem").read_bytes(), "node")
    assert subject_of(own) == "CN=Nord"
    assert set(hosts_of(own)) == {"pacs.example", "127.0.0.1"}
    assert hosts_of(authority) == ()
    assert len(fingerprint_of(own)) == 95
    left = dt.datetime.fromtimestamp(expiry_us(own) / 1e6, dt.UTC) - dt.datetime.now(dt.UTC)
    assert left.days in (NODE_DAYS, NODE_DAYS - 1)
    assert is_trusted(own, [authority])
    assert is_trusted(own, [own])
    (outsider, _) = read_certificates(files.outsider.chain.read_bytes(), "s")
    assert not is_trusted(own, [outsider])
    assert not is_trusted(outsider, [authority])


def authority_of(files: TlsFiles) -> KeyAndCertificate:
    folder = files.home.dicom_tls
    return KeyAndCertificate(
        (folder / "authority.key").read_bytes(), (folder / "authority.pem").read_bytes()
    )


def test_no_certificate_is_valid_longer_than_the_authority_that_signs_it(
    files: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority = authority_of(files)
    signer = read_certificates(authority.certificate, "authority")[0]
    later = signer.not_valid_after_utc - dt.timedelta(days=100)
    monkeypatch.setattr(certificates, "_now", lambda: later)
    monkeypatch.setattr(certificates, "KEY_BITS", 2048)
    made = read_certificates(make_certificate(authority, "X", ["x.example"]).certificate, "x")[0]
    assert made.not_valid_after_utc <= signer.not_valid_after_utc
    monkeypatch.setattr(certificates, "_now", lambda: later + dt.timedelta(days=101))
    with pytest.raises(LocalFault, match="authority has expired"):
        make_certificate(authority, "X", ["x.example"])


def test_an_invalid_host_name_is_refused(files: TlsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(certificates, "KEY_BITS", 2048)
    with pytest.raises(LocalFault, match="not a host name"):
        make_certificate(authority_of(files), "X", ["a" * 64 + ".example"])


def test_status_warns_a_month_before_a_certificate_expires(home: Home) -> None:
    (home.dicom_tls / "trusted/OLD.pem").unlink()
    now_s = dt.datetime.now(dt.UTC).timestamp()
    assert list(credential_problems(home, listening=True, wall_s=now_s)) == []
    soon = list(credential_problems(home, listening=True, wall_s=now_s + (NODE_DAYS - 20) * DAY_S))
    assert [trouble.what.partition(" for ")[0] for trouble in soon] == [
        "This node's certificate",
        "The certificate of CT1",
    ]
    assert all("expires on" in trouble.what for trouble in soon)
    assert "--renew" in soon[0].mend
    late = list(credential_problems(home, listening=True, wall_s=now_s + 3_649 * DAY_S))
    assert ["expired on" in trouble.what for trouble in late] == [True, False, True]


# ---------------------------------------------------------------- in a running node


async def test_a_running_node_keeps_its_credentials_while_the_files_have_any_error(
    home: Home, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.rate = 20
    keeper = CredentialsWatcher(home)
    async with trio.open_nursery() as nursery:
        await keeper.refresh()
        await nursery.start(keeper.worker.run)
        before = keeper.current
        assert before is not None

        def unexpected(_: Home) -> NoReturn:
            raise RuntimeError("an unexpected error")

        with monkeypatch.context() as patch, structlog.testing.capture_logs() as logs:
            patch.setattr(tls_credentials, "read_credentials", unexpected)
            trusted_file(home, "NEW").write_bytes(b"")
            await until(lambda: "dicom_tls_failed" in [line["event"] for line in logs], 1000)
        assert keeper.current is before

        def fails(*_: object) -> NoReturn:
            raise OSError(errno.EIO, "Input/output error")

        with monkeypatch.context() as patch, structlog.testing.capture_logs() as logs:
            patch.setattr(Path, "glob", fails)
            await until(lambda: "dicom_tls_kept_out" in [line["event"] for line in logs], 1000)
        assert keeper.current is before
        trusted_file(home, "NEW").unlink()
        await until(lambda: keeper.current is not before, 1000)
        nursery.cancel_scope.cancel()


async def test_a_running_node_connects_without_reading_the_files_again(home: Home) -> None:
    keeper = CredentialsWatcher(home)
    async with trio.open_nursery() as nursery:
        await keeper.refresh()
        await nursery.start(keeper.worker.run)
        nursery.cancel_scope.cancel()
    assert keeper.current is not None
    shutil.rmtree(home.dicom_tls)
    unknown, known = (keeper.current.client_context(title) for title in ("ELSE", "CT1"))
    assert unknown.check_hostname
    assert not known.check_hostname
    assert keeper.current.client_context("ANOTHER") is unknown


def test_clients_of_dicomweb_need_no_certificate(files: TlsFiles) -> None:
    credentials = credentials_of(files.home)
    assert credentials.web_context.verify_mode is ssl.CERT_NONE
    assert credentials.server_context.verify_mode is ssl.CERT_REQUIRED


def test_a_peer_is_judged_by_its_own_certificate_and_not_by_one_quoted_in_it(
    files: TlsFiles,
) -> None:
    ct1 = read_certificates(files.ct1.chain.read_bytes(), "ct1")[0]
    key = ec.generate_private_key(ec.SECP256R1())
    quoted = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.25.1"), certificates.as_pem([ct1]))
    builder = certificates._builder(ct1.subject, ct1.subject, key.public_key(), 1)
    other = builder.add_extension(quoted, critical=False).sign(key, hashes.SHA256())
    fits = credentials_of(files.home).certificate_fits
    assert fits("CT1", ct1.public_bytes(serialization.Encoding.DER))
    assert not fits("CT1", other.public_bytes(serialization.Encoding.DER))
