"""`meshpacs migrate`: copies the whole archive of another PACS, and verifies the result."""

import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, labels, plural, safe
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.output import (
    Json,
    Lines,
    ask,
    ask_secret,
    if_interrupted,
    is_for_script,
    print_lines,
    progress_bar,
    tally_lines,
    warning,
)
from meshpacs.cli.typed_options import HOURS, LIST, SPEED
from meshpacs.common import quoting
from meshpacs.common.disk import disk_faults, owner_only, remove_file, replace_file
from meshpacs.common.errors import LocalFault
from meshpacs.common.quantities import duration, size
from meshpacs.common.typed_keys import plain_key
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.features.migration.views import FailedStudy, MigrationView

COMMANDS = {"Studies": {"migrate": "Copy the whole archive of another PACS, and verify it."}}

POLL_S = 0.25
"""Seconds between two polls of the progress."""

LINE_S = 30.0
"""Seconds between two lines of progress, if they do not go to a terminal."""


@caller_command()
@click.argument("source", required=False)
@click.option(
    "--hours",
    multiple=True,
    callback=HOURS,
    metavar="TEXT",
    help='Copy only in these hours: "mon-fri 19:00-06:00", "sat,sun". Repeatable. Default: daily.',
)
@click.option(
    "--speed",
    multiple=True,
    callback=SPEED,
    metavar="TEXT",
    help='A speed limit: "200 Mbit/s", "mon-fri 07:00-19:00 20 Mbit/s". Repeatable. Default: '
    "unlimited.",
)
@click.option(
    "--parallel", type=int, metavar="N", help="Number of studies to copy at a time. Default: 3."
)
@click.option(
    "--method",
    type=click.Choice(["auto", "move", "get"]),
    help="How to retrieve from an AE. The default, auto, uses C-MOVE, and C-GET if that "
    "brings nothing.",
)
@click.option(
    "--user",
    metavar="NAME",
    help="Sign in to a DICOMweb source as this user. Asks for the password.",
)
@click.option(
    "--bearer",
    is_flag=True,
    help="Sign in to a DICOMweb source with a bearer token. Asks for the token.",
)
@click.option(
    "--follow/--no-follow",
    default=None,
    help="Keep copying the studies that the source receives later.",
)
@click.option(
    "--release-new/--no-release-new",
    default=None,
    help="From now on, release each study as soon as it is copied.",
)
@click.option("--detach", is_flag=True, help="Start, and do not wait until it finishes.")
@click.option("--verify", is_flag=True, help="Compare both archives, and write a report.")
@click.option(
    "--report",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write the report to this new CSV file. Default with --verify: migration-TIME.csv.",
)
@click.option("--stop", is_flag=True, help="Stop copying and verifying, and forget the password.")
@click.option("--release", is_flag=True, help="Let other clinics find and keep the studies.")
@click.option(
    "--release-study",
    multiple=True,
    callback=LIST,
    metavar="STUDY_UID",
    help="Release only this study.",
)
@click.option(
    "--undecided",
    is_flag=True,
    help="With --release: also release the studies whose files have another Patient ID than "
    "the source lists.",
)
@click.option("--yes", is_flag=True, help="Release without asking.")
def migrate(
    *,
    bearer: bool,
    detach: bool,
    report: Path | None,
    stop: bool,
    release: bool,
    release_study: tuple[str, ...],
    undecided: bool,
    yes: bool,
    home: Home,
    **options: Any,
) -> Output:
    """Copy all studies of SOURCE, a listed AE or a DICOMweb address, the newest first.

    The node does the work, and continues after a restart. Without arguments the command shows the
    progress. Migrated studies stay inside this clinic until they are released.

        meshpacs migrate OLDPACS --hours "mon-fri 19:00-06:00" --hours "sat,sun"

        meshpacs migrate --verify

        meshpacs migrate --release

    Exits with 1 if a study has failed, its patient needs a decision, the list is cut off, or the
    archives differ.
    """
    from meshpacs.node.core.view_json import to_json

    body = {name: value for name, value in options.items() if value not in (None, ())}
    verify = body["verify"]
    has_settings = len(body) > 1  # `verify` is a flag, and therefore always in the body
    starts = bearer or verify or has_settings
    if sum(map(bool, (starts, stop, release, release_study))) > 1:
        raise click.UsageError("Use --stop, --release and --release-study alone.")
    if undecided and not release:
        raise click.UsageError("Use --undecided with --release.")
    if bearer and "user" in body:
        raise click.UsageError("Use either --user or --bearer.")
    _check_report_file(report)

    client = Client(home)
    if release or release_study:
        yield from _release(client, release_study, undecided=undecided, yes=yes)
        return
    if starts:
        view = _start(client, body, bearer=bearer, detach=detach)
    elif stop:
        view = _view(client.post("/v1/migration/stop", {}, answer_s=None))
    else:
        view = _view(client.get("/v1/migration"))

    if verify and not detach and report is None:
        report = Path(time.strftime("migration-%Y%m%d-%H%M%S.csv"))
    document = to_json(view)
    yield from sentences(view, document["tally"])
    if report is not None:
        _write_report(client, report)
        document["report"] = str(report.absolute())
        yield f"The report is in {document['report']}."
    has_failed = _has_failed(view, was_started=starts, was_verified=verify)
    yield Answer(document, incomplete=has_failed and not (stop or detach))


