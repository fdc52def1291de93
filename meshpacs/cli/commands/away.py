"""`meshpacs away`: announces that this node will be off for some days."""

from datetime import date, datetime, time

import click

from meshpacs.cli.client import Client
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.wording import day, plural
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"away": "Announce that this node will be off for some days."}}

FORMATS = ("%Y-%m-%d", "%d.%m.%Y", "%Y%m%d", "%d %B %Y", "%d %b %Y", "%B %d %Y", "%b %d %Y")
"""Accepted date formats. 7/1/2027 is missing: January in one country, July in another."""


def parse_day(text: str, today: date) -> date | None:
    """Parse a date in a common notation; without a year it is the next such day."""
    words = " ".join(text.replace(",", " ").split())
    for year in (today.year, today.year + 1):
        for complete in (words, f"{words}{year}", f"{words} {year}"):
            for form in FORMATS:
                try:
                    found = datetime.strptime(complete, form).date()  # noqa: DTZ007 - a day only
                except ValueError:
                    continue
                if complete == words or found > today:
                    return found
    return None


@node_command()
@click.option(
    "--until",
    metavar="DATE",
    help="The first day on which the node runs again, such as 2027-01-07, 7.1.2027 or '7 January'.",
)
@click.option("--off", is_flag=True, help="The node is not away, or is back earlier.")
def away(until: str | None, *, off: bool, home: Home) -> Output:
    """Tell the other clinics that this node will be off, for example during a vacation.

        meshpacs away --until 2027-01-07

    They then do not count its copies of their studies as lost. The node must be running; stop it
    afterwards. Nights and weekends need no announcement.
    """
    if (until is None) != off:
        raise click.UsageError("Give either --until DATE or --off.")
    until_us = 0
    if until is not None:
        back = parse_day(until, date.today())  # noqa: DTZ011 - the local day
        if back is None:
            raise click.BadParameter(
                f"{until!r} is not a date. Examples: 2027-01-07, 7.1.2027, '7 January'.",
                param_hint="--until",
            )
        until_us = round(datetime.combine(back, time()).astimezone().timestamp() * 1_000_000)
    view = Client(home).post("/v1/away", {"until_us": until_us})
    yield Answer(view)
    if until_us:
        yield f"This node is away until {day(until_us)}. From then on it is expected again."
    else:
        yield "This node is not away."
    if view["told"]:
        yield f"{plural(view['told'], 'clinic')} heard it now, and will tell the others."
    else:
        yield "No other clinic is connected: they hear it as soon as one is."
