"""`meshpacs import`: imports files through the running node, or in this process if none runs."""

import json
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

import click

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.admin_client.wording import plural
from meshpacs.cli.node_command import Answer, Output, caller_command, upgrade_if_needed
from meshpacs.cli.output import Json, Line, Lines, listed, progress_text, warning
from meshpacs.common import quoting
from meshpacs.common.errors import LocalFault, MeshError, Refused
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.node.incoming.receiver import OfflineImport

COMMANDS = {"Studies": {"import": "Add images from files, folders, zip files and CDs."}}


CONFLICT = (
    "kept inactive: its SOP Instance UID is here with different content; see `meshpacs conflicts`"
)

COUNTS = ("seen", "stored", "unchanged", "conflicts", "refused", "skipped", "left_out", "bytes")
"""Keys of an import's summary that are numbers."""

RECALLED_STUDIES = 30
"""The most foreign studies of earlier batches that a request names, so that its URL stays short."""


@caller_command(name="import")
@click.argument("paths", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True))
@click.option(
    "--issuer",
    default="",
    metavar="CLINIC",
    help="The Issuer of Patient ID, if the images name none. Use this for CDs of other "
    "clinics: their Patient IDs can be those of other patients here. If the IDs are "
    "this clinic's, give its own issuer.",
)
def import_(paths: tuple[Path, ...], issuer: str, home: Home) -> Output:
    """Add images from files, folders, zip files and DICOM CDs to the archive.

        meshpacs import /srv/images

    Finds DICOM files regardless of their names. Can be interrupted and repeated: images that are
    already here are not stored again. Also reads Orthanc's storage folder, compressed or not. Exits
    with 1 if it found no instance, or if a file was refused or differs from the stored one.

    Use --issuer for another institution's images. Without it, the import warns of each such study
    whose Patient ID belongs to another person here.

    If a path is a clinic's old home or backup, its erasures, restrictions and corrections are
    imported, too. If it is this node's own backup, it is restored, as by `meshpacs restore
    --archive`. If it is an export, the decisions in its decisions.csv are imported; you can also
    give only that file.
    """
    if backups := {folder for path in paths if (folder := _own_backup(home, path))}:
        if issuer or len(backups) > 1 or not all(_own_backup(home, path) for path in paths):
            raise LocalFault(
                f"{min(backups)} has a backup of this node. An import would revive erased studies.",
                "Use `meshpacs restore FOLDER --archive`, and import the other files alone.",
            )
        yield from _restore(home, backups.pop())
        return
    from meshpacs.cli.imported_decisions import ImportedDecisions

    if issuer:
        yield from _issuer_warnings(home, issuer)
    decisions = ImportedDecisions(home, paths, issuer)
    yield from decisions.warnings()
    decisions.check()
    decisions.send(holds=False)
    summary = dict.fromkeys(COUNTS, 0) | {"finished": True}
    not_stored = list[Json]()
    if decisions.other_paths:
        summary, not_stored = import_paths(
            home, decisions.other_paths, issuer, decisions.note_skipped
        )
    yield from decisions.warnings()
    decisions.send(holds=True)
    decisions.find_ids_without_studies()
    tally = decisions.tally()
    is_empty = not (summary["stored"] or summary["unchanged"] or not_stored or tally["expected"])
    if is_empty:
        yield warning("Nothing was found to store. Check the path.")
    yield Answer(
        summary
        | {
            "troubled": not_stored,
            "decisions": tally,
            "without_studies": decisions.without_studies,
        },
        incomplete=not_stored or is_empty or not tally["complete"],
    )
    if decisions.other_paths:
        yield from import_lines(summary, not_stored)
    yield from decisions.lines()


def _own_backup(home: Home, path: Path) -> Path | None:
    """The folder of this node's backup, if `path` is that folder or one of its image folders."""
    path = path.resolve()
    for folder in (path, *path.parents[:2]) if path.is_dir() else ():
        with suppress(OSError, ValueError, KeyError, TypeError):
            node = json.loads((folder / "backup.json").read_bytes())["node"]
            from meshpacs.node.core.stored_identity import read_identity

            if home.has_node and node == read_identity(home).node.hex():
                return folder
    return None


