"""`meshpacs correct`: corrects a patient's name, Patient ID, birth date or sex."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import count_studies, iso_day, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import yes_option
from meshpacs.cli.output import Json, Lines, ask, listed, print_lines
from meshpacs.cli.typed_options import BIRTH_DATE, LIST
from meshpacs.node.core.home import Home

COMMANDS = {
    "Patients and corrections": {
        "correct": "Correct a patient's name, Patient ID, birth date or sex."
    }
}


@node_command()
@click.argument("study_uid", default="")
@click.option("--patient", default="", help="Correct all studies with this Patient ID.")
@click.option(
    "--series",
    multiple=True,
    callback=LIST,
    metavar="UID",
    help="Only this series; can be repeated.",
)
@click.option(
    "--instance",
    "instances",
    multiple=True,
    callback=LIST,
    metavar="UID",
    help="Only this image; can be repeated.",
)
@click.option("--to-study", metavar="UID", help="Move the series or images into this study.")
@click.option("--name", help="The correct name, such as 'Muster, Eva'.")
@click.option("--patient-id", "--number", "number", help="The right Patient ID.")
@click.option(
    "--birth-date",
    metavar="DATE",
    callback=BIRTH_DATE,
    help="The correct birth date, such as 1964-02-29.",
)
@click.option("--sex", help="The correct sex: F, M or O.")
@click.option(
    "--accession",
    metavar="NUMBER",
    help="The accession number of the right patient's order, which this study answers.",
)
@click.option(
    "--undo",
    is_flag=True,
    help="Withdraw the correction, so that the study has the patient data that it arrived with.",
)
@yes_option
def correct(
    study_uid: str,
    *,
    patient: str,
    series: tuple[str, ...],
    instances: tuple[str, ...],
    to_study: str | None,
    undo: bool,
    yes: bool,
    home: Home,
    **values: str | None,
) -> Output:
    """Correct a wrong name, Patient ID, birth date or sex at all clinics.

        meshpacs correct 1.2.826.0.1.17 --name 'Muster, Eva'

        meshpacs correct --patient 4711 --birth-date 1964-02-29

        meshpacs correct 1.2.826.0.1.17 --series 1.2.826.0.1.17.2 --to-study 1.2.826.0.1.18

    The changes are shown first. The images stay as they were received, so --undo can withdraw the
    correction. With a study and --patient, only this patient's images in the study change.
    """
    typed = {key: value for key, value in values.items() if value is not None}
    if not (study_uid or patient):
        raise click.UsageError("Name a study, or a patient with --patient.")
    if to_study is not None:
        if typed or patient or not (series or instances):
            raise click.UsageError("Use --to-study with --series or --instance, and no new values.")
        part = {"study_uid": study_uid, "series": series, "instances": instances}
        yield from _move(Client(home), part | {"to_study": to_study, "undo": undo}, yes=yes)
        return
    if undo == bool(typed):
        raise click.UsageError("Use --name, --patient-id, --birth-date or --sex; or only --undo.")
    client = Client(home)
    body: Json = {"study_uid": study_uid, "patient": patient, "undo": undo, **typed}
    if series or instances:
        body |= {"series": series, "instances": instances}
    if not yes:
        preview = client.post("/v1/correct", body, answer_s=None)  # all images are read
        print_lines(*_change_lines(preview), err=True)
        if preview["studies"]:
            ask("Change this at all clinics?")
    done = client.post("/v1/correct", body | {"confirmed": True}, answer_s=None)
    yield Answer(done)
    if yes:
        yield from _change_lines(done)
    elif done["studies"]:
        from meshpacs.node.corrections.wording import two_patients_finding

        yield f"{count_studies(len(done['studies']))} changed."
        yield from map(two_patients_finding, done.get("two_patients", ()))


def _move(client: Client, body: Json, *, yes: bool) -> Output:
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.corrections.views import MoveView
    from meshpacs.node.corrections.wording import move_findings

    def describe(view: Json) -> str:
        images = plural(view["images"], "image")
        if body["undo"]:
            return f"{images} back to the study {body['study_uid']}"
        return f"{images} from {view['source_patient']} to {view['target_patient']}"

    if not yes:
        preview = client.post("/v1/correct/move", body, answer_s=None)
        ask(
            f"Move {describe(preview)} at all clinics?",
            *move_findings(from_json(MoveView, preview)),
        )
    done = client.post("/v1/correct/move", body | {"confirmed": True}, answer_s=None)
    yield Answer(done)
    yield f"Moved {describe(done)}."
    yield from move_findings(from_json(MoveView, done))
    yield "`meshpacs erase --list` shows which clinics have hidden them in the study they left."


def _change_lines(document: Json) -> Lines:
    """Yield the attributes that change in each study, then the findings about the correction."""
    from meshpacs.node.core.view_json import from_json
    from meshpacs.node.corrections.views import PatientCorrectionView
    from meshpacs.node.corrections.wording import correction_findings

    view = from_json(PatientCorrectionView, document)
    for study in view.studies:
        parts = iso_day(study.study_date), study.description, plural(study.images, "image")
        yield f"Study {study.study_uid}: {', '.join(filter(None, parts))}"
        yield from listed(
            [f"{difference.keyword}: {difference.change}" for difference in study.differences]
        )
    yield from correction_findings(view)
    if view.orders:
        yield "If the study answers one of this patient's orders, name it with --accession:"
        details = (
            (order.accession, iso_day(order.date), order.description) for order in view.orders
        )
        yield from listed([", ".join(filter(None, parts)) for parts in details])
