"""`meshpacs peers --watch` and `health --all --watch`: reports that are renewed until Ctrl-C."""

import time
from collections.abc import Callable, Iterator
from contextlib import suppress

from rich.live import Live
from rich.text import Text

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, verdict_words
from meshpacs.cli.clinic_health import clinics_table, other_problem_lines, own_problem_lines
from meshpacs.cli.output import Json, console, is_for_script, print_json, text
from meshpacs.cli.tables import Table
from meshpacs.common.quantities import size
from meshpacs.node.core.home import typable
from meshpacs.web.page.texts import texts_in

REFRESH_S = 2.0

HEALTH_REFRESH_S = 15.0
"""Longer, because each reading asks all members."""

EVENTS = 8

BLOCKS = "▁▂▃▄▅▆▇█"


def watch_mesh(client: Client) -> None:
    """Show the members, their history and the last events."""

    def news_of(reading: Json) -> object:
        return [peer["verdict"] for peer in reading["peers"]], reading["events"][:1]

    _watch(_readings(client), report, news_of)


def watch_health(client: Client) -> None:
    """Show the health of all clinics."""

    def readings() -> Iterator[Json]:
        while True:
            yield client.get("/v1/health/all")
            time.sleep(HEALTH_REFRESH_S)

    def draw(view: Json, width: int) -> Text:
        lines = *own_problem_lines(view), *other_problem_lines(view)
        problems = (text(typable(line.text), line.style) for line in lines)
        return text("\n").join((clinics_table(view).fitted(width), *problems))

    def news_of(view: Json) -> object:
        states = [(clinic["state"], clinic["kinds"]) for clinic in view["clinics"]]
        return states, view["own_troubles"], view["troubles"]

    _watch(readings(), draw, news_of)


def _watch(
    readings: Iterator[Json], draw: Callable[[Json, int], Text], news_of: Callable[[Json], object]
) -> None:
    """Show readings until Ctrl-C.

    On a terminal the report is redrawn in place. Otherwise it is printed again when `news_of`
    changes. With `--json`, every reading is printed.
    """
    out = console()
    as_json = is_for_script()
    with suppress(KeyboardInterrupt):
        if out.is_terminal and not as_json:
            with Live(console=out, auto_refresh=False) as live:
                for reading in readings:
                    live.update(draw(reading, out.width), refresh=True)
        shown = None
        for reading in readings:
            news = news_of(reading)
            if as_json:
                print_json(reading, indent=None)
            elif news != shown:
                out.print(draw(reading, out.width), end="\n\n", soft_wrap=True)
            shown = news


def _readings(client: Client) -> Iterator[Json]:
    while True:
        yield client.get("/v1/peers") | client.get("/v1/peers/history")
        time.sleep(REFRESH_S)


def report(reading: Json, width: int) -> Text:
    """The whole report: the members, their absences, copies and space in words, then the events."""
    states = {peer["node"]: text(*verdict_words(peer)) for peer in reading["peers"]}
    members = [member for member in reading["members"] if member["node"] in states]
    listing = Table("Clinic", "Verdict", "In", "Out", "Last 30 days", right=("In", "Out"))
    for member in members:
        state = states[member["node"]]
        rates = (f"{size(member[key])}/s" for key in ("bytes_in_per_s", "bytes_out_per_s"))
        strip = Text().join(map(_block, member["days"]))
        listing.add_row(member["name"], state, *rates, strip)
    words = texts_in("en").event
    events = [
        f"{clock(event['at_us'])}  {words(event['name'], event['fields'], event['user'])}"
        for event in reading["events"][:EVENTS]
    ]
    parts = (
        listing.fitted(width) if members else text("No other clinic yet."),
        text("\n".join(_availability(member, reading["days"]) for member in members)),
        text("\n".join(_storage(reading))),
        text("\n".join(events)),
    )
    return Text("\n\n").join(part for part in parts if part)


def _block(day: Json) -> Text:
    """One character that shows a member's online time on one day.

    It is red if the member missed half an hour or more of its usual hours.
    """
    if not any(day.values()):
        return text("·", "dim")
    height = min(len(BLOCKS) - 1, day["online"] * len(BLOCKS) // (24 * 60))
    return text(BLOCKS[height], "red" if day["missed"] >= 30 else "green")


def _availability(member: Json, days: list[str]) -> str:
    if member["availability"] is None:
        return f"{member['name']} has not been observed yet."
    words = (
        f"{member['name']} was online in {int(100 * member['availability'])} % of its usual hours"
    )
    missed = [(day, record["missed"]) for day, record in zip(days, member["days"], strict=True)]
    if total := sum(minutes for _, minutes in missed):
        last = max(day for day, minutes in missed if minutes)
        words += f", and off for {total // 60} h {total % 60} min, last on {last}"
    return f"{words}."


def _storage(reading: Json) -> Iterator[str]:
    """Lines about studies and disk space on the first recorded day, and on the latest one."""
    known = [pair for pair in zip(reading["days"], reading["storage"], strict=True) if pair[1]]
    for day, storage in dict(known[:1] + known[-1:]).items():
        yield (
            f"{day}: {count_studies(storage['studies'])}, {storage['owed']} with too few copies; "
            f"{size(storage['bytes'])} stored, {size(storage['free_bytes'])} free."
        )
