"""`back_up`: writes a home into a folder while its node runs.

Files and SQLite databases are copied first, then the index, then the images that it lists, so the
backup has every image that a database refers to. If images are deleted meanwhile, the rest is
copied again. An interrupted backup leaves the previous one intact, and the next one resumes.

A folder whose path has ever held an encrypted backup gets a new plain one only with `--plain`. An
existing backup keeps its coding: a plain one cannot be converted.
"""

import os
import sqlite3
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import BinaryIO

from meshpacs.archive.erased_instances import FETCHED, OWN
from meshpacs.archive.files.blob_store import BlobName, BlobStore
from meshpacs.archive.index.reader import find_content, losses, not_done
from meshpacs.archive.s3.bucket import Bucket, object_id
from meshpacs.archive.s3.encryption import BucketKey
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.archive.unreadable import ContentKey, UnreadableImages
from meshpacs.archive.writers.restoring import ImageSource
from meshpacs.common import disk, quoting
from meshpacs.common.clock import wall_us
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Unavailable
from meshpacs.common.home_layout import InBackup, home_file
from meshpacs.common.json_file import JsonFile
from meshpacs.common.mounts import absent_mount, share_disk
from meshpacs.common.phrases import phrase
from meshpacs.common.problems import Health, Problem
from meshpacs.common.sqlite_library import check_database
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.common.tally import NotDone, Tally
from meshpacs.common.text_files import decoded
from meshpacs.dataset.dates import DAY_US
from meshpacs.node.core.checks import day_of
from meshpacs.node.core.config import Config
from meshpacs.node.core.config_file import load_config
from meshpacs.node.core.context import NodeContext
from meshpacs.node.core.home import FORMAT_OF_0_9_0, Home
from meshpacs.node.core.stored_identity import read_identity, read_stored_identity
from meshpacs.operation.backup.catalog import NOTES, Decisions, open_catalog
from meshpacs.operation.backup.coding import Encrypted
from meshpacs.operation.backup.collection_files import collection_files
from meshpacs.operation.backup.folder import (
    HIDDEN,
    INDEX,
    KINDS,
    RECORD,
    BackupFolder,
    BackupRecord,
    all_images,
    copy_file,
    copy_images,
    create_database,
    file_digest,
    is_in_bucket,
    key_for,
    lacking,
    open_index,
    studies_of,
)
from meshpacs.operation.backup.protected_files import KeptFile, keep_good_copies
from meshpacs.operation.backup.pruning import MissingImage, Review, with_time

ATTEMPTS = 20
"""Maximum attempts to copy the files and databases while images are being deleted."""

CLOCK_ERROR_US = 3_600_000_000
"""How far in the future a backup's time may be, and still count."""

BACKUP_OLD_US = 8 * DAY_US
"""The age at which the newest backup becomes a problem. Many backups are made once a week."""

LOCK = "backup.lock"

OF_HIDDEN = "It is erased or restricted, so it is not repaired, and counts until its deletion."

WRITE_KEY_DOWN = phrase(
    "Write the backup key down and type it back: under Settings, Backup, or with `meshpacs "
    "backup-key`. A script uses `meshpacs backup-key --to FILE`."
)

Show = Callable[[int, int], None]
"""A progress callback, which gets the number of finished images and the total."""


class BackupDone(Frozen):
    """A complete backup."""

    record: BackupRecord
    copied: int
    """Images that the backup did not have yet."""
    copied_bytes: int
    unreadable: tuple[str, ...]
    """Studies with unreadable images in the archive.

    The backup lacks these images, unless an earlier run has copied them.
    """
    missing: tuple[MissingImage, ...]
    """Images that the archive lacks without a recorded deletion or erasure. They were kept."""
    recoverable: int = 0
    """Deleted images that the backup still has."""
    kept: tuple[KeptFile, ...] = ()
    is_encrypted: bool = False
    tally: Tally = Tally()
    elsewhere: int = 0
    """Own studies that were deleted here, and that other clinics keep."""

    def faults(self) -> list[LocalFault]:
        """The problems of missing or damaged files in the home."""
        return [file.fault(is_encrypted=self.is_encrypted) for file in self.kept if file.is_problem]


