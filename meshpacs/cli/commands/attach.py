"""`meshpacs attach`: adds PDF documents and photos to a study or a patient."""

from pathlib import Path
from urllib.parse import urlencode

import click

from meshpacs.admin_client.transport import Client
from meshpacs.cli.main import FAILED
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.output import Json, warning
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.limits import MAX_ATTACHMENT_BYTES
from meshpacs.dataset.person_names import person_name
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"attach": "Add a PDF document or a photo to a study or a patient."}}


@caller_command()
@click.argument(
    "files", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True, dir_okay=False)
)
@click.option("--study", default="", metavar="STUDY_UID", help="Add the files to this study.")
@click.option(
    "--patient", default="", metavar="PATIENT_ID", help="Add them as a new study of this patient."
)
@click.option(
    "--scheduled",
    default="",
    metavar="ACCESSION_NUMBER",
    help="Add them as a new study for this examination of the worklist.",
)
@click.option("--title", help="What the files are called. Default: their names.")
def attach(
    files: tuple[Path, ...],
    *,
    study: str,
    patient: str,
    scheduled: str,
    title: str | None,
    home: Home,
) -> Output:
    """Add PDF, JPEG or PNG FILES to a study or a patient, even one of another clinic.

        meshpacs attach referral.pdf --study 1.2.826.0.1.17

    Each file becomes a DICOM series. Photos are turned upright, and lose their metadata, such as
    the place where they were taken. Exits with 1 if only some of the files were attached.
    """
    given = {"study": study, "patient": patient, "scheduled": scheduled}
    if len(target := {name: value for name, value in given.items() if value}) != 1:
        raise click.UsageError("Use either --study, --patient or --scheduled.")
    client = Client(home)
    attached: list[Json] = []
    refused: list[Json] = []
    for file in files:
        try:
            done = _send(client, file, target | {"title": title or file.stem})
        except MeshError as fault:
            if len(files) == 1:
                raise
            refused.append({"name": str(file), "what": fault.what, "mend": fault.mend})
            yield warning(f"{file} was not attached: {fault.what} {fault.mend}")
            continue
        attached.append({"name": str(file), **done})
        target = {"study": done["study_uid"]}  # the others join a new study
        whose = f"{person_name(done['patient_name'])} ({done['patient_id']})"
        yield f"{file} is in the study {done['study_uid']} of {whose}."
    yield Answer({"attached": attached, "refused": refused}, refused, 0 if attached else FAILED)


def _send(client: Client, file: Path, parameters: dict[str, str]) -> Json:
    try:
        with file.open("rb") as opened:
            content = opened.read(MAX_ATTACHMENT_BYTES + 1)  # the node refuses a larger one
    except OSError as error:
        raise LocalFault(f"{file} cannot be read: {error.strerror}.") from error
    return client.follow(f"/v1/attach?{urlencode(parameters, errors='replace')}", [content])
