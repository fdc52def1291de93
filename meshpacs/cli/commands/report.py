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


def _heading(each: Json) -> str:
    words = labels("reports")
    kinds = ["addendum"] if each["is_addendum"] else []
    if not kinds or each["status"] in ("preliminary", "withdrawn"):
        kinds.append(each["status"])
    author = each["signer"]
    if each.get("is_program_result"):  # 0.5.0 lacks the key
        kinds, author = ["program_result"], each["program"]
    by = filter(None, (author, each["clinic"], each["signed_us"] and clock(each["signed_us"])))
    line = f"{' · '.join(words[kind] for kind in kinds)}: {', '.join(by)}."
    if each["is_replaced"]:
        line += " " + words["is_withdrawn" if each["is_withdrawn"] else "replaced"]
    if each["waits_for"]:
        line += " " + words[each["refusal"] or "waits"].format(clinic=each["waits_for"])
    return line


@node_command(report)
@click.argument("study_uid")
def show(study_uid: str, home: Home) -> Output:
    """Show the reports and addenda of a study, even one of another clinic."""
    document = Client(home).post("/v1/reports", {"study_uid": study_uid})
    yield Answer(document)
    for each in document["reports"]:
        yield _heading(each)
        text = "A PDF document. Open it on the web page." if each["is_pdf"] else each["text"]
        yield from (f"    {line}" for line in text.splitlines())
    if not document["reports"]:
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
    help="An image of the study.",
)
def sign(study_uid: str, file: Path, user: str, images: tuple[str, ...], home: Home) -> Output:
    """Sign the text in FILE as a study's report, or as an addendum if it has one.

        meshpacs report sign 1.2.826.0.1.17 dictated.txt --user radiologist

    A signed report cannot be changed. Repeating the command does not sign it twice.
    """
    body = {"study_uid": study_uid, "text": read_text(file), "user": user}
    document = Client(home).post(
        "/v1/reports/sign", {**body, "key_images": [(e, 0) for e in images]}
    )
    yield Answer(document)
    yield _heading(document)


@node_command(report, "list")
def list_(home: Home) -> Output:
    """List drafts, and signed reports that the study's owner has not stored yet."""
    document = Client(home).get("/v1/reports/open")
    yield Answer(document)
    for each in document["drafts"]:
        yield f"Draft: {each['user']}, {clock(each['saved_us'])}."
        yield f"    study {each['study_uid']}, ID {each['id']}"
    for each in document["undelivered"]:
        yield _heading(each)
        yield f"    study {each['study_uid']}, ID {each['uid']}"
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
