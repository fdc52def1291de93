"""`meshpacs dicom get` and `meshpacs dicom move`: have another archive send studies."""

import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click

from meshpacs.admin_client.wording import plural
from meshpacs.cli.commands.dicom import remote_ae
from meshpacs.cli.main import INTERRUPTED
from meshpacs.cli.node_command import Answer, Output, home_command, node_command
from meshpacs.cli.options import FOLDER, LEVELS, Command, add_options
from meshpacs.cli.output import Json, Lines, listed, print_lines, progress_text, warning
from meshpacs.cli.typed_options import AE_KEYS
from meshpacs.common.errors import LocalFault
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    import trio

    from meshpacs.dicom.scu.c_get_move import ReportProgress, RetrieveOrder, RetrieveResult


Result = TypeVar("Result")

NOTHING_FOUND = (
    "The other archive has nothing that matches; `meshpacs dicom find` shows what it has."
)


def selection_options(command: Command) -> Command:
    """Add the arguments that select the instances to retrieve, and `--level`."""
    return add_options(
        command,
        click.argument(
            "keys", nargs=-1, callback=AE_KEYS, required=True, metavar="STUDY_UID|KEY=VALUE…"
        ),
        click.option(
            "--level",
            type=LEVELS,
            help="The Query/Retrieve Level of the request. Default: that of the lowest key.",
        ),
    )


@home_command()
@remote_ae.remote_ae_options
@selection_options
@click.option(
    "--out",
    type=FOLDER,
    help="Write the files to this folder instead of the archive, as SERIES/INSTANCE.dcm.",
)
def get(
    ae: remote_ae.TypedAe, keys: tuple[str, ...], level: str | None, out: Path | None, home: Home
) -> Output:
    """Copy a study from another DICOM archive (C-GET).

        meshpacs dicom get PACS 1.2.826.0.1.17

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. The study is added to this
    node's archive, or with --out to a folder. Exits with 1 unless everything has arrived and is
    stored. Ctrl-C cancels; what has arrived is kept.
    """
    import trio

    from meshpacs.cli.commands.import_files import import_paths
    from meshpacs.dicom.protocol.statuses import (
        CANNOT_PERFORM_SUB_OPERATIONS,
        SUB_OPERATIONS_WARNING,
        SUCCESS,
    )
    from meshpacs.dicom.scu.c_get_move import RetrieveResult
    from meshpacs.dicom.scu.c_get_move import get as c_get
    from meshpacs.node.incoming.receiver import TEMPORARY, open_temporary_archive

    remote = remote_ae.find_remote_ae(ae, home)
    order = _order(keys, level)
    if out is not None:
        out.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=TEMPORARY, dir=out or home.folder) as name:
        with _progress() as show_progress:

            async def receive(cancel: trio.Event) -> tuple[RetrieveResult, int, Path]:
                async with open_temporary_archive(Path(name)) as spool:
                    done = await c_get(remote, order, spool.receive_instance, show_progress, cancel)
                    files = 0
                    if out is not None:
                        for study in done.studies:
                            files += await spool.export(study, out)
                    return done, files, spool.folder

            (delivered, files, folder), interrupted = _run_until_ctrl_c(receive)
        stored: Json = {"exported_to": str(out), "exported": files}
        not_stored: list[Json] = []
        if out is None:
            stored, not_stored = import_paths(home, (folder,)) if delivered.stored else ({}, [])
    # The status is that of the last association. It can be a failure although an instance that
    # failed there has arrived on another one.
    status = delivered.status
    succeeded = status in (SUCCESS, SUB_OPERATIONS_WARNING) or (
        status == CANNOT_PERFORM_SUB_OPERATIONS and bool(delivered.stored)
    )
    incomplete = not_stored or delivered.refused or delivered.missing or delivered.nothing
    document = {
        "title": remote.called,
        **_counts(delivered),
        "received": len(delivered.stored),
        "refused": delivered.refused,
        **stored,
        "troubled": not_stored,
    }
    yield Answer(document, incomplete or not succeeded, INTERRUPTED if interrupted else 0)
    yield from _received_lines(delivered, stored, not_stored)


@node_command()
@remote_ae.remote_ae_options
@selection_options
@click.option(
    "--to",
    metavar="TITLE",
    help="The AE title of the receiver. Default: this node, which must be running.",
)
def move(
    ae: remote_ae.TypedAe, keys: tuple[str, ...], level: str | None, to: str | None, home: Home
) -> Output:
    """Have another DICOM archive send a study (C-MOVE).

        meshpacs dicom move PACS 1.2.826.0.1.17 --to VIEWER

    AE is a title from `meshpacs dicom ae list`, or TITLE@HOST:PORT. The receiver is this node, or
    the AE in --to; the other archive must know its title, address and port. Exits with 1
    unless everything was sent. Ctrl-C cancels.
    """
    import trio

    from meshpacs.dicom.protocol.statuses import MOVE_DESTINATION_UNKNOWN, SUCCESS
    from meshpacs.dicom.scu.c_get_move import RetrieveResult
    from meshpacs.dicom.scu.c_get_move import move as c_move

    remote = remote_ae.find_remote_ae(ae, home)
    order = _order(keys, level)
    if to is None and not (home.running() or {}).get("dicom"):
        raise LocalFault(
            "This node is not running, or does not accept DICOM, so it cannot receive anything.",
            "Start it with `meshpacs up`, or name another receiver with --to.",
        )
    destination = remote_ae.own_title(home) if to is None else to
    remote_ae.check_title(destination)

    with _progress() as show_progress:

        async def have_sent(cancel: trio.Event) -> RetrieveResult:
            return await c_move(remote, order, destination, show_progress, cancel)

        delivered, interrupted = _run_until_ctrl_c(have_sent)
    incomplete = delivered.status != SUCCESS or delivered.failed or delivered.nothing
    document = {"title": remote.called, "to": destination, **_counts(delivered)}
    yield Answer(document, incomplete, INTERRUPTED if interrupted else 0)
    yield _counts_text(delivered)
    if delivered.status == MOVE_DESTINATION_UNKNOWN:
        yield warning(f"Enter {destination} at the other archive, with its address and port.")
    elif delivered.nothing:
        yield warning(NOTHING_FOUND)


