"""`meshpacs copies export` and `import`: bring copies to another clinic on a portable disk."""

from pathlib import Path

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import count_studies
from meshpacs.cli import completion
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import FOLDER
from meshpacs.cli.output import Json, Line, Lines, progress_events, tally_lines, warning
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home


@node_command(name="export")
@click.argument("folder", type=FOLDER)
@click.option(
    "--for",
    "member",
    metavar="CLINIC",
    shell_complete=completion.clinics,
    required=True,
    help="The clinic that gets the disk: its name or id.",
)
@click.option(
    "--all",
    "every",
    is_flag=True,
    help="Also write studies whose copy is planned for another clinic, or that were recently "
    "written to another disk.",
)
def export_copies(folder: Path, member: str, *, every: bool, home: Home) -> Output:
    """Write studies that need copies onto a portable disk, for one other clinic.

        meshpacs copies export /media/disk --for South

    The newest come first, until the disk is full. Everything is encrypted: only that clinic can
    read it. After an interruption repeat the command to continue. Exits with 1 if some studies
    could not be read.
    """
    from meshpacs.node.replication.disks.disk_folder import is_on_own_disk

    if folder.is_dir() and is_on_own_disk(folder, home):
        yield warning(
            f"{folder} is on this host's own disk. Is the portable disk mounted there?", "yellow"
        )
    body = {"folder": str(folder.absolute()), "member": member, "all": every}
    done = _run(home, "/v1/copies/export", body, "writing")
    yield Answer(done, incomplete=not done["tally"]["complete"])
    yield from export_lines(done)


@node_command(name="import")
@click.argument("folder", type=FOLDER)
@click.option(
    "--from-former-member",
    "from_former",
    is_flag=True,
    help="Accept a disk from a clinic that has left the mesh.",
)
def import_copies(folder: Path, *, from_former: bool, home: Home) -> Output:
    """Take the copies that another clinic has written onto a portable disk for this one.

        meshpacs copies import /media/disk

    The studies are kept as if they had been copied over the network. Everything is verified. The
    command can be interrupted and repeated. Exits with 1 if some studies were not taken.
    """
    body = {"folder": str(folder.absolute()), "from_former_member": from_former}
    done = _run(home, "/v1/copies/import", body, "reading")
    yield Answer(done, incomplete=not done["tally"]["complete"] or done["unusable"])
    yield from import_lines(done)


def _run(home: Home, path: str, body: Json, verb: str) -> Json:
    def describe(progress: Json) -> str:
        studies = f"{progress['studies']} of {count_studies(progress['studies_total'])}"
        amount = f"{size(progress['bytes'])} of {size(progress['bytes_total'])}"
        return f"{verb} {studies}, {amount}" if progress["studies_total"] else ""

    with progress_events("choosing studies", describe) as report:
        return Client(home).follow(path, body, report)


def export_lines(done: Json) -> Lines:
    """Yield a summary of the studies that are on the disk, and of those that were left out."""
    name = done["name"]
    lines = [
        (done["studies"], "green", f"written for {name}: {size(done['bytes'])}."),
        (done["present"], "", "on the disk already."),
        (done["removed"], "", f"removed from the disk: {name} no longer needs them."),
        (
            done["left"],
            "yellow",
            f"left out, because the disk is full: {size(done['left_bytes'])}.",
        ),
    ]
    for count, colour, words in lines:
        if count:
            yield Line(f"{count_studies(count)} {words}", colour)
    if done["tally"]["expected"]:
        yield from tally_lines(done["tally"], "on the disk")
    if done["no_space"]:
        yield f"Raise copies.space_gib in config.toml at {name}, and repeat."
    if arriving := done.get("arriving"):
        yield warning("Studies that have just arrived are not included. Repeat this in a minute.")
    if done["studies"] or done["present"]:
        yield f"At {name}, run: meshpacs copies import FOLDER"
    elif not (done["tally"]["expected"] or done["removed"] or arriving):
        yield Line(f"{name} lacks no study that needs a copy.", "green")


def import_lines(done: Json) -> Lines:
    """Yield a summary of the studies that were copied from the disk, and of those that were not."""
    if done["studies"]:
        amount = count_studies(done["studies"])
        yield Line(f"{amount} copied and verified: {size(done['bytes'])}.", "green")
    if done["held"]:
        yield f"{count_studies(done['held'])} already here."
    if done["tally"]["expected"]:
        yield from tally_lines(done["tally"], "here")
    if done["no_space"]:
        yield "Raise copies.space_gib in config.toml, or free space, and repeat the command."
    for why in done["unusable"]:
        yield Line(why, "yellow")
    if not (done["unusable"] or done["tally"]["expected"]):
        yield Line("The disk has no studies.", "yellow")