def back_up(
    home: Home,
    folder: Path,
    show: Show,
    *,
    new: bool = False,
    verify: bool = False,
    encrypt: bool | None = None,
    forget: Collection[str] = (),
) -> BackupDone:
    """Write the backup of a home, whether or not its node is running.

    `new` begins a new backup in a folder whose previous backup is gone. `verify` also reads the
    images that the folder already has, and replaces damaged ones. `forget` names protected files or
    folders whose copies are given up if the home lacks them. `encrypt` insists on an encrypted or
    a plain backup. Without it, a new one follows `backup.encrypt`, and another stays as it is.

    Raises:
        LocalFault: the home has no node, or the folder cannot be used.
        Damaged: a database of the home is damaged.
        Unavailable: a disk is full, missing or failing.
    """
    with _prepared(home, folder, new=new, encrypt=encrypt) as target:
        with target.working_in(home.backup_work):
            done = _Backup(home, target, show, forget).run(verify=verify)
        note_made(home, target.folder, done.record.made_us)
        if is_inherited(home, target.folder):
            disk.remove_file(home.inherited_backup)
    return done


def needs_paper_first(home: Home, folder: Path, *, new: bool, encrypt: bool | None) -> bool:
    """Prepare a folder as `back_up` does, and return whether its backup would not count."""
    with _prepared(home, folder, new=new, encrypt=encrypt) as target:
        return str(target.folder) in without_paper(home)


@contextmanager
def _prepared(
    home: Home, folder: Path, *, new: bool, encrypt: bool | None
) -> Iterator[BackupFolder]:
    home.require_node()
    folder = folder.absolute()
    with only_backup(home):
        try:
            target = _prepare(home, folder, new=new, encrypt=encrypt)
            note_coding(home, target)
            yield target
        except (OSError, sqlite3.Error) as error:
            raise disk.disk_fault(error, folder) from error


@contextmanager
def only_backup(home: Home) -> Iterator[None]:
    """Let one backup or restore of a home run at a time."""
    with (home.folder / LOCK).open("a+b") as file:
        try:
            disk.lock_file(file.fileno())
        except OSError as error:
            raise LocalFault(
                "Another backup or restore of this node is running.", "Wait until it has finished."
            ) from error
        try:
            yield
        finally:
            disk.unlock_file(file.fileno())


def backups_made(home: Home) -> dict[str, int]:
    """When the last backup in each folder was made, in microseconds of Unix time."""
    return JsonFile(home.backups, dict[str, int]).read()


def image_sources(home: Home) -> list[ImageSource]:
    """For each backup of a home, a function that opens its images. Its disk may be absent."""
    found: list[ImageSource] = []
    for folder in backups_made(home):
        with suppress(MeshError):  # its key is lacking, or its disk fails
            found.append(BackupFolder.open(Path(folder), home).open_image)
    return found


def is_inherited(home: Home, folder: Path) -> bool:
    """Whether a restored home has inherited this backup folder from the former node.

    That node may still be using it.
    """
    return home.inherited_backup.exists() and home.inherited_backup.read_bytes() == bytes(folder)


def note_made(home: Home, folder: Path, at_us: int) -> None:
    """Remember a backup, so that `health` reports its age, and whether it has its own disk.

    The disks are compared now, because later the backup's may be unmounted, asleep or hanging.
    """
    file = JsonFile(home.same_disk_backups, frozenset[str])
    folders = file.read() - {str(folder)}
    if share_disk(folder, home.folder_id().images.root):
        folders |= {str(folder)}
    if folders != file.read():
        file.write(folders)
    JsonFile(home.backups, dict[str, int]).write(backups_made(home) | {str(folder): at_us})


