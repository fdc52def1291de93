"""`meshpacs away`: announces that this node will be off for some days."""

from datetime import datetime

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import day, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.typed_options import DAY_AHEAD
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"away": "Announce that this node will be off for some days."}}


@node_command()
@click.option(
    "--until",
    metavar="DATE",
    callback=DAY_AHEAD,
    help="The first day on which the node runs again, such as 2027-01-07, 7.1.2027 or '7 January'.",
)
@click.option(
    "--off", is_flag=True, help="Withdraw the announcement, for example if the node is back early."
)
def away(until: str | None, *, off: bool, home: Home) -> Output:
    """Tell the other clinics that this node will be off, for example during a vacation.

        meshpacs away --until 2027-01-07

    They then do not count its copies of their studies as lost. The node must be running; stop it
    afterwards. Nights and weekends need no announcement.
    """
    if bool(until) == off:
        raise click.UsageError("Give either --until DATE or --off.")
    until_us = 0
    if until:
        until_us = round(datetime.fromisoformat(until).astimezone().timestamp() * 1_000_000)
    view = Client(home).post("/v1/away", {"until_us": until_us})
    yield Answer(view)
    if until_us:
        yield f"This node is away until {day(until_us)}. From then on it is expected again."
    else:
        yield "This node is not away."
    if view["told"]:
        yield (
            f"{plural(view['told'], 'clinic')} received the announcement, and will tell the others."
        )
    else:
        yield "No other clinic is connected: the announcement is sent as soon as one is."
