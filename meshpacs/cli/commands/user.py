"""`meshpacs user`: manages the users of the web page."""

import click

from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.output import ask_secret
from meshpacs.cli.tables import Table
from meshpacs.cli.wording import day
from meshpacs.node.core.home import Home

COMMANDS = {"Modalities and users": {"user": "Manage the users of the web page."}}

ROLE = click.Choice(["viewer", "staff", "administrator"])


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
def add(name: str, role: str, home: Home) -> Output:
    """Add the user NAME, and ask for a password.

        meshpacs user add "Eva Muster" --role staff

    In scripts the password is read from standard input.
    """
    from meshpacs.web.users import UserRole, add_user

    added = add_user(home.users_file, name, UserRole(role), ask_secret("Password", twice=True))
    yield Answer({"name": added.name, "role": added.role})
    yield f"{added.name} can sign in as {added.role}."


@home_command(user, "list")
def list_(home: Home) -> Output:
    """List the users of the web page."""
    from meshpacs.web.users import read_users

    users = read_users(home.users_file)
    keys = ("name", "role", "created_us")
    yield Answer({"users": [{key: getattr(each, key) for key in keys} for each in users]})
    listing = Table("User", "Role", "Since")
    for each in users:
        listing.add_row(each.name, each.role, day(each.created_us))
    yield listing or "Nobody can sign in. Add a user with `meshpacs user add NAME`."


@home_command(user)
@click.argument("name")
@click.option("--role", type=ROLE, help="Give the user this role.")
@click.option("--password", is_flag=True, help="Ask for a new password.")
def change(name: str, role: str | None, *, password: bool, home: Home) -> Output:
    """Give the user NAME another role or password."""
    from meshpacs.web.users import UserRole, change_user

    if role is None and not password:
        raise click.UsageError("Say what to change: --role or --password.")
    changed = change_user(
        home.users_file,
        name,
        role=None if role is None else UserRole(role),
        password=ask_secret("Password", twice=True) if password else None,
    )
    yield Answer({"name": changed.name, "role": changed.role})
    yield f"{changed.name} can sign in as {changed.role}."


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
    """List the study list's filters that the user NAME keeps, or keep one as TITLE.

        meshpacs user filter "Eva Muster" "CT this week" modality=CT period=week

    Keys: where (here), period (today, week, year), since, until, modality, description,
    referrer, and sort (date, patient, description, accession, referrer; descending after a minus).
    """
    from meshpacs.common.structs import asdict
    from meshpacs.web.page.study_filters import filters_in, keep_filters, kept_filters
    from meshpacs.web.users import known_user

    name = known_user(home.users_file, name).name
    if title is not None:
        if removing == bool(values):
            raise click.UsageError("Give either KEY=VALUE or --remove.")
        keep_filters(home.filters_file, name, title, None if removing else filters_in(values))
    kept = {each: asdict(value) for each, value in kept_filters(home.filters_file, name).items()}
    yield Answer({"filters": kept})
    listing = Table("Filter", "Values")
    for each, fields in kept.items():
        keys = {"where": fields.pop("here") and "here", **fields}
        listing.add_row(each, " ".join(f"{key}={value}" for key, value in keys.items() if value))
    yield listing or f"{name} keeps no filters."
