"""Resolves a command's argument AE to an address and connection settings."""

from functools import wraps
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.cli.node_command import Function, Output
from meshpacs.cli.options import add_options
from meshpacs.cli.output import errors_only
from meshpacs.common import quoting
from meshpacs.common.addresses import AE_TITLE_RULE, is_ae_title, parse_address
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.scu.requestor import AeEndpoint


class TypedAe(NamedTuple):
    """A remote AE as the command line names it."""

    name: str
    called: str | None
    calling: str | None
    use_tls: bool


def remote_ae_options(command: Function) -> Function:
    """Add the argument AE, `--called`, `--calling` and `--tls`. The command gets them as `ae`."""

    @wraps(command)
    def with_ae(ae: str, **options: Any) -> Output:
        typed = TypedAe(ae, options.pop("called"), options.pop("calling"), options.pop("use_tls"))
        return command(ae=typed, **options)

    return add_options(
        with_ae,
        click.argument("ae", metavar="AE"),
        click.option(
            "--called", metavar="TITLE", help="The remote AE title, if AE is only HOST:PORT."
        ),
        click.option(
            "--calling",
            metavar="TITLE",
            help="The AE title that this node uses. Default: its first.",
        ),
        click.option(
            "--tls",
            "use_tls",
            is_flag=True,
            help="Connect over TLS. Not needed for a listed AE: its entry decides.",
        ),
    )


def find_remote_ae(typed: TypedAe, home: Home) -> "AeEndpoint":
    """Return the AE that is meant by a listed TITLE, by TITLE@HOST:PORT or by HOST:PORT.

    Until the command ends, only errors are logged.

    Raises:
        LocalFault: the AE is not listed, its title is missing, or TLS is wanted and this node
            has no key.
    """
    from meshpacs.dicom.ae_registry import read_ae_registry
    from meshpacs.dicom.scu.requestor import AeEndpoint
    from meshpacs.dicom.tls_key_store import missing_key_error, read_credentials

    click.get_current_context().with_resource(errors_only())
    ae, called, calling, use_tls = typed
    title = ae
    prefer = ""
    before, at, address = ae.rpartition("@")
    listed = [
        entry
        for entry in read_ae_registry(home.ae_registry_file)
        if entry.title == ae and entry.port
    ]
    if at:
        title = before
        host, port = parse_address(address)
    elif len(listed) == 1:
        (entry,) = listed
        host = entry.host
        port = entry.port
        prefer = entry.prefer
        use_tls = use_tls or entry.tls
    elif listed:
        raise LocalFault(
            f"{len(listed)} AEs with the title {ae!r} are listed.",
            f"Type {ae}@HOST:PORT to choose one; `meshpacs dicom ae list` shows them.",
        )
    elif ":" in ae:
        host, port = parse_address(ae)
        if called is None:
            raise LocalFault(f"The title of the AE at {ae} is missing.", "Add --called TITLE.")
    else:
        raise LocalFault(
            f"No AE with the title {ae!r} and a port is listed.",
            f"Type {quoting.quote(ae)}@HOST:PORT, or list it with "
            f"`meshpacs dicom ae add {quoting.quote(ae)} HOST:PORT`.",
        )
    title = title if called is None else called
    own = own_title(home) if calling is None else calling
    check_title(title)
    check_title(own)
    tls = None
    if use_tls:
        credentials = read_credentials(home)
        if credentials is None:
            raise missing_key_error()
        tls = credentials.client_context(title)
    return AeEndpoint(host, port, title, own, tls, prefer)


def check_title(title: str) -> None:
    """Raise LocalFault if a text cannot be an AE title."""
    if not is_ae_title(title):
        raise LocalFault(f"{title!r} is not an AE title.", AE_TITLE_RULE)


def own_title(home: Home) -> str:
    """Return this node's first AE title."""
    from meshpacs.node.core.config_file import load_config

    return load_config(home.config).ae_titles[0]


def shared_by_others(home: Home) -> list[dict[str, str]] | None:
    """Return the AEs that other members share, or None if this node is not running."""
    try:
        shared: list[dict[str, str]] = Client(home).get("/v1/destinations")["shared"]
    except NodeNotRunning:
        return None
    return shared


def status_text(status: int, comment: str) -> str:
    """Write a DIMSE status and its Error Comment as one sentence."""
    return f"Status {status:04X}" + (f": {comment.rstrip('. ')}." if comment else ".")