def _ever_encrypted(home: Home) -> dict[str, str]:
    """The key's fingerprint for each folder that has had an encrypted backup; "" if now plain."""
    return JsonFile(home.encrypted_backups, dict[str, str]).read()


def encrypted_backups(home: Home) -> dict[str, str]:
    """The fingerprint of the key of each folder with an encrypted backup."""
    return {folder: key for folder, key in _ever_encrypted(home).items() if key}


def note_coding(home: Home, backup: BackupFolder) -> None:
    """Remember that a backup is encrypted, and with which key.

    Call this before `note_made`, or the backup would count even if its key is not on paper.
    """
    known = _ever_encrypted(home)
    folder, fingerprint = str(backup.folder), backup.coding.fingerprint
    if known.get(folder, "") != fingerprint:
        JsonFile(home.encrypted_backups, dict[str, str]).write(known | {folder: fingerprint})


def without_paper(home: Home) -> set[str]:
    """The `encrypted_backups` whose key was neither typed back from paper nor saved in a file.

    They do not count as backups, because their key would be lost with the host.
    """
    typed = S3HomeFiles(home.folder).on_paper()
    return {folder for folder, key in encrypted_backups(home).items() if key not in typed}


def on_archive_disk(home: Home, config: Config) -> frozenset[str]:
    """The `backups_made` that one failed disk would destroy together with the images."""
    if config.backup_copied or config.s3:
        return frozenset()
    return JsonFile(home.same_disk_backups, frozenset[str]).read()


def counted_backups(home: Home, config: Config) -> dict[str, int]:
    """The `backups_made` that can be restored after the loss of the archive's disk."""
    unsafe = without_paper(home) | on_archive_disk(home, config)
    return {folder: at_us for folder, at_us in backups_made(home).items() if folder not in unsafe}


def lacks_paper(home: Home, config: Config) -> bool:
    """Whether only the home has its key, although a backup uses it or the scheduled one will."""
    files = S3HomeFiles(home.folder)
    key = ""
    with suppress(LocalFault):  # the first backup creates it
        key = files.key().fingerprint
    folder = config.backup_folder
    is_new = bool(folder) and str(Path(folder)) not in backups_made(home)
    is_used = (is_new and config.backup_encrypt) or key in encrypted_backups(home).values()
    return is_used and key not in files.on_paper()


def key_files(home: Home) -> list[str]:
    """The files in which the key was saved."""
    return JsonFile(home.key_files, list[str]).read()


def save_key(home: Home, key: BucketKey, file: Path) -> None:
    """Write the key into a private file, which then counts as paper. This can be repeated.

    Raises:
        LocalFault: the file is in the home or a backup, has other contents, or cannot be written.
    """
    file = file.resolve()
    scheduled = load_config(home.config, {}).backup_folder
    folders: list[Path | str] = [home.folder, home.archive, scheduled, *backups_made(home)]
    taken = {Path(folder).resolve() for folder in folders if folder}
    try:
        if any(folder in taken or (folder / RECORD).exists() for folder in file.parents):
            raise _misplaced_key(file)
        if not file.exists():
            disk.write_secret(file, f"{key.text}\n".encode())
        if not file.is_file() or file.read_bytes().strip() != key.text.encode():
            raise LocalFault(
                "{file} exists, and may have the key of another backup.",
                "Choose another file. To restore that backup, see `meshpacs help "
                "backup-and-restore`.",
            ).format(file=file)
    except OSError as error:
        raise LocalFault(
            "The backup key cannot be written to {file}: {cause}.",
            "Choose a file in a folder that the node's user can write to.",
        ).format(file=file, cause=phrase(error.strerror or str(error))) from error
    JsonFile(home.key_files, list[str]).write(sorted({*key_files(home), str(file)}))
    S3HomeFiles(home.folder).note_on_paper(key)


def _misplaced_key(file: Path) -> LocalFault:
    return LocalFault(
        "The key file {file} must not be in the node's home or in a backup.",
        "Keep it in another folder, and not on the backup's disk.",
    ).format(file=file)


