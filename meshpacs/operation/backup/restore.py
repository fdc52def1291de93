"""`restore` puts a backup into an empty home; `check` verifies a backup.

Images that are in a bucket are copied to the disk only if the whole backup takes at most half of
the free space.
"""

import json
import shutil
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from sqlite3 import Connection
from tempfile import TemporaryDirectory

from meshpacs.archive.archive import Archive
from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.files.folder_id import FolderId
from meshpacs.archive.index.reader import not_done
from meshpacs.archive.s3.bucket import object_id
from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.common import disk, quoting
from meshpacs.common.errors import Damaged, LocalFault, MeshError
from meshpacs.common.home_layout import IfDamaged, home_file
from meshpacs.common.limits import MIB
from meshpacs.common.mounts import absent_mount
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen, replace
from meshpacs.common.tally import NotDone, Tally
from meshpacs.common.text_files import read_text
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_change import change_settings, written_policy
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from meshpacs.node.restored.wait_file import mark_unheard
from meshpacs.operation.backup.backup import Show, note_coding, note_made, only_backup
from meshpacs.operation.backup.catalog import open_catalog
from meshpacs.operation.backup.collection_files import COLLECTION_ROWS
from meshpacs.operation.backup.folder import (
    HIDDEN,
    INDEX,
    RETAINED,
    BackupFolder,
    BackupRecord,
    all_images,
    copy_images,
    is_in_bucket,
    lacking,
    listed_images,
    open_index,
    studies_of,
)
from meshpacs.operation.backup.partial_restore import (
    DAMAGED,
    RestoredImages,
    StudyRestore,
    restore_retained,
)

UNFINISHED = "restoring.json"
"""Marks a home that is being restored, and names the backup's node."""

UNFINISHED_MESH_FILE = "restoring-mesh.json"
"""`mesh.json` gets its name last, because a home with that file has a node."""


class Restored(Frozen):
    """The contents of a backup, and its damaged parts."""

    record: BackupRecord
    damaged_files: tuple[str, ...]
    damaged_images: int
    damaged_studies: tuple[str, ...]
    tally: Tally
    bucket: str = ""
    """The address of the bucket that the restored home reads."""


def check(
    folder: Path, show: Show, home: Home | None = None, key: BucketKey | None = None
) -> Restored:
    """Read a whole backup and verify it. Changes nothing.

    The databases of an encrypted backup are opened in the home, or in a temporary folder if there
    is no node.

    Raises:
        LocalFault: the folder has no complete backup.
    """
    backup = BackupFolder.open(folder.absolute(), home, key)
    record = backup.complete_record()
    damaged_files = _damaged_files(backup, record)
    store = backup.images(create=False)
    damaged = list[BlobName]()
    with ExitStack() as stack:
        with disk.disk_faults(backup.folder):
            if backup.coding.key and home and home.has_node:
                stack.enter_context(only_backup(home))
                stack.enter_context(backup.working_in(home.backup_work))
            elif backup.coding.key:
                temporary = Path(stack.enter_context(TemporaryDirectory()))
                stack.enter_context(backup.working_in(temporary / "work"))
            index = stack.enter_context(_index(backup, record, damaged_files))
            retained = set(_retained(backup, record))
            read = 0
            listed = (name for name in _names(store, index, record) if name not in retained)
            for read, name in enumerate(chain(listed, retained), 1):
                if not backup.has_intact(name):
                    damaged.append(name)
                if read % 100 == 0:
                    show(read, max(read, record.images))
            rows = _not_done(backup, store, index, damaged)
        tally = Tally.of(record.images, read - len(damaged), rows)
        return _restored(record, damaged_files, damaged, index, tally)


