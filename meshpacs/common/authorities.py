"""Private certificate authorities for outgoing HTTPS, and the causes of a refused certificate."""

import re
import ssl
from pathlib import Path

from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.text_files import read_bytes, unicode_text

PEM = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")

UNKNOWN_AUTHORITY = 2, 18, 19, 20, 21
NOT_YET_VALID = 9
EXPIRED = 10
OTHER_HOST = 62, 64
"""OpenSSL's X509_V_ERR codes."""


def pem_text(raw: bytes, file: str) -> str:
    """The text of a PEM file. Any other file is taken for a certificate in DER, and converted.

    Raises:
        LocalFault: it is a workbook or a formatted document.
    """
    text = unicode_text(raw, file)
    return text if "-----BEGIN" in text else ssl.DER_cert_to_PEM_cert(raw)


def read_authorities(file: str, key: str) -> str:
    """Read the certificates of a PEM or DER file as PEM, dropping its other contents.

    Raises:
        LocalFault: it has none. The error names the setting `key`.
    """
    try:
        found = PEM.findall(pem_text(read_bytes(Path(file)), file))
        text = "\n".join(found).replace("\r", "") + "\n"
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (LocalFault, OSError, ValueError, TypeError) as error:
        raise LocalFault("{ca} has no readable certificate.", "Check {key} in config.toml.").format(
            ca=file, key=key
        ) from error
    return text


def client_context(file: str, key: str) -> ssl.SSLContext:
    """A TLS context that trusts the system's authorities, plus those in `file` if given."""
    context = ssl.create_default_context()
    if file:
        try:
            context.load_verify_locations(file)  # also reads OpenSSL's TRUSTED CERTIFICATE
        except OSError:
            context.load_verify_locations(cadata=read_authorities(file, key))
    return context


def tls_failure(error: BaseException | None, server: str) -> MeshError | None:
    """Explain an error of a TLS handshake, with its cause and remedy; None for other errors.

    The remedy may name the setting `archive.ca`.
    """
    # urllib3 compares the host names itself, and has an error of its own for that.
    while error and not isinstance(error, ssl.SSLError) and not _is_of_urllib3(error):
        error = error.__cause__ or error.__context__
    code = getattr(error, "verify_code", None)
    if getattr(error, "reason", "") == "WRONG_VERSION_NUMBER":
        return Unavailable(
            "{server} does not speak TLS.",
            "Check the port, and whether the address begins with http:// or https://.",
        ).format(server=server)
    if code in OTHER_HOST or _is_of_urllib3(error):
        return Unavailable(
            "The certificate of {server} is for a different host name.",
            "Use the host name in its certificate.",
        ).format(server=server)
    if code in UNKNOWN_AUTHORITY:
        return Unavailable(
            "The certificate of {server} is from an authority that this node does not know.",
            "If it is your own, run `meshpacs config set archive.ca=FILE` with its certificate.",
        ).format(server=server)
    if code in (NOT_YET_VALID, EXPIRED):
        return Unavailable(
            "By this host's clock, the certificate of {server} has expired or is not valid yet.",
            "Set the clock if it is wrong. Otherwise renew the certificate.",
        ).format(server=server)
    if isinstance(error, ssl.SSLCertVerificationError):
        return Unavailable(
            "The certificate of {server} is refused: {cause}.",
            "Have the server's certificate replaced.",
        ).format(server=server, cause=error.verify_message.rstrip("."))
    return None


def unanswered_http(server: str) -> MeshError:
    """The fault for a server that drops an `http://` request, as one that expects TLS does."""
    return Unavailable(
        "{server} ends the connection without an answer.",
        "If it speaks TLS on this port, begin the address with https://. Otherwise check its log.",
    ).format(server=server)


def _is_of_urllib3(error: BaseException | None) -> bool:
    return type(error).__name__ == "CertificateError"