def check_is_no_file(folder: Path) -> None:
    """Raise `LocalFault` if a file has the name of a backup's folder."""
    with suppress(OSError):  # the backup reports it
        if folder.is_file():
            raise LocalFault("{folder} is a file.", "Choose an empty folder.").format(folder=folder)


def _prepare(home: Home, folder: Path, *, new: bool, encrypt: bool | None) -> BackupFolder:
    """Check that the folder can hold this node's backup, and mark it."""
    check_is_no_file(folder)
    target = BackupFolder(folder)
    here = home.folder.resolve()
    if folder.resolve().is_relative_to(here) or here.is_relative_to(folder.resolve()):
        raise LocalFault(
            "{folder} and the node's home {other} contain each other.",
            "Choose a folder on another disk.",
        ).format(folder=folder, other=home.folder)
    for file in map(Path, key_files(home)):
        if file.is_relative_to(folder.resolve()) and file.exists():
            raise _misplaced_key(file)
    node = read_identity(home).node.hex()
    was_encrypted = str(folder) in _ever_encrypted(home)
    label = target.label()
    if label is None:
        if str(folder) in backups_made(home) and not new:
            raise LocalFault(
                "The backup in {folder} is no longer there.",
                "Mount its disk. To begin a new backup in this folder, add --new.",
            ).format(folder=folder)
        if point := absent_mount(folder):
            raise LocalFault("No disk is mounted at {point}.", "Mount its disk.").format(
                point=point
            )
        if not folder.parent.is_dir():
            raise LocalFault("{folder} does not exist.", "Mount the disk, or create it.").format(
                folder=folder.parent
            )
        if target.files.exists() or (folder / "archive").exists():
            raise LocalFault(
                "{folder} has other files, but no {record}.", "Choose an empty folder."
            ).format(folder=folder, record=RECORD)
        if encrypt or (encrypt is None and (was_encrypted or _is_set_to_encrypt(home))):
            target = BackupFolder(folder, Encrypted(S3HomeFiles(home.folder).key(create=True)))
        disk.make_folder(folder)
        target.write_record(BackupRecord(node))
    elif label.node != node:
        raise LocalFault(
            "{folder} has the backup of another node{name}.",
            "Choose a separate folder for each node.",
        ).format(folder=folder, name=label.name and f", {label.name}")
    elif label.fingerprint and encrypt is False:
        raise LocalFault(
            "The backup in {folder} is encrypted.", "Choose an empty folder for the plain one."
        ).format(folder=folder)
    elif label.fingerprint:
        target = BackupFolder(folder, Encrypted(key_for(folder, label, home)))
    elif encrypt or (encrypt is None and was_encrypted and not _has_identity(target, home)):
        raise LocalFault(
            "{folder} has a backup that is not encrypted.",
            "Choose an empty folder for the encrypted one.",
        ).format(folder=folder)
    target.record()  # if it is damaged, nothing is written
    target.files.mkdir(mode=0o700, exist_ok=True)
    disk.keep_private(target.files)
    return target


def _is_set_to_encrypt(home: Home) -> bool:
    """True unless the administrator has set it otherwise, which 0.9.0 did unasked."""
    with suppress(LocalFault):  # a mistake in config.toml must not lead to a plain backup
        return home.format <= FORMAT_OF_0_9_0 or load_config(home.config, {}).backup_encrypt
    return True


def _has_identity(plain: BackupFolder, home: Home) -> bool:
    """Whether a plain backup has the node's secret key, as an older disk at the same path has.

    Whoever finds an encrypted disk can make its `backup.json` say "plain", but lacks that key.
    """
    return plain.is_intact(file_digest(home.identity_key))


