"""`meshpacs peers`: lists the other members and their problems."""

from collections.abc import Sequence

import click

from meshpacs.admin_client import wording
from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, labels, milliseconds, plural, verdict_words
from meshpacs.cli.clinic_health import clinics_lines
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Line, Lines, console, notice_lines, text
from meshpacs.cli.tables import Table
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

COMMANDS = {"Mesh": {"peers": "List the other clinics, and whether they can be reached."}}

SELF_EVIDENT = ("online", "unknown", "closed")
"""The verdicts whose finding adds nothing to a member's line."""


@node_command()
@click.option(
    "--address",
    "moved",
    nargs=2,
    metavar="NAME HOST:PORT",
    help="Connect to a clinic at this address. Needed only if both clinics have new addresses.",
)
@click.option(
    "--details",
    is_flag=True,
    help="Also show roles, addresses, versions, round trips, traffic, clocks and usual hours.",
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
def peers(
    moved: tuple[str, str] | None, *, details: bool, watch: bool, everyone: bool, home: Home
) -> Output:
    """List the other clinics, whether they can be reached, and what is wrong.

    Exits with 1 if one cannot be reached or has a problem, or if the mesh is split.
    """
    if watch and moved:
        raise click.UsageError("Give either --watch or --address.")
    if everyone and (watch or moved):
        raise click.UsageError("Give --all without --watch and --address.")
    if details and (everyone or watch or moved):
        raise click.UsageError("Give --details without --all, --watch and --address.")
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
    path = "/v1/peers/all" if everyone else "/v1/peers"
    document = Client(home).get(path, may_take_long=everyone)
    entries = document["peers"]
    is_unwell = any(p["state"] == "unreachable" or p["finding"]["level"] != "fine" for p in entries)
    troubles = document.get("troubles", [])
    yield Answer(document, incomplete=is_unwell or bool(troubles or document.get("split")))
    if everyone and entries:
        yield from overlay_lines(document)
    elif details and entries:
        yield from detail_lines(entries, troubles)
    else:
        yield from peer_lines(entries, troubles)
    if entries and (health := document.get("health")):
        # The summary leaves out the problems that the lines above have shown.
        shown = [*troubles, *(peer["finding"] for peer in entries)]
        further = [problem for problem in health["own_troubles"] if problem not in shown]
        yield ""
        yield from clinics_lines(health | {"own_troubles": further})


def peer_lines(entries: list[Json], troubles: Sequence[Json] = ()) -> Lines:
    """Yield a line for each member, those with a problem first, then problems and notices."""
    if entries:
        ordered = sorted(entries, key=lambda peer: peer["finding"]["level"] == "fine")
        listing = _overview(ordered, is_brief=False)
        yield listing if listing.fits(console().width) else _overview(ordered, is_brief=True)
    else:
        yield "No other clinic yet. Make an invite for one with `meshpacs invite`."
    yield from _findings(entries, troubles, evident=(*SELF_EVIDENT, "away"))


def _overview(entries: list[Json], *, is_brief: bool) -> Table:
    """A row for each member. `is_brief` leaves more space for long names."""
    listing = Table("Clinic", "Id", "Verdict", "Connection")
    for peer in entries:
        connection = _connection(peer, is_brief=is_brief)
        listing.add_row(peer["name"], peer["node"][:8], text(*verdict_words(peer)), connection)
    return listing


def _connection(peer: Json, *, is_brief: bool) -> str:
    """The state of the link with a member and its way, or when the member returns."""
    state: str = peer["state"]
    way = peer["connection"]
    back_us = peer["expected_back_us"] or peer["away_until_us"]
    if back_us and peer["verdict"] in ("closed", "away"):
        back = f"back {wording.coming_day(back_us)}"
        return f"linked, {back}" if state == "linked" else back
    if way is None or state == "dialling":
        return state
    return f"{state}, {way if is_brief else labels('mesh')[f'connection_{way}']}"


def detail_lines(entries: list[Json], troubles: Sequence[Json] = ()) -> Lines:
    """Yield the figures of each member, then their usual hours, problems and notices."""
    figures = "Traffic", "Clock offset"
    listing = Table("Clinic", "Verdict", "Link", "Address", *figures, right=figures)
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
    yield from _findings(entries, troubles)


def _way(peer: Json) -> str:
    """A member's address, or how it is reached if it is not dialled there."""
    match peer["connection"]:
        case "punched":
            return "through both routers"
        case "relayed":
            return "by a relay"
        case "direct" if peer["relays"]:
            return "direct"
    return "–" if peer["relays"] else str(peer["address"])


def _usual_hours(entries: list[Json]) -> Lines:
    """Yield the hours by which absences are judged."""
    if not any(peer["usual_hours"] for peer in entries):
        return
    listing = Table("Clinic", "Usual hours (learned; local time)", "Expected back")
    for peer in entries:
        hours = "\n".join(peer["usual_hours"])
        back_us = peer["expected_back_us"]
        listing.add_row(peer["name"], hours or "not learned", clock(back_us) if back_us else "–")
    yield ""
    yield listing


def _findings(
    entries: list[Json], troubles: Sequence[Json], evident: Sequence[str] = SELF_EVIDENT
) -> Lines:
    """Yield the problems, then the notices, except those on members with an `evident` verdict."""
    problems = []
    notices = []
    for peer in entries:
        name = peer["name"]
        finding = peer["finding"]
        if finding["level"] != "fine":
            problems.append((finding["what"], finding["mend"]))
        elif peer["verdict"] not in evident:
            notices.append(finding)
        if dropped := peer["messages_dropped"]:
            what = f"{name}: {plural(dropped, 'message')} dropped, because the connection is slow."
            notices.append({"what": what, "mend": ""})
    problems += ((problem["what"], problem["mend"]) for problem in troubles)
    problems += (
        (f"{peer['name']}: {peer['last_error']}", peer["mend"])
        for peer in entries
        if peer["last_error"] and peer["state"] not in ("unreachable", "suspended")
    )
    if problems:
        yield ""
    for what, remedy in dict.fromkeys(problems):  # several members can have one finding
        yield Line(what, "yellow")
        if remedy:
            yield f"  {remedy}"
    yield from notice_lines(notices)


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
    yield from _findings(view["peers"], view.get("troubles", ()))
