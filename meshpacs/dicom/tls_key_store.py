"""Credentials for DICOM over TLS: this node's key and certificate, and the certificates it trusts.

| file in `dicom-tls/` | contents |
|---|---|
| `node.key`, `node.pem` | its private key (mode 0600), its certificate and those of the signers |
| `authority.key`, `authority.pem` | the signer, if `meshpacs dicom tls init` made it |
| `page.pem` | the page's twin of `node.pem`; unused once that file is replaced |
| `page-authority.key`, `page-authority.pem` | its signer, for browsers |
| `trusted/NAME.pem` | certificates of other AEs, or of the authorities that sign theirs |

A clinic with an authority of its own replaces `node.key` and `node.pem`. A running node checks the
folder every `POLL_S` and applies a change whole; a file with an error is logged and not applied.

TLS is set up as BCP 195 (RFC 8996, RFC 9325) and its DICOM profile (PS3.15 B.12) require.

The page's authority can vouch only for the names and addresses that it was made for. So a renewal
keeps it, and a further host name replaces it.
"""

import socket
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote

import trio

from meshpacs.common import quoting
from meshpacs.common.addresses import is_wildcard, parse_address
from meshpacs.common.disk import make_folder, read_secret, write_durably, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.common.file_watch import FileWatch
from meshpacs.common.logger import log
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.structs import Frozen, field
from meshpacs.common.workers import Worker
from meshpacs.dicom import x509_certificates
from meshpacs.node.core.config import Config
from meshpacs.node.core.home import Home
from meshpacs.node.core.own_addresses import own_addresses

POLL_S = 1.0
"""Seconds between checks of the folder, as for the AE registry."""

MAX_TRUSTED = 256
"""Maximum files in `trusted/`."""

MAX_FILE_BYTES = 256 * 1024
"""Maximum size of a certificate file; one certificate has 2 KiB."""

WARN_S = 30 * 86_400
"""`status` warns this long before a certificate expires: time enough to get a new one."""

CIPHERS = (
    "ECDHE-ECDSA-AES128-GCM-SHA256",
    "ECDHE-RSA-AES128-GCM-SHA256",
    "ECDHE-ECDSA-AES256-GCM-SHA384",
    "ECDHE-RSA-AES256-GCM-SHA384",
)
"""The cipher suites of TLS 1.2 that RFC 9325 4.2 recommends, by OpenSSL's names. Those of TLS 1.3
are OpenSSL's defaults (RFC 8446 B.4): AES-128 and AES-256 with GCM, ChaCha20-Poly1305."""

SECURITY_LEVEL = 2
"""OpenSSL's level without keys below RSA 2048 or EC 224, and without SHA-1 (RFC 9325 4.5)."""

_ANY_TITLE = ""
"""Key of the client context for all titles that no certificate is trusted for."""


# ---------------------------------------------------------------- files


def trusted_file(home: Home, name: str) -> Path:
    """The certificates that are trusted under this name."""
    return home.dicom_tls / "trusted" / f"{quote(name, safe=' ')}.pem"


def read_trusted(home: Home) -> dict[str, tuple[x509_certificates.Certificate, ...]]:
    """Read all trusted certificates, by name.

    Raises:
        LocalFault: a file cannot be read, or there are too many; the error names it.
    """
    folder = home.dicom_tls / "trusted"
    files = sorted(folder.glob("*.pem"))
    if len(files) > MAX_TRUSTED:
        raise LocalFault("{folder} has {n} files.", "At most {limit} are read.").format(
            folder=folder, n=len(files), limit=MAX_TRUSTED
        )
    return {unquote(file.name.removesuffix(".pem")): _read_file(file) for file in files}


def _read_file(file: Path) -> tuple[x509_certificates.Certificate, ...]:
    try:
        with file.open("rb") as opened:
            data = opened.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise LocalFault("{file} cannot be read: {cause}.", "Make it readable.").format(
            file=file, cause=error.strerror
        ) from error
    if len(data) > MAX_FILE_BYTES:
        raise LocalFault(
            "{file} is too large for certificates.", "Put the right file there."
        ).format(file=file)
    return x509_certificates.read_certificates(data, str(file))


