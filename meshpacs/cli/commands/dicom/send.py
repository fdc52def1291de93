"""`meshpacs dicom send`: sends studies of any clinic to an AE."""

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, listed, progress_events
from meshpacs.cli.typed_options import LIST
from meshpacs.node.core.home import Home


@node_command()
@click.argument("title")
@click.argument("studies", nargs=-1, callback=LIST, required=True, metavar="STUDY_UID…")
def send(title: str, studies: tuple[str, ...], home: Home) -> Output:
    """Send studies to the AE TITLE, whichever clinic has them.

        meshpacs dicom send VIEWER 1.2.826.0.1.17

    The AE must be in `meshpacs dicom ae list`, with a port or shared by another clinic. Exits
    with 1 if some images could not be sent.
    """

    def describe(progress: Json) -> str:
        return f"sent {progress['sent']} of {progress['total']}" if progress["total"] else ""

    body = {"title": title, "studies": studies}
    with progress_events("searching", describe) as report:
        done = Client(home).follow("/v1/dicom/send", body, report)
    yield Answer(done, incomplete=done["failed"])
    yield f"{title} has received {plural(done['sent'], 'instance')}."
    if done["failed"]:
        yield f"{plural(done['failed'], 'instance')} could not be sent:"
        yield from listed([f"{count}: {why}" for why, count in done["reasons"].items()])
