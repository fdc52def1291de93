"""`meshpacs trails`: shows query traces, the paths that recent queries took through this node."""

from urllib.parse import quote

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, milliseconds
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Lines, text
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {
    "Monitoring and backup": {"trails": "Show query traces: the paths that recent queries took."}
}


@node_command()
@click.argument("query", default="")
@click.option("--test", is_flag=True, help="Send a test query, and show its path to each clinic.")
def trails(query: str, *, test: bool, home: Home) -> Output:
    """Show query traces: how recent queries reached this node, and where it sent them.

    If a neighbour has sent a query that this node already had, the link is pruned: that neighbour
    skips this node next time. QUERY is the beginning of a query's id, from `meshpacs find --json`;
    without it, all are shown. The search terms are not stored. With --test, exits with 1 if a
    clinic does not answer.
    """
    if test and query:
        raise click.UsageError("--test sends a new query; leave QUERY out.")
    path = f"/v1/trails?query={quote(query, safe='', errors='replace')}"
    document = Client(home).post("/v1/trails/test", {}) if test else Client(home).get(path)
    yield Answer(document, incomplete=test and not document["complete"])
    yield from _path_lines(document["members"]) if test else _trace_lines(document["trails"])


def _path_lines(members: list[Json]) -> Lines:
    """Yield how a test query has reached each member."""
    if not members:
        yield "There is no other clinic to ask."
    names = {member["node"]: member["name"] for member in members}
    listing = Table("Clinic", "Answer", "Came from", "Hops", "Time", right=("Hops", "Time"))
    for member in members:
        parent = member["parent"]
        is_reached = member["status"] != "unreachable"
        listing.add_row(
            member["name"],
            text(member["status"], "green" if member["status"] == "answered" else "red"),
            names.get(parent, "here") if parent else "–",
            str(member["hops"] or "–"),
            milliseconds(member["took_us"] if is_reached else None),
        )
    yield listing


def _trace_lines(entries: list[Json]) -> Lines:
    """Yield a line for each copy of a query; the query itself is named in the first."""
    if not entries:
        yield "No such query since this node started, or it is too old."
        return
    listing = Table(
        "Query", "Asked by", "When", "Came from", "Hops", "Sent on to", "Not reached in time",
        "Duplicates dropped", right=("Hops",),
    )  # fmt: skip
    for trail in entries:
        first_cells = (trail["query_id"][:8], trail["origin"]["name"], clock(trail["heard_us"]))
        duplicates = _names(trail.get("duplicates", []))
        for step in trail["passes"]:
            parent = step["parent"]
            pruned = f" ({step['pruned']} pruned)" if step.get("pruned") else ""
            listing.add_row(
                *first_cells,
                parent["name"] if parent else "here",
                str(step["hops"]),
                (_names(step["children"]) or "nobody") + pruned,
                text(_names(step["unreached"]), "yellow"),
                text(duplicates, "dim"),
            )
            first_cells = ("", "", "")
            duplicates = ""
    yield listing


def _names(members: list[Json]) -> str:
    return ", ".join(member["name"] for member in members)
