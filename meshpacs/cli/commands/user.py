"""`meshpacs user`: manages the users of the web page."""

from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.wording import day
from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.options import if_missing_option
from meshpacs.cli.output import Json, ask_secret
from meshpacs.cli.tables import Table
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.web.users import User

COMMANDS = {"Modalities and users": {"user": "Manage the users of the web page."}}

ROLE = click.Choice(["viewer", "staff", "administrator"])

FACTOR = {
    "none": "",
    "demanded": ", and must then set up an authenticator app",
    "active": ", with a code from the authenticator app",
}


def _factor_state(home: Home, of: "User") -> str:
    from meshpacs.node.core.config_file import load_config

    try:
        return of.factor_state(of_all=load_config(home.config).web_second_factor)
    except LocalFault:  # users can be managed while the settings have an error
        return of.factor_state(of_all=False)


def _result(home: Home, of: "User", **further_keys: object) -> Output:
    state = _factor_state(home, of)
    yield Answer(
        {"name": of.name, "role": of.role, "second_factor": state, "signs_as": of.signs_as}
        | further_keys
    )
    yield f"{of.name} can sign in as {of.role}{FACTOR[state]}."
    if of.may_report:
        yield f"{of.name} signs reports as {of.signs_as}."


@click.group()
def user() -> None:
    """Manage the users of the web page."""


@home_command(user)
@click.argument("name")
@click.option(
    "--role",
    type=ROLE,
    default="viewer",
    show_default=True,
    help="viewer: search and look at images. staff: also upload, attach, download, export, send "
    "and share. administrator: also correct patients and manage users, modalities and the mesh.",
)
@click.option("--second-factor", is_flag=True, help="Require a code from an authenticator app.")
@if_missing_option
def add(name: str, role: str, *, second_factor: bool, if_missing: bool, home: Home) -> Output:
    """Add the user NAME, and ask for a password.

        meshpacs user add reception --role staff

    In scripts the password is read from standard input.
    """
    from meshpacs.web.users import UserRole, add_user, find_user

    if if_missing and (known := find_user(home.users_file, name)):
        yield f"The user {known.name} already exists. Nothing has changed."
        yield from _result(home, known, created=False)
        return
    password = ask_secret("Password", twice=True)
    added = add_user(home.users_file, name, UserRole(role), password, second_factor=second_factor)
    yield from _result(home, added, created=True)


@home_command(user, "list")
def list_(home: Home) -> Output:
    """List the users of the web page."""
    from meshpacs.web.users import read_users

    keys = ("name", "role", "created_us", "signs_as")
    users: list[Json] = [
        {key: getattr(account, key) for key in keys}
        | {"second_factor": _factor_state(home, account)}
        for account in read_users(home.users_file)
    ]
    yield Answer({"users": users})
    listing = Table("User", "Role", "Since", "Second factor", "Signs as")
    for account in users:
        listing.add_row(
            account["name"],
            account["role"],
            day(account["created_us"]),
            account["second_factor"],
            account["signs_as"],
        )
    yield listing or "Nobody can sign in. Add a user with `meshpacs user add NAME`."


@home_command(user)
@click.argument("name")
@click.option("--role", type=ROLE, help="Give the user this role.")
@click.option("--password", is_flag=True, help="Ask for a new password.")
@click.option(
    "--second-factor/--no-second-factor",
    default=None,
    help="Require a code from an authenticator app, or stop requiring it.",
)
@click.option(
    "--reset-second-factor",
    "reset",
    is_flag=True,
    help="Forget the user's app, for example if the phone is lost. The next sign-in sets up "
    "another.",
)
@click.option(
    "--signs-as",
    metavar="FULL_NAME",
    help='Let the user sign reports under this name; "" removes that right.',
)
def change(
    name: str,
    role: str | None,
    *,
    password: bool,
    second_factor: bool | None,
    reset: bool,
    signs_as: str | None,
    home: Home,
) -> Output:
    """Give the user NAME another role, password or second factor, or the right to report."""
    from meshpacs.node.core.config_file import written_fields
    from meshpacs.web.users import UserRole, change_user

    if (role, second_factor, signs_as) == (None, None, None) and not password and not reset:
        raise click.UsageError(
            "Say what to change: --role or --password, --signs-as, or the second factor."
        )
    # Only a waiver reads the file, so that a mistake in it blocks no other change.
    settings = written_fields(home.config) if second_factor is False else {}
    changed = change_user(
        home.users_file,
        name,
        role=None if role is None else UserRole(role),
        password=ask_secret("Password", twice=True) if password else None,
        second_factor=second_factor,
        reset_factor=reset,
        signs_as=signs_as,
        factor_of_all=bool(settings.get("web_second_factor")),
    )
    yield from _result(home, changed)


@home_command(user)
@click.argument("name")
def remove(name: str, home: Home) -> Output:
    """Remove the user NAME, who is signed out at once."""
    from meshpacs.web.users import remove_user

    remove_user(home.users_file, name)
    yield Answer({"name": name})
    yield f"{name} can no longer sign in."


@home_command(user, "filter")
@click.argument("name")
@click.argument("title", required=False)
@click.argument("values", nargs=-1, metavar="[KEY=VALUE]...")
@click.option("--remove", "removing", is_flag=True, help="Remove the filter TITLE.")
def filter_(
    name: str, title: str | None, values: tuple[str, ...], *, removing: bool, home: Home
) -> Output:
    """List the saved filters of the user NAME for the study list, or save one as TITLE.

        meshpacs user filter reception "CT this week" modality=CT period=week

    Keys: where (ours, here), period (today, week, year), since, until, modality, description,
    referrer, report (unread, draft, reported), and sort (date, patient, description, accession,
    referrer; descending after a minus).
    """
    from meshpacs.common.structs import asdict
    from meshpacs.web.page.studies.study_filters import filters_in, keep_filters, kept_filters
    from meshpacs.web.users import known_user

    name = known_user(home.users_file, name).name
    if title is not None:
        if removing == bool(values):
            raise click.UsageError("Give either KEY=VALUE or --remove.")
        keep_filters(home.filters_file, name, title, None if removing else filters_in(values))
    kept = {title: asdict(value) for title, value in kept_filters(home.filters_file, name).items()}
    yield Answer({"filters": kept})
    listing = Table("Filter", "Values")
    for filter_name, fields in kept.items():
        here = fields.pop("here")
        ours = fields.pop("ours")
        keys = {"where": "ours" if ours else here and "here", **fields}
        listing.add_row(
            filter_name, " ".join(f"{key}={value}" for key, value in keys.items() if value)
        )
    yield listing or f"{name} has no saved filters."