def restore(
    folder: Path,
    home: Home,
    show: Show,
    images: str | None = None,
    key: BucketKey | None = None,
    *,
    may_set_policy: bool = False,
) -> Restored:
    """Restore a backup into an empty home, or continue an interrupted restore.

    Damaged images are left out; the node lists them as lost when it has started. A damaged index
    and other damaged files that the node recreates are left out, too. `images` replaces the
    backup's value of `archive.images`. `key` is the key of an encrypted backup, as typed from
    paper. `may_set_policy` is as for `change_settings`.

    Raises:
        LocalFault: the folder has no complete backup, the home is not empty, or the backup sets a
            policy that the caller may not set.
        Damaged: a file is damaged that the node needs.
        Unavailable: a disk is full or failing.
    """
    backup = BackupFolder.open(folder.absolute(), home, key)
    record = backup.complete_record()
    if home.has_node:
        raise LocalFault(
            "There is already a node in {folder}.",
            "To restore its images, add --archive or --study STUDY_UID. To restore the whole "
            "node, choose another folder with --home, or move this one away first.",
        ).format(folder=home.folder)
    home.require_no_node()
    damaged_files = _damaged_files(backup, record)
    for path in damaged_files:
        if path != RETAINED and not _is_dispensable(path):
            raise Damaged(
                "{path} is missing or damaged in this backup.",
                "Use another backup. If there is none, make a plain copy with `meshpacs restore "
                "FOLDER --decrypt TARGET`, and import that into a new node."
                if backup.coding.key
                else "Use another backup. If there is none, make a new node with `meshpacs init` "
                "or `join`, and import {images}, which has the images.",
            ).format(path=path, images=backup.folder / "archive")
    with disk.disk_faults(home.folder):
        _claim(home, record)
        with (
            home.lock(),
            backup.working_in(home.backup_work),
            _index(backup, record, damaged_files) as index,
        ):
            if not may_set_policy and _sets_policy(backup, record):
                raise LocalFault(
                    "This backup sets copies.policy, which runs code.",
                    "Restore it with `meshpacs restore FOLDER`.",
                )
            saved = _saved_images(backup, record)
            place = _place(home, saved, images)
            store = BlobStore(home.archive, images=place.images)
            damaged = _copy_images(backup, store, index, record, show)
            rows = _not_done(backup, store, index, damaged)
            done = sum(len(sizes) for _, _, sizes in store.walk())
            _copy_files(backup, home, store, record, damaged_files)
            if images not in (None, saved):
                change_settings(home.config, {"archive.images": images or ""})
            place.keep()
            retained = _restore_retained(backup, home, record)
            _finish(backup, home, record)
            more = retained.tally
            tally = Tally.of(
                record.images + more.expected, done + more.done, (*rows, *more.not_done)
            )
            found = _restored(record, damaged_files, damaged, index, tally)
    return replace(
        found,
        damaged_images=found.damaged_images + retained.damaged_images,
        damaged_studies=tuple(sorted({*found.damaged_studies, *retained.damaged_studies})),
        bucket=S3HomeFiles(home.folder).address().url,
    )


def _is_dispensable(name: str) -> bool:
    """Whether a node can be restored without this file of its home."""
    row = home_file(name)
    if row is None or row is Home.boot_file:  # the last boot number may be ahead of the clock
        return False
    return row in COLLECTION_ROWS or (row.damaged is IfDamaged.ANEW and not row.is_protected)


def _sets_policy(backup: BackupFolder, record: BackupRecord) -> bool:
    with suppress(LocalFault, KeyError):  # no node starts with such a file
        text = read_text(backup.plain_file(record.files["config.toml"]))
        return bool(written_policy(text, "config.toml"))
    return False


def _saved_images(backup: BackupFolder, record: BackupRecord) -> str:
    """The value of `archive.images` in a backup."""
    with suppress(LocalFault, KeyError):  # a mistake in config.toml
        return load_config(backup.plain_file(record.files["config.toml"]), {}).images
    return ""


def _place(home: Home, saved: str, chosen: str | None) -> FolderId:
    """The folder for the images. Unless the user has `chosen` it, it must be unused and mounted.

    Raises:
        LocalFault: its disk is not mounted, or the former node may still use it.
    """
    folder = saved if chosen is None else chosen
    place = home.folder_id(folder)
    if not folder:
        return place
    other = phrase('`--images FOLDER` names another place, and `--images ""` the home.')
    is_mounted = Path(folder).is_dir() and not absent_mount(Path(folder))
    if chosen is None and place.is_marked:
        raise LocalFault(
            "{folder} has the images of a node, which may still use them.",
            "If that node will never run again, add `--images {quoted}`. {other}",
        ).format(folder=folder, quoted=quoting.quote(folder), other=other)
    if not is_mounted or (chosen is None and not place.is_own_disk):
        raise LocalFault(
            "The images belong in {folder}, which is missing or not mounted.",
            "Mount the disk, or create it. {other}",
        ).format(folder=folder, other=other)
    return place