def _restore(home: Home, folder: Path) -> Output:
    """Restore this node's own backup instead of importing it.

    An import would treat all its images as new ones of this clinic, even those that were erased.
    """
    from meshpacs.cli.commands.backup import image_lines, restore_images

    done = restore_images(home, folder, "")
    counts = {
        "stored": done["restored"],
        "unchanged": done["present"],
        "conflicts": 0,
        "refused": done["damaged_images"],
        "skipped": done["erased"] + done["deleted"],
    }
    rest = {
        "left_out": counts["skipped"],
        "bytes": done["bytes"],
        "finished": True,
        "troubled": [],
    }
    yield Answer(
        {"seen": sum(counts.values()), **counts, **rest}, incomplete=done["damaged_images"]
    )
    yield from image_lines(done, "")


def import_paths(
    home: Home,
    paths: tuple[Path, ...],
    issuer: str = "",
    on_skipped: Callable[[str], None] = lambda _: None,
) -> tuple[Json, list[Json]]:
    """Import, and return the summary and the files that were refused or are in conflict."""
    not_stored: list[Json] = []
    incomplete_media: list[Json] = []
    count = size_bytes = 0
    event: Json = {}
    with (
        _import_events(home, [path.absolute() for path in paths], issuer) as events,
        progress_text("looking for DICOM") as show_progress,
    ):
        for event in events:
            if event["event"] != "file":
                continue
            count += 1
            size_bytes += event["size_bytes"]
            show_progress(f"{plural(count, 'file')}, {size(size_bytes)}")
            if event["taken"] in ("refused", "conflict"):
                not_stored.append({key: event[key] for key in ("name", "taken", "reason")})
            elif event["taken"] == "skipped":
                on_skipped(event["name"])
            if event.get("incomplete_medium"):
                incomplete_media.append({key: event[key] for key in ("name", "reason")})
    del event["event"]
    if incomplete_media:
        event["incomplete_media"] = incomplete_media
    return event, not_stored


@contextmanager
def _import_events(home: Home, paths: list[Path], issuer: str) -> Iterator[Iterable[Json]]:

    def import_through_node() -> AbstractContextManager[Iterable[Json]]:
        if home.is_of_service:
            from meshpacs.node.incoming.tar_import import are_old_homes

            if not are_old_homes(paths, home.folder):
                return closing(_send_files(home, paths, issuer))
        body: Json = {"paths": [str(path) for path in paths]}
        if issuer:
            body["issuer"] = issuer
        return closing(Client(home).lines("/v1/import", body))

    with ExitStack() as stack:
        try:
            events = stack.enter_context(import_through_node())
        except NodeNotRunning:
            from meshpacs.node.incoming.receiver import import_offline

            try:
                upgrade_if_needed(home)
                importing = stack.enter_context(import_offline(home, paths, issuer))
                events = _offline_events(importing, home)
            except LocalFault as fault:
                # After `up &` the node may have locked the home only now.
                try:
                    events = stack.enter_context(import_through_node())
                except NodeNotRunning:
                    raise fault from None
        yield events


def _send_files(home: Home, paths: list[Path], issuer: str) -> Generator[Json, None, None]:
    """Import files by sending their bytes to the node.

    Yields the same events as an import in which the node opens the files itself.
    """
    from meshpacs.node.core.view_json import to_json
    from meshpacs.node.incoming.tar_import import FilePacker, Package

    client = Client(home)
    counts = dict.fromkeys(COUNTS, 0)
    foreign: list[Json] = []
    withheld = set[str]()
    with FilePacker(paths, home.folder) as packer:
        for found in packer:
            if not isinstance(found, Package):
                counts["seen"] += 1
                counts[found.taken.value] += 1
                yield {"event": "file", **to_json(found)}
                continue
            try:
                for event in client.lines(_batch_route(issuer, foreign), found):
                    if event["event"] == "file":
                        yield event | {"name": found.names[int(event["name"])]}
                    else:
                        counts = {key: counts[key] + event.get(key, 0) for key in COUNTS}
                        foreign += event.get("foreign_studies", ())
                        withheld.update(event.get("withheld_studies", ()))
            except Refused as refusal:
                counts["seen"] += 1
                counts["refused"] += 1
                reason = f"{refusal.what} {refusal.mend}".strip()
                event = {"name": found.names[0], "taken": "refused", "reason": reason}
                yield {"event": "file", **event, "size_bytes": 0}
    studies = {"foreign_studies": foreign, "withheld_studies": sorted(withheld)}
    yield {"event": "imported", **counts, "finished": True, **studies}


def _batch_route(issuer: str, foreign: list[Json]) -> str:
    reported = ",".join(study["study_uid"] for study in foreign[-RECALLED_STUDIES:])
    return f"/v1/import/files?{urlencode({'issuer': issuer, 'reported': reported})}"