def create_credentials(
    home: Home,
    config: Config,
    hosts: Sequence[str] = (),
    *,
    also: Sequence[str] = (),
    renew: bool = False,
) -> None:
    """Make this node's key and certificate and, unless `renew` is set, its authority.

    The certificate is valid for `also`, and for `hosts`: by default those of the old certificate,
    or all names and addresses of this host. The page's authority stays, unless there is a new host.

    Raises:
        LocalFault: there is one and it is not renewed, or it cannot be renewed here.
    """
    key = home.tls_key
    chain = home.tls_chain
    if (key.exists() or chain.exists()) and not renew:
        raise LocalFault(
            "This node already has a key or certificate in {tls}.",
            "`meshpacs dicom tls list` shows it. To replace it, add --renew.",
        ).format(tls=home.dicom_tls)
    authority = own_authority(home) if renew else x509_certificates.make_authority(config.name)
    if renew and not hosts and chain.exists():
        hosts = x509_certificates.hosts_of(_read_file(chain)[0])
    certificate = x509_certificates.make_certificate(
        authority, config.name, (*also, *(hosts or _own_hosts(config)))
    )
    make_folder(home.dicom_tls)
    make_folder(home.dicom_tls / "trusted")
    if not renew:
        write_secret(home.authority_key, authority.key)
        write_durably(home.authority, authority.certificate)
    if not renew or home.page_authority.exists():  # else browsers trust the DICOM authority
        own = x509_certificates.read_certificates(certificate.certificate, str(chain))[0]
        _certify_page(home, config, own, authority, anew=not renew)
    write_secret(key, certificate.key)
    write_durably(chain, certificate.certificate)


def replace_page_authority(home: Home, config: Config) -> None:
    """Give the page a new authority. Nothing changes for DICOM.

    Raises:
        LocalFault: the node has no certificate.
    """
    if not home.tls_chain.exists():
        raise missing_key_error()
    dicom = _signer(home.authority_key, home.authority)
    _certify_page(home, config, _read_file(home.tls_chain)[0], dicom, anew=True)


def _certify_page(
    home: Home,
    config: Config,
    own: x509_certificates.Certificate,
    dicom: x509_certificates.KeyAndCertificate | None,
    *,
    anew: bool,
) -> None:
    hosts = x509_certificates.hosts_of(own)
    authority = _signer(home.page_authority_key, home.page_authority)
    if anew or not x509_certificates.permits(_read_file(home.page_authority)[0], hosts):
        authority = x509_certificates.make_page_authority(config.name, hosts)
        write_secret(home.page_authority_key, authority.key)
        write_durably(home.page_authority, authority.certificate)
    if authority is None:
        raise _no_pair(home.page_authority_key, home.page_authority)
    write_durably(home.page_chain, x509_certificates.make_page_chain(own, authority, dicom))


def own_authority(home: Home) -> x509_certificates.KeyAndCertificate:
    """The key and certificate with which this node signs.

    Raises:
        LocalFault: this node has no authority of its own, or its files cannot be used.
    """
    if not home.authority_key.exists():
        raise LocalFault(
            "This node has no authority of its own that could sign a certificate.",
            "`meshpacs dicom tls init` makes one. If node.key and node.pem come from your clinic's "
            "authority, get the new certificate there.",
        )
    if (authority := _signer(home.authority_key, home.authority)) is None:
        raise _no_pair(home.authority_key, home.authority)
    return authority


def _signer(key: Path, certificate: Path) -> x509_certificates.KeyAndCertificate | None:
    with suppress(OSError):
        if key.exists():
            pair = x509_certificates.KeyAndCertificate(read_secret(key), certificate.read_bytes())
            return pair if x509_certificates.can_sign(pair) else None
    return None


def _no_pair(key: Path, certificate: Path) -> LocalFault:
    return LocalFault(
        "{key} or {certificate} is missing or damaged, or they do not belong together.",
        "Copy both from a backup.",
    ).format(key=key, certificate=certificate)


def _own_hosts(config: Config) -> tuple[str, ...]:
    """The names and addresses by which others can reach this node."""
    listening = (*config.dicom_tls_listen, *config.dicom_listen, *config.advertise)
    configured = [parse_address(address, any_port=True)[0] for address in listening]
    hosts = (*configured, socket.gethostname(), *own_addresses(), "localhost", "127.0.0.1", "::1")
    return tuple(dict.fromkeys(host for host in hosts if not is_wildcard(host)))


# ---------------------------------------------------------------- credentials


