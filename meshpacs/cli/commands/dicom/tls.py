"""`meshpacs dicom tls`: creates this node's key for DICOM over TLS, and edits whom it trusts.

The commands write the files in the home's folder `dicom-tls/`; a running node applies a change
within two seconds.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.wording import clock
from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.options import FOLDER
from meshpacs.cli.output import Json, Lines
from meshpacs.cli.typed_options import WORDS
from meshpacs.common.disk import make_folder, sync_folder, write_durably, write_secret
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.x509_certificates import Certificate


@click.group()
def tls() -> None:
    """Set up encrypted DICOM (TLS)."""


@home_command(tls)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    callback=WORDS,
    help="A name or address by which other AEs reach this node. Repeat the option for "
    "several. Default: all of this host, or with --renew those of the old certificate.",
)
@click.option(
    "--renew", is_flag=True, help="Replace the key and certificate. Other AEs need no change."
)
def init(hosts: tuple[str, ...], *, renew: bool, home: Home) -> Output:
    """Make this node's key and certificate.

    Other AEs must then trust the file authority.pem, whose path is shown. Browsers trust
    page-authority.pem, which is replaced if --renew adds a host.
    """
    from meshpacs.dicom.tls_key_store import create_credentials
    from meshpacs.node.core.config_file import load_config

    create_credentials(home, load_config(home.config), hosts, renew=renew)
    yield from _all_answer(home)


@home_command(tls, "page-authority")
def page_authority(home: Home) -> Output:
    """Give the page a new authority, limited to this node's names.

    Browsers and DICOMweb clients must then trust it in place of the old one. AEs need no change.
    """
    from meshpacs.dicom.tls_key_store import replace_page_authority
    from meshpacs.node.core.config_file import load_config
    from meshpacs.node.core.pending_changes import record_change

    replace_page_authority(home, load_config(home.config))
    record_change(home.folder, "authority of the page replaced")
    yield from _all_answer(home)


@home_command(tls)
@click.argument("name")
@click.argument("folder", type=FOLDER)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    callback=WORDS,
    required=True,
    help="A name or address of the AE. Repeat the option for several.",
)
def issue(name: str, folder: Path, hosts: tuple[str, ...], home: Home) -> Output:
    """Make a key and certificate for an AE that cannot make its own.

        meshpacs dicom tls issue VIEWER ./viewer --host 192.0.2.20

    NAME is its AE title. Copy the three files in FOLDER to the AE: NAME.key,
    NAME.pem and authority.pem. The node keeps no copy of the key, and trusts the certificate.
    """
    from meshpacs.dicom import tls_key_store
    from meshpacs.dicom.x509_certificates import make_certificate, read_certificates

    _check_name(name)
    if name.casefold() == "authority":
        raise LocalFault(
            f"{name!r} cannot be used: authority.pem is another file.", "Use the AE title."
        )
    authority = tls_key_store.own_authority(home)
    issued = make_certificate(authority, name, hosts)
    file_name = tls_key_store.trusted_file(home, name).name  # without characters such as /
    chain = folder / file_name
    key = chain.with_suffix(".key")
    try:
        folder.mkdir(parents=True, exist_ok=True)
        write_secret(key, issued.key)
        write_durably(chain, issued.certificate)
        write_durably(folder / "authority.pem", authority.certificate)
    except OSError as error:
        raise LocalFault(
            f"{folder} cannot be written: {error.strerror}.", "Choose another folder."
        ) from error
    certificate = read_certificates(issued.certificate, str(chain))[0]
    _write_trusted(home, name, [certificate])
    files = {"key": str(key), "certificate": str(chain)}
    yield Answer({"name": name, **files, **_certificate_json(certificate)})
    yield f"Copy to {name}, and delete the key here:"
    yield f"  {key}"
    yield f"  {chain}"
    yield f"{name} must trust:\n  {folder / 'authority.pem'}"


@home_command(tls)
@click.argument("name")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
def trust(name: str, file: Path, home: Home) -> Output:
    """Trust the certificate of another AE.

        meshpacs dicom tls trust CT1 ct1.crt

    NAME is its AE title; no AE with another certificate can then use that title.
    FILE can also be the certificate of an authority that signs for several AEs; choose any
    other name for it. A certificate that was trusted as NAME before is replaced.
    """
    from meshpacs.dicom.x509_certificates import read_certificates, select_trusted

    _check_name(name)
    try:
        certificates = select_trusted(read_certificates(file.read_bytes(), str(file)))
    except OSError as error:
        what = f"{file} cannot be read: {error.strerror}."
        raise LocalFault(what, "Check its name and permissions.") from error
    _write_trusted(home, name, certificates)
    yield from _trusted_answer([(name, certificates)])


@home_command(tls)
@click.argument("name")
def remove(name: str, home: Home) -> Output:
    """Stop trusting the certificate of NAME. Open connections are not closed."""
    from meshpacs.dicom import tls_key_store

    trusted = tls_key_store.read_trusted(home)
    if name not in trusted:
        raise LocalFault(
            f"No certificate is trusted as {name!r}.",
            "`meshpacs dicom tls list` shows the trusted ones.",
        )
    tls_key_store.trusted_file(home, name).unlink()
    sync_folder(home.dicom_tls / "trusted")
    yield from _trusted_answer([(name, trusted[name])])


@home_command(tls, "list")
def list_(home: Home) -> Output:
    """Show this node's certificate and the trusted ones."""
    yield from _all_answer(home)