def _offline_events(importing: "OfflineImport", home: Home) -> Iterator[Json]:
    """Yield the events that the admin API would send."""
    from meshpacs.node.core.view_json import to_json

    for outcome in importing:
        yield {"event": "file", **to_json(outcome)}
    summary = to_json(importing.summary)
    if summary["stored"] and _may_have_members(home):
        summary["awaits_start"] = True
    yield {"event": "imported", **summary}


def _issuer_warnings(home: Home, given: str) -> Lines:
    """Warn if `--issuer` has a member's name instead of its Issuer of Patient ID."""
    try:
        issuers = _member_issuers(home)
    except MeshError:  # the import reports it if it matters
        return
    if given in issuers.values():
        return
    for name, issuer in issuers.items():
        if issuer and name.casefold() == given.casefold():
            yield warning(
                f"The member {name} has the issuer {issuer}. With the issuer {given}, these "
                "patients count as different from its own. For its images, use "
                f"--issuer {quoting.quote(issuer)}."
            )


def _member_issuers(home: Home) -> dict[str, str]:
    """The other members' Issuers of Patient ID, by name."""
    with suppress(NodeNotRunning):
        peers = Client(home).get("/v1/peers")["peers"]
        return {peer["name"]: peer.get("issuer", "") for peer in peers}
    from meshpacs.node.core.stored_identity import read_stored_identity

    stored = read_stored_identity(home)
    return {
        member.name: stored.roster.issuers.get(node, "")
        for node, member in stored.roster.members().items()
        if node != stored.identity.node
    }


def _may_have_members(home: Home) -> bool:
    from meshpacs.node.core.stored_identity import read_stored_identity

    try:
        return len(read_stored_identity(home).roster.members()) > 1
    except MeshError:  # the next start reports it
        return True


def import_lines(summary: Json, not_stored: list[Json]) -> Lines:
    """Yield the summary, then the files that were refused or are in conflict."""
    parts = [f"{plural(summary['stored'], 'instance')} stored ({size(summary['bytes'])})"]
    left_out = summary.get("left_out", 0)
    summary = summary | {"left_out": left_out, "skipped": summary["skipped"] - left_out}
    restricted = summary.get("restricted")
    skipped = (
        "skipped, not DICOM"
        if restricted is None
        else "other files skipped, such as settings and indexes"
    )
    parts += [
        f"{summary[key]} {words}"
        for key, words in (
            ("unchanged", "already here"),
            ("conflicts", "in conflict, kept inactive"),
            ("refused", "refused"),
            ("skipped", skipped),
            ("left_out", "left out (erased, damaged, inactive, or of other clinics)"),
        )
        if summary[key]
    ]
    withheld = summary.get("withheld_studies", ())
    yield Line(", ".join(parts) + ".", "yellow" if not_stored or withheld else "green")
    if withheld:
        yield Line(
            "The images of these studies are withheld, because they were erased before: nobody "
            "sees them. If they belong here, use `meshpacs erase STUDY_UID --keep`, or --stop if "
            "only a part was erased:",
            "yellow",
        )
        yield from listed(withheld)
    for medium in summary.get("incomplete_media", ()):
        yield Line(f"{medium['name']}: {medium['reason']}", "yellow")
    if summary.get("awaits_start"):
        yield Line(
            "This node is not running. Other clinics will miss these studies until it starts, and "
            "their searches may not warn of that.",
            "yellow",
        )
    if restricted is not None:
        yield "The erasures and corrections of the old home stay in force."
    if restricted:
        patients = plural(restricted, "restricted patient")
        yield f"{patients} imported: check `meshpacs restrict --list`."
    if opted_out := summary.get("opted_out"):
        yield f"{plural(opted_out, 'opt-out')} imported: check `meshpacs patient opt-out --list`."
    yield from listed(list(_with_reasons(not_stored)))
    yield from _foreign_lines(summary.get("foreign_studies", ()))


def _with_reasons(files: Iterable[Json]) -> Iterator[str]:
    """Each file's name and reason. A reason is not repeated: a full disk refuses all files."""
    previous = ""
    for file in files:
        reason = file["reason"] or CONFLICT
        yield f"{file['name']}: {'the same' if reason == previous else reason}"
        previous = reason


def _foreign_lines(studies: Sequence[Json]) -> Lines:
    if not studies:
        return
    yield Line(
        "These studies of other institutions were stored under a Patient ID that belongs to "
        "another person here. Give each its issuer with "
        "`meshpacs correct STUDY_UID --patient-id 'ID^^^ISSUER'`:",
        "yellow",
    )
    entry = "{study_uid}: Patient ID {patient_id}, from {institution}"
    yield from listed([entry.format_map(study) for study in studies])
