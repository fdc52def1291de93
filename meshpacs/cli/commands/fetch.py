"""`meshpacs fetch`: copies a study from other clinics into this archive."""

from pathlib import Path

import click

from meshpacs.admin_client.completeness import completeness, fetch_gaps, missing_instances
from meshpacs.admin_client.transport import FIND_S, Client
from meshpacs.admin_client.wording import count_studies, day, milliseconds, plural
from meshpacs.cli.commands.restrict import emergency_option, show_emergency
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.options import FOLDER, KEPT, check_keep, keep_option
from meshpacs.cli.output import Json, Line, Lines, listed, print_lines, progress_bar, warning
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.quantities import duration, size
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"fetch": "Copy a study from other clinics into this archive."}}


@caller_command()
@click.argument("study_uid", required=False)
@click.option(
    "--own",
    is_flag=True,
    help="After a restore from a backup: fetch all studies that this clinic owns and only others "
    "have.",
)
@click.option("--to", type=FOLDER, help="Also write the files to this folder.")
@emergency_option
@keep_option
def fetch(
    study_uid: str | None,
    to: Path | None,
    emergency: str | None,
    *,
    own: bool,
    keep: bool,
    home: Home,
) -> Output:
    """Copy a study from the clinics that have it into this archive.

    `meshpacs find` shows the UID:

        meshpacs fetch 1.2.826.0.1.17

    Everything is verified. After an interruption, repeat the command to continue. Exits with 0
    if the study is complete here, 1 if a part is missing or a clinic that may have more did not
    answer, and 2 if nothing could be fetched.
    """
    if own == (study_uid is not None) or (own and (keep or (to, emergency) != (None, None))):
        raise click.UsageError("Name one study, or use --own alone.")
    check_keep(keep=keep, emergency=emergency)
    if keep and to is not None:
        raise click.UsageError("A kept search fetches only into the archive. Use --to afterwards.")
    client = Client(home)
    if study_uid is None:
        yield from _fetch_own(client)
        return
    body: Json = {"study_uid": study_uid}
    if emergency is not None:
        body["emergency"] = emergency
    if to is not None and not home.is_of_service:
        body["to"] = str(to.absolute())
    found = _keep_if_incomplete(client, study_uid) if keep else {}
    if "kept" in found and not found["matches"]:
        yield Answer({"kept": found["kept"]}, incomplete=True)
        yield Line("The study was not found, but it may be out of reach.", "bold yellow")
        yield from completeness(found)
        yield KEPT
        return
    done = _fetch(client, body)
    if to is not None and home.is_of_service:
        from meshpacs.cli.received_files import receive_study

        done["exported"] = receive_study(client, study_uid, to.absolute())
        done["exported_to"] = str(to.absolute())
    if "kept" in found:
        done["kept"] = found["kept"]
    yield Answer(done, incomplete=done["partial"] or done["unheard"])
    yield from _result_lines(done)
    if "kept" in found:
        yield KEPT


def _keep_if_incomplete(client: Client, study_uid: str) -> Json:
    """Search for a study, and return the answer. It has `kept` if the search was kept."""
    search = {"keys": [f"StudyInstanceUID={study_uid}"]}
    found = client.follow("/v1/find", search, lambda _: None, answer_s=FIND_S)
    if not found["complete"]:
        try:
            found["kept"] = client.post("/v1/kept", search, answer_s=FIND_S)
        except LocalFault as fault:
            if not found["matches"]:
                raise
            print_lines(warning(f"{fault.what} {fault.mend}"))  # the study can still be fetched
    return found


def _fetch(client: Client, body: Json) -> Json:
    """Fetch a study. Says on standard error when the node begins to wait for a holder."""
    said: set[str] = set()

    def report(event: Json) -> None:
        nonlocal said
        show_emergency(event)
        waiting = event.get("waiting_for", {})
        for name in waiting.keys() - said:
            print_lines(warning(f"Waiting for {name}: {waiting[name]}"))
        said = set(waiting)
        if event["event"] == "progress":
            update(completed=event["bytes"], total=event["bytes_total"] or None)

    with progress_bar("fetching", of_bytes=True) as update:
        return client.follow("/v1/fetch", body, report)


def _fetch_own(client: Client) -> Output:
    """Fetch the studies that this clinic owns and only others have."""
    found = client.post("/v1/own-studies", answer_s=None)
    studies = found["studies"]
    partial = []
    for study_uid in studies:
        try:
            done = _fetch(client, {"study_uid": study_uid})
        except Unavailable:  # its holders are gone again
            partial.append(study_uid)
        else:
            if done["partial"]:
                partial.append(study_uid)
    unlisted = found.get("unlisted", ())
    incomplete = partial or unlisted or not found["complete"]
    yield Answer(found | {"partial": partial}, incomplete=incomplete)
    if studies:
        fetched = count_studies(len(studies) - len(partial))
        yield f"{fetched} fetched that this clinic owns and only others had."
    elif not incomplete:
        yield "No other clinic shows a study that this clinic owns and lacks."
    if partial:
        yield warning("These could not be fetched completely. Repeat the command later:")
        yield from listed(partial, err=True)
    if unlisted:
        yield warning(
            "These copies have images that cannot be fetched, as can happen after a restore. "
            "Unless they were erased (`meshpacs erase --list`), have that clinic use the command "
            "`fetch STUDY_UID --to FOLDER`, and import the folder here:"
        )
        yield from listed(
            [f"{study['study_uid']} at {study['holder']}" for study in unlisted], err=True
        )
    away = found.get("away_until_us", {})
    for name, until_us in sorted(away.items()):
        yield (
            f"{name} is away until {day(until_us)}. You need not wait for it. Repeat the command "
            "once it is back, in case it has studies that no other clinic has."
        )
    silent = ", ".join(name for name in found.get("unheard", ()) if name not in away)
    if silent or not (found["complete"] or away):
        names = silent or "some clinics"
        yield warning(f"No complete answer from {names}. Repeat the command later.")


def _result_lines(done: Json) -> Lines:
    """Yield the result of a fetch: the instances, their sources, and any that are missing."""
    instances = plural(done["instances"], "instance")
    if done["already_here"]:
        verb = "is" if done["instances"] == 1 else "are"
        yield Line(f"{instances} {verb} already here; nothing had to be fetched.", "green")
    else:
        took_us = done["took_us"]
        took = milliseconds(took_us) if took_us < 10_000_000 else duration(took_us)
        sources = ", ".join(
            f"{source['name']} ({source['instances']})" for source in done["from_members"]
        )
        yield Line(
            f"{instances} here and verified: {size(done['bytes'])} in {took} from {sources}.",
            "green",
        )
    if done["partial"]:
        yield Line(str(missing_instances(done)), "yellow")
    for gap in fetch_gaps(done):
        yield Line(gap, "yellow")
    yield from done.get("absences", ())
    if done["conflicts"]:
        yield Line(
            f"{plural(done['conflicts'], 'instance')} arrived with content that differs from the "
            "stored version, and kept inactive: see `meshpacs conflicts`.",
            "yellow",
        )
    if done["exported_to"]:
        files = plural(done["exported"], "file")
        yield f"{files} in {done['exported_to']}."
