"""`meshpacs export`: writes a patient's studies into a folder or a zip file, with a DICOMDIR."""

from pathlib import Path

import click

from meshpacs.cli.client import Client
from meshpacs.cli.options import home_option_of_caller, json_option
from meshpacs.cli.output import Json, count_studies, plural, print_json, progress_text, safe, size
from meshpacs.cli.review import ReviewOptions, review_options, run_review
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"export": "Write a patient's studies to a folder or zip file."}}


@click.command()
@click.argument("folder", type=click.Path(path_type=Path))
@click.argument("studies", nargs=-1, metavar="[STUDY_UID]...")
@click.option("--patient", default="", metavar="PATIENT_ID", help="All studies of this patient.")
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
    language: str,
    deidentify: bool,
    review: ReviewOptions,
    as_json: bool,
    home: Home,
) -> int:
    """Write studies of one patient to FOLDER, for a CD or a USB stick.

    \b
        meshpacs export /media/stick --patient 4711
        meshpacs export images.zip 1.2.826.0.1.17
        meshpacs export case.zip 1.2.826.0.1.17 --deidentify --tick 'thorax siemens'

    A FOLDER that ends in .zip is a zip file. The export has a DICOMDIR for DICOM viewers, and an
    index.html with pictures for any browser. Studies of other clinics are fetched first. Exits
    with 1 if a part is missing, or a clinic that may have more did not answer.

    With --deidentify, --save only writes the review. Edit it, and export with --load.
    """  # noqa: D301 - click's sign for lines that it must not wrap
    from meshpacs.cli.received_files import receive_medium

    if bool(studies) == bool(patient):
        raise click.UsageError("Name studies after the folder, or else use --patient.")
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