def _order(words: tuple[str, ...], level: str | None) -> "RetrieveOrder":
    """Return the retrieve request for the instances that the arguments select.

    Raises:
        LocalFault: a key cannot be used here, or one is missing.
    """
    from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, LEVELS, UNIQUE_KEYS, Level
    from meshpacs.dataset.dicom_json import keyword_of
    from meshpacs.dicom.scu.c_get_move import RetrieveOrder
    from meshpacs.query.parser import parse_keys

    pairs = [word if "=" in word else f"StudyInstanceUID={word}" for word in words]
    keys = dict(parse_keys(pairs, Level.IMAGE))
    usable = {*UNIQUE_KEYS.values(), ISSUER_OF_PATIENT_ID}
    for tag, value in keys.items():
        if tag not in usable or not value:
            raise LocalFault(
                f"{keyword_of(tag)} cannot select what is sent.",
                "Give PatientID, StudyInstanceUID, SeriesInstanceUID or SOPInstanceUID, each with "
                "a value; `meshpacs dicom find` shows them.",
            )
    given = [known for known in LEVELS if UNIQUE_KEYS[known] in keys]
    wanted = Level(level.upper()) if level else given[-1] if given else Level.STUDY
    down_to_wanted = LEVELS[: LEVELS.index(wanted) + 1]
    # Without PatientID the order uses the Study Root model, whose highest level is the study.
    for known in down_to_wanted if Level.PATIENT in given else down_to_wanted[1:]:
        if UNIQUE_KEYS[known] not in keys:
            raise LocalFault(
                f"{keyword_of(UNIQUE_KEYS[known])} is missing.",
                f"Add it: it is needed to select at the level {wanted.lower()}.",
            )
    return RetrieveOrder(wanted, tuple(sorted(keys.items())))


def _run_until_ctrl_c(work: "Callable[[trio.Event], Awaitable[Result]]") -> tuple[Result, bool]:
    """Run `work`, and return its result and whether Ctrl-C was pressed.

    The first Ctrl-C sets the event that `work` gets; the second raises KeyboardInterrupt.
    """
    import signal

    import trio

    async def main() -> tuple[Result, bool]:
        cancel = trio.Event()

        async def handle_ctrl_c(*, task_status: trio.TaskStatus[None]) -> None:
            with trio.open_signal_receiver(signal.SIGINT) as signals:
                task_status.started()
                async for _ in signals:
                    if cancel.is_set():
                        raise KeyboardInterrupt
                    cancel.set()
                    print_lines(warning("cancelling; press Ctrl-C again to stop at once"))

        async with trio.open_nursery() as nursery:
            await nursery.start(handle_ctrl_c)
            result = await work(cancel)
            nursery.cancel_scope.cancel()
        return result, cancel.is_set()

    return trio.run(main)


@contextmanager
def _progress() -> "Iterator[ReportProgress]":
    """Show the sub-operation counts of a retrieval on standard error, if that is a terminal."""
    with progress_text("waiting") as show_text:

        def show(delivered: "RetrieveResult") -> None:
            received = f"{len(delivered.stored)} received, " if delivered.stored else ""
            counts = f"{delivered.completed} sent, {delivered.failed} failed"
            left = "" if delivered.remaining is None else f", {delivered.remaining} left"
            show_text(f"{received}{counts}{left}")

        yield show


def _counts(delivered: "RetrieveResult") -> Json:
    """Return the other archive's status and counts for `--json`."""
    return {
        "status": f"{delivered.status:04X}",
        "comment": delivered.comment,
        "completed": delivered.completed,
        "failed": delivered.failed,
        "warning": delivered.warning,
        "failed_uids": list(delivered.failed_uids),
    }


def _counts_text(delivered: "RetrieveResult") -> str:
    counts = f"{delivered.completed} sent, {delivered.failed} failed"
    warnings = f", {delivered.warning} with a warning" if delivered.warning else ""
    return f"{counts}{warnings}. {remote_ae.status_text(delivered.status, delivered.comment)}"


def _received_lines(delivered: "RetrieveResult", stored: Json, not_stored: list[Json]) -> Lines:
    from meshpacs.cli.commands.import_files import import_lines

    received = plural(len(delivered.stored), "instance")
    if "exported" in stored:
        files = plural(stored["exported"], "file")
        yield f"{received} received; {files} in {stored['exported_to']}."
    elif stored:
        yield f"{received} received."
        yield from import_lines(stored, not_stored)
    else:
        yield "Nothing received."
    yield f"The other archive reports: {_counts_text(delivered)}"
    if delivered.nothing:
        yield warning(NOTHING_FOUND)
    if delivered.missing:
        yield f"{plural(delivered.missing, 'instance')} missing."
    yield from listed([f"{uid}: {reason}" for uid, reason in delivered.refused.items()])
