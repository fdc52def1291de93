"""`meshpacs export`: writes a patient's studies, or the clinic's own, with a DICOMDIR."""

from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import count_studies, plural
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.output import Json, Lines, if_interrupted, progress_text, tally_lines, warning
from meshpacs.cli.review import ReviewOptions, check_apart_from_copies, review_options, run_review
from meshpacs.cli.typed_options import KEYS
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"export": "Write a patient's studies, or the whole archive, to a folder."}}


@caller_command()
@click.argument("folder", type=click.Path(path_type=Path))
@click.argument("studies", nargs=-1, callback=KEYS, metavar="[STUDY_UID]... [KEY=VALUE]...")
@click.option("--patient", default="", metavar="PATIENT_ID", help="All studies of this patient.")
@click.option("--all", "every", is_flag=True, help="All studies that this clinic owns.")
@click.option(
    "--verify",
    is_flag=True,
    help="With --all or keys: also verify the files that earlier runs have written.",
)
@click.option(
    "--language",
    type=click.Choice(["en", "de"], case_sensitive=False),
    default="en",
    show_default=True,
    help="The language of index.html.",
)
@click.option(
    "--deidentify", is_flag=True, help="De-identify the studies, for research or teaching."
)
@review_options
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
    home: Home,
) -> Output:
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

    To review a de-identified export first, add --save: it writes only the review. Edit its tables,
    and then export with --load.

    With --all, or keys as for `find`, the node writes the studies that this clinic owns, and
    verifies each written file. It adds a table of contents, and a table of decisions such as
    opt-outs. Repeating the command continues or updates the export. Exits with 1 if an instance
    could not be written, is lost, or is not in this archive.
    """  # noqa: D301 - click's sign for lines that it must not wrap
    from meshpacs.cli.received_files import receive_medium

    keys = [word for word in studies if "=" in word]
    if every or keys:  # the clinic's own studies, which the node writes itself
        if patient or (every and keys) or len(keys) != len(studies):
            raise click.UsageError("Use only one of: studies, keys, --patient, --all.")
        if deidentify or review != ReviewOptions() or folder.suffix.lower() == ".zip":
            raise click.UsageError(
                "--all and keys write neither a zip file nor de-identified data."
            )
        yield from _export_archive(home, folder, keys, verify=verify)
        return
    if verify:
        raise click.UsageError("--verify needs --all or keys.")
    if bool(studies) == bool(patient):
        raise click.UsageError("Name studies or keys after the folder, or use --patient or --all.")
    if review != ReviewOptions() and not deidentify:
        raise click.UsageError(
            "--tick, --untick, --allow-faces, --save and --load need --deidentify."
        )
    body: Json = {"studies": studies, "patient": patient, "language": language}
    view: Json = {}
    if deidentify:
        for private in filter(None, (review.save, review.load)):
            check_apart_from_copies(private, folder)
        with progress_text("fetching"):
            name = Client(home).post("/v1/export/review", body, answer_s=None)["name"]
        view = {"review": run_review(Client(home), name, review)}
        body = {"review": name, "language": language}
    if review.save:  # the export follows in a later run, with --load
        yield Answer(view)
        return
    with progress_text("fetching") as show_progress:
        done = receive_medium(
            Client(home), body, folder, lambda count: show_progress(f"{size(count)} written")
        )
    done |= {"exported_to": str(folder.absolute()), **view}
    left_out = view and view["review"]["left_out"]
    yield Answer(done, incomplete=done["missing"] or done["unheard"] or left_out)
    yield from _lines(done)


def _export_archive(home: Home, folder: Path, keys: list[str], *, verify: bool) -> Output:
    body = {"folder": str(folder.absolute()), "keys": keys, "all": not keys, "verify": verify}
    done: Json = {"studies": 0, "bytes": 0}

    def so_far() -> str:
        return f"{count_studies(done['studies'])}, {size(done['bytes'])}"

    with (
        if_interrupted(lambda: f"Exported: at least {so_far()}. Repeat the command to continue."),
        progress_text("exporting") as show_progress,
    ):

        def report(event: Json) -> None:
            done.update(event)
            show_progress(so_far())

        done = Client(home).follow("/v1/export/archive", body, report)
    yield Answer(done, incomplete=not (done["complete"] and done["studies"]))
    yield from _archive_lines(done)


def _archive_lines(done: Json) -> Lines:
    folder = Path(done["exported_to"])
    if done["studies"]:
        yield (
            f"{count_studies(done['studies'])} with {plural(done['instances'], 'instance')} in "
            f"{folder} ({size(done['bytes'])}). contents.csv lists them."
        )
    else:
        yield "No study was exported."
    if done["unchanged"]:
        yield f"{done['unchanged']} of them: unchanged since an earlier run."
    if done["restricted"]:
        yield f"{done['restricted']} of them: restricted. Only the tables say so, not the files."
    if done["parts"] > 1:
        yield f"The folder has {done['parts']} parts, each with its own DICOMDIR."
    if done["others"]:
        yield f"Not exported: {count_studies(done['others'])} of other clinics."
    if done["reused"]:
        yield (
            f"REUSED has {plural(done['reused'], 'instance')} whose SOP Instance UID a device has "
            "used twice. README.txt says what to do."
        )
    if done["decisions"]:
        yield (
            f"decisions.csv has {plural(done['decisions'], 'decision')}, such as restrictions and "
            "opt-outs. Carry them over; `meshpacs import` does that."
        )
    if edited := done.get("edited_table"):
        yield warning(f"decisions.csv was edited, and is kept as {edited}. Import it by that name.")
    yield from tally_lines(done["tally"], "exported")
    if not done["complete"]:
        yield warning(f"The export is not complete. {folder / 'left-out.csv'} lists what it lacks.")


def _lines(done: Json) -> Lines:
    yield (
        f"{count_studies(len(done['studies']))} with {plural(done['instances'], 'instance')} and "
        f"{plural(done['pictures'], 'picture')} in {done['exported_to']} "
        f"({size(done['bytes'])})."
    )
    if "review" in done:
        yield "They are pseudonymised, not anonymous."
    if not done["can_render"]:
        yield warning("For pictures, the node needs `pip install 'meshpacs[pixel]'`.")
    yield from tally_lines(done["tally"], "exported")
    if partial := done.get("own_part_only"):
        yield warning(
            f"Of {count_studies(partial)}, the export has only this clinic's own part. "
            "Another clinic withholds the rest."
        )
    if priors := done.get("matching_priors"):
        yield warning(
            f"Not exported: {count_studies(priors)} with the same name and birth date. If this is "
            "the same patient, confirm that on the web page or with `meshpacs patient link`, and "
            "export again."
        )
    if done["unheard"]:
        names = ", ".join(done["unheard"])
        yield warning(f"No complete answer from {names}. Other clinics may have more.")
