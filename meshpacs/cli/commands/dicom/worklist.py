"""`meshpacs dicom worklist`: shows the worklist as modalities receive it, and unusable files."""

from typing import TYPE_CHECKING

import click

from meshpacs.cli.node_command import Answer, Output, home_command
from meshpacs.cli.output import errors_only, warning
from meshpacs.cli.tables import Table
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.scp.worklist_files import Step


STEP_ATTRIBUTES = {
    "date": 0x0040_0002,
    "time": 0x0040_0003,
    "modality": 0x0008_0060,
    "station": 0x0040_0001,
    "step": 0x0040_0007,
    "status": 0x0040_0020,
}
"""Attributes of a scheduled procedure step, by their key in the JSON document."""

PATIENT_ATTRIBUTES = {
    "patient_name": 0x0010_0010,
    "patient_id": 0x0010_0020,
    "accession": 0x0008_0050,
    "study_uid": 0x0020_000D,
}
"""Attributes of the whole entry, by their key in the JSON document."""

COLUMNS = ("date", "time", "modality", "station", "step", "patient_name", "patient_id", "accession")


@home_command()
@click.option("--title", help="Show only what the modality with this AE title gets, such as CT1.")
def worklist(title: str | None, home: Home) -> Output:
    """Show scheduled examinations (modality worklist).

    Modalities ask the node for them. They come from `meshpacs schedule`, and from *.wl and *.json
    files in the folder `worklist` of the node; `meshpacs help dicom` has an example. Those that a
    modality has ended are left out. Exits with 1 if a file has errors, and names them.
    """
    from meshpacs.dicom.scp.modality_worklist import Worklist
    from meshpacs.node.core.config_file import load_config

    config = load_config(home.config)
    entries = Worklist.of(home, config)
    folder = entries.folder
    with errors_only():
        found = entries.listing(title) if title else entries.everything()
    steps = [_step_json(step) for step in entries.to_do(found.steps)]
    unusable = [{"file": str(file.file), "what": file.what} for file in found.unusable]
    yield Answer({"folder": str(folder), "steps": steps, "unusable": unusable}, incomplete=unusable)
    listing = Table(
        "Date", "Time", "Modality", "Station", "Step", "Patient", "Patient ID", "Accession"
    )
    for step in steps:
        listing.add_row(*(step[key] for key in COLUMNS))
    yield listing
    for file in found.unusable:
        yield warning(f"{file.file}: {file.what}")
    if not steps:
        start = "Nothing is scheduled in" if folder.is_dir() else "Put *.wl or *.json files into"
        yield f"{start} {folder}."


def _step_json(step: "Step") -> dict[str, str]:
    from meshpacs.dataset.dicom_json import to_text

    values = {key: to_text(step.item.get(tag, ())) for key, tag in STEP_ATTRIBUTES.items()}
    values |= {key: to_text(step.record.get(tag, ())) for key, tag in PATIENT_ATTRIBUTES.items()}
    return values | {"file": str(step.file)}
