"""`meshpacs ping`: checks the path to one clinic, and names the first step that fails."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import labels
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Line, Lines, text
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"ping": "Check the path to one clinic, step by step."}}

COLOURS = {"ok": "green", "failed": "red", "skipped": "dim"}


@node_command()
@click.argument("clinic", shell_complete=completion.clinics)
def ping(clinic: str, home: Home) -> Output:
    """Check the path to CLINIC in both directions, and name the first step that fails.

    The steps are host name, TCP, handshake, clock, small and large packets, and a short transfer.
    CLINIC is a name, or the beginning of an id. Exits with 1 if a step fails.
    """
    view = Client(home).post("/v1/ping", {"who": clinic}, answer_s=None)
    yield Answer(view, incomplete=view["failed"] is not None)
    yield from ping_lines(view)


def ping_lines(view: Json) -> Lines:
    """Yield a line for each step, then the route, and the first failure with its remedy."""
    words = labels("ping")
    steps = view["steps"]
    finding = view["finding"]
    listing = Table(words["step"], *(words[way].format(name=view["name"]) for way in ("out", "in")))
    for both in zip(steps[::2], steps[1::2], strict=True):
        cells = (
            text(f"{words[probe['result']]} {probe['detail']}".strip(), COLOURS[probe["result"]])
            for probe in both
        )
        listing.add_row(words[both[0]["step"]], *cells)
    yield listing
    yield from view["notes"]
    if view["failed"] is None:
        yield Line(finding["what"], "green")
    else:
        first = words["first"].format(step=words[view["failed"]["step"]])
        yield Line(f"{first} {finding['what']}", "yellow")
        yield f"  {finding['mend']}"