def _check_report_file(report: Path | None) -> None:
    """Refuse an unusable file name at once, since the report is only written at the end."""
    if report is None:
        return
    if report.exists():
        raise LocalFault(f"{report} already exists.", "Name a new file.")
    if not report.parent.is_dir():
        raise LocalFault(
            f"There is no folder {report.parent}.", "Name a file in an existing folder."
        )


def _start(client: Client, body: Json, *, bearer: bool, detach: bool) -> "MigrationView":
    """Ask for the secret if one is needed, start the node's work, and wait for it if wanted."""
    if bearer:
        body = body | {"user": "", "secret": plain_key(ask_secret("Token"))}
    elif "user" in body:
        body = body | {"secret": ask_secret("Password")}
    view = _view(client.post("/v1/migration/start", body, answer_s=None))
    return view if detach else _watch(client, view, verify=body["verify"])


def _has_failed(view: "MigrationView", *, was_started: bool, was_verified: bool) -> bool:
    """Whether the migration, or the verification that this command has run, needs attention."""
    if view.completeness == "cut_off":
        return True
    if was_verified:
        return not (view.verification and view.verification.agrees)
    needs_decision = view.undecided or "patient_not_corrected" in view.remarks
    was_interrupted = was_started and view.phase == "stopped"
    return bool(view.failed or needs_decision or was_interrupted)


def _view(document: Json) -> "MigrationView":
    from meshpacs.features.migration.views import MigrationView
    from meshpacs.node.core.view_json import from_json

    return from_json(MigrationView, document)


def _release(client: Client, studies: tuple[str, ...], *, undecided: bool, yes: bool) -> Output:
    if not (yes or studies):
        state = client.get("/v1/migration")
        if count := state["unreleased"] - (0 if undecided else state["undecided"]):
            ask(
                f"Other clinics will find, fetch and keep {count_studies(count)}, except those of "
                "restricted patients. Have the objections from the old PACS been "
                f"entered{', and the patients checked' if undecided else ''}?"
            )
    body = {"studies": studies or None, "undecided": undecided}
    done = client.post("/v1/migration/release", body, answer_s=None)
    yield Answer(done, incomplete=not studies and done["undecided"] > 0)
    yield f"{count_studies(done['released'])} released."
    if done["undecided"]:
        yield (
            "Not released until somebody has checked the patient: "
            f"{count_studies(done['undecided'])}. `meshpacs migrate` names them."
        )


def _write_report(client: Client, file: Path) -> None:
    """Write the migration's report; the file gets its final name only when it is complete."""
    partial = file.with_name(f"{file.name}.part")
    with disk_faults(file):
        try:
            with open(partial, "w", encoding="utf-8-sig", newline="", opener=owner_only) as out:
                out.writelines(
                    event.get("text", "") for event in client.lines("/v1/migration/report", {})
                )
            replace_file(partial, file)
        finally:
            remove_file(partial, missing_ok=True)


def _watch(client: Client, view: "MigrationView", *, verify: bool) -> "MigrationView":
    """Show the progress until the end."""
    if not is_for_script():
        hint = "The node continues if you press Ctrl-C. `meshpacs migrate` shows the progress."
        print_lines(warning(hint))
    is_logged = not (is_for_script() or sys.stderr.isatty())
    due_s = time.monotonic() + LINE_S
    ends = "following", "finished", "stopped"
    advice = "`meshpacs migrate` shows the progress, and `meshpacs migrate --stop` ends it."
    with (
        if_interrupted(lambda: f"The node continues ({_progress(view)}). {advice}"),
        progress_bar("") as update,
    ):
        while view.is_verifying if verify else view.phase not in ends:
            text = _progress(view)
            update(completed=view.done, total=view.listed or None, description=safe(text))
            if is_logged and time.monotonic() >= due_s:
                due_s = time.monotonic() + LINE_S
                print_lines(warning(text))
            time.sleep(POLL_S)
            view = _view(client.get("/v1/migration", may_take_long=True))
    return view


