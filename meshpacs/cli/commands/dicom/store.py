"""`meshpacs dicom store`: sends files to another AE (C-STORE)."""

import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.wording import plural
from meshpacs.cli.commands.dicom.remote_ae import TypedAe, find_remote_ae, remote_ae_options
from meshpacs.cli.main import INTERRUPTED
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.output import Json, Lines, listed, progress_text, warning
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.dicom.scu.requestor import AeEndpoint
    from meshpacs.node.outgoing.instances_from_files import InstancesFromFiles
    from meshpacs.transcoding.worker_pool import DecoderPool


DECODERS_END_S = 5.0
"""Seconds to wait for the decoder processes to end."""

STATUS_TEXTS = {
    "0000": "stored",
    "A7": "refused, out of resources",
    "A9": "refused, the data set does not match its SOP class",
    "B": "stored, with a warning",
    "C": "refused, cannot understand",
}
"""Explanations of C-STORE statuses, by their leading digits (PS3.4 table B.2-1)."""


@dataclass(slots=True)
class _Result:
    statuses: Counter[str] = field(default_factory=Counter)
    """Number of instances by the status of their response."""
    reasons: Counter[str] = field(default_factory=Counter)
    """Number of instances that could not be sent, by reason."""
    troubled: list[Json] = field(default_factory=list)
    """Each instance that was not sent, was not stored, or was stored with a warning."""


@node_command()
@remote_ae_options
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True))
def store(ae: TypedAe, paths: tuple[Path, ...], home: Home) -> Output:
    """Send images to an AE (C-STORE).

        meshpacs dicom store PACS /srv/images

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. PATHS are files, folders, zip
    files and CDs. Images are sent as they are, or converted if the AE does not accept that; to
    decompress images, install meshpacs[pixel]. Exits with 1 if one was not sent, was refused, or
    was stored with a warning.
    """
    import trio

    from meshpacs.node.core.config_file import load_config
    from meshpacs.node.outgoing.instances_from_files import InstancesFromFiles
    from meshpacs.transcoding.worker_pool import DecoderPool, Transcoder

    remote = find_remote_ae(ae, home)
    charset = load_config(home.config).default_charset
    result = _Result()
    interrupted = False
    with (
        tempfile.TemporaryDirectory(prefix="meshpacs-") as name,
        progress_text("") as show_progress,
    ):
        decoders = DecoderPool()
        files = InstancesFromFiles(paths, Path(name), charset, Transcoder(decoders))
        try:
            for count in files.find_instances():
                show_progress(f"{plural(count, 'instance')} found")
            trio.run(_send, remote, files, decoders, result, show_progress)
        except KeyboardInterrupt:
            interrupted = True
    unreadable = [{"name": file.name, "why": file.why} for file in files.unsent if file.refused]
    document: Json = {
        "title": remote.called,
        "statuses": dict(sorted(result.statuses.items())),
        "not_sent": sum(result.reasons.values()),
        "reasons": dict(result.reasons.most_common()),
        "unreadable": len(unreadable),
        "skipped": len(files.unsent) - len(unreadable),
        "troubled": [*result.troubled, *unreadable],
    }
    if interrupted:
        yield warning("interrupted")
    incomplete = set(result.statuses) - {"0000"} or result.reasons or unreadable
    yield Answer(document, incomplete, INTERRUPTED if interrupted else 0)
    yield from _lines(document, interrupted=interrupted)


async def _send(
    remote: "AeEndpoint",
    files: "InstancesFromFiles",
    decoders: "DecoderPool",
    result: _Result,
    show_progress: Callable[[str], None],
) -> None:
    import trio

    from meshpacs.dicom.scu.c_store import CannotSend, InstanceSender

    try:
        entries = await files.entries()
        if not entries:
            return
        async with AsyncExitStack() as stack:
            delivery = InstanceSender(remote, entries, stack, decodable=decoders.decodable)
            await delivery.begin()
            count = 0
            async for entry in files:
                try:
                    status = f"{await delivery.store(files, entry):04X}"
                except CannotSend as fault:
                    result.reasons[str(fault)] += 1
                    result.troubled.append({"name": files.name, "why": str(fault)})
                else:
                    result.statuses[status] += 1
                    if status != "0000":
                        result.troubled.append({"name": files.name, "why": f"status {status}"})
                count += 1
                show_progress(f"{count} of {len(entries)} sent")
    finally:
        with trio.move_on_after(DECODERS_END_S, shield=True):
            await decoders.close()


def _lines(document: Json, *, interrupted: bool) -> Lines:
    for status, count in document["statuses"].items():
        explanation = next(
            (text for begin, text in STATUS_TEXTS.items() if status.startswith(begin)), "refused"
        )
        yield f"{plural(count, 'instance')} {explanation} (status {status})."
    for reason, count in document["reasons"].items():
        yield f"{plural(count, 'instance')} not sent: {reason}"
    if document["skipped"]:
        yield f"{plural(document['skipped'], 'file')} skipped, not DICOM."
    if not document["statuses"] and not document["reasons"] and not interrupted:
        yield "No instances found to send."
    yield from listed([f"{file['name']}: {file['why']}" for file in document["troubled"]])
