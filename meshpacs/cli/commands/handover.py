"""`meshpacs handover`: gives the studies of a clinic that has left to another one."""

import click

from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import day
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Lines
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"handover": "Give the studies of a former clinic to another one."}}


@node_command()
@click.argument("old", required=False)
@click.option(
    "--to",
    metavar="NEW",
    shell_complete=completion.clinics,
    help="Offer the studies to the clinic NEW. Run this at a founder.",
)
@click.option(
    "--accept", is_flag=True, help="Accept the offered studies. Run this at the clinic NEW."
)
@click.option(
    "--stop",
    is_flag=True,
    help="Stop the handover. This works until seven days after it was accepted.",
)
@click.option("--list", "list_all", is_flag=True, help="List all handovers.")
def handover(
    old: str | None, to: str | None, *, accept: bool, stop: bool, list_all: bool, home: Home
) -> Output:
    """Give the studies of a retired or revoked clinic to another one, which then owns them.

    OLD and NEW are names, or the beginnings of ids. NEW can be the same clinic after it has
    joined again:

        meshpacs handover South --to South

    All clinics are alerted. For seven days the handover can be stopped, and causes no deletions.
    Restrictions, corrections, legal holds and erasures stay in force.
    """
    actions = [to is not None, accept, stop, list_all].count(True)
    if actions != 1 or (old is None) != list_all:
        raise click.UsageError("Give OLD with --to NEW, --accept or --stop; or only --list.")
    client = Client(home)
    if list_all:
        answer = client.get("/v1/handovers")
    elif to is not None:
        answer = client.post("/v1/handover", {"who": old, "to": to}, answer_s=FIND_S)
    else:
        route = "/v1/handover/accept" if accept else "/v1/handover/stop"
        answer = client.post(route, {"who": old}, answer_s=FIND_S)
    yield Answer(answer)
    if list_all:
        lines = [f"{day(offer['offered_us'])}: {_state(offer)}" for offer in answer["handovers"]]
        yield "\n".join(lines) or "No studies were handed over."
    else:
        yield from _lines(answer)


def _state(view: Json) -> str:
    old = view["name"]
    new = view["successor_name"]
    match view["state"]:
        case "offered":
            return f"The studies of {old} are offered to {new}."
        case "stopped":
            return f"The handover of the studies of {old} to {new} is stopped."
        case "accepted":
            until = day(view["stoppable_until_us"])
            return f"{new} has taken over the studies of {old}. This can be stopped until {until}."
        case _:
            return f"{new} has taken over the studies of {old}."


def _lines(view: Json) -> Lines:
    yield _state(view)
    if view["state"] == "stopped":
        return
    new = view["successor_name"]
    if view["state"] == "offered":
        yield f"At {new}, run: meshpacs handover {view['node'][:8]} --accept"
    else:
        yield f"To get their images, run at {new}:"
        yield "  meshpacs import OLD_HOME    # if the old home or a backup of it exists"
        yield "  meshpacs fetch --own"
    if view["unsupporting"]:
        yield (
            f"An older version runs at {', '.join(view['unsupporting'])}: until it is updated, "
            f"{new} cannot erase, restrict or correct the copies there."
        )
