"""Keys and certificates for tests: those of a node, and of AEs that connect to it."""

import datetime as dt
import ssl
from dataclasses import dataclass
from pathlib import Path

import pytest

from meshpacs.dicom import x509_certificates as certificates
from meshpacs.dicom.tls_key_store import TlsCredentials, read_credentials
from meshpacs.dicom.x509_certificates import KeyAndCertificate, make_authority, make_certificate
from meshpacs.node.core.home import Home

HOST = "127.0.0.1"


@dataclass(frozen=True)
class KeyFiles:
    """An AE's private key and certificate chain."""

    key: Path
    chain: Path


@dataclass(frozen=True)
class TlsFiles:
    """A node's home with credentials, and the files of the AEs around it."""

    home: Home
    ct1: KeyFiles
    """Signed by the node's authority, and trusted for the AE title CT1."""
    ward: KeyFiles
    """Signed by the node's authority."""
    outsider: KeyFiles
    """Signed by an authority that the node does not trust."""
    expired: KeyFiles

    @property
    def authority(self) -> Path:
        """The certificate that the AEs trust."""
        return self.home.authority

    def client(
        self, files: KeyFiles | None = None, *, version: ssl.TLSVersion | None = None
    ) -> ssl.SSLContext:
        """An AE's TLS context, which checks no more than it must."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.authority)
        if files is not None:
            context.load_cert_chain(files.chain, files.key)
        if version is not None:
            context.set_ciphers("ALL:@SECLEVEL=0")
            context.minimum_version = context.maximum_version = version
        return context


def make_tls_files(folder: Path) -> TlsFiles:
    """Make all files, with small keys, which are made quickly."""

    def write(folder: Path, name: str, made: KeyAndCertificate) -> KeyFiles:
        files = KeyFiles(folder / f"{name}.key", folder / f"{name}.pem")
        files.key.write_bytes(made.key)
        files.key.chmod(0o600)
        files.chain.write_bytes(made.certificate)
        return files

    home = Home(folder / "home")
    trusted = home.dicom_tls / "trusted"
    trusted.mkdir(parents=True)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "KEY_BITS", 2048)
        authority = make_authority("Nord")
        write(home.dicom_tls, "authority", authority)
        write(home.dicom_tls, "node", make_certificate(authority, "Nord", [HOST, "pacs.example"]))
        ct1 = write(folder, "ct1", make_certificate(authority, "CT1", [HOST]))
        ward = write(folder, "ward", make_certificate(authority, "WARD", [HOST]))
        outsider = write(folder, "outsider", make_certificate(make_authority("S"), "S", [HOST]))
        patch.setattr(certificates, "_now", lambda: dt.datetime.now(dt.UTC) - dt.timedelta(4000))
        expired = write(folder, "expired", make_certificate(make_authority("Past"), "Past", [HOST]))
    leaf = certificates.read_certificates(ct1.chain.read_bytes(), "ct1")[0]
    (trusted / "CT1.pem").write_bytes(certificates.as_pem([leaf]))
    (trusted / "OLD.pem").write_bytes(expired.chain.read_bytes())
    return TlsFiles(home, ct1, ward, outsider, expired)


def credentials_of(home: Home) -> TlsCredentials:
    """Read the credentials of a home that has some."""
    found = read_credentials(home)
    assert found is not None
    return found
