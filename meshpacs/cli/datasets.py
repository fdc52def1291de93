"""`meshpacs collection export` and `verify`: a collection as a data set in a folder."""

from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path

import click

from meshpacs.cli.client import Client
from meshpacs.cli.options import home_option_of_caller, json_option
from meshpacs.cli.output import (
    Json,
    count_studies,
    plural,
    print_json,
    print_list,
    progress_text,
    safe,
)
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
    "extra": "Files that are not of the export",
    "not_as_signed": "Studies that are not as a clinic has signed them",
    "absent": "Released studies that the export lacks",
    "withdrawn": "Studies that were withdrawn since. Export into this folder again to remove them",
}


@click.command()
@click.argument("name")
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@json_option
@home_option_of_caller
def export(name: str, folder: Path, *, as_json: bool, home: Home) -> int:
    """Write a data set: DICOM files, series.csv, a MONAI datalist and Croissant.

    Into the FOLDER of an earlier or interrupted export, it adds what is new and removes what was
    withdrawn. Exits with 1 if studies are not fetched yet.
    """
    import msgspec

    from meshpacs.node.research.datasets import folder as files
    from meshpacs.node.research.datasets.lists import SignedDocuments
    from meshpacs.node.research.datasets.views import SeriesView

    client, series = Client(home), list[SeriesView]()
    with progress_text("Asking the clinics", quiet=as_json) as tell:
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
    done = asdict(view) | {"silent": event["silent"], "exported_to": str(folder.absolute())}
    if as_json:
        print_json(done)
    else:
        click.echo(
            f"{count_studies(view.studies)} with {view.series} series in {safe(folder)}, "
            f"pseudonymised. {plural(view.written, 'DICOM file')} written, {view.removed} removed."
        )
        click.echo(f"Digest of the data set: {view.digest}")
        _print_lists(EXPORT_NOTES, done)
    return int(bool(view.not_fetched))


@click.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@json_option
@home_option_of_caller
def verify(folder: Path, *, as_json: bool, home: Home) -> int:
    """Check the digests and signatures of an exported data set.

    It needs no node. If one runs and has the collection, it also names the studies that were
    withdrawn since. Exits with 1 if it finds anything.
    """
    from meshpacs.node.research.datasets import folder as files
    from meshpacs.node.research.datasets.lists import folder_name

    with progress_text("Verifying", quiet=as_json) as tell:
        view = files.verify(folder, lambda done, total: tell(f"{done} of {total} files"))
    try:
        news = Client(home).post("/v1/collections/withdrawn", {"name": view.id}, answer_s=None)
    except MeshError:
        news = {"is_known": False, "silent": [], "withdrawn": []}
    found = asdict(view) | news
    found["withdrawn"] = sorted({*map(folder_name, news["withdrawn"])}.intersection(view.studies))
    found["has_ended"] = "" < view.until < datetime.now(UTC).astimezone().date().isoformat()
    found["is_valid"] = not any(found[key] for key in (*FINDINGS, "has_ended"))
    if as_json:
        print_json(found)
    else:
        _print_verification(found)
    return int(not found["is_valid"])


def _print_verification(found: Json) -> None:
    counts = f"{count_studies(len(found['studies']))}, {plural(found['files'], 'file')}"
    click.echo(f"{safe(found['name'])} ({found['id'][:8]}), pseudonymised: {counts}")
    click.echo(f"Digest of the data set: {found['digest']}")
    click.echo(f"The definition is signed by node {found['creator']}")
    for each in found["signers"]:
        release = f"Release {each['release']} of {safe(each['clinic'])}"
        click.echo(f"{release} is signed by node {each['node']}")
    _print_lists(FINDINGS | {"silent": EXPORT_NOTES["silent"]}, found)
    if found["has_ended"]:
        click.echo(f"The collection has ended on {found['until']}. Delete this folder.")
    if found["is_valid"]:
        click.echo("All digests and signatures are right.")
    if not found["is_known"]:
        click.echo("Withdrawals were not checked: no running node has this collection.")
    elif not found["withdrawn"] and not found["silent"]:
        click.echo("No study was withdrawn since.")


def _print_lists(headings: dict[str, str], found: Json) -> None:
    for key, heading in headings.items():
        if found[key]:
            click.echo(f"{heading}:")
            print_list(found[key])
