"""`meshpacs token`: manages the tokens of DICOMweb clients."""

import click

from meshpacs.admin_client.wording import day
from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.options import if_missing_option
from meshpacs.cli.output import warning
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {"Modalities and users": {"token": "Manage the tokens of DICOMweb clients."}}


@click.group()
def token() -> None:
    """Manage the tokens of DICOMweb clients."""


@home_command(token)
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice(["viewer", "staff", "metrics"]),
    default="viewer",
    show_default=True,
    help="viewer: search and retrieve. staff: also store. metrics: only /metrics.",
)
@click.option("--days", type=int, help="Let it expire after this many days. Default: never.")
@if_missing_option
def add(name: str, role: str, days: int | None, *, if_missing: bool, home: Home) -> Output:
    """Make a token for the API client NAME and print it, alone on standard output.

        meshpacs token add ohif

    Only its digest is stored, so it is shown only once.
    """
    from meshpacs.web.tokens import TokenRole, add_token, read_tokens

    known = next((entry for entry in read_tokens(home.tokens_file) if entry.name == name), None)
    if if_missing and known:
        which = "an expired token" if known.has_expired else "a token"
        yield warning(f"{name} already has {which}, as {known.role}. Nothing has changed.")
        yield Answer({"name": name, "role": known.role, "created": False})
        return
    text = add_token(home.tokens_file, name, TokenRole(role), days)
    yield Answer({"name": name, "role": role, "token": text, "created": True})
    yield text


@home_command(token, "list")
def list_(home: Home) -> Output:
    """List the API clients that have a token."""
    from meshpacs.web.tokens import read_tokens

    tokens = read_tokens(home.tokens_file)
    keys = ("name", "role", "created_us", "expires_us")
    yield Answer({"tokens": [{key: getattr(entry, key) for key in keys} for entry in tokens]})
    listing = Table("API client", "Role", "Since", "Expires")
    for entry in tokens:
        expires = day(entry.expires_us) if entry.expires_us else "never"
        expires += " (expired)" if entry.has_expired else ""
        listing.add_row(entry.name, entry.role, day(entry.created_us), expires)
    yield listing or "No API client has a token. Make one with `meshpacs token add NAME`."


@home_command(token)
@click.argument("name")
def remove(name: str, home: Home) -> Output:
    """Remove the token of the API client NAME. Its next request is refused."""
    from meshpacs.web.tokens import remove_token

    remove_token(home.tokens_file, name)
    yield Answer({"name": name})
    yield f"{name} can no longer use DICOMweb."
