"""`meshpacs invite`, `retire` and `revoke`: admit a clinic to the mesh, and let one leave."""

import re

import click

from meshpacs.cli.client import FIND_S, Client
from meshpacs.cli.options import home_option, json_option
from meshpacs.cli.output import Json, clock, count_studies, print_json, print_list, safe
from meshpacs.common import quoting
from meshpacs.common.addresses import is_private, parse_address
from meshpacs.node.core.home import Home

COMMANDS = {
    "Mesh": {
        "invite": "Make an invite for one other clinic.",
        "retire": "Copy the studies of a clinic before it leaves.",
        "revoke": "Remove a clinic from the mesh.",
    }
}

INCOMPLETE = 1
"""Exit code if a clinic cannot leave yet."""

UNIT_SECONDS = {"m": 60, "h": 3600, "d": 86_400}


def parse_duration(_ctx: click.Context, _option: click.Parameter, value: str) -> int:
    """Return the seconds of a duration such as 90m, 72h or 7d."""
    found = re.fullmatch(r"([1-9][0-9]{0,5})([mhd])", value)
    if found is None:
        raise click.BadParameter(f"{value!r} is not a duration. Examples: 90m, 72h, 7d.")
    return int(found[1]) * UNIT_SECONDS[found[2]]


@click.command()
@click.option(
    "--role",
    type=click.Choice(["member", "custodian", "relay", "researcher", "observer"]),
    default="member",
    show_default=True,
    help="A clinic is a member. docs/protocol.md, 1.3, explains the others.",
)
@click.option(
    "--expires",
    callback=parse_duration,
    default="72h",
    show_default=True,
    metavar="DURATION",
    help="How long the invite is valid: minutes, hours or days, such as 90m, 72h, 7d.",
)
@click.option("--local", is_flag=True, help="For another node on this same host.")
@click.option("--withdraw", metavar="INVITE", help="Withdraw an invite that nobody has used.")
@json_option
@home_option
def invite(
    role: str, expires: int, withdraw: str | None, *, local: bool, as_json: bool, home: Home
) -> None:
    """Make an invite for one other clinic.

    It works once. Send it as you would send a password: whoever uses it first becomes a member.
    The other clinic uses it with `meshpacs join`.
    """
    if withdraw is not None:
        withdrawn = Client(home).post("/v1/invite/withdraw", {"invite": withdraw})
        if as_json:
            print_json(withdrawn)
        else:
            click.echo("The invite is withdrawn: nobody can join with it.")
        return
    body = {"role": role, "expires_s": expires, "local": local}
    invitation = Client(home).post("/v1/invite", body)
    if as_json:
        print_json(invitation)
        return
    click.echo(invitation["text"])  # alone on standard output, for scripts
    until = clock(invitation["expires_us"])
    click.echo(
        f"Invites one {role} to {safe(invitation['mesh_name'])}, until {until}. Type there:",
        err=True,
    )
    listen = "" if local else " --mesh-listen 0.0.0.0:7117"
    click.echo(f"  meshpacs join 'INVITE' --name NAME{listen}", err=True)
    hosts = [parse_address(address)[0] for address in invitation["addresses"]]
    if not local and all(map(is_private, hosts)):
        click.echo(
            f"It leads to {' and '.join(hosts)}, which only your local network reaches. For a "
            "clinic elsewhere, first open a port of your router, or add a relay: see Clinics "
            "behind routers in docs/connect-clinics.md.",
            err=True,
        )


