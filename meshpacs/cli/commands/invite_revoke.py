"""`meshpacs invite`, `retire` and `revoke`: admit a clinic to the mesh, and let one leave."""

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import clock
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, Lines, ask, listed, warning
from meshpacs.cli.restore_warning import restore_warning
from meshpacs.cli.typed_options import DURATION
from meshpacs.common import quoting
from meshpacs.common.addresses import is_private, parse_address
from meshpacs.node.core.home import Home
from meshpacs.typed.times import seconds_of

COMMANDS = {
    "Mesh": {
        "invite": "Make an invite for one other clinic.",
        "retire": "Copy the studies of a clinic before it leaves.",
        "revoke": "Remove a clinic from the mesh.",
    }
}


@node_command()
@click.option(
    "--role",
    type=click.Choice(["member", "custodian", "relay", "researcher", "observer"]),
    default="member",
    show_default=True,
    help="A clinic or a hub is a member. A relay connects clinics, and stores nothing; custodian "
    "is an old name for it. `meshpacs help protocol`, 1.3, explains the others.",
)
@click.option(
    "--expires",
    callback=DURATION,
    default="72h",
    show_default=True,
    metavar="DURATION",
    help="How long the invite is valid: minutes, hours or days, such as 90m, 72h, 7d.",
)
@click.option("--local", is_flag=True, help="Make the invite for another node on this host.")
@click.option("--withdraw", metavar="INVITE", help="Withdraw an invite that nobody has used.")
def invite(role: str, expires: str, withdraw: str | None, *, local: bool, home: Home) -> Output:
    """Make an invite for one other clinic.

    It works once. Send it as you would send a password: whoever uses it first becomes a member.
    The other clinic uses it with `meshpacs join`.
    """
    if withdraw is not None:
        withdrawn = Client(home).post("/v1/invite/withdraw", {"invite": withdraw})
        yield Answer(withdrawn)
        yield "The invite is withdrawn: nobody can join with it."
        return
    body = {"role": role, "expires_s": seconds_of(expires), "local": local}
    invitation = Client(home).post("/v1/invite", body)
    yield Answer(invitation)
    yield invitation["text"]  # alone on standard output, for scripts
    until = clock(invitation["expires_us"])
    yield warning(
        f"Invites one {role} to {invitation['mesh_name']}, until {until}. At that clinic, run:"
    )
    listen = "" if local else " --mesh-listen 0.0.0.0:7117"
    yield warning(f"  meshpacs join 'INVITE' --name NAME{listen}")
    if role == "member":
        yield warning(
            "Separate practices: that clinic will read only the patients whom it looks up."
            if invitation.get("separate_practices")
            else "One organisation: that clinic will read all studies and searches of this one. "
            "If it is a separate practice, first run `meshpacs config set readers.browse=`."
        )
    hosts = [parse_address(address)[0] for address in invitation["addresses"]]
    if not local and all(map(is_private, hosts)):
        yield warning(
            f"It points to {' and '.join(hosts)}, which can be reached only from your local "
            "network. For a clinic elsewhere, first open a port of your router, which some "
            "internet connections do not allow, or add a relay: see Clinics behind routers in "
            "`meshpacs help connect-clinics`."
        )
    if address := invitation.get("changing_address"):
        yield warning(
            f"The only way into the mesh is your router's address, {address}. If your provider "
            "changes it, the other clinics are cut off. Unless it is fixed, use a dynamic DNS name "
            "or rent a relay: see Clinics behind routers in `meshpacs help connect-clinics`."
        )


@node_command()
@click.argument("who", shell_complete=completion.clinics)
@yes_option
@click.option(
    "--except-restricted",
    is_flag=True,
    help="Do not wait for its restricted studies, which get no copies. Use this only if a "
    "backup has them.",
)
def retire(who: str, *, yes: bool, except_restricted: bool, home: Home) -> Output:
    """Prepare a clinic's departure: the others copy the studies that only it has.

    WHO is its name, or the beginning of its id, as `meshpacs peers` shows them:

        meshpacs retire South

    The copies at that clinic then no longer count, and this cannot be undone. Repeat the command to
    see which studies are still only there. When none is left, it exits with 0, and you can revoke
    the clinic.
    """
    client = Client(home)
    if not yes:
        look = client.post("/v1/retire", {"who": who}, answer_s=FIND_S)
        if not look["retired"]:
            ask(f"Retire {look['name']}? It cannot be undone.")
    left = client.post("/v1/retire", {"who": who, "confirmed": True}, answer_s=FIND_S)
    is_copied = left["complete"] and not (left["only_there"] or left["unreleased"])
    kept_inside = left["restricted"] or left.get("without_consent")
    can_leave = is_copied and (except_restricted or not kept_inside)
    yield Answer(left, incomplete=not can_leave)
    name = left["name"]
    yield f"{_with_id(left)} is retired."
    yield from _only_there_lines(left)
    yield _offer_handover(left)
    yield "Until it is revoked, it can delete other clinics' studies: meshpacs copies remove"
    revoke_it = f"meshpacs revoke {quoting.quote(name)}"
    if is_copied and kept_inside:
        yield "Other clinics have all its other studies. Keep its home or a backup of it for"
        yield f"its successor to import. Then nothing is lost without it: {revoke_it}"
    elif is_copied:
        yield f"Nothing is lost without it: {revoke_it}"
    elif left["complete"] and not left["only_there"]:
        yield "Keep that node running, and run this command again after the release."
    elif not left["only_there"]:
        yield (
            "Make sure that its node is running, and run this command again. If the node is "
            "permanently lost:"
        )
        yield f"  {revoke_it}"
    elif left["copied"]:
        yield "The other clinics are now copying these studies. Keep that node running."
    else:
        yield "It makes no copies by itself: fetch its studies at another clinic."


def _only_there_lines(document: Json) -> Lines:
    """Say which studies would be lost with a member."""
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.membership.views import DepartureView
    from meshpacs.node.membership.wording import departure_findings

    view = from_json(DepartureView, document)
    yield from departure_findings(view)
    yield from listed(view.only_there)


@node_command()
@click.argument("who", shell_complete=completion.clinics)
@yes_option
def revoke(who: str, *, yes: bool, home: Home) -> Output:
    """Remove a clinic from the mesh permanently.

    WHO is its name, or the beginning of its id, as `meshpacs peers` shows them:

        meshpacs revoke South

    Before it asks for confirmation, it names the studies that no other clinic has. To have those
    copied, run `meshpacs retire` first.
    """
    client = Client(home)
    yield from restore_warning(home)
    relays = {peer["node"] for peer in client.get("/v1/peers")["peers"] if peer["role"] == "relay"}
    if not yes:
        look = client.post("/v1/retire", {"who": who}, answer_s=FIND_S)
        if look["node"] in relays:
            ask(f"Remove {who} from the mesh? Clinics behind routers then need another relay.")
        else:
            question = f"Remove {who} from the mesh? It keeps the studies that it has fetched."
            ask(question, *_only_there_lines(look))
    revoked = client.post("/v1/revoke", {"who": who})
    yield Answer(revoked)
    yield f"{_with_id(revoked)} is no longer a member."
    if revoked["node"] not in relays:
        yield _offer_handover(revoked)


def _offer_handover(member: Json) -> str:
    return f"To give its studies a new owner: meshpacs handover {member['node'][:8]} --to NEW"


def _with_id(member: Json) -> str:
    """A member's name and short id. A name that two members share has the id already."""
    suffix = f" ({member['node'][:8]})"
    return f"{member['name'].removesuffix(suffix)}{suffix}"