def _check_name(name: str) -> None:

    if not 1 <= len(name) <= 64 or not name.isprintable() or name != name.strip():
        raise LocalFault(f"{name!r} cannot be used as a name.", "Use its AE title, such as CT1.")


def _write_trusted(home: Home, name: str, certificates: Iterable["Certificate"]) -> None:
    """Save trusted certificates. A private key in their source file is not copied."""
    from meshpacs.dicom.tls_key_store import trusted_file
    from meshpacs.dicom.x509_certificates import as_pem

    make_folder(home.dicom_tls)
    make_folder(home.dicom_tls / "trusted")
    write_durably(trusted_file(home, name), as_pem(certificates))


def _all_answer(home: Home) -> Output:
    """Yield this node's certificate, its authority and the trusted certificates."""
    from meshpacs.dicom import tls_key_store

    credentials = tls_key_store.read_credentials(home)
    if credentials is None:
        raise tls_key_store.missing_key_error()
    own = _certificate_json(credentials.own)
    authority = _certificate_json(credentials.authority) if credentials.authority else None
    authority_file = str(home.authority) if authority else None
    trusted = _trusted_json(credentials.trusted.items())
    page = _certificate_json(credentials.page_authority) if credentials.page_authority else None
    yield Answer(
        {"own": own, "authority": authority, "authority_file": authority_file, "trusted": trusted}
        | {"page_authority": page, "page_authority_file": page and str(home.page_authority)}
    )
    yield f"This node's certificate: {own['subject']}"
    yield f"  valid for    {', '.join(own['hosts'])}"
    yield f"  valid until  {clock(own['until_us'])}"
    if authority:
        yield "Each other AE must trust this file, and can compare its fingerprint:"
        yield f"  {authority_file}"
        yield f"  SHA-256 {authority['sha256']}"
    if page:
        yield "Browsers must trust only this one, which is limited to the names above:"
        yield f"  {home.page_authority}"
        yield f"  SHA-256 {page['sha256']}"
    if credentials.trusted:
        yield "Trusted certificates:"
        yield from _trusted_lines(trusted)
    else:
        yield "No other certificate is trusted yet. Import each AE's certificate, or its"
        yield "authority's, with `meshpacs dicom tls trust TITLE FILE`."
    yield "To accept DICOM over TLS, set dicom.tls_listen in config.toml, or start the node"
    yield "with `meshpacs up --dicom-tls-listen 0.0.0.0:2762`."
    yield "To open the web page to the network, set web.listen there to 0.0.0.0:8117."


def _certificate_json(certificate: "Certificate") -> Json:
    from meshpacs.dicom.x509_certificates import expiry_us, fingerprint_of, hosts_of, subject_of

    return {
        "subject": subject_of(certificate),
        "hosts": list(hosts_of(certificate)),
        "until_us": expiry_us(certificate),
        "sha256": fingerprint_of(certificate),
    }


def _trusted_json(entries: Iterable[tuple[str, Sequence["Certificate"]]]) -> list[Json]:
    return [
        {"name": name, **_certificate_json(certificate)}
        for name, certificates in entries
        for certificate in certificates
    ]


def _trusted_answer(entries: Iterable[tuple[str, Sequence["Certificate"]]]) -> Output:
    trusted = _trusted_json(entries)
    yield Answer({"trusted": trusted})
    yield from _trusted_lines(trusted)


def _trusted_lines(trusted: list[Json]) -> Lines:
    for entry in trusted:
        subject = entry["subject"]
        until = clock(entry["until_us"])
        yield f"  {entry['name']}: {subject}, until {until}"
        yield f"    SHA-256 {entry['sha256']}"
