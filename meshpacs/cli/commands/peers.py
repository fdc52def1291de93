"""`meshpacs peers`: lists the other members and their problems."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, labels, milliseconds, plural, size, verdict_words
from meshpacs.cli.clinic_health import clinics_lines
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Line, Lines, text
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"peers": "List the other clinics, and whether they can be reached."}}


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
@click.option(
    "--all",
    "everyone",
    is_flag=True,
    help="Check every member now, and show its links and its health.",
)
def peers(moved: tuple[str, str] | None, *, watch: bool, everyone: bool, home: Home) -> Output:
    """List the other clinics, whether they can be reached, and what is wrong.

    Exits with 1 if one cannot be reached or has a problem, or if the mesh is split.
    """
    if watch and moved:
        raise click.UsageError("Give either --watch or --address.")
    if everyone and (watch or moved):
        raise click.UsageError("Give --all without --watch and --address.")
    if watch:
        from meshpacs.cli.mesh_watch import watch_mesh

        watch_mesh(Client(home))
        click.get_current_context().exit()  # it has printed many documents, not one answer
    if moved:
        who, address = moved
        member = Client(home).post("/v1/peers/address", {"who": who, "address": address})
        yield Answer(member)
        yield f"{member['name']} is dialled at {address}."
        return
    document = Client(home).get(
        "/v1/peers/all" if everyone else "/v1/peers", may_take_long=everyone
    )
    entries = document["peers"]
    is_unwell = any(p["state"] == "unreachable" or p["finding"]["level"] != "fine" for p in entries)
    troubles = document.get("troubles", [])
    yield Answer(document, incomplete=is_unwell or bool(troubles or document.get("split")))
    yield from overlay_lines(document) if everyone and entries else peer_lines(entries)
    for problem in troubles:
        if all(problem != peer["finding"] for peer in entries):
            yield Line(problem["what"], "yellow")
            yield f"  {problem['mend']}"
    if entries and (health := document.get("health")):
        shown = [*troubles, *(peer["finding"] for peer in entries)]
        further = [problem for problem in health["own_troubles"] if problem not in shown]
        yield ""
        yield from clinics_lines(health | {"own_troubles": further})


def peer_lines(entries: list[Json]) -> Lines:
    """Yield a line for each member, then their usual hours, their problems and the remedies."""
    if not entries:
        yield "No other clinic yet. Make an invite for one with `meshpacs invite`."
        return
    listing = Table(
        "Clinic", "Verdict", "Link", "Address", "Traffic", "Clock offset", right=("Clock offset",)
    )
    for peer in entries:
        offset_us = peer["clock_offset_us"]
        is_linked = peer["state"] == "linked"
        words, colour = verdict_words(peer)
        since = f"\nsince {clock(peer['since_us'])}" if peer["since_us"] else ""
        ping = milliseconds(peer["round_trip_us"])
        seen = clock(peer["last_seen_us"])
        listing.add_row(
            f"{peer['name']}\n{peer['node'][:8]}, {peer['role']}",
            text(words + since, colour),
            f"{peer['state']}\n" + (f"ping {ping}" if is_linked else f"seen {seen}"),
            f"{_way(peer)}\nversion {peer['version'] or 'unknown'}",
            f"{size(peer['bytes_in'])} in\n{size(peer['bytes_out'])} out",
            "–" if offset_us is None else f"{offset_us / 1e6:+z.1f} s",
        )
    yield listing
    yield from _usual_hours(entries)
    yield from _findings(entries)


def _way(peer: Json) -> str:
    """A member's address, or how it is reached if it is not dialled there."""
    match peer.get("connection"):  # a node before 0.8.0 reports none
        case "punched":
            return "through both routers"
        case "relayed":
            return "by a relay"
        case "direct" if peer["relays"]:
            return "direct"
    return "–" if peer["relays"] else str(peer["address"])


def _usual_hours(entries: list[Json]) -> Lines:
    """Yield the hours by which absences are judged. A node before 0.6.0 reports none."""
    if not any(peer.get("usual_hours") for peer in entries):
        return
    listing = Table("Clinic", "Usual hours (learned; local time)", "Expected back")
    for peer in entries:
        hours = "\n".join(peer["usual_hours"])
        back_us = peer["expected_back_us"]
        listing.add_row(peer["name"], hours or "not learned", clock(back_us) if back_us else "–")
    yield ""
    yield listing


def _findings(entries: list[Json]) -> Lines:
    shown = []  # several members can have one finding
    for peer in entries:
        finding = peer["finding"]
        if peer["verdict"] not in ("online", "unknown", "closed") and finding not in shown:
            shown.append(finding)
            yield Line(finding["what"], "" if finding["level"] == "fine" else "yellow")
            yield f"  {finding['mend']}"
        if peer["last_error"] and peer["state"] not in ("unreachable", "suspended"):
            yield Line(f"{peer['name']}: {peer['last_error']}", "yellow")
            if peer["mend"]:
                yield f"  {peer['mend']}"
        if dropped := peer["messages_dropped"]:
            yield (
                f"{peer['name']}: {plural(dropped, 'message')} dropped, because the connection is "
                "slow."
            )


def overlay_lines(view: Json) -> Lines:
    """Yield each member's neighbours, then the components, one-sided links and problems."""
    names = {member["node"]: member["name"] for member in view["members"]}
    texts = labels("mesh")
    verdicts = {peer["node"]: text(*verdict_words(peer)) for peer in view["peers"]}

    def listed(nodes: list[str]) -> str:
        return ", ".join(names[node] for node in nodes)

    listing = Table("Clinic", "Verdict", "Its neighbours")
    for member in view["members"]:
        neighbours = "unknown" if member["neighbours"] is None else listed(member["neighbours"])
        listing.add_row(
            member["name"], verdicts.get(member["node"], "this node"), neighbours or "none"
        )
    yield listing
    components = view["components"]
    members = plural(sum(map(len, components)), "member")
    links = plural(len(view["links"]), "link")
    if len(components) == 1:
        yield f"{members} with {links}."
    else:
        yield f"{members} with {links}, in {len(components)} connected components."
        for number, nodes in enumerate(components, 1):
            yield "  " + texts["component"].format(n=number, names=listed(nodes))
    if view["split"]:
        yield Line(texts["split"], "yellow")
    for node, other in view["one_sided"]:
        yield Line(f"Only {names[node]} sees its link with {names[other]}.", "yellow")
    if view["one_sided"]:
        yield "  Such a link ends within a minute. If it returns, check the firewalls of both."
    if view["unlisted"]:
        yield texts["unlisted"].format(names=listed(view["unlisted"]))
    yield from _findings(view["peers"])