class _Backup(Component):
    _home: Home
    _target: BackupFolder
    _show: Show
    _forget: Collection[str]

    def __post_init__(self) -> None:
        self._folder_id = self._home.folder_id()
        self._archive = BlobStore(self._home.archive, create=False, images=self._folder_id.images)
        self._images = self._target.images(create=True)
        self._s3 = S3HomeFiles(self._home.folder)
        self._without_s3 = False
        with suppress(LocalFault):  # a mistake in config.toml
            self._without_s3 = not load_config(self._home.config, {}).s3_backup
        self._copied = 0
        self._copied_bytes = 0
        self._failed: set[BlobName] = set()
        """The images that an attempt could not read. The next one prefers their objects."""

    @cached_property
    def _bucket(self) -> Bucket | None:
        address = self._s3.address()
        return self._s3.bucket(address) if address.url else None

    def _note_key(self, record: BackupRecord) -> None:
        """Allow local images to be evicted once the bucket's key was read back from the backup."""
        if self._target.coding.key is not None:
            return  # this copy of the key cannot be read without the key
        if (digest := record.files.get(Home.s3_key.name)) and self._target.is_intact(digest):
            with suppress(LocalFault):  # a damaged key, which `health` reports
                key = BucketKey.parse(decoded((self._target.files / digest).read_bytes(), digest))
                self._s3.note_key_saved(key)

    def run(self, *, verify: bool) -> BackupDone:
        for unfinished in self._images.arriving.iterdir():
            disk.remove_file(unfinished)
        before: set[BlobName] | None = None
        for _ in range(ATTEMPTS):
            self._target.clear_work()
            made_us = wall_us()
            hidden, _ = self._hidden()
            files = self._copy_files() | self._copy_collections(verify=verify)
            with closing(open_index(self._target.plain_file(files[INDEX]))) as index:
                _check_complete(index)
                if verify:
                    self._remove_damaged(index)
                    verify = False
                unreadable = self._copy_images(index, hidden)
                # An image that is missing twice was not deleted: the archive has lost it.
                if hidden == self._hidden()[0] and (not unreadable or set(unreadable) == before):
                    return self._finish(files, index, made_us, unreadable, hidden)
            before = set(unreadable)
            self._failed |= before
        raise Unavailable(
            "The backup could not be completed, because images were continually being deleted.",
            "Repeat the command later to continue.",
        )

    def _hidden(self) -> tuple[dict[BlobName, Path], list[Path]]:
        """The images in the archive's folder `hidden/`, and its other files."""
        images = {}
        others = []
        for path in filter(Path.is_file, self._archive.images.hidden.rglob("*")):
            fetched = path.name.startswith(FETCHED)
            file = path.name.removeprefix(FETCHED if fetched else OWN)
            if (name := BlobName.parse(file, fetched=fetched)) is None:
                others.append(path)
            else:
                images[name] = path
        return images, others

    def _copy_files(self) -> dict[str, str]:
        """Copy everything but the images; return each file's digest by its path in the home."""
        self._folder_id.check_before_start()
        index = self._home.index
        if not (index.exists() and index.stat().st_size):
            raise LocalFault(
                "{archive} has no index.", "Start the node once with `meshpacs up`."
            ).format(archive=self._home.archive)
        files = {}
        hidden = self._archive.images.hidden
        # Copied after the index: a migration lists a study in this file before storing its images.
        last = self._home.decisions
        first = (path for path in _files(self._home, self._archive.folder) if path != last)
        for path in (*first, *sorted(self._hidden()[1]), index, last):
            with suppress(FileNotFoundError):  # removed meanwhile, or never made
                if (digest := self._copy(path)) is None:
                    continue
                if path.is_relative_to(hidden):
                    files[(HIDDEN / path.relative_to(hidden)).as_posix()] = digest
                else:
                    files[path.relative_to(self._home.folder).as_posix()] = digest
        return files

    def _copy_collections(self, *, verify: bool) -> dict[str, str]:
        """Copy the `collection_files` that the backup lacks; return the digests of all."""
        previous = self._target.record()
        files = {}
        for path in collection_files(self._home):
            name = path.relative_to(self._home.folder).as_posix()
            # A blob is named after its contents, so its copy stays right even if it gets damaged.
            is_blob = home_file(name) is Home.collection_images
            digest = previous.files.get(name) if previous and is_blob else None
            if digest and (
                self._target.is_intact(digest)
                if verify
                else self._target.stored_file(digest).exists()
            ):
                files[name] = digest
            else:
                with suppress(FileNotFoundError):  # withdrawn meanwhile
                    files[name] = self._target.add_file(partial(copy_file, path))
        return files

    def _copy(self, path: Path) -> str | None:
        """Copy one file and return its digest; None for a database that the node recreates.

        Raises:
            Damaged: the index or a protected database is.
        """
        if path.suffix != ".sqlite":
            return self._target.add_file(partial(copy_file, path))
        try:
            is_empty = not path.stat().st_size
            return None if is_empty else self._target.add_file(partial(_copy_database, path))
        except Damaged:
            row = home_file(path.relative_to(self._home.folder).as_posix())
            if row is None or row is Home.index or row.is_protected:
                raise
            return None

    def _remove_damaged(self, index: sqlite3.Connection) -> None:
        """Remove damaged images from the backup, so that they are copied again."""
        for name, _ in all_images(index):
            path = self._images.path(name)
            if path.exists() and not self._target.has_intact(name):
                disk.remove_file(path)
        for name in self._hidden()[0]:
            path = self._target.image_path(name)
            if path.exists() and not self._target.has_intact(name):
                disk.remove_file(path)

    def _copy_images(
        self, index: sqlite3.Connection, hidden: dict[BlobName, Path]
    ) -> dict[BlobName, MeshError]:
        """Copy the images that the backup lacks; returns those that cannot be read, and why."""
        unreadable: dict[BlobName, MeshError] = {}

        def is_only_hidden(name: BlobName) -> bool:
            """An image that was sent again has another file, whose size the index expects."""
            found = find_content(index, name.root, name.transfer_syntax)
            return found is None or found.name != name or is_in_bucket(index, name)

        new = {
            n: path
            for n, path in hidden.items()
            if is_only_hidden(n) and not self._target.has_hidden(n, path)
        }

        def wanted() -> Iterator[BlobName]:
            for name in lacking(self._images, index):
                if not (self._without_s3 and is_in_bucket(index, name)):
                    yield name

        total = len(new) + sum(1 for _ in wanted())
        names = chain(new, wanted())
        done = 0

        def source(name: BlobName) -> BinaryIO:
            path = new.get(name) or self._archive.path(name)
            is_bad_cache = name in self._failed and is_in_bucket(index, name)
            with suppress(FileNotFoundError):
                if not is_bad_cache and path.stat().st_size:  # else it is a placeholder
                    return disk.open_private(path, "rb")
            return (
                self._bucket.open(object_id(name))
                if self._bucket
                else disk.open_private(path, "rb")
            )

        coding = self._target.coding
        for count, size in copy_images(names, source, self._images, unreadable, coding):
            done += count
            self._copied += count
            self._copied_bytes += size
            self._show(done, total)
        return unreadable

    def _finish(
        self,
        files: dict[str, str],
        index: sqlite3.Connection,
        made_us: int,
        unreadable: dict[BlobName, MeshError],
        hidden: dict[BlobName, Path],
    ) -> BackupDone:
        (studies,) = index.execute("SELECT count(DISTINCT study_uid) FROM studies").fetchone()
        images, size = index.execute("SELECT count(*), total(size_bytes) FROM contents").fetchone()
        name = ""
        with suppress(LocalFault):  # a mistake in config.toml
            name = load_config(self._home.config, {}).name
        target = self._target
        identity = read_stored_identity(self._home)
        previous = target.record() or BackupRecord(identity.identity.node.hex())
        kept = keep_good_copies(target, previous, files, self._forget)
        record = BackupRecord(
            node=identity.identity.node.hex(),
            name=name,
            mesh_name=self._home.facts().get("mesh_name", ""),
            made_us=made_us,
            files=files,
            studies=studies,
            images=images,
            size_bytes=int(size),
            without_s3=self._without_s3 and Home.s3_address.name in files,
            kept=tuple(file.name for file in kept if file.copy and file.is_problem),
        )
        record = with_time(record, previous)
        notes = target.plain_file(files[NOTES]) if NOTES in files else None
        paths = {
            (name.root, name.transfer_syntax): path.relative_to(self._archive.images.hidden)
            for name, path in hidden.items()
        }
        with open_catalog(target, previous, identity) as catalog:
            review = Review(
                target, catalog, index, Decisions.read(notes, identity),
                {key: path.as_posix() for key, path in paths.items()}, record.counted_s,
            )  # fmt: skip
            retained = target.add_file(review.write)
        record = replace(record, retained=retained, missing_images=len(review.missing))
        target.write_record(record)
        self._note_key(record)
        target.remove_old_files(record)
        for path in review.removable:
            disk.remove_file(path)
        move_files(review.moves)
        faults: dict[ContentKey, MeshError] = {
            object_id(name): fault for name, fault in unreadable.items()
        }
        UnreadableImages(self._home.unreadable).add(faults)  # the node repairs them
        return BackupDone(
            record, self._copied, self._copied_bytes, studies_of(index, unreadable),
            tuple(review.missing), review.recoverable, tuple(kept), target.coding.key is not None,
            self._tally(index, unreadable, hidden), _count_elsewhere(index),
        )  # fmt: skip

    def _tally(
        self,
        index: sqlite3.Connection,
        unreadable: dict[BlobName, MeshError],
        hidden: Collection[BlobName],
    ) -> Tally:
        """Compare the index with the files that the backup has now."""
        rows = [
            NotDone("", f"{OF_HIDDEN} {fault}")
            if name in hidden
            else not_done(index, object_id(name), str(fault))
            for name, fault in unreadable.items()
        ]
        lost = losses(index)
        (listed,) = index.execute("SELECT count(*) FROM contents").fetchone()
        done = listed
        left_out = 0
        for name in lacking(self._images, index):
            done -= 1
            left_out += self._without_s3 and is_in_bucket(index, name)
        done += sum(self._target.image_path(name).exists() for name in hidden)
        for loss in lost:
            names = (BlobName(loss.content_root, loss.transfer_syntax, kind) for kind in KINDS)
            if any(self._target.image_path(name).exists() for name in names):
                done += 1
            else:
                rows.append(loss.not_done())
        reason = "Only in the S3 bucket, as archive.s3_backup is off."
        rows.append(NotDone("", reason, left_out, is_fault=False))
        return Tally.of(listed + len(hidden) + len(lost), done, rows)


