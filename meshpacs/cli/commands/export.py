"""`meshpacs export`: writes a patient's studies, or the clinic's own, with a DICOMDIR."""

from contextlib import closing
from pathlib import Path

import click

from meshpacs.cli.client import Client
from meshpacs.cli.options import home_option_of_caller, json_option
from meshpacs.cli.output import (
    Json,
    count_studies,
    if_interrupted,
    plural,
    print_json,
    progress_text,
    safe,
    size,
)
from meshpacs.cli.review import ReviewOptions, review_options, run_review
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"export": "Write a patient's studies, or the whole archive, to a folder."}}

LEFT_OUT = {
    "failed": "Could not be written",
    "lost": "Lost",
    "absent": "Not in this archive",
    "erased": "Erased",
    "inactive": "Inactive versions",
}


@click.command()
@click.argument("folder", type=click.Path(path_type=Path))
@click.argument("studies", nargs=-1, metavar="[STUDY_UID]... [KEY=VALUE]...")
@click.option("--patient", default="", metavar="PATIENT_ID", help="All studies of this patient.")
@click.option("--all", "every", is_flag=True, help="All studies that this clinic owns.")
@click.option(
    "--verify", is_flag=True, help="With --all or keys: also read the files of earlier runs again."
)
@click.option(
    "--language",
    type=click.Choice(["en", "de"], case_sensitive=False),
    default="en",
    show_default=True,
    help="The language of index.html.",
)
@click.option("--deidentify", is_flag=True, help="De-identify them, for research or teaching.")
@review_options
@json_option
@home_option_of_caller
def export(
    folder: Path,
    studies: tuple[str, ...],
    *,
    patient: str,
    every: bool,
    verify: bool,
    language: str,
    deidentify: bool,
    review: ReviewOptions,
    as_json: bool,
    home: Home,
) -> int:
    """Write studies to FOLDER: one patient's for a CD or USB stick, or the clinic's own.

    \b
        meshpacs export /media/stick --patient 4711
        meshpacs export images.zip 1.2.826.0.1.17
        meshpacs export case.zip 1.2.826.0.1.17 --deidentify --tick 'thorax siemens'
        meshpacs export /media/disk/archive --all
        meshpacs export /media/disk/archive StudyDate=20240101-20241231

    A FOLDER that ends in .zip is a zip file. The export has a DICOMDIR for DICOM viewers, and an
    index.html with pictures for any browser. Studies of other clinics are fetched first. Exits
    with 1 if a part is missing, or a clinic that may have more did not answer.

    With --deidentify, --save only writes the review. Edit it, and export with --load.

    With --all, or keys as for `find`, the node writes the studies that this clinic owns, with a
    table of contents, and reads each file back. The same command continues or updates the export.
    Exits with 1 if an instance could not be written, is lost, or is not in this archive.
    """  # noqa: D301 - click's sign for lines that it must not wrap
    from meshpacs.cli.received_files import receive_medium

    keys = [word for word in studies if "=" in word]
    if every or keys:
        if patient or (every and keys) or len(keys) != len(studies):
            raise click.UsageError("Use only one of: studies, keys, --patient, --all.")
        if deidentify or review != ReviewOptions() or folder.suffix.lower() == ".zip":
            raise click.UsageError(
                "--all and keys write neither a zip file nor de-identified data."
            )
        return _export_archive(home, folder, keys, verify=verify, as_json=as_json)
    if verify:
        raise click.UsageError("--verify needs --all or keys.")
    if bool(studies) == bool(patient):
        raise click.UsageError("Name studies or keys after the folder, or use --patient or --all.")
    if review != ReviewOptions() and not deidentify:
        raise click.UsageError("--tick, --untick, --save and --load need --deidentify.")
    body: Json = {"studies": studies, "patient": patient, "language": language}
    view: Json = {}
    if deidentify:
        with progress_text("fetching", quiet=as_json):
            name = Client(home).post("/v1/export/review", body, answer_s=None)["name"]
        view = {"review": run_review(Client(home), name, review, as_json=as_json)}
        body = {"review": name, "language": language}
    if review.save:
        if as_json:
            print_json(view)
        return 0
    with progress_text("fetching", quiet=as_json) as show_progress:
        done = receive_medium(
            Client(home), body, folder, lambda count: show_progress(f"{size(count)} written")
        )
    done |= {"exported_to": str(folder.absolute()), **view}
    if as_json:
        print_json(done)
    else:
        _show(done)
    return int(bool(done["missing"] or done["unheard"] or (view and view["review"]["left_out"])))


def _export_archive(
    home: Home, folder: Path, keys: list[str], *, verify: bool, as_json: bool
) -> int:
    body = {"folder": str(folder.absolute()), "keys": keys, "all": not keys, "verify": verify}
    done: Json = {"studies": 0, "bytes": 0}

    def so_far() -> str:
        return f"{count_studies(done['studies'])}, {size(done['bytes'])}"

    with (
        if_interrupted(lambda: f"Exported: at least {so_far()}. The same command continues."),
        closing(Client(home).lines("/v1/export/archive", body)) as events,
        progress_text("exporting", quiet=as_json) as show_progress,
    ):
        for event in events:
            done = event
            show_progress(so_far())
    del done["event"]
    if as_json:
        print_json(done)
    else:
        _show_archive(done)
    return int(not (done["complete"] and done["studies"]))


def _show_archive(done: Json) -> None:
    folder = Path(done["exported_to"])
    if done["studies"]:
        click.echo(
            f"{count_studies(done['studies'])} with {plural(done['instances'], 'instance')} in "
            f"{safe(folder)} ({size(done['bytes'])}). contents.csv lists them."
        )
    else:
        click.echo("No study was exported.")
    if done["unchanged"]:
        click.echo(f"{done['unchanged']} of them: unchanged since an earlier run.")
    if done["parts"] > 1:
        click.echo(f"The folder has {done['parts']} parts, each with its own DICOMDIR.")
    if done["restricted"]:
        click.echo(
            f"{done['restricted']} of them: restricted. Only contents.csv says so, not the files."
        )
    if done["others"]:
        click.echo(f"Not exported: {count_studies(done['others'])} of other clinics.")
    if done["left_out"]:
        click.echo(f"Left out, as {safe(folder / 'left-out.csv')} lists:")
    for kind, count in done["left_out"].items():
        click.echo(f"  {LEFT_OUT[kind]}: instances of {count_studies(count)}")
    if not done["complete"]:
        click.echo("The export is not complete:", err=True)
    for each in done["faults"]:
        click.echo(f"  {safe(each['study_uid'])}: {safe(each['reason'])}", err=True)


def _show(done: Json) -> None:
    click.echo(
        f"{count_studies(len(done['studies']))} with {plural(done['instances'], 'instance')} and "
        f"{plural(done['pictures'], 'picture')} in {safe(done['exported_to'])} "
        f"({size(done['bytes'])})."
    )
    if "review" in done:
        click.echo("They are pseudonymised, not anonymous.")
    if not done["can_render"]:
        click.echo("For pictures, the node needs `pip install 'meshpacs[pixel]'`.", err=True)
    if done["missing"]:
        click.echo(
            f"The export lacks {plural(done['missing'], 'instance')} that no clinic which answers "
            "has. Export again when more clinics are running.",
            err=True,
        )
    if done["unheard"]:
        names = ", ".join(map(safe, done["unheard"]))
        click.echo(f"No answer from {names}. Other clinics may have more.", err=True)