class TlsCredentials(Frozen):
    """All credentials, read from the files at one time."""

    own: x509_certificates.Certificate
    authority: x509_certificates.Certificate | None
    """The node's own authority; certificates that it has signed are trusted too."""
    trusted: Mapping[str, tuple[x509_certificates.Certificate, ...]]
    """Trusted certificates by name.

    If a name is an AE title, only its certificates are accepted for that title.
    """
    server_context: ssl.SSLContext
    """TLS context for connections from others."""
    web_context: ssl.SSLContext
    """TLS context for DICOMweb, whose clients have tokens instead of certificates."""
    _key_file: Path
    _chain_file: Path
    page_authority: x509_certificates.Certificate | None = None
    """The signer of the page's certificate; None if the page uses `own`."""
    _client_contexts: dict[str, ssl.SSLContext] = field(default_factory=dict)

    @property
    def for_browsers(self) -> x509_certificates.Certificate | None:
        """The authority that browsers must trust; None if it is not this node's."""
        is_signer = self.authority and x509_certificates.is_trusted(self.own, [self.authority])
        return self.page_authority or (self.authority if is_signer else None)

    def client_context(self, title: str) -> ssl.SSLContext:
        """Return the TLS context for a connection to the AE with this title.

        If certificates are trusted for the title, the AE must present one of them. Otherwise
        it may present any that is trusted and valid for the host that was dialled.
        """
        key = title if title in self.trusted else _ANY_TITLE
        if key not in self._client_contexts:
            known = self.trusted.get(key, ())
            context = _context(ssl.PROTOCOL_TLS_CLIENT, self._chain_file, self._key_file)
            context.check_hostname = not known
            _trust(context, known or _anchors(self.trusted, self.authority))
            self._client_contexts[key] = context
        return self._client_contexts[key]

    def make_client_contexts(self) -> None:
        """Make all contexts of `client_context`, so that it does not read the files later.

        Raises:
            LocalFault: a file cannot be used.
        """
        for title in (_ANY_TITLE, *self.trusted):
            self.client_context(title)

    def certificate_fits(self, title: str, certificate: bytes) -> bool:
        """Whether an AE with this certificate (DER) may use this AE title."""
        known = self.trusted.get(title)
        if known is None:
            return True
        pem = ssl.DER_cert_to_PEM_cert(certificate).encode()  # its fields may quote another PEM
        own = x509_certificates.read_certificates(pem, "the peer's certificate")[0]
        return x509_certificates.is_trusted(own, known)


def read_credentials(home: Home) -> TlsCredentials | None:
    """Read the credentials of a home; None if it has no key.

    Raises:
        LocalFault: a file cannot be read or used; the error names it.
    """
    try:
        key = home.tls_key
        chain = home.tls_chain
        if not key.exists() and not chain.exists():
            return None
        read_secret(key)  # checks that nobody else can read it
        own = _read_file(chain)[0]
        authority = _read_file(home.authority)[0] if home.authority.exists() else None
        trusted = read_trusted(home)
        server_context = _context(ssl.PROTOCOL_TLS_SERVER, chain, key)
        _trust(server_context, _anchors(trusted, authority))
        page = None
        web_chain = chain
        twin = _read_file(home.page_chain)[0] if home.page_chain.exists() else None
        if twin is not None and x509_certificates.is_twin(twin, own):
            page = _read_file(home.page_authority)[0]
            web_chain = home.page_chain
        web_context = _context(ssl.PROTOCOL_TLS_SERVER, web_chain, key)
        web_context.verify_mode = ssl.CERT_NONE
    except OSError as error:  # also OpenSSL's errors
        raise LocalFault(
            "{tls} cannot be read: {cause}.",
            "Make the folder and its files readable for the node's user.",
        ).format(tls=home.dicom_tls, cause=error.strerror or error) from error
    return TlsCredentials(own, authority, trusted, server_context, web_context, key, chain, page)


def _anchors(
    trusted: Mapping[str, tuple[x509_certificates.Certificate, ...]],
    authority: x509_certificates.Certificate | None,
) -> tuple[x509_certificates.Certificate, ...]:
    """All certificates by which others are verified."""
    anchors = tuple(certificate for known in trusted.values() for certificate in known)
    return anchors if authority is None else (*anchors, authority)


def _trust(
    context: ssl.SSLContext, certificates: tuple[x509_certificates.Certificate, ...]
) -> None:
    if certificates:  # OpenSSL refuses an empty text
        context.load_verify_locations(cadata=x509_certificates.as_pem(certificates).decode())


