"""`meshpacs rejections`: lists the rejection notes of modalities, and decides about them."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Lines, listed
from meshpacs.node.core.home import Home

COMMANDS = {
    "Patients and corrections": {"rejections": "List rejection notes, and decide about them."}
}


@node_command()
@click.option("--accept", metavar="NOTE_UID", help="Hide the note's images at all clinics.")
@click.option("--dismiss", metavar="NOTE_UID", help="Ignore a note that is waiting for a decision.")
@click.option("--withdraw", metavar="NOTE_UID", help="Show the note's images again.")
def rejections(home: Home, **decisions: str | None) -> Output:
    """List the rejection notes (IHE IOCM) that this clinic has received, and decide about them.

    A note hides images at all clinics if it comes from the AE that sent them, or from one that
    was added with --may-reject. Others wait for a decision:

        meshpacs rejections --accept 1.2.826.0.1.17.9.1

    Exits with 1 if a listed note waits for a decision, or if --withdraw does not bring the images
    back.
    """
    given = [{"decision": name, "note_uid": uid} for name, uid in decisions.items() if uid]
    if len(given) > 1:
        raise click.UsageError("Use only one of --accept, --dismiss and --withdraw.")
    client = Client(home)
    path = "/v1/rejections"
    document = client.post(path, given[0], answer_s=None) if given else client.get(path)
    notes = document["rejections"]
    waiting = any(note["state"] == "waiting" for note in notes)
    not_back = any(note["state"] == "withdrawn" and note["hidden"] for note in notes)
    yield Answer(document, incomplete=waiting or not_back)
    for note in notes:
        yield from _lines(note)
    if not notes:
        yield "This clinic has received no rejection notes."
    if waiting and not given:
        yield "Decide with `meshpacs rejections --accept NOTE_UID` or --dismiss."


def _lines(note: Json) -> Lines:
    yield f"Note {note['note_uid']}: {note['state']}"
    images = plural(note["instances"], "image")
    hidden = f"{note['hidden']} hidden"
    if note["state"] == "withdrawn":
        hidden = "no longer hidden by it"
        if note["hidden"]:
            hidden = f"{note['hidden']} not back: deleted, or hidden by another erasure"
    lines = [
        f"{note['reason']}, from {note['sender'] or 'an unknown sender'}, {clock(note['at_us'])}",
        f"{images} of the study {note['study_uid']}, {hidden}",
        note["why"],
    ]
    yield from listed([line for line in lines if line])
