"""`meshpacs backup`, `backup-key` and `restore`."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from textwrap import indent
from typing import TYPE_CHECKING

import click

from meshpacs.admin_client.transport import Client
from meshpacs.admin_client.wording import clock, count_studies, plural
from meshpacs.cli.node_command import Answer, Output, node_command
from meshpacs.cli.options import FOLDER, home_option
from meshpacs.cli.output import (
    Json,
    Lines,
    ask_secret,
    can_ask,
    if_interrupted,
    listed,
    print_lines,
    progress_events,
    progress_text,
    tally_lines,
    warning,
)
from meshpacs.common import quoting
from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.common.quantities import size
from meshpacs.node.core.home import Home

if TYPE_CHECKING:
    from meshpacs.common.problems import Problem
    from meshpacs.operation.backup.backup import BackupDone
    from meshpacs.operation.backup.coding import BackupKey
    from meshpacs.operation.backup.folder import BackupRecord
    from meshpacs.operation.backup.restore import Restored

COMMANDS = {
    "Monitoring and backup": {
        "backup": "Back up this node into a folder.",
        "backup-key": "Write the key of encrypted backups on paper.",
        "restore": "Restore a node, its archive or a study from a backup.",
    }
}

FROM_OTHERS = """\
Decisions made after {date} come back from the other clinics. Until then the node shares no
study, and `meshpacs health` says for whom it waits."""

ALONE = "No other clinic knows the decisions made after {date}. Check these, and repeat them:"

LOST = """\
Users, tokens, rights, links and settings that were added since then are lost: see
`meshpacs user list` and `meshpacs token list`. Ask the doctors to repeat later marks such as
"Needs a report"."""

NEWER = """\
`meshpacs fetch --own` gets back newer studies that other clinics have. The modalities must send
the others again: those of restricted patients, and those that were not copied yet."""

READS_BUCKET = """\
This node only reads the S3 bucket {bucket}, and keeps new images on its disk.
If it replaces the former node and this is not a trial, run `meshpacs s3 move --take-over`."""

CONTINUES = "Repeat the command to continue."

KEY_IS_CORRECT = "The key that you wrote down is correct."


@node_command()
@click.argument("folder", type=FOLDER)
@click.option(
    "--encrypt/--plain",
    default=None,
    help="Whether a new backup is encrypted. Default: the setting backup.encrypt. Whoever "
    "finds a plain one can read all images and keys. Later runs need no option.",
)
@click.option(
    "--new",
    is_flag=True,
    help="Start a new backup although FOLDER lacks the previous one, for example on a new disk.",
)
@click.option(
    "--verify",
    is_flag=True,
    help="Also read the images that are already in the backup, and replace damaged ones.",
)
@click.option(
    "--forget",
    metavar="FILE",
    multiple=True,
    help="Remove a file or folder from the backup, after you have deleted it from the home "
    "on purpose.",
)
def backup(
    folder: Path,
    forget: tuple[str, ...],
    *,
    encrypt: bool | None,
    new: bool,
    verify: bool,
    home: Home,
) -> Output:
    """Back up this node into FOLDER, even while it runs.

        meshpacs backup /media/disk/north

    The next time, only new images are copied. Deleted ones stay in the backup for 30 days, erased
    ones until the node deletes them. An interrupted backup continues when the command is repeated.
    Exits with 1 if images, keys or other files that cannot be made again are missing or damaged in
    the home: their good copies stay in the backup.

    A new backup is encrypted. It does not count, and the command exits with 1, until you have saved
    its key with `meshpacs backup-key`. In a terminal, the command offers to do that first.
    """
    from meshpacs.node.core.view_json import to_json
    from meshpacs.operation.backup.backup import back_up, needs_paper_first, without_paper

    if can_ask() and needs_paper_first(home, folder, new=new, encrypt=encrypt):
        offer_key(home)
    with (
        if_interrupted(lambda: CONTINUES),
        progress_text("copying settings and lists") as show,
    ):
        done = back_up(
            home,
            folder,
            _images(show, "copied"),
            new=new,
            verify=verify,
            encrypt=encrypt,
            forget=forget,
        )
    needs_paper = str(folder.absolute()) in without_paper(home)
    document = {
        "folder": str(folder.absolute()),
        **_contents(done.record),
        "encrypted": done.is_encrypted,
        "needs_paper": needs_paper,
        "copied": done.copied,
        "copied_bytes": done.copied_bytes,
        "unreadable_studies": list(done.unreadable),
        "missing_images": len(done.missing),
        "missing_studies": _missing_studies(done),
        "recoverable_images": done.recoverable,
        "kept_files": [
            {"name": name, "state": state, "copy": copy and str(copy)}
            for name, state, copy in done.kept
        ],
        "tally": to_json(done.tally),
    }
    is_whole = not (done.missing or any(file.is_problem for file in done.kept))
    yield Answer(document, incomplete=needs_paper or not (is_whole and done.tally.complete))
    yield from _backup_lines(done, folder, is_whole=is_whole)
    for problem in _why_it_does_not_count(home, folder, needs_paper=needs_paper):
        yield warning(problem.what)
        yield warning(f"  {problem.mend}")


def _why_it_does_not_count(home: Home, folder: Path, *, needs_paper: bool) -> Iterator["Problem"]:
    from meshpacs.node.core.config_file import load_config
    from meshpacs.operation.backup.backup import on_archive_disk, paper_problem, same_disk_note

    if needs_paper:
        yield paper_problem(str(folder))
    with suppress(LocalFault):  # a mistake in config.toml does not stop a backup
        if str(folder.absolute()) in on_archive_disk(home, load_config(home.config, {})):
            yield same_disk_note(str(folder))


@click.command("backup-key")
@click.option(
    "--enter", is_flag=True, help="Enter the key that you wrote down, if this host has lost it."
)
@click.option(
    "--to",
    "file",
    type=click.Path(path_type=Path, dir_okay=False, readable=False),
    metavar="FILE",
    help="For scripts: save the key in this private file, outside the home and the backup.",
)
@home_option
def backup_key(file: Path | None, *, enter: bool, home: Home) -> None:
    """Write the key of encrypted backups on paper.

    Shows the key, and has you type it back. Without it, nobody can restore these backups once this
    host is lost. It is also the key of the S3 bucket.
    """
    from meshpacs.operation.backup.backup import save_key
    from meshpacs.operation.backup.coding import BackupKey
    from meshpacs.operation.s3.bucket_setup import S3Setup

    if file is None:
        paper_key(home, enter=enter, take_over=False)
        return
    if enter:
        raise click.UsageError("Use only one of --enter and --to.")
    home.require_node()
    save_key(home, BackupKey.parse(S3Setup(home).key()), file)
    print_lines(
        f"The backup key is in {file}. Keep a copy away from this host and the backup disk."
    )


def paper_key(home: Home, *, enter: bool, take_over: bool) -> None:
    """Show the key for writing on paper, and check the copy that the user types back.

    With `enter`, read a key from paper instead.
    """
    from meshpacs.operation.s3.bucket_setup import S3Setup

    home.require_node()
    setup = S3Setup(home)
    if enter:
        setup.enter_key(ask_secret("Key", shown=True), take_over=take_over)
        print_lines("The node has the key.")
        return
    _show_key(setup.key())
    setup.confirm_key(ask_secret("Type the key as you wrote it down", shown=True))
    print_lines(KEY_IS_CORRECT)


def offer_key(home: Home) -> None:
    """Before a backup, have the user write its key down. Neither a typo nor a refusal stops it."""
    from meshpacs.operation.s3.bucket_setup import S3Setup

    setup = S3Setup(home)
    print_lines("The backup is encrypted. If this host is lost, only its key opens it.", err=True)
    while True:
        _show_key(setup.key(), err=True)
        question = "Type the key as you wrote it down, or nothing to do that later"
        if not (typed := click.prompt(question, "", show_default=False, err=True).strip()):
            return
        try:
            setup.confirm_key(typed)
        except LocalFault as fault:
            print_lines(warning(str(fault), "red"))
        else:
            print_lines(KEY_IS_CORRECT, err=True)
            return


def _show_key(key: str, *, err: bool = False) -> None:
    print_lines(f"Write this key on paper, and lock it away:\n\n  {key}\n", err=err)
    click.pause("Then press any key.", err=err)
    click.clear()


def _backup_lines(done: "BackupDone", folder: Path, *, is_whole: bool) -> Lines:
    from meshpacs.node.core.view_json import to_json

    state = "everything" if is_whole and not done.elsewhere else "the present archive"
    yield (
        f"{folder} has {state if done.tally.complete else 'the readable images'} of "
        f"{done.record.name or 'this node'}: {_amount(done.record)}. "
        f"{plural(done.copied, 'image')} copied ({size(done.copied_bytes)})."
    )
    yield from _collection_lines(done.record.files, "in the backup")
    if done.is_encrypted:
        yield "It is encrypted."
    else:
        yield "It is not encrypted: whoever finds it can read the images and this node's keys."
    if done.elsewhere:
        deleted = plural(done.elsewhere, "own study was", "own studies were")
        yield f"{deleted} deleted here, and only other clinics keep the images for good."
    if done.recoverable:
        yield f"It keeps {plural(done.recoverable, 'deleted image')} for up to 30 days."
    yield from tally_lines(to_json(done.tally), "in the backup")
    if any(row.is_fault and row.study_uid for row in done.tally.not_done):
        yield warning("  The node tries to repair them; see `meshpacs health`. Then back up again.")
    if done.missing:
        yield warning(
            f"The archive lacks {plural(len(done.missing), 'image')} for which no deletion or "
            "erasure is recorded. They stay in the backup. Their studies:",
            "red",
        )
        yield from listed(_missing_studies(done), err=True)
        quoted = quoting.quote(str(folder.absolute()))
        yield warning(f"  `meshpacs restore {quoted} --archive` brings them back.")
    if others := [
        file.name if done.is_encrypted else f"{file.name} ({file.copy})"
        for file in done.kept
        if not file.is_problem
    ]:
        yield "It also keeps these files, which the home lacks, until `--forget FILE`:"
        yield from listed(others)
    for fault in done.faults():
        yield warning(fault.what, "red")
        yield warning(f"  {fault.mend}")


def _missing_studies(done: "BackupDone") -> list[str]:
    return sorted({image.study_uid for image in done.missing})


@node_command()
@click.argument("folder", type=FOLDER)
@click.option("--check", "only_check", is_flag=True, help="Only read and verify the backup.")
@click.option(
    "--study",
    "study_uid",
    metavar="STUDY_UID",
    help="Restore one study into the running node, even one that was deleted.",
)
@click.option(
    "--archive",
    is_flag=True,
    help="Restore all images that the running node has lost, for example after a disk failure.",
)
@click.option(
    "--images",
    metavar="FOLDER",
    help='Restore the images into this folder, or with "" into the home. Default: the '
    "backup's setting archive.images.",
)
@click.option(
    "--decrypt",
    "target",
    metavar="TARGET",
    type=FOLDER,
    help="Only write a plain copy of an encrypted backup into this folder, as for an import.",
)
@click.option("--file", metavar="FILE", help="With --decrypt: only this file of the home.")
def restore(
    folder: Path,
    study_uid: str | None,
    images: str | None,
    *,
    target: Path | None,
    file: str | None,
    only_check: bool,
    archive: bool,
    home: Home,
) -> Output:
    """Make a node from the backup in FOLDER, in an empty home, or restore some images.

        meshpacs restore /media/disk/north

    Never start the former node again: other clinics would find the images of only one of the two.
    With --study or --archive, the node keeps its keys, users and restrictions, and erased images
    are left out. An interrupted restore continues when the command is repeated. Exits with 1 if
    parts of the backup are damaged, or if the named study is erased.

    For an encrypted backup, the command reads the key from standard input, unless the home has it.
    """
    modes = [only_check, archive, study_uid is not None, images is not None, target is not None]
    if modes.count(True) > 1:
        raise click.UsageError(
            "Use only one of --check, --study, --archive, --images and --decrypt."
        )
    if target is not None:
        yield from _decrypt(folder, home, target, file)
        return
    if file is not None:
        raise click.UsageError("--file needs --decrypt.")
    if study_uid is not None and not study_uid.strip():
        raise click.UsageError("--study needs a Study Instance UID.")
    if archive or study_uid:
        done = restore_images(home, folder, study_uid or "")
        is_erased = study_uid and done["erased"] and not (done["restored"] or done["present"])
        yield Answer(done, incomplete=not done["tally"]["complete"] or is_erased)
        yield from image_lines(done, study_uid or "")
        return

    from meshpacs.node.core.view_json import to_json
    from meshpacs.operation.backup.restore import check
    from meshpacs.operation.backup.restore import restore as restore_home

    key = _key_of(folder, home)
    with (
        if_interrupted(lambda: "Nothing was changed." if only_check else CONTINUES),
        progress_text("reading settings and lists") as show,
    ):
        if only_check:
            found = check(folder, _images(show, "verified"), home, key)
        else:
            images = images and str(Path(images).absolute())
            found = restore_home(
                folder, home, _images(show, "restored"), images, key, may_set_policy=True
            )
    document: Json = {
        "home": None if only_check else str(home.folder),
        **_contents(found.record),
        "damaged_files": list(found.damaged_files),
        "damaged_images": found.damaged_images,
        "damaged_studies": list(found.damaged_studies),
        "bucket": found.bucket,
        "tally": to_json(found.tally),
    }
    yield Answer(document, incomplete=found.damaged_files or not found.tally.complete)
    yield from _restored_lines(found, document["tally"], None if only_check else home)


def _key_of(folder: Path, home: Home) -> "BackupKey | None":
    """The key of a backup, from the home or from the user; None if it is not encrypted."""
    from meshpacs.operation.backup.folder import BackupFolder, KeyNeeded

    try:
        return BackupFolder.open(folder.absolute(), home).coding.key
    except KeyNeeded:
        return _typed_key()


def _typed_key() -> "BackupKey":
    from meshpacs.operation.backup.coding import BackupKey

    if not (typed := ask_secret("Backup key, as you wrote it down", shown=True).strip()):
        raise LocalFault(
            "This backup is encrypted, and no key was typed.",
            "Type the key that `meshpacs backup-key` or the page showed, or add `< KEY_FILE`.",
        )
    return BackupKey.parse(typed)


def _decrypt(folder: Path, home: Home, target: Path, file: str | None) -> Output:
    from meshpacs.operation.backup.decryption import decrypt, decrypt_file

    try:
        key = _key_of(folder, home)
    except Damaged:  # the images can be decrypted without `backup.json`
        key = _typed_key()
    if key is None:
        raise LocalFault(f"There is no encrypted backup in {folder}.", "Check the folder.")
    count = 1
    damaged = list[str]()
    if file is not None:
        target = decrypt_file(folder, key, target, file)
    else:
        with if_interrupted(lambda: CONTINUES), progress_text("reading the lists") as show:
            count, damaged = decrypt(folder, key, target, _images(show, "decrypted"))
    document = {"target": str(target.absolute()), "files": count, "damaged_files": damaged}
    yield Answer(document, incomplete=damaged)
    yield f"{plural(count, 'file')} decrypted into {target}."
    if damaged:
        yield warning("These files of the backup are missing or damaged:", "red")
        yield from listed(damaged, err=True)


def restore_images(home: Home, folder: Path, study_uid: str) -> Json:
    """Have the running node restore one study or all its lost images, and return the result."""
    body = {"folder": str(folder.absolute()), "study_uid": study_uid}
    with (
        if_interrupted(lambda: CONTINUES),
        progress_events("reading the backup's lists", _studies_done) as report,
    ):
        return Client(home).follow("/v1/restore", body, report)


def _studies_done(progress: Json) -> str:
    return f"{progress['studies']} of {count_studies(progress['studies_total'])}"


def image_lines(done: Json, study_uid: str) -> Lines:
    """Yield the result of `restore_images`."""
    amount = "Nothing was"
    if done["restored"]:
        images = plural(done["restored"], "image")
        amount = f"{images} of {count_studies(done['studies'])} ({size(done['bytes'])})"
    yield f"{amount} restored from the backup of {clock(done['made_us'])}."
    if done["present"]:
        yield f"  {plural(done['present'], 'image')} already here."
    yield from tally_lines(done["tally"], "in the archive")
    if done["hidden"]:
        hidden = plural(done["hidden"], "erased or restricted image")
        yield f"  {hidden} kept hidden in the archive, for a legal hold or for the owner."
    if done["damaged_images"]:
        yield warning("  Try another backup, or `meshpacs fetch STUDY_UID`.")
    if not study_uid:
        yield NEWER


def _images(show: Callable[[str], None], verb: str) -> Callable[[int, int], None]:
    return lambda done, total: show(f"{verb} {done} of {plural(total, 'image')}")


def _contents(record: "BackupRecord") -> dict[str, object]:
    return {
        "node": record.node,
        "name": record.name,
        "mesh_name": record.mesh_name,
        "made_us": record.made_us,
        "studies": record.studies,
        "images": record.images,
        "bytes": record.size_bytes,
    }


def _amount(record: "BackupRecord") -> str:
    return (
        f"{count_studies(record.studies)} with {plural(record.images, 'image')} "
        f"({size(record.size_bytes)})"
    )


def _collection_lines(files: Iterable[str], state: str) -> Lines:
    from meshpacs.operation.backup.collection_files import count_collection_files

    if count := count_collection_files(files):
        yield f"Segmentations, teaching cases and the like: {plural(count, 'instance')} {state}."


def _next_steps(home: Home, date: str) -> Lines:
    """Say what becomes of the decisions, orders and studies that are newer than the backup."""
    from meshpacs.common.members import Role
    from meshpacs.node.core.stored_identity import read_stored_identity
    from meshpacs.node.restored.wait_file import CHECKLIST

    clinics = 1
    with suppress(MeshError):  # the damaged files were reported above
        stored = read_stored_identity(home)
        members = stored.roster.members()
        own = members.get(stored.identity.node)
        if own is not None and own.role is Role.RELAY:
            yield "Next: `meshpacs up` starts the relay. The clinics dial it at its former address."
            return
        clinics = sum(member.answers for member in members.values())
    if clinics > 1:
        yield FROM_OTHERS.format(date=date)
    else:
        yield ALONE.format(date=date)
        yield indent(CHECKLIST, "  ")
    yield LOST
    if home.practice.exists():
        yield "Have the practice software send again its orders and cancellations since then."
    if clinics > 1:
        yield "Next: `meshpacs up` starts the node. Then, in another window,"
        yield NEWER
    else:
        yield "Next: `meshpacs up` starts the node. The modalities must send newer studies again."


def _restored_lines(found: "Restored", tally: Json, home: Home | None) -> Lines:
    record = found.record
    yield (
        f"{record.name or 'The node'} of the mesh {record.mesh_name}, as it was at "
        f"{clock(record.made_us)}: {_amount(record)}."
    )
    if record.missing_images:
        yield (f"It also has {plural(record.missing_images, 'image')} that the archive had lost.")
    if found.damaged_files:
        yield warning("These files of the backup are missing or damaged:", "red")
        yield from listed(found.damaged_files, err=True)
    yield from tally_lines(tally, "intact" if home is None else "restored")
    intact = record.files.keys() - found.damaged_files
    yield from _collection_lines(intact, "intact" if home is None else "restored")
    if home is None:
        if found.damaged_files or not found.tally.complete:
            remedy = "  `meshpacs backup FOLDER --verify` replaces what the node still has."
            yield warning(remedy)
        else:
            yield "Everything in the backup was read, and is undamaged."
        return
    yield f"Restored in {home.folder}. Make sure that the former node never runs again."
    if found.bucket:
        yield READS_BUCKET.format(bucket=found.bucket)
    if home.inherited_backup.exists():
        yield "Nightly backups pause. Unless this is a trial, run `meshpacs backup FOLDER` once."
    yield from _next_steps(home, clock(record.made_us))