def _context(protocol: int, chain: Path, key: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.maximum_version = ssl.TLSVersion.TLSv1_3
    context.set_ciphers(":".join((*CIPHERS, f"@SECLEVEL={SECURITY_LEVEL}")))
    # Early releases of Python 3.11 set this, and then keep the session of an aborted connection.
    context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
    # No tickets and no sessions: each connection is verified by what is trusted at that time.
    context.options |= (
        ssl.OP_NO_TICKET
        | ssl.OP_NO_RENEGOTIATION
        | ssl.OP_NO_COMPRESSION
        | ssl.OP_CIPHER_SERVER_PREFERENCE
    )
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    context.verify_mode = ssl.CERT_REQUIRED
    # An AE's own certificate can be trusted without that of its signer.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        # With an empty passphrase, because otherwise OpenSSL asks for one on the terminal.
        context.load_cert_chain(chain, key, password="")
    except (ssl.SSLError, ValueError) as error:
        raise LocalFault(
            "{key} and {chain} cannot be used together.",
            "The key must not be encrypted and must be that of the first certificate.",
        ).format(key=key, chain=chain) from error
    return context


def missing_key_error() -> LocalFault:
    """The error of a node that has no key."""
    return LocalFault(
        "This node has no key for DICOM over TLS.", "Make one with `meshpacs dicom tls init`."
    )


# ---------------------------------------------------------------- in a running node


class CredentialsWatcher:
    """The credentials of a running node, kept up to date by its worker."""

    def __init__(self, home: Home) -> None:
        """Its worker reads the files."""
        self._home = home
        patterns = "*.pem", "*.key", "*/*.pem"
        self._watch = FileWatch(
            lambda: [f for pattern in patterns for f in home.dicom_tls.glob(pattern)]
        )
        self.current: TlsCredentials | None = None
        """The credentials; None if there is no key, or no usable one since the start."""
        self.worker = Worker("tls_keys", self.refresh, POLL_S, delay_s=POLL_S)

    async def refresh(self) -> None:
        """Read the credentials if a file has changed."""
        await trio.to_thread.run_sync(self._check)

    def _check(self) -> None:
        if not self._watch.has_changed:
            return
        self._watch.note_reading()
        try:
            credentials = read_credentials(self._home)
            if credentials is not None:
                credentials.make_client_contexts()
        except LocalFault as fault:
            log.warning("dicom_tls_kept_out", what=fault.what, mend=fault.mend)
            return
        except Exception:
            # Certificates from elsewhere must not end the node.
            log.exception("dicom_tls_failed")
            return
        self.current = credentials
        if credentials is not None:
            log.info(
                "dicom_tls_in_force",
                certificate=x509_certificates.subject_of(credentials.own),
                trusted=sorted(credentials.trusted),
            )


def credential_problems(
    home: Home, *, listening: bool, https: bool = False, wall_s: float | None = None
) -> Iterator[Problem]:
    """Report files that cannot be used and certificates that have expired or soon will.

    `listening`: whether the node accepts connections over TLS, for which it needs a key. `https`:
    whether the page does.
    """
    now_us = int((time.time() if wall_s is None else wall_s) * 1_000_000)
    try:
        credentials = read_credentials(home)
    except LocalFault as fault:
        what = phrase(
            "A change of the TLS files for DICOM is not applied: {cause}", cause=fault.what
        )
        yield Problem(Health.DEGRADED, what, fault.mend)
        return
    if credentials is None:
        if listening:
            error = missing_key_error()
            what = phrase("{cause} Connections over TLS are refused.", cause=error.what)
            yield Problem(Health.DEGRADED, what, error.mend)
        return
    if https:
        yield from unconstrained_authority(credentials)
    mend = (
        "Run `meshpacs dicom tls init --renew`; or replace node.key and node.pem, if they are "
        "yours."
    )
    yield from _expiry(phrase("This node's certificate"), credentials.own, mend, now_us)
    if credentials.authority is not None:
        mend = (
            "Make a new one before it expires (`meshpacs help dicom`), and have the other AEs "
            "trust it."
        )
        yield from _expiry(phrase("This node's authority"), credentials.authority, mend, now_us)
    for name, certificates in credentials.trusted.items():
        mend = phrase(
            "Get its new one, and run `meshpacs dicom tls trust {quoted} FILE`.",
            quoted=quoting.quote(name),
        )
        for certificate in certificates:
            yield from _expiry(
                phrase("The certificate of {name}", name=name), certificate, mend, now_us
            )


def unconstrained_authority(credentials: TlsCredentials) -> Iterator[Problem]:
    """Report a page authority that is not limited to this node, and say how to replace it.

    Homes of older releases have such an authority.
    """
    if credentials.for_browsers is not None and credentials.page_authority is None:
        yield Problem(
            Health.FINE,
            "The page's certificate authority is not limited to this node: whoever has its key can "
            "pose as any web site to computers that trust it.",
            "Run `meshpacs dicom tls page-authority`, and install the new authority in browsers "
            "and DICOMweb clients in place of the old one.",
        )


def _expiry(
    what: str, certificate: x509_certificates.Certificate, mend: str, now_us: int
) -> Iterator[Problem]:
    left_s = (x509_certificates.expiry_us(certificate) - now_us) // 1_000_000
    if left_s <= WARN_S:
        day = certificate.not_valid_after_utc.date().isoformat()
        expires = phrase("expired") if left_s <= 0 else phrase("expires")
        yield Problem(
            Health.DEGRADED, "{what} for DICOM over TLS {expires} on {day}.", mend
        ).format(what=what, expires=expires, day=day)
