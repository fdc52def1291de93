"""`meshpacs fetch`: copies a study from other clinics into this archive."""

import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path

import click

from meshpacs.cli.client import Client
from meshpacs.cli.commands.restrict import emergency_option, show_emergency
from meshpacs.cli.options import home_option_of_caller, json_option
from meshpacs.cli.output import (
    Json,
    console,
    count_studies,
    duration,
    milliseconds,
    plural,
    print_json,
    print_list,
    safe,
    size,
)
from meshpacs.common.errors import Unavailable
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"fetch": "Copy a study from other clinics into this archive."}}


@click.command()
@click.argument("study_uid", required=False)
@click.option(
    "--own",
    is_flag=True,
    help="Instead of one study: all that this clinic owns, but only others have since this "
    "node was restored from a backup.",
)
@click.option(
    "--to",
    type=click.Path(path_type=Path, file_okay=False),
    help="Also write the files to this folder.",
)
@emergency_option
@json_option
@home_option_of_caller
def fetch(
    study_uid: str | None,
    to: Path | None,
    emergency: str | None,
    *,
    own: bool,
    as_json: bool,
    home: Home,
) -> int:
    """Copy a study from the clinics that have it into this archive.

    `meshpacs find` shows the UID:

        meshpacs fetch 1.2.826.0.1.17

    Everything is verified. After an interruption, the same command continues. Exits with 0 if the
    study is complete here, 1 if a part is missing or a clinic that may have more did not answer,
    and 2 if nothing could be fetched.
    """
    if own == (study_uid is not None) or (own and (to, emergency) != (None, None)):
        raise click.UsageError("Name one study, or use --own alone.")
    client = Client(home)
    if study_uid is None:
        return _fetch_own(client, as_json=as_json)
    body: Json = {"study_uid": study_uid}
    if emergency is not None:
        body["emergency"] = emergency
    if to is not None and not home.is_of_service:
        body["to"] = str(to.absolute())
    done = _fetch(client, body, quiet=as_json)
    if to is not None and home.is_of_service:
        from meshpacs.cli.received_files import receive_study

        done["exported"] = receive_study(client, study_uid, to.absolute())
        done["exported_to"] = str(to.absolute())
    if as_json:
        print_json(done)
    else:
        show(done)
    return 1 if done["partial"] or done["unheard"] else 0


def _fetch(client: Client, body: Json, *, quiet: bool) -> Json:
    with closing(client.lines("/v1/fetch", body)) as events:
        following = _with_progress(_with_waiting(show_emergency(events)), quiet=quiet)
        done = deque(following, maxlen=1).pop()  # the last event
    del done["event"]
    return done


def _fetch_own(client: Client, *, as_json: bool) -> int:
    """Fetch the studies that this clinic owns and only others have."""
    found = client.post("/v1/own-studies", answer_s=None)
    studies, partial = found["studies"], []
    for study_uid in studies:
        try:
            done = _fetch(client, {"study_uid": study_uid}, quiet=as_json)
        except Unavailable:  # its holders are gone again
            partial.append(study_uid)
        else:
            if done["partial"]:
                partial.append(study_uid)
    if as_json:
        print_json(found | {"partial": partial})
    else:
        if studies:
            fetched = count_studies(len(studies) - len(partial))
            click.echo(f"{fetched} fetched that this clinic owns and only others had.")
        elif found["complete"]:
            click.echo("No other clinic shows a study that this clinic owns and lacks.")
        if partial:
            click.echo("These could not be fetched completely. Repeat the command later:", err=True)
            print_list(partial, err=True)
        if not found["complete"]:
            silent = ", ".join(map(safe, found["unheard"])) or "some clinics"
            click.echo(f"No complete answer from {silent}. Repeat the command later.", err=True)
    return int(bool(partial) or not found["complete"])


def _with_waiting(events: Iterable[Json]) -> Iterator[Json]:
    """Pass events on, and say on standard error when the fetch begins to wait for a holder."""
    said: set[str] = set()
    for event in events:
        waiting = event.get("waiting_for", {})
        for name in waiting.keys() - said:
            click.echo(f"Waiting up to a minute for {safe(name)}: {safe(waiting[name])}", err=True)
        said = set(waiting)
        yield event


def _with_progress(events: Iterable[Json], *, quiet: bool) -> Iterator[Json]:
    """Pass events on, and show a progress bar on standard error if that is a terminal."""
    if quiet or not sys.stderr.isatty():
        yield from events
        return
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TransferSpeedColumn

    columns = (TextColumn("fetching"), BarColumn(), DownloadColumn(), TransferSpeedColumn())
    with Progress(*columns, console=console(to_stderr=True), transient=True) as progress:
        task = progress.add_task("", total=None)
        for event in events:
            if event["event"] == "progress":
                progress.update(task, completed=event["bytes"], total=event["bytes_total"] or None)
            yield event


def show(done: Json) -> None:
    """Print what was fetched, from whom, and what is missing."""
    out = console()
    instances = plural(done["instances"], "instance")
    if done["already_here"]:
        verb = "is" if done["instances"] == 1 else "are"
        out.print(f"{instances} {verb} here already; nothing had to be fetched.", style="green")
    else:
        took_us = done["took_us"]
        took = milliseconds(took_us) if took_us < 10_000_000 else duration(took_us)
        sources = ", ".join(
            f"{safe(source['name'])} ({source['instances']})" for source in done["from_members"]
        )
        out.print(
            f"{instances} here and verified: {size(done['bytes'])} in {took} from {sources}.",
            style="green",
            markup=False,
        )
    if done["partial"]:
        out.print(
            f"{plural(done['missing_total'], 'instance')} could not be fetched: no clinic that "
            "answers has a copy. Fetch again when more clinics are running.",
            style="yellow",
        )
    if done["unheard"]:
        names = ", ".join(safe(member["name"]) for member in done["unheard"])
        out.print(
            f"No answer from {names}. Other clinics may have more of this study.",
            style="yellow",
            markup=False,
        )
    if done["conflicts"]:
        out.print(
            f"{plural(done['conflicts'], 'instance')} arrived with different content than the one "
            "here, and kept as inactive version: see `meshpacs conflicts`.",
            style="yellow",
        )
    if done["exported_to"]:
        files = plural(done["exported"], "file")
        out.print(f"{files} in {safe(done['exported_to'])}.", markup=False)
