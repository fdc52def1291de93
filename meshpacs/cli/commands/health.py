"""`meshpacs health`: shows what an administrator has to act on, as text and as an exit code."""

import click

from meshpacs.cli.client import FIND_S, Client
from meshpacs.cli.commands.status import EXIT_CODES, problem_lines
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.node.core.home import Home

COMMANDS = {
    "Monitoring and backup": {
        "health": "Show problems that put studies at risk, with remedies.",
        "notify": "Send a test alert.",
    }
}


@node_command()
@click.option("--acknowledge", is_flag=True, help="Stop reporting that the node was set back.")
def health(*, acknowledge: bool, home: Home) -> Output:
    """Show problems that put studies at risk, with remedies.

    Studies that exist only once, absent clinics, disk, clocks, certificates, and the problems of
    `status`. A clinic that is closed as usual is not reported. Exits with 0 if all is fine, 1 if
    something needs attention, 2 if the node is broken or not running.
    """
    if acknowledge:
        Client(home).post("/v1/health/acknowledge", {})
    view = Client(home).get("/v1/health")
    yield Answer(view, code=EXIT_CODES[view["level"]])
    yield from problem_lines(view)
    for note in view["notes"]:
        yield f"  {note['what']}"
        if note["mend"]:
            yield f"    {note['mend']}"


@node_command()
def notify(home: Home) -> Output:
    """Send a test alert to all recipients of alerts.

    They are set under [notify] in config.toml.
    """
    sent = Client(home).post("/v1/notify", {}, answer_s=FIND_S)
    yield Answer(sent)
    yield "A test was sent to all addresses under [notify] in config.toml."
