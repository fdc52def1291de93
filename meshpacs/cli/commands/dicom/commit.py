"""`meshpacs dicom commit`: asks another archive to confirm that it stores instances."""

from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import plural
from meshpacs.cli.commands.dicom.remote_ae import TypedAe, find_remote_ae, remote_ae_options
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

REQUEST_S = 200.0
"""Seconds that the node may take beyond `--wait`, to connect and to send the request."""


@node_command()
@remote_ae_options
@click.argument(
    "files",
    nargs=-1,
    metavar="[FILE]…",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
)
@click.option(
    "--study",
    "study_uid",
    default="",
    metavar="STUDY_UID",
    help="Ask about all images of this study that are in this archive.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.IntRange(1, 24 * 3600),
    default=60,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the other archive's report.",
)
def commit(ae: TypedAe, files: tuple[Path, ...], study_uid: str, wait_s: int, home: Home) -> Output:
    """Ask another archive whether it has stored images.

        meshpacs dicom commit PACS --study 1.2.826.0.1.17

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. Storage commitment needs both
    directions: this node must be running, the other archive must know its title, address and port,
    and must be listed here with the service commit. Exits with 1 unless all images are confirmed.
    """
    remote = find_remote_ae(ae, home)
    report = Client(home).post(
        "/v1/dicom/commit",
        {
            "title": remote.called,
            "host": remote.host,
            "port": remote.port,
            "calling": remote.calling,
            "study_uid": study_uid,
            "references": [_reference(file) for file in files],
            "wait_s": wait_s,
            "tls": remote.tls is not None,
        },
        answer_s=wait_s + REQUEST_S,
    )
    yield Answer(report, incomplete=report["failed"] or not report["reported"])
    if not report["reported"]:
        yield f"{remote.called} has accepted the request, but not reported within {wait_s} s."
    else:
        confirmed = plural(report["committed"], "instance")
        yield f"{remote.called} has confirmed {confirmed}."
        for instance in report["failed"]:
            yield f"not confirmed: {instance['sop_uid']}, reason {instance['reason']}"


def _reference(file: Path) -> tuple[str, str]:
    """Return the SOP Class UID and SOP Instance UID of a file."""
    import pydicom
    from pydicom.errors import InvalidDicomError

    tags = ["SOPClassUID", "SOPInstanceUID"]
    try:
        data = pydicom.dcmread(file, stop_before_pixels=True, specific_tags=tags)
        return str(data.SOPClassUID), str(data.SOPInstanceUID)
    except (OSError, InvalidDicomError, AttributeError, ValueError) as error:
        raise LocalFault(f"{file} is not a readable DICOM file.", "Leave it out.") from error