@click.command()
@click.argument("who")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--except-restricted",
    is_flag=True,
    help="Exit with 0 although its restricted studies have no copies: a backup has them.",
)
@json_option
@home_option
def retire(who: str, *, yes: bool, except_restricted: bool, as_json: bool, home: Home) -> int:
    """Prepare a clinic's departure: the others copy the studies that only it has.

    WHO is its name, or the beginning of its id, as `meshpacs peers` shows them:

        meshpacs retire South

    From then on its copies do not count, for ever. Run the command again to see what is left. It
    exits with 0 when nothing is: then revoke the clinic.
    """
    client = Client(home)
    if not yes:
        look = client.post("/v1/retire", {"who": who}, answer_s=FIND_S)
        if not look["retired"]:
            question = f"Retire {safe(look['name'])}? It cannot be undone."
            click.confirm(question, abort=True, err=True)
    left = client.post("/v1/retire", {"who": who, "confirmed": True}, answer_s=FIND_S)
    is_copied = left["complete"] and not (left["only_there"] or left["unreleased"])
    code = 0 if is_copied and (except_restricted or not left["restricted"]) else INCOMPLETE
    if as_json:
        print_json(left)
        return code
    name = safe(left["name"])
    click.echo(f"{name} ({left['node'][:8]}) is retired.")
    _print_only_there(left)
    _offer_handover(left)
    click.echo("Until it is revoked, it can delete other clinics' studies: meshpacs copies remove")
    revoke_it = f"meshpacs revoke {quoting.quote(name)}"
    if is_copied and left["restricted"]:
        click.echo("Other clinics have all its other studies. Keep its home or a backup of it for")
        click.echo(f"its successor to import. Then nothing is lost without it: {revoke_it}")
    elif is_copied:
        click.echo(f"Nothing is lost without it: {revoke_it}")
    elif left["complete"] and not left["only_there"]:
        click.echo("Keep that node running, and type this again after the release.")
    elif not left["only_there"]:
        click.echo("See that its node runs, and type this again. If the node is lost for ever:")
        click.echo(f"  {revoke_it}")
    elif left["copied"]:
        click.echo("The other clinics copy this now. Keep that node running.")
    else:
        click.echo("It makes no copies by itself: fetch its studies at another clinic.")
    return code


def _print_only_there(view: Json, *, err: bool = False) -> None:
    """Say which studies would be lost with a member."""
    name, count = safe(view["name"]), len(view["only_there"])
    if count:
        least = "" if view["complete"] else "at least "
        studies = count_studies(count)
        click.echo(f"No other clinic that answered has all of {least}{studies}:", err=err)
        print_list(view["only_there"], err=err)
    elif not view["complete"]:
        click.echo(f"{name} did not answer completely; it may have studies alone.", err=err)
    if view["restricted"]:
        restricted = count_studies(view["restricted"])
        click.echo(f"{name} has restricted {restricted}, which no other clinic gets.", err=err)
    if view["unreleased"]:
        click.echo(
            f"{name} has not released {count_studies(view['unreleased'])} from its migration, of "
            "which no other clinic gets copies.\nAsk it to run `meshpacs migrate --release`, or to "
            "keep a backup.",
            err=err,
        )


@click.command()
@click.argument("who")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@json_option
@home_option
def revoke(who: str, *, yes: bool, as_json: bool, home: Home) -> None:
    """Remove a clinic from the mesh for ever.

    WHO is its name, or the beginning of its id, as `meshpacs peers` shows them:

        meshpacs revoke South

    Before it asks for confirmation, it names the studies that no other clinic has. `meshpacs
    retire` has them copied first.
    """
    client = Client(home)
    if not yes:
        _print_only_there(client.post("/v1/retire", {"who": who}, answer_s=FIND_S), err=True)
        question = f"Remove {who} from the mesh? It keeps the studies that it has fetched."
        click.confirm(question, abort=True, err=True)
    revoked = client.post("/v1/revoke", {"who": who})
    if as_json:
        print_json(revoked)
        return
    click.echo(f"{safe(revoked['name'])} ({revoked['node'][:8]}) is no longer a member.")
    _offer_handover(revoked)


def _offer_handover(member: Json) -> None:
    click.echo(f"To give its studies a new owner: meshpacs handover {member['node'][:8]} --to NEW")
