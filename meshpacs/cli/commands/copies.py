"""`meshpacs copies`: shows which clinics hold copies of which studies."""

from urllib.parse import quote

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, day, iso_day, labels, plural
from meshpacs.cli.commands.copies_disk import export_copies, import_copies
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import CommandWithOthers, yes_option
from meshpacs.cli.output import Json, Line, Lines, ask, listed, progress_events, text
from meshpacs.cli.tables import Table
from meshpacs.common.quantities import duration, size
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"copies": "Show the replication: which clinics hold which studies."}}

SLOW_S = 7 * 86_400
"""Estimated time for the missing copies above which a portable disk is probably faster."""


FACTS = ("owners", "restricted_by", "erased_by", "waiting", "held_by", "kept_until", "allowed")

STATE_COLOURS = {
    "origin": "green",
    "kept": "green",
    "present": "green",
    "gone": "red",
    "unproved": "red",
    "lost": "red",
    "unconfirmed": "yellow",
    "excluded": "yellow",
    "outdated": "yellow",
}

RISK_COLOURS = {"lost": "red", "incomplete": "red", "restricted": ""}


@node_command(name="remove")
@yes_option
def remove_copies(*, yes: bool, home: Home) -> Output:
    """Delete the studies of other clinics from this archive, before it leaves the mesh.

    Run it after a founder has retired this clinic, and before that founder revokes it. A study is
    deleted only if the remaining clinics have just verified their complete copies, and it has no
    legal hold. Exits with 1 if a study stays.
    """
    client = Client(home)
    if not yes and (count := client.follow("/v1/copies/remove", {})["studies"]):
        ask(f"Delete {count_studies(count)} of other clinics here?")

    def describe(progress: Json) -> str:
        return f"{progress['done']} of {count_studies(progress['studies'])}"

    with progress_events("asking the holders", describe) as report:
        done = client.follow("/v1/copies/remove", {"confirmed": True}, report)
    yield Answer(done, incomplete=done["kept"])
    yield f"{count_studies(done['removed'])} of other clinics deleted ({size(done['bytes'])})."
    if done["kept"]:
        yield f"Still here: {count_studies(len(done['kept']))}. Repeat the command later."
        yield from listed([f"{uid}: {why}" for uid, why in done["kept"].items()])
    if done["hidden"]:
        yield (
            f"Hidden copies of {count_studies(done['hidden'])} are here; see "
            "`meshpacs erase --list`."
        )


@node_command(cls=CommandWithOthers, others=(export_copies, import_copies, remove_copies))
@click.argument("study", required=False)
@click.option("--popular", is_flag=True, help="List the most used studies of all clinics.")
@click.option("--all", "every", is_flag=True, help="List all studies at risk, not the first 20.")
def copies(study: str | None, *, popular: bool, every: bool, home: Home) -> Output:
    """Show how many studies have copies at other clinics, or the state of one STUDY.

    It lists the studies at risk: those that may be lost, are out of reach, or exist only once.

    STUDY is a Study Instance UID, as `meshpacs find` shows it. All clinics are asked what they
    have of it.

    `meshpacs copies export` and `meshpacs copies import` bring many studies on a portable disk.
    `meshpacs copies remove` is for a clinic that leaves.
    """
    if sum((bool(study), popular, every)) > 1:
        raise click.UsageError("Give either a STUDY, --popular or --all.")
    which = (
        f"?study={quote(study)}" if study else "/popular" if popular else "/all" if every else ""
    )
    document = Client(home).get(f"/v1/copies{which}", may_take_long=every)
    yield Answer(document)
    yield from (popular_lines if popular else study_lines if study else overview_lines)(document)


def overview_lines(view: Json) -> Lines:
    """Yield totals, a line for each other clinic, and the studies at risk."""
    if not view["on"]:
        yield "This node neither gives nor takes copies."
        yield "If its role is member, `meshpacs status` says how to change that."
        yield from _delay_lines(view)
        return
    least, most = view["least"], view["most"]
    more = f", and up to {most} if many use it" if most > least else ""
    yield f"{plural(least, 'clinic')} should hold each study{more}."
    yield f"This clinic is the coordinator of {count_studies(view['studies'])}."
    if view["popular"]:
        yield f"  More copies for {view['popular']} of them: `meshpacs copies --popular`."
    if view["lost"]:
        yield Line(f"  {view['lost']} may be lost.", "red")
    if view["out_of_reach"]:
        yield Line(f"  {view['out_of_reach']} out of reach: no holder can be reached.", "yellow")
    if view["only_here"]:
        yield Line(f"  {plural(view['only_here'], 'exists', 'exist')} only once.", "yellow")
    if view["owed"]:
        ready = "" if view["ready_s"] is None else f", ready in {duration(view['ready_s'] * 10**6)}"
        owed = plural(view["owed"], "lacks", "lack")
        yield Line(f"  {owed} copies: {size(view['owed_bytes'])}{ready}.", "yellow")
        if (view["ready_s"] or 0) > SLOW_S:
            yield "  `meshpacs copies export` brings them on a portable disk."
    yield from _delay_lines(view)
    held = count_studies(view["held"])
    yield (
        f"It keeps {held} of other clinics: {size(view['held_bytes'])} of"
        f" {size(view['offered_bytes'])}."
    )
    if (excess := view["held_bytes"] - view["offered_bytes"]) > 0:
        yield f"  {labels('disk')['too_many_copies'].format(size=size(excess))}"
    yield from _cache_lines(view["cache"])
    yield _member_table(view) or "There is no other clinic yet."
    yield from _risk_lines(view)