def _restore_retained(backup: BackupFolder, home: Home, record: BackupRecord) -> RestoredImages:
    """Add the images that the archive had hidden or lost, and prepare it for its bucket."""
    s3_files = S3HomeFiles(home.folder)
    if home.s3_key.exists():
        s3_files.note_restored()
    if has_bucket := bool(s3_files.address().url):
        s3_files.needs_comparison = True  # before an index is rebuilt from the bucket
    identity = read_stored_identity(_Unfinished(home.folder))
    with open_catalog(backup, record, identity) as catalog:
        if not (has_bucket or catalog.study_uids(only_retained=True)):
            return RestoredImages()
        charset = Config("").default_charset
        with suppress(LocalFault):  # a mistake in config.toml
            charset = load_config(home.config, {}).default_charset
        with Archive.open(
            home.archive, default_charset=charset, folder_id=home.folder_id(), check=False
        ) as archive:
            if has_bucket:
                archive.s3.forget_local_state()
            restoring = StudyRestore(backup, archive, lambda: catalog.decisions)
            restore_retained(catalog, restoring)
    return restoring.result


class _Unfinished(Home):
    """A home that is being restored, so that its `mesh.json` still has a temporary name."""

    mesh_file = replace(Home.mesh_file, name=UNFINISHED_MESH_FILE)


def _finish(backup: BackupFolder, home: Home, record: BackupRecord) -> None:
    made = {"folder": str(backup.folder), "made_us": record.made_us}
    if backup.coding.key is not None:
        S3HomeFiles(home.folder).note_on_paper(backup.coding.key)
    note_coding(home, backup)
    note_made(home, backup.folder, record.made_us)
    with suppress(LocalFault):  # a mistake in config.toml
        if folder := load_config(home.config, {}).backup_folder:
            disk.write_durably(home.inherited_backup, bytes(Path(folder)))
    mark_unheard(home)
    disk.write_durably(home.restored, json.dumps(made).encode())
    if home.has_run:
        home.next_boot(restored=True)
    disk.replace_file(home.folder / UNFINISHED_MESH_FILE, home.mesh_file)
    disk.sync_folder(home.folder)
    disk.remove_file(home.folder / UNFINISHED)


def _damaged_files(backup: BackupFolder, record: BackupRecord) -> tuple[str, ...]:
    files = record.all_files
    return tuple(path for path, digest in sorted(files.items()) if not backup.is_intact(digest))


def _restored(
    record: BackupRecord,
    damaged_files: tuple[str, ...],
    damaged: Collection[BlobName],
    index: Connection | None,
    tally: Tally,
) -> Restored:
    studies = () if index is None else studies_of(index, damaged)
    return Restored(record, damaged_files, len(damaged), studies, tally)


def _not_done(
    backup: BackupFolder, store: BlobStore, index: Connection | None, damaged: Collection[BlobName]
) -> list[NotDone]:
    """The rows for the images that a store lacks, or that are damaged in the backup."""
    backup.complete_record()  # raises if its whole disk is gone
    if index is None:
        return [NotDone("", DAMAGED, len(damaged))]
    named = set(damaged)
    in_bucket = sum(
        is_in_bucket(index, name) for name in lacking(store, index) if name not in named
    )
    rows = [not_done(index, object_id(name), DAMAGED) for name in named]
    return [*rows, NotDone("", "Only in the S3 bucket.", in_bucket, is_fault=False)]


@contextmanager
def _index(
    backup: BackupFolder, record: BackupRecord, damaged_files: tuple[str, ...]
) -> Iterator[Connection | None]:
    """The index, unless it is damaged."""
    if INDEX in damaged_files:
        yield None
        return
    with closing(open_index(backup.plain_file(record.files[INDEX]))) as index:
        yield index


