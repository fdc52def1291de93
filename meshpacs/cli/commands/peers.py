"""`meshpacs peers`: lists the other members, and what is wrong with them."""

import click

from meshpacs.cli.client import Client
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Line, Lines, text
from meshpacs.cli.tables import Table
from meshpacs.cli.wording import clock, day, milliseconds, size
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"peers": "List the other clinics, and whether they can be reached."}}

STATE_COLOURS = {"linked": "green", "unreachable": "red", "suspended": "red", "dialling": "yellow"}


@node_command()
@click.option(
    "--address",
    "moved",
    nargs=2,
    metavar="NAME HOST:PORT",
    help="Connect to a clinic at this address. Needed only if both clinics have new addresses.",
)
@click.option(
    "--watch",
    is_flag=True,
    help="Keep showing transfer rates, 30 days of availability and events, until Ctrl-C.",
)
def peers(moved: tuple[str, str] | None, *, watch: bool, home: Home) -> Output:
    """List the other clinics, whether they can be reached, and what is wrong.

    Exits with 1 if one cannot be reached.
    """
    if watch and moved:
        raise click.UsageError("Give either --watch or --address.")
    if watch:
        from meshpacs.cli.mesh_watch import watch_mesh

        watch_mesh(Client(home), STATE_COLOURS)
        click.get_current_context().exit()  # it has printed many documents, not one answer
    if moved:
        who, address = moved
        member = Client(home).post("/v1/peers/address", {"who": who, "address": address})
        yield Answer(member)
        yield f"{member['name']} is dialled at {address}."
        return
    document = Client(home).get("/v1/peers")
    states = {peer["state"] for peer in document["peers"]}
    yield Answer(document, incomplete=states & {"unreachable", "suspended"})
    yield from peer_lines(document["peers"])


def peer_lines(entries: list[Json]) -> Lines:
    """Yield a line for each member, then their problems and what to do about them."""
    if not entries:
        yield "No other clinic yet. Make an invite for one with `meshpacs invite`."
        return
    listing = Table(
        "Clinic", "State", "Round trip", "Last seen", "Address", "Version", "In", "Out", "Clock",
        right=("Round trip", "In", "Out", "Clock"),
    )  # fmt: skip
    for peer in entries:
        offset_us = peer["clock_offset_us"]
        called = peer["relays"] and peer["state"] != "linked"
        listing.add_row(
            f"{peer['name']}\n{peer['node'][:8]}, {peer['role']}",
            text(peer["state"], STATE_COLOURS.get(peer["state"], "")),
            milliseconds(peer["round_trip_us"]),
            clock(peer["last_seen_us"]),
            "by a relay" if called else peer["address"],
            peer["version"],
            f"{size(peer['bytes_in'])}\n{peer['messages_in']}",
            f"{size(peer['bytes_out'])}\n{peer['messages_out']}",
            "–" if offset_us is None else f"{offset_us / 1e6:+.1f} s",
        )
    yield listing
    for peer in entries:
        if peer["away_until_us"]:
            yield f"{peer['name']} is away until {day(peer['away_until_us'])}."
        if peer["relays"]:
            yield f"{peer['name']} is reached through {' and '.join(peer['relays'])}."
        if peer["last_error"]:
            yield Line(f"{peer['name']}: {peer['last_error']}", "yellow")
            if peer["mend"]:
                yield f"  {peer['mend']}"
        if dropped := peer["messages_dropped"]:
            yield f"{peer['name']}: {dropped} messages dropped, the connection is slow."
