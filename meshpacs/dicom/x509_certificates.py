"""X.509 certificates for DICOM over TLS: makes those of this node, and reads those of others.

A node has a certificate authority of its own, which signs its certificate. Other AEs trust the
authority. So they need no change when the node's certificate is renewed, which is due much earlier.

That authority also signs for AEs of any name, so anyone with its key could pose as any web site to
a browser that trusts it. Browsers get a second authority, which is constrained to the node's names.
"""

import datetime as dt
import ipaddress
from collections.abc import Iterable, Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshpacs.common.authorities import pem_text
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen

KEY_BITS = 3072
"""RSA, as strong as 128 bits (NIST SP 800-57); RFC 9325 4.5 requires at least 2048. Not an elliptic
curve, because old modalities may not support one in certificates."""

AUTHORITY_DAYS = 3650
"""Ten years: about as long as a modality is in use."""

NODE_DAYS = 825
"""The longest validity that Apple's systems accept (its support article HT210176)."""

BACKDATED = dt.timedelta(days=1)
"""A certificate is valid from one day earlier, because clocks of modalities may be wrong."""

Certificate = x509.Certificate

_Key = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey


# ---------------------------------------------------------------- make


class KeyAndCertificate(Frozen):
    """A private key and its certificate chain, both as PEM."""

    key: bytes
    certificate: bytes


def make_authority(name: str) -> KeyAndCertificate:
    """Make an authority that may sign certificates of AEs, and the page's authority."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=KEY_BITS)
    subject = _subject(name, " (DICOM)")
    builder = _builder(subject, subject, key.public_key(), AUTHORITY_DAYS)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
    builder = builder.add_extension(_usage(signs_certificates=True), critical=True)
    return KeyAndCertificate(_key_pem(key), builder.sign(key, hashes.SHA256()).public_bytes(_PEM))


def can_sign(authority: KeyAndCertificate) -> bool:
    """Whether an authority's key and certificate can be read, and belong together."""
    try:
        key = serialization.load_pem_private_key(authority.key, None)
        certified = x509.load_pem_x509_certificate(authority.certificate).public_key()
    except (ValueError, TypeError):  # TypeError: the key is encrypted
        return False
    return isinstance(key, _Key) and key.public_key() == certified


def make_certificate(
    authority: KeyAndCertificate, name: str, hosts: Sequence[str]
) -> KeyAndCertificate:
    """Make an AE's certificate, for connections in both directions.

    `hosts` are the names and addresses by which others connect to it.

    Raises:
        LocalFault: the authority has expired, or a host is neither a name nor an address.
    """
    issuer = x509.load_pem_x509_certificate(authority.certificate)
    signing_key = serialization.load_pem_private_key(authority.key, None)
    assert isinstance(signing_key, _Key), "checked by `can_sign`"
    key = rsa.generate_private_key(public_exponent=65537, key_size=KEY_BITS)
    days = min(NODE_DAYS, (issuer.not_valid_after_utc - _now()).days)
    if days <= 0:
        raise LocalFault(
            "This node's own authority has expired.",
            "Move the folder dicom-tls in its home away, run `meshpacs dicom tls init`, and have "
            "the other AEs trust the new one.",
        )
    builder = _builder(_subject(name), issuer.subject, key.public_key(), days)
    both_directions = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    names = [_general_name(host) for host in dict.fromkeys(hosts)]
    for extension, critical in (
        (x509.BasicConstraints(ca=False, path_length=None), True),
        (_usage(signs_certificates=False), True),
        (x509.ExtendedKeyUsage(both_directions), False),
        (x509.SubjectAlternativeName(names), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()), False),
    ):
        builder = builder.add_extension(extension, critical=critical)
    certificate = builder.sign(signing_key, hashes.SHA256()).public_bytes(_PEM)
    # With the authority's certificate: some receivers want the whole chain from the sender.
    return KeyAndCertificate(_key_pem(key), certificate + authority.certificate)