def _progress(view: "MigrationView") -> str:
    text = f"{labels('migration')[view.phase]}: {view.done} of {count_studies(view.listed)}"
    if view.expected_bytes and not view.is_verifying:
        text += f", {size(view.copied_bytes)} of about {size(view.expected_bytes)}"
    if view.remaining_us and not view.is_verifying:
        text += f", about {duration(view.remaining_us)} left"
    return f"waiting: {view.obstacle}" if view.obstacle else text


def sentences(view: "MigrationView", tally: Json | None) -> Lines:
    """Describe the state of a migration, and the next steps."""
    if view.phase == "none":
        yield "No migration was started. `meshpacs migrate --help` says how."
    else:
        yield f"Migration from {view.source}: {labels('migration')[view.phase]}."
        yield from _copy_sentences(view)
    if tally is not None:
        yield from tally_lines(tally, "copied")
    elif view.failed:
        yield from _studies("Failed", view.failed, view.failures)
    if view.phase in ("stopped", "finished") and (view.failed or view.waiting):
        yield f"`meshpacs migrate {quoting.quote(view.source)}` copies what is missing."
    for remark, count in view.remarks.items():
        yield from _studies(labels("migration")[remark], count, view.remarked[remark])
        if remark == "patient_corrected":
            yield "`meshpacs conflicts` shows the values; `meshpacs correct UID --undo` undoes it."
    yield from _verification_sentences(view)
    if view.undecided:
        title = "Not released until somebody has checked the patient"
        yield from _studies(title, view.undecided, view.undecided_studies, reasons=False)
        yield "Compare each with the old PACS, then run `meshpacs migrate --release-study UID`."
    if count := view.unreleased - view.undecided:
        yield (
            f"Not released: {count_studies(count)}. Other clinics neither find nor "
            "keep them until `meshpacs migrate --release`."
        )


def _studies(
    title: str, count: int, studies: Sequence["FailedStudy"], *, reasons: bool = True
) -> Iterator[str]:
    yield f"{title}: {count_studies(count)}."
    for study in studies:
        reason = f": {study.reason}" if reasons else ""
        yield f"  {study.study_uid} ({study.date or 'no date'}){reason}"
    if count > len(studies):
        yield "  `meshpacs migrate --report FILE` lists all."


def _copy_sentences(view: "MigrationView") -> Iterator[str]:
    from meshpacs.features.migration.wording import migration_findings

    if view.obstacle:
        yield f"It waits: {view.obstacle}"
    if limits := [*view.hours, *view.speed]:
        yield f"Hours and speed: {'; '.join(limits)}."
    listed = count_studies(view.listed)
    if view.expected_instances:
        listed += f" with {plural(view.expected_instances, 'instance')}"
    yield f"Listed{' so far' if view.completeness == 'unknown' else ''}: {listed}."
    instances = plural(view.copied_instances, "instance")
    yield f"Copied: {count_studies(view.copied)}, {instances}, {size(view.copied_bytes)}."
    if view.waiting:
        rest = f"Still to copy: {count_studies(view.waiting)}"
        if view.expected_bytes:
            rest += f", about {size(view.expected_bytes - view.copied_bytes)}"
        if view.remaining_us:
            rest += f", in about {duration(view.remaining_us)}"
        yield f"{rest}."
    yield from migration_findings(view)


def _verification_sentences(view: "MigrationView") -> Iterator[str]:
    if (verified := view.verification) is None:
        return
    studies = count_studies(verified.studies)
    findings = verified.findings
    if not verified.ended_us:
        yield f"Verified so far: {studies}."
    else:
        verdict = ""
        if view.all_agree:
            verdict = " All agree."
        elif verified.agrees:
            verdict = " They agree, but the source may have others."
        yield f"Verified ({clock(verified.ended_us)}): {studies}.{verdict}"
    for name, count in findings.items():
        if count:
            yield f"  {labels('migration')[name]}: {count}"
