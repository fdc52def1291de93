"""`meshpacs status`: shows the state of this node, as text and as an exit code."""

from collections.abc import Iterator

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, labels, milliseconds, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import LEVEL_COLOURS, Json, Line, Lines, read_tally, text
from meshpacs.cli.tables import Table
from meshpacs.common.addresses import is_loopback, parse_address
from meshpacs.common.quantities import duration, size
from meshpacs.node.core.home import Home

COMMANDS = {
    "Monitoring and backup": {"status": "Show whether this node works, and what to do if not."}
}

EXIT_CODES = {"fine": 0, "degraded": 1, "broken": 2}

LISTENER_TITLES = {
    "mesh": "members at",
    "http": "commands at",
    "web": "web page at",
    "dicom": "DICOM at",
    "dicom_tls": "DICOM, TLS",
}


@node_command()
def status(home: Home) -> Output:
    """Show whether this node works, and what to do if not.

    The verdict and the problems are those of `meshpacs health`. Exits with 0 if all is fine, 1 if
    something needs attention or a clinic is closed, 2 if the node is broken or not running. A
    missing, old or failed backup is shown, but only `meshpacs health` exits with 1 for it.
    """
    view = Client(home).get("/v1/status")
    yield Answer(view, code=exit_code(view))
    yield from status_lines(view)


def exit_code(view: Json) -> int:
    """The level of the problems other than `risks`, and at least 1 while a clinic is closed."""
    levels = [problem["level"] for problem in view["troubles"] if problem not in view["risks"]]
    if any(member["verdict"] == "closed" for member in view["members"]):
        levels.append("degraded")
    return max((EXIT_CODES[level] for level in levels), default=0)


def status_lines(view: Json) -> Lines:
    """Yield the health level, then each problem with its remedy, then the details."""
    yield from problem_lines(view)
    details = Table("", "")
    for title, value in _details(view):
        details.add_row(text(title, "bold"), value)
    yield details


def problem_lines(view: Json) -> Lines:
    """Yield the health level, then each problem with its remedy."""
    level = view["level"]
    state = f"is {level}"
    if level == "fine" and view["uncopied"]:
        state = "works, but not all studies have their copies yet"
    yield Line(f"{view['name']} {state}", f"bold {LEVEL_COLOURS[level]}")
    for problem in view["troubles"]:
        yield Line(f"  {problem['what']}", LEVEL_COLOURS[problem["level"]])
        if problem["mend"]:
            yield f"    {problem['mend']}"


def _details(view: Json) -> Iterator[tuple[str, str]]:
    roster = view["roster"]
    founder = ", founder's key here" if view["founder"] else ""
    yield "mesh", f"{view['mesh_name']} ({view['mesh'][:8]})"
    yield "node", f"{view['node'][:8]}, {view['role']}{founder}"
    yield "members", f"{roster['members']} with this one; connected with {view['neighbours']}"
    verdicts = labels("verdicts")
    members = view.get("members", ())
    for words in dict.fromkeys(verdicts.values()):  # two verdicts read "online"
        if names := [member["name"] for member in members if verdicts[member["verdict"]] == words]:
            yield "", f"{words}: {', '.join(names)}"
    for reach in view["reach"]:
        yield LISTENER_TITLES[reach["purpose"]], f"{reach['address']}: {reach['words']}"
    yield "advertised", ", ".join(view["advertised"]) or "nothing"
    yield from _reached(view)
    yield from _archive_details(view["archive"])
    if view["role"] == "member":
        yield "copies", _copies(view["copies_least"])
    yield from _commitment_details(view["commitments"])
    for fork in roster["forks"]:
        yield "fork", fork
    if roster["suspended"]:
        yield "suspended", f"{plural(len(roster['suspended']), 'member')}: an invite was used twice"
    config = view["config"]
    yield "config", f"{config['file']}, in force since {clock(config['in_force_since_us'])}"
    if config["refused"]:
        yield "", f"its last change was not applied: {config['refused']} {config['mend']}"
    if config["waits_for_restart"]:
        yield "", f"takes effect after a restart: {', '.join(config['waits_for_restart'])}"
    yield "home", view["home"]
    yield "running", f"meshpacs {view['version']} for {duration(view['uptime_us'])}"