def make_page_authority(name: str, hosts: Sequence[str]) -> KeyAndCertificate:
    """Make an authority for web servers with these hosts only (RFC 5280 4.2.1.10)."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(name, " (page authority)")
    # A kind of name that is not listed would be unlimited.
    permitted = _subtrees(hosts)
    excluded = None
    if not any(isinstance(name, x509.DNSName) for name in permitted):
        permitted.append(x509.DNSName("invalid"))
    if not any(isinstance(name, x509.IPAddress) for name in permitted):
        excluded = [
            x509.IPAddress(ipaddress.ip_network(network)) for network in ("0.0.0.0/0", "::/0")
        ]
    certificate = (
        _builder(subject, subject, key.public_key(), AUTHORITY_DAYS)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.NameConstraints(permitted, excluded), critical=True)
    ).sign(key, hashes.SHA256())
    return KeyAndCertificate(_key_pem(key), certificate.public_bytes(_PEM))


def permits(authority: Certificate, hosts: Sequence[str]) -> bool:
    """Whether the name constraints of an authority list all these hosts."""
    return any(
        set(_subtrees(hosts)) <= set(extension.value.permitted_subtrees or ())
        for extension in authority.extensions
        if isinstance(extension.value, x509.NameConstraints)
    )


def _subtrees(hosts: Sequence[str]) -> list[x509.GeneralName]:
    names = (_general_name(host.lower().removeprefix("*.")) for host in hosts)
    return [
        x509.IPAddress(ipaddress.ip_network(n.value)) if isinstance(n, x509.IPAddress) else n
        for n in names
    ]


def make_page_chain(
    own: Certificate, authority: KeyAndCertificate, dicom: KeyAndCertificate | None
) -> bytes:
    """The node's certificate, signed by the page's authority.

    The `dicom` authority signs the page's authority in turn, so DICOMweb clients may trust either.
    That step is left out for an authority made by a release up to 0.3.0, which must not sign
    authorities.
    """
    # With a space: OpenSSL applies the constraints to a common name that looks like a host.
    chain = [_signed_again(own, _subject("meshpacs page"), authority)]
    if dicom is not None:
        page, root = (
            x509.load_pem_x509_certificate(pair.certificate) for pair in (authority, dicom)
        )
        if x509.BasicConstraints(ca=True, path_length=1) in (
            extension.value for extension in root.extensions
        ):
            chain.append(_signed_again(page, page.subject, dicom))
    return as_pem(chain)


def is_twin(one: Certificate, other: Certificate) -> bool:
    """Whether `make_page_chain` has made one certificate from the other."""
    return one.serial_number == other.serial_number and one.public_key() == other.public_key()


def _signed_again(old: Certificate, subject: x509.Name, signer: KeyAndCertificate) -> Certificate:
    key = serialization.load_pem_private_key(signer.key, None)
    assert isinstance(key, _Key), "checked by `can_sign`"
    issuer = x509.load_pem_x509_certificate(signer.certificate).subject
    extensions = [
        extension
        for extension in old.extensions
        if not isinstance(extension.value, x509.AuthorityKeyIdentifier)
    ]
    builder = x509.CertificateBuilder(
        issuer, subject, old.public_key(), old.serial_number,
        old.not_valid_before_utc, old.not_valid_after_utc, extensions,
    )  # fmt: skip
    identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())
    return builder.add_extension(identifier, critical=False).sign(key, hashes.SHA256())


_PEM = serialization.Encoding.PEM


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


def _key_pem(key: _Key) -> bytes:
    return key.private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )  # fmt: skip


def _subject(name: str, suffix: str = "") -> x509.Name:
    """Build a subject whose common name is cut to the limit of 64 bytes.

    The suffix is kept, as it tells two names apart.
    """
    name = name.encode()[: 64 - len(suffix)].decode(errors="ignore") + suffix
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: rsa.RSAPublicKey | ec.EllipticCurvePublicKey,
    days: int,
) -> x509.CertificateBuilder:
    now = _now()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=not signs_certificates,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        pass
    try:
        return x509.DNSName(host.encode("idna").decode("ascii"))
    except UnicodeError as error:
        raise LocalFault(
            "{host!r} is not a host name or address.", "Write it like pacs.example.org."
        ).format(host=host) from error


# ---------------------------------------------------------------- read


def read_certificates(data: bytes, where: str) -> tuple[Certificate, ...]:
    """Read all certificates of a PEM file, or the one of a DER file.

    Raises:
        LocalFault: there is none, or one cannot be read; the error names `where`.
    """
    try:
        return tuple(x509.load_pem_x509_certificates(pem_text(data, where).encode()))
    except ValueError as error:
        raise LocalFault(
            "{where} holds no certificate that can be read.",
            "Give an X.509 certificate as a PEM or DER file (.pem, .crt, .cer).",
        ).format(where=where) from error


def as_pem(certificates: Iterable[Certificate]) -> bytes:
    """Write certificates as one PEM file."""
    return b"".join(certificate.public_bytes(_PEM) for certificate in certificates)


def select_trusted(certificates: Sequence[Certificate]) -> tuple[Certificate, ...]:
    """Select which certificates of a file to trust: all if the first one is an authority's.

    Otherwise only the first is trusted, which is an AE's own certificate: the authorities that
    follow it also sign for others.
    """
    return tuple(certificates) if _is_authority(certificates[0]) else (certificates[0],)


def _is_authority(certificate: Certificate) -> bool:
    try:
        constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    except (x509.ExtensionNotFound, ValueError):
        return False
    return constraints.value.ca


def is_trusted(certificate: Certificate, trusted: Iterable[Certificate]) -> bool:
    """Whether a certificate is one of the trusted ones, or signed by one of them."""
    return any(certificate == one or _is_signed_by(certificate, one) for one in trusted)


def _is_signed_by(certificate: Certificate, issuer: Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except (InvalidSignature, UnsupportedAlgorithm, ValueError, TypeError):
        return False
    return True


def subject_of(certificate: Certificate) -> str:
    """The subject's distinguished name (RFC 4514)."""
    return certificate.subject.rfc4514_string()


def hosts_of(certificate: Certificate) -> tuple[str, ...]:
    """The host names and addresses for which a certificate is valid."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError):
        return ()
    kinds = (x509.DNSName, x509.IPAddress)
    return tuple(str(name.value) for name in names if isinstance(name, kinds))


def fingerprint_of(certificate: Certificate) -> str:
    """The SHA-256 fingerprint, in the usual notation."""
    return certificate.fingerprint(hashes.SHA256()).hex(":").upper()


def expiry_us(certificate: Certificate) -> int:
    """The time at which a certificate expires, in Unix microseconds."""
    return int(certificate.not_valid_after_utc.timestamp()) * 1_000_000