def move_files(moves: dict[Path, Path]) -> None:
    """Give each file its new path, durably."""
    folders = {path.parent: None for path in moves.values()}
    for folder in folders:
        disk.make_folder(folder)
    for path, moved in moves.items():
        disk.replace_file(path, moved)
    for folder in folders:
        disk.sync_folder(folder)


def _files(home: Home, images: Path) -> Iterator[Path]:
    """The files of a home that go into a backup: users' own files too, but not the archive."""

    def is_wanted(path: Path, ending: str = "") -> bool:
        row = home_file(path.relative_to(home.folder).as_posix() + ending)
        return row is None or row.backup is not InBackup.NO

    archives = home.archive.resolve(), images.resolve()
    for folder, subfolders, names in os.walk(home.folder):
        here = Path(folder)
        subfolders[:] = sorted(
            name
            for name in subfolders
            if is_wanted(here / name, "/") and (here / name).resolve() not in archives
        )
        paths = (here / name for name in sorted(names))
        yield from (path for path in paths if is_wanted(path) and path.is_file())


def _count_elsewhere(index: sqlite3.Connection) -> int:
    with suppress(sqlite3.OperationalError):  # the index is not upgraded yet
        return int(index.execute("SELECT count(DISTINCT study_uid) FROM absent_now").fetchone()[0])
    return 0