def _names(store: BlobStore, index: Connection | None, record: BackupRecord) -> Iterator[BlobName]:
    """The names of a backup's images. If its index is incomplete, unlisted images are included."""
    for name, size in () if index is None else all_images(index):
        is_left_out = record.without_s3 and index is not None and is_in_bucket(index, name)
        if (size is not None and not is_left_out) or store.path(name).exists():
            yield name
    if index is None or (record.missing_images and not record.retained):
        for fetched, subfolder, sizes in store.walk():
            listed = {} if index is None else listed_images(index, subfolder, fetched)
            unlisted = (BlobName.parse(file, fetched=fetched) for file in sizes.keys() - listed)
            yield from filter(None, unlisted)


def _retained(backup: BackupFolder, record: BackupRecord) -> Iterator[BlobName]:
    """The images that the archive had deleted, hidden or lost."""
    if record.retained and backup.is_intact(record.retained):
        with closing(open_index(backup.plain_file(record.retained))) as con:
            for root, syntax, fetched in con.execute(
                "SELECT root, transfer_syntax, fetched FROM images"
            ):
                yield BlobName(root, syntax, bool(fetched))


def _claim(home: Home, record: BackupRecord) -> None:
    """Check that the home is empty, or that the restore of the same backup was interrupted."""
    marker = home.folder / UNFINISHED
    mark = {"node": record.node, "made_us": record.made_us}
    try:
        begun = json.loads(marker.read_text(encoding="utf-8"))
    except (OSError, ValueError):
        begun = None
    if begun == mark:
        return
    # Empty folders may be where other disks are mounted.
    if begun is not None or any(
        path.is_file() for path in home.folder.rglob("*") if path.name != "lock"
    ):
        raise LocalFault(
            "{folder} is not empty.",
            "Move its contents away first, or choose another folder with --home.",
        ).format(folder=home.folder)
    disk.make_folder(home.folder)
    disk.write_durably(marker, json.dumps(mark).encode())


def _copy_images(
    backup: BackupFolder,
    target: BlobStore,
    index: Connection | None,
    record: BackupRecord,
    show: Show,
) -> Collection[BlobName]:
    """Copy the images that the home lacks; returns those that are damaged."""
    for unfinished in target.arriving.iterdir():
        disk.remove_file(unfinished)
    free = shutil.disk_usage(target.folder).free
    present = sum(sum(sizes.values()) for _, _, sizes in target.walk())
    size = record.size_bytes
    # Images in the bucket are copied too if there is ample space: the bucket may be gone.
    stay = Home.s3_address.name in record.files and size > present + free / 2
    if index is not None and stay:
        size -= int(index.execute("SELECT total(size_bytes) FROM uploaded").fetchone()[0])
    if size > free + present:
        raise disk.DiskFull(
            "The backup has {size} MiB of images, and {folder} has room for {room}.",
            "Mount a larger disk there.",
        ).format(size=size // MIB, folder=target.folder, room=(free + present) // MIB)
    damaged: dict[BlobName, MeshError] = {}
    source = backup.images(create=False)
    done = 0
    retained = set(_retained(backup, record))  # restored later, as they need more than their files
    names = (
        name
        for name in _names(source, index, record)
        if name not in retained and not target.path(name).exists()
        if index is None or not (stay and is_in_bucket(index, name))
    )
    for count, _ in copy_images(names, backup.open_image, target, damaged):
        done += count
        show(done, max(done, record.images))
    return damaged


def _copy_files(
    backup: BackupFolder,
    home: Home,
    store: BlobStore,
    record: BackupRecord,
    left_out: tuple[str, ...],
) -> None:
    for stale in home.archive.glob("index.sqlite*"):  # of an interrupted restore
        disk.remove_file(stale)
    for path in record.files:
        if path not in left_out:
            file = home.folder / (UNFINISHED_MESH_FILE if path == Home.mesh_file.name else path)
            if Path(path).is_relative_to(HIDDEN):
                file = store.images.hidden / Path(path).relative_to(HIDDEN)
            backup.extract(record.files[path], file)