def _member_table(view: Json) -> Table:
    listing = Table(
        "Clinic", "State", "Our studies there", "Their studies here", "Free space",
        right=("Our studies there", "Their studies here", "Free space"),
    )  # fmt: skip
    for member in view["members"]:
        state, colour = _state(member)
        free = member["offered_bytes"] - member["used_bytes"]
        listing.add_row(
            member["name"],
            text(state, colour),
            str(member["holds"]),
            str(member["held_for_it"]),
            size(max(free, 0)) if member["offered_bytes"] else "–",
        )
    return listing


def _risk_lines(view: Json) -> Lines:
    texts = labels("copies")
    listing = Table("Risk", "Patient", "Patient ID", "Date", "Description", "Stored at", "Study")
    for entry in view["at_risk"]:
        listing.add_row(
            text(texts[f"risk_{entry['risk']}"], RISK_COLOURS.get(entry["risk"], "yellow")),
            person_name(entry["patient_name"]) or "–",
            entry["patient_id"] or "–",
            iso_day(entry["study_date"]) or "–",
            entry["description"],
            ", ".join(entry["holders"]),
            entry["study_uid"],
        )
    if listing:
        yield ""
        yield Line(texts["at_risk"], "bold")
        yield listing
    if hidden := view["at_risk_hidden"]:
        yield texts["risk_hidden"].format(n=hidden)
    if more := view["at_risk_more"]:
        yield f"And {more} more: `meshpacs copies --all` lists all."


def _delay_lines(view: Json) -> Lines:
    limit = view["delay_limit"]
    for direction in ("upload", "download"):
        if bytes_s := limit.get(f"{direction}_bytes_s"):
            yield labels("copies")[f"delay_{direction}"].format(speed=f"{bytes_s / 125_000:.1f}")


def _cache_lines(cache: Json) -> Lines:
    most = cache["most_bytes"]
    limit = ", without a limit (copies.cache_gib)" if most is None else f" of {size(most)}"
    yield f"Its cache has {count_studies(cache['studies'])}: {size(cache['bytes'])}{limit}."
    if most is not None and cache["bytes"] > most:
        yield Line(
            "  It is too full. A study stays while it is in use, has a legal hold or an open link, "
            "or until its owner confirms enough other copies.",
            "yellow",
        )


def popular_lines(view: Json) -> Lines:
    """Yield the most used studies, with their demand, their copies and the reason for these."""
    listing = Table(
        "Study", "Coordinator", "Demand", "Copies", "Cached", "Reason",
        right=("Demand", "Copies", "Cached"),
    )  # fmt: skip
    for study in view["studies"]:
        days = study["days_ago"]
        last = f"{plural(days, 'day')} ago" if days else "today"
        reason = labels("copy_reasons")[study["reason"]].format(**study)
        listing.add_row(
            study["study_uid"],
            study["coordinator"],
            f"{study['demand']:.1f}",
            str(study["copies"]),
            str(study["cached"]),
            f"used by {plural(study['clinics'], 'clinic')}, last {last}: {reason}",
        )
    texts = labels("popular")
    yield listing
    none = texts["none_heard" if view["unheard"] or view["outdated"] else "none"]
    yield texts["what"].format(n=view["half_life_days"]) if listing else none
    for key in ("unheard", "outdated"):
        if view[key]:
            yield Line(texts[key].format(names=", ".join(view[key])), "yellow")


def _state(member: Json) -> tuple[str, str]:
    """The state of a member, and its colour."""
    if not member["takes_part"]:
        return "replication is off", ""
    if member["gone"]:
        return "gone: its copies do not count", "red"
    if member["away_until_us"]:
        return f"away until {day(member['away_until_us'])}", ""
    if member["absent_hours"]:
        return f"absent for {plural(member['absent_hours'], 'hour')}", "yellow"
    if not member["online"]:
        since = f" since {clock(member['heard_us'])}" if member["heard_us"] else ""
        return f"no answer{since}", "yellow"
    if member.get("unreachable"):
        return "not reachable", "yellow"
    if member["failing"]:
        return "its archive's disk is missing", "red"
    return "online", "green"


def study_lines(view: Json) -> Lines:
    """Yield the state of one study: owners, decisions, holders, and planned copies."""
    wanted = f" {plural(view['wanted'], 'clinic')} should hold it." if view["wanted"] else ""
    if view["instances"]:
        yield f"{plural(view['instances'], 'image')}, {size(view['bytes'])}.{wanted}"
    if view["used_by"]:
        yield f"Used by {plural(view['used_by'], 'clinic')}: its demand is {view['demand']:.1f}."
    if view["erased"]:
        yield f"Erased from it: {plural(view['erased'], 'image')} (`meshpacs erase --list`)."
    owners = [
        f"{owner['name']} ({plural(owner['instances'], 'image')})" for owner in view["owners"]
    ]
    facts = view | {"owners": owners, "kept_until": [view["kept_until"]]}
    for key in FACTS:
        if names := ", ".join(facts[key]):
            yield f"{labels('copies')[key]} {names}."
    listing = Table("Clinic", "Copy", "Images", "Confirmed", "Lease until", right=("Images",))
    for copy in view["copies"]:
        listing.add_row(
            copy["name"] or copy["node"][:8],
            text(copy["state"], STATE_COLOURS.get(copy["state"], "")),
            str(copy["instances"]),
            *(clock(copy[key]) if copy[key] else "–" for key in ("confirmed_us", "until_us")),
        )
    yield listing or "This node does not know of any copy."
    if view["unheard"]:
        yield Line(f"No answer from {', '.join(view['unheard'])}.", "yellow")
    if view["lost"]:
        yield Line(f"Lost: {plural(view['lost'], 'image')} that no clinic has.", "red")
    elif view["lost_at"] and not any(copy["instances"] for copy in view["copies"]):
        yield Line(f"It was lost at {', '.join(view['lost_at'])}.", "red")
    elif view["plan"]:
        yield view["plan"]
