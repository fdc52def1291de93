"""An authority's certificate is read as people have it, and a refused one names its cause."""

import ssl

import pytest

from meshpacs.common.authorities import read_authorities, tls_failure
from meshpacs.common.errors import LocalFault
from meshpacs.dicom.x509_certificates import make_authority


@pytest.fixture(scope="module")
def authority():
    return make_authority("Clinic")


@pytest.mark.parametrize(
    "saved",
    [
        lambda pem, _: pem.encode(),
        lambda pem, _: ssl.PEM_cert_to_DER_cert(pem),
        lambda pem, _: pem.replace("\n", "\r\n").encode("utf-16"),
        lambda pem, key: f"Süd\n{key}{pem}".encode("utf-8-sig"),
    ],
)
def test_only_the_certificates_of_a_file_are_read(authority, tmp_path, saved):
    pem = authority.certificate.decode()
    (file := tmp_path / "ca").write_bytes(saved(pem, authority.key.decode()))
    assert read_authorities(str(file), "archive.ca") == pem


def test_a_file_without_a_certificate_is_refused(authority, tmp_path):
    for contents in (b"", b"text", authority.key, authority.certificate[:300]):
        (file := tmp_path / "ca").write_bytes(contents)
        with pytest.raises(LocalFault, match=r"Check archive\.ca"):
            read_authorities(str(file), "archive.ca")


@pytest.mark.parametrize(("code", "cause"), [(9, "clock"), (10, "clock"), (66, "key too weak")])
def test_a_refused_certificate_names_its_cause(code, cause):
    wrapper, error = OSError(), ssl.SSLCertVerificationError()
    wrapper.__context__, error.verify_code, error.verify_message = error, code, "key too weak"
    assert cause in tls_failure(wrapper, "s3.example.org").what
    assert tls_failure(OSError(), "s3.example.org") is None