def _copy_database(source: Path, target: Path) -> None:
    """Copy a consistent snapshot of an SQLite database, even while it is being written.

    Raises:
        Damaged: the database is damaged.
    """
    try:
        with (
            closing(sqlite3.connect(disk.sqlite_uri(source, "mode=ro"), uri=True)) as reading,
            closing(create_database(target)) as copy,
        ):
            reading.backup(copy)
        with disk.open_private(target, "r+b") as file:
            # Leave WAL mode, which needs locks and more files (sqlite.org/fileformat.html, 1.3.3).
            file.seek(18)
            file.write(b"\x01\x01")
        with closing(open_index(target)) as copy:
            check_database(copy)
    except sqlite3.Error as error:
        if not isinstance(disk.disk_fault(error, source), Damaged):
            raise
        raise Damaged(
            "{source} is damaged. The previous backup is unchanged.",
            "Restart the node, which repairs its index, and repeat the command. If that does not "
            "help, restore the backup.",
        ).format(source=source) from error


def _check_complete(index: sqlite3.Connection) -> None:
    """Refuse an index that is being rebuilt: the backup would lose unlisted images."""
    if index.execute("SELECT 1 FROM facts WHERE name = 'made'").fetchone() is None:
        raise Unavailable(
            "The archive's index is not complete: it is being rebuilt.",
            "Repeat the command when the node has started.",
        )