def _reached(view: Json) -> Iterator[tuple[str, str]]:
    """Describe how other members connect to this node, and for which members it relays."""
    reached = view["reached"]
    if reached["dialled"]:
        yield "reached", "directly by other members"
    elif reached["relays"]:
        through = " and ".join(reached["relays"])
        yield "reached", f"by calls through {through}, because others cannot dial this node"
        if all(is_loopback(parse_address(address)[0]) for address in view["listening"]):
            yield "", "It does not listen on the network: see mesh.listen."
        yield "", "`meshpacs peers` shows which way the images take."
    elif reached["dialled"] is False:
        yield "reached", "only by members that this node is connected with"
    if reached["router"]:
        yield "router", reached["router"]
    if reached["relays_for"]:
        relayed = f"{size(reached['relayed_bytes'])} since the start"
        yield "relay for", f"{', '.join(reached['relays_for'])}; {relayed}"


def _copies(least: int) -> str:
    if least == 0:
        return (
            "off: other clinics keep none of these studies. To switch them on, set least = 2 and "
            "space_gib = 100 (for the studies of others) under [copies] in config.toml"
        )
    if least == 1:
        return "these studies are not replicated, as copies.least is 1"
    return f"{least} clinics should hold each study; `meshpacs health` shows whether they do"


def _archive_details(archive: Json) -> Iterator[tuple[str, str]]:
    counts = (
        plural(archive["patients"], "patient"),
        count_studies(archive["studies"]),
        f"{archive['series']} series",
        plural(archive["instances"], "instance"),
        size(archive["bytes"]),
    )
    yield "archive", ", ".join(counts)
    free = size(archive["disk_free_bytes"])
    kept = size(archive["disk_keep_free_bytes"])
    disk = f"{archive['disk']}, {free} free, of which {kept} are kept for the node itself"
    if sync_us := archive["disk_sync_p95_us"]:
        disk += f"; most writes are durable within {milliseconds(sync_us)}"
    yield "disk", disk
    if use := archive.get("disk_use"):
        parts = {"own": "own studies", "copies": "copies", "cache": "cache", "other": "other files"}
        yield "disk use", ", ".join(f"{size(use[f'{k}_bytes'])} {v}" for k, v in parts.items())
    if index := archive["text_index"]:
        yield "text index", _text_index(index, archive["studies"])
    if archive["conflicts"]:
        yield "conflicts", f"{archive['conflicts']}; see `meshpacs conflicts`"
    for sentence in archive["repaired"]:
        yield "repaired", sentence
    if tally := archive.get("tally"):
        summary = read_tally(tally).summary("intact")
        yield "periodic check", f"ended {clock(archive['verified_us'])}. {summary}"
    if not archive["checked"]:
        yield "check", "the files are still being compared with the index"


def _text_index(index: Json, studies: int) -> str:
    if not index["on"]:
        return "off: text queries find nothing here"
    state = "complete"
    if index["pending"]:
        state = f"being filled: {max(0, studies - index['pending'])} of {count_studies(studies)}"
    if index["unreadable"]:
        state += f", without {plural(index['unreadable'], 'instance')} that could not be read"
    return state


def _commitment_details(commitments: Json) -> Iterator[tuple[str, str]]:
    """Yield the requests for storage commitment that are not reported yet."""
    waiting = commitments["open"]
    given_up = commitments["given_up"]
    if waiting or given_up:
        yield "commitment", f"{plural(waiting, 'report')} to be sent, {given_up} given up"
    for request in commitments["transactions"]:
        requested = f"{request['calling']}, requested {clock(request['asked_us'])}"
        state = f"{plural(request['instances'], 'instance')}, {request['state']}"
        if request["attempts"]:
            state += f", tried {plural(request['attempts'], 'time')}"
        if request["next_us"]:
            state += f", again {clock(request['next_us'])}"
        yield "", f"{requested}: {state}"
