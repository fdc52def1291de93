"""`meshpacs collection export` and `verify`: a collection as a data set in a folder."""

from datetime import UTC, datetime
from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import count_studies, plural
from meshpacs.cli.node_command import Answer, Output, caller_command
from meshpacs.cli.options import FOLDER
from meshpacs.cli.output import Json, Lines, listed, progress_text
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.node.core.home import Home

EXPORT_NOTES = {
    "not_fetched": "Studies that are not fetched yet. Export again later",
    "left_behind": "Your own files in folders of withdrawn studies. Delete them",
    "set_aside": "Files that you had edited are kept as",
    "silent": "No answer from these clinics, which may have withdrawn more",
}

FINDINGS = {
    "missing": "Missing files",
    "changed": "Changed files",
    "extra": "Files that do not belong to the export",
    "not_as_signed": "Studies that differ from what a clinic signed",
    "absent": "Released studies that the export lacks",
    "withdrawn": (
        "Studies that have since been withdrawn. Export into this folder again to remove them"
    ),
}


@caller_command()
@click.argument("name")
@click.argument("folder", type=FOLDER)
def export(name: str, folder: Path, home: Home) -> Output:
    """Write a data set: DICOM files, series.csv, a MONAI datalist and Croissant.

    Into the FOLDER of an earlier or interrupted export, it adds what is new and removes what was
    withdrawn. Exits with 1 if studies are not fetched yet.
    """
    import msgspec

    from meshpacs.features.research.datasets import folder as files
    from meshpacs.features.research.datasets.lists import SignedDocuments
    from meshpacs.features.research.datasets.views import SeriesView
    from meshpacs.node.core.view_json import to_json

    client = Client(home)
    series = list[SeriesView]()
    with progress_text("Asking the clinics") as tell:
        for number, event in enumerate(client.lines("/v1/collections/export", {"name": name}), 1):
            if event["event"] == "study":
                series += msgspec.convert(event["series"], list[SeriesView])
                tell(f"Listing study {number} of {event['of']}")
        signed = SignedDocuments(*map(bytes.fromhex, event["signed"]))
        if not signed.releases:
            raise LocalFault(
                "No clinic has released studies yet.", "`meshpacs collection show NAME` says why."
            )
        view = files.export(
            folder,
            signed,
            series,
            lambda uid: client.file("/v1/collections/files", {"name": signed.id, "study_uid": uid}),
            lambda done, total: tell(f"{done} of {total} files"),
        )
    done = to_json(view) | {"silent": event["silent"], "exported_to": str(folder.absolute())}
    yield Answer(done, incomplete=view.not_fetched)
    yield (
        f"{count_studies(view.studies)} with {view.series} series in {folder}, "
        f"pseudonymised. {plural(view.written, 'DICOM file')} written, {view.removed} removed."
    )
    yield f"Digest of the data set: {view.digest}"
    yield from _headed_lists(EXPORT_NOTES, done)


@caller_command()
@click.argument("folder", type=FOLDER)
def verify(folder: Path, home: Home) -> Output:
    """Check the digests and signatures of an exported data set.

    It needs no node. If one runs and has the collection, it also names the studies that have since
    been withdrawn. Exits with 1 if a check fails or a study was withdrawn.
    """
    from meshpacs.features.research.datasets import folder as files
    from meshpacs.features.research.datasets.lists import folder_name
    from meshpacs.node.core.view_json import to_json

    with progress_text("Verifying") as tell:
        view = files.verify(folder, lambda done, total: tell(f"{done} of {total} files"))
    try:
        news = Client(home).post("/v1/collections/withdrawn", {"name": view.id}, answer_s=None)
    except MeshError:
        news = {"is_known": False, "silent": [], "withdrawn": []}
    found = to_json(view) | news
    found["withdrawn"] = sorted(set(map(folder_name, news["withdrawn"])).intersection(view.studies))
    found["has_ended"] = "" < view.until < datetime.now(UTC).astimezone().date().isoformat()
    found["is_valid"] = not any(found[key] for key in (*FINDINGS, "has_ended"))
    yield Answer(found, incomplete=not found["is_valid"])
    yield from _verification_lines(found)


def _verification_lines(found: Json) -> Lines:
    counts = f"{count_studies(len(found['studies']))}, {plural(found['files'], 'file')}"
    yield f"{found['name']} ({found['id'][:8]}), pseudonymised: {counts}"
    yield f"Digest of the data set: {found['digest']}"
    yield f"The definition is signed by node {found['creator']}"
    for signer in found["signers"]:
        release = f"Release {signer['release']} of {signer['clinic']}"
        yield f"{release} is signed by node {signer['node']}"
    yield from _headed_lists(FINDINGS | {"silent": EXPORT_NOTES["silent"]}, found)
    if found["has_ended"]:
        yield f"The collection ended on {found['until']}. Delete this folder."
    if found["is_valid"]:
        yield "All digests and signatures are valid."
    if not found["is_known"]:
        yield "Withdrawals were not checked: no running node has this collection."
    elif not found["withdrawn"] and not found["silent"]:
        yield "No study has been withdrawn since the export."


def _headed_lists(headings: dict[str, str], found: Json) -> Lines:
    for key, heading in headings.items():
        if found[key]:
            yield f"{heading}:"
            yield from listed(found[key])