def paper_problem(folder: str) -> Problem:
    return Problem(
        Health.DEGRADED,
        "The encrypted backup in {folder} does not count yet: its key is not on paper.",
        WRITE_KEY_DOWN,
    ).format(folder=folder)


def same_disk_note(folder: str) -> Problem:
    """Only a notice: `only_copies` reports the studies that have no other protection."""
    return Problem(
        Health.FINE,
        "The backup in {folder} does not count: it is on the archive's own disk.",
        "Mount another disk there, or choose a folder on one. If you copy the folder elsewhere "
        "after each backup, run `meshpacs config set backup.copied=true`.",
    ).format(folder=folder)


def last_good_backup_us(home: Home, config: Config, now_us: int) -> int:
    """When the newest backup that counts was made; 0 for never."""
    times = counted_backups(home, config).values()
    return max((at_us for at_us in times if at_us < now_us + CLOCK_ERROR_US), default=0)


def backup_age(context: NodeContext) -> Iterator[Problem]:
    """Report the age of the newest usable backup, if there is one: its timer may have stopped."""
    home = context.home
    config = context.config.config
    made = counted_backups(home, config)
    own = str(Path(config.backup_folder))
    all_made = backups_made(home)
    if config.backup_encrypt and own in all_made and own not in encrypted_backups(home):
        yield Problem(
            Health.DEGRADED,
            "{folder} has a backup that is not encrypted.",
            "Choose an empty folder for the encrypted one, or set backup.encrypt to false.",
        ).format(folder=own)
    newest = max(all_made, key=all_made.__getitem__, default="")
    if newest in on_archive_disk(home, config):
        yield same_disk_note(newest)
    unsafe = {folder: all_made[folder] for folder in without_paper(home) if folder in all_made}
    if unsafe and (lacks_paper(home, config) or len(unsafe) == len(all_made)):
        yield paper_problem(max(unsafe, key=unsafe.__getitem__))
    if made:
        # The age of a backup that a wrong clock has dated in the future is unknown.
        now_us = context.clock.wall()
        past = {folder: at_us for folder, at_us in made.items() if at_us < now_us + CLOCK_ERROR_US}
        folder = max(past or made, key=made.__getitem__)
        old = not past or now_us - made[folder] > BACKUP_OLD_US
        old = old and not context.is_dedicated_relay  # it needs only its keys back
        yield Problem(
            Health.DEGRADED if old else Health.FINE,
            "The last backup was made on {day}, in {folder}.",
            phrase(
                "Repeat `meshpacs backup {quoted_folder}`, and check its timer.",
                quoted_folder=quoting.quote(folder),
            )
            if old
            else "",
        ).format(day=day_of(made[folder]), folder=folder)
