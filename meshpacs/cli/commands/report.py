"""`meshpacs report`: shows and signs reports, and lists those that are not finished."""

from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, labels
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json
from meshpacs.cli.typed_options import LIST
from meshpacs.common.text_files import read_text
from meshpacs.node.core.home import Home

COMMANDS = {"Studies": {"report": "Show and sign the reports of a study."}}


@click.group()
def report() -> None:
    """Show and sign the reports of a study."""


def _heading(view: Json) -> str:
    words = labels("reports")
    kinds = ["addendum"] if view["is_addendum"] else []
    if not kinds or view["status"] in ("preliminary", "withdrawn"):
        kinds.append(view["status"])
    author = view["signer"]
    if view["is_program_result"]:
        kinds = ["program_result"]
        author = view["program"]
    by = filter(None, (author, view["clinic"], view["signed_us"] and clock(view["signed_us"])))
    line = f"{' · '.join(words[kind] for kind in kinds)}: {', '.join(by)}."
    if view["waits_for"]:
        line += " " + words[view["refusal"] or "waits"].format(clinic=view["waits_for"])
    return line


@node_command(report)
@click.argument("study_uid")
def show(study_uid: str, home: Home) -> Output:
    """Show the reports and addenda of a study, even one of another clinic."""
    document = Client(home).post("/v1/reports", {"study_uid": study_uid})
    yield Answer(document)
    for entry in document["reports"]:
        yield _heading(entry)
        yield from document["warnings"][entry["uid"]]
        text = "A PDF document. Open it on the web page." if entry["is_pdf"] else entry["text"]
        yield from (f"    {line}" for line in text.splitlines())
    clinics = ", ".join(document["unheard"])
    if clinics and all(entry["is_program_result"] for entry in document["reports"]):
        yield labels("reports")["none_unheard"].format(clinics=clinics)
    elif not document["reports"]:
        yield "No clinic that answers has a report of this study."


@node_command(report)
@click.argument("study_uid")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--user", required=True, metavar="NAME", help="A user with the right to report.")
@click.option(
    "--key-image",
    "images",
    multiple=True,
    metavar="SOP_UID",
    callback=LIST,
    help="Make this image of the study a key image of the report.",
)
def sign(study_uid: str, file: Path, user: str, images: tuple[str, ...], home: Home) -> Output:
    """Sign the text in FILE as a study's report, or as an addendum if it has one.

        meshpacs report sign 1.2.826.0.1.17 dictated.txt --user radiologist

    A signed report cannot be changed. Repeating the command does not sign it twice.
    """
    body = {"study_uid": study_uid, "text": read_text(file), "user": user}
    document = Client(home).post(
        "/v1/reports/sign", {**body, "key_images": [(image, 0) for image in images]}
    )
    yield Answer(document)
    yield _heading(document)


@node_command(report, "list")
def list_(home: Home) -> Output:
    """List drafts, and signed reports that the study's owner has not stored yet."""
    document = Client(home).get("/v1/reports/open")
    yield Answer(document)
    for draft in document["drafts"]:
        yield f"Draft: {draft['user']}, {clock(draft['saved_us'])}."
        yield f"    study {draft['study_uid']}, ID {draft['id']}"
    for entry in document["undelivered"]:
        yield _heading(entry)
        yield f"    study {entry['study_uid']}, ID {entry['uid']}"
    if not any(document.values()):
        yield "There are no drafts, and all signed reports are in their studies."


@node_command(report)
@click.argument("study_uid")
@click.argument("text_id", metavar="ID")
def discard(study_uid: str, text_id: str, home: Home) -> Output:
    """Remove a draft, or a report that the study's owner has refused. `list` shows the ID."""
    body = {"study_uid": study_uid, "text_id": text_id}
    yield Answer(Client(home).post("/v1/reports/discard", body))
    yield "The text is removed."
