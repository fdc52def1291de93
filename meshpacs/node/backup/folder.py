"""`BackupFolder`: the files of a backup, and how they are copied and verified.

| in the folder | contents |
|---|---|
| `backup.json` | the node's id, and which files belong to the backup; replaced last |
| `files/` | files of the home, named by their SHA-256 digest |
| `archive/` | images, as in the archive of a home |
| `removed/` | deleted and hidden images, for as long as pruning.py keeps them |

Existing files are skipped. Each copy is read back from the disk before it gets its name, so a file
with its final name is complete, also after a crash.
"""

import hashlib
import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO

import msgspec

from meshpacs import __version__
from meshpacs.archive.files.blob_store import (
    COPY_BYTES,
    SUBFOLDERS,
    BlobName,
    BlobStore,
    RemoteBlob,
)
from meshpacs.archive.index.database import S3_SCHEMA_VERSION
from meshpacs.archive.index.reader import is_uploaded
from meshpacs.common import disk
from meshpacs.common.disk import sync_file, sync_folder, write_all, write_durably
from meshpacs.common.errors import Damaged, LocalFault, Refused, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import LeafDigests
from meshpacs.common.limits import MAX_FILE_META_BYTES
from meshpacs.common.structs import Frozen, field
from meshpacs.dataset.part10 import file_meta_of

FORMAT = 1

RECORD = "backup.json"

INDEX = "archive/index.sqlite"
"""The index's path in a home, and its key in `BackupRecord.files`."""

HIDDEN = Path("archive/hidden")
"""The beginning of the keys of hidden studies' manifests, wherever the images lie."""

KINDS = {False: "blobs", True: "fetched"}
"""Folders of images, by whether they were fetched."""

TOGETHER = 128
"""Images that are made durable together. 400 of 0.5 MB took 4.4 s, and 5.6 s in groups of 32 (ext4,
median of three)."""

Images = dict[str, tuple[BlobName, int | None]]
"""Images of one subfolder by file name, with the sizes of their files. No size: the archive has
lost the image, and the backup may still have it."""


class BackupRecord(Frozen, omit_defaults=True):
    """The contents of `backup.json`."""

    node: str
    format: int = FORMAT
    name: str = ""
    mesh_name: str = ""
    version: str = __version__
    made_us: int = 0
    """When the backup was made; 0 if none has been completed yet."""
    files: dict[str, str] = field(default_factory=dict)
    """The digest of each file by its path in the home."""
    studies: int = 0
    images: int = 0
    size_bytes: int = 0
    missing_images: int = 0
    """Further images, which the archive lacked. A restore brings them back."""
    retained: str = ""
    """The digest of the database of images that the index does not list; see catalog.py."""
    counted_s: int = 0
    """Seconds that are known to have passed since the first run."""
    boot: str = ""
    uptime_s: int = 0
    without_s3: bool = False
    """Whether the backup may omit images that are in the bucket."""
    kept: tuple[str, ...] = ()
    """Files that are older copies, because the home's were missing or damaged."""


class BackupFolder:
    """One folder with the backup of one node."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files = folder / "files"

    def record(self) -> BackupRecord | None:
        """Read `backup.json`; None if there is none.

        Raises:
            Damaged: it cannot be read.
            LocalFault: a newer version of meshpacs has written it.
        """
        path = self.folder / RECORD
        try:
            record = msgspec.json.decode(path.read_bytes(), type=BackupRecord)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise disk.disk_fault(error, self.folder) from error
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Damaged("{path} cannot be read.", "Use another backup.").format(
                path=path
            ) from error
        if record.format > FORMAT:
            raise LocalFault(
                "A newer version of meshpacs than {version} has written {folder}.",
                "Install the newest version.",
            ).format(version=__version__, folder=self.folder)
        if not all(map(_is_in_home, record.files)):
            raise Damaged("{path} names files outside of a home.", "Use another backup.").format(
                path=path
            )
        return record

    def complete_record(self) -> BackupRecord:
        """Read `backup.json` of a complete backup.

        Raises:
            LocalFault: there is none.
        """
        record = self.record()
        if record is None:
            raise LocalFault(
                "There is no backup in {folder}.",
                "Name the folder that was given to `meshpacs backup`, and mount its disk.",
            ).format(folder=self.folder)
        if not record.made_us:
            raise LocalFault(
                "The first backup in {folder} was never completed.", "Use another backup."
            ).format(folder=self.folder)
        return record

    def write_record(self, record: BackupRecord) -> None:
        write_durably(self.folder / RECORD, msgspec.json.format(msgspec.json.encode(record)))

    def images(self, *, create: bool) -> BlobStore:
        return BlobStore(self.folder / "archive", create=create)

    def removed_path(self, name: BlobName) -> Path:
        """The path of a deleted or hidden image: not in `archive/`, which users may import."""
        return self.folder / "removed" / KINDS[name.fetched] / name.root[:1].hex() / name.file

    def removed_images(self) -> Iterator[tuple[BlobName, Path]]:
        for fetched, kind in KINDS.items():
            for path in (self.folder / "removed" / kind).glob("*/*"):
                if (name := BlobName.parse(path.name, fetched=fetched)) is not None:
                    yield name, path

    def image_path(self, name: BlobName) -> Path:
        """The path of an image, wherever it is."""
        path = self.folder / "archive" / KINDS[name.fetched] / name.root[:1].hex() / name.file
        return path if path.exists() else self.removed_path(name)

    def has_hidden(self, name: BlobName, file: Path) -> bool:
        """Whether a hidden image is here. Release 0.2.0 kept it among the files of the home."""
        target = self.image_path(name)
        with suppress(OSError):  # it is copied, also if the disk has no hard links
            if not target.exists() and self.is_intact(digest := file_digest(file)):
                target.parent.mkdir(parents=True, exist_ok=True)
                target.hardlink_to(self.files / digest)
        return target.exists()

    # ------------------------------------------------------------ files of the home

    def add_file(self, write: Callable[[Path], None]) -> str:
        """Store the file that `write` creates; return its digest. Equal files are stored once."""
        temporary = self.files / "unfinished"
        disk.remove_file(temporary, missing_ok=True)
        write(temporary)
        name = file_digest(temporary)
        if self.is_intact(name):
            disk.remove_file(temporary)
            return name
        make_durable(temporary)
        if file_digest(temporary) != name:
            raise _written_wrongly(self.folder)
        disk.replace_file(temporary, self.files / name)
        sync_folder(self.files)
        return name

    def is_intact(self, digest: str) -> bool:
        """Whether a file has the digest in its name."""
        try:
            return file_digest(self.files / digest) == digest
        except OSError:
            return False

    def remove_old_files(self, record: BackupRecord) -> None:
        """Remove files of the home that the record does not list, and unfinished copies."""
        listed = {*record.files.values(), record.retained}
        for file in self.files.iterdir():
            if file.name not in listed:
                disk.remove_file(file)
        for each in self.images(create=True).arriving.iterdir():
            disk.remove_file(each)


def _is_in_home(path: str) -> bool:
    return not Path(path).is_absolute() and ".." not in Path(path).parts


def file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def copy_file(source: Path, target: Path) -> None:
    """Copy a file to a new one that only its owner can read."""
    with source.open("rb") as reading, disk.open_private(target, "xb") as copy:
        while piece := reading.read(COPY_BYTES):
            write_all(copy, piece)


def make_durable(path: Path) -> None:
    """Sync a file, and drop it from the page cache where possible."""
    with path.open("r+b") as file:
        sync_file(file.fileno())
        _drop_cached(file.fileno())


def _drop_cached(handle: int) -> None:
    if sys.platform == "linux":
        with suppress(OSError):
            os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)


def _written_wrongly(folder: Path) -> Unavailable:
    return Unavailable(
        "The disk of {folder} does not return what was written.", "Replace that disk."
    ).format(folder=folder)


# ---------------------------------------------------------------- the index of a backup


def open_index(path: Path) -> sqlite3.Connection:
    """Open a copy of the index, which nobody changes, without creating files beside it."""
    return sqlite3.connect(disk.sqlite_uri(path, "immutable=1"), uri=True, check_same_thread=False)


def create_database(path: Path) -> sqlite3.Connection:
    """Create a database without a journal, and without locks, which SMB mounts refuse."""
    disk.open_private(path, "xb").close()
    con = sqlite3.connect(disk.sqlite_uri(path, "nolock=1"), uri=True)
    con.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")
    return con


def listed_images(index: sqlite3.Connection, subfolder: str, fetched: bool) -> Images:
    """The images that the index has in one subfolder, and those that the archive has lost."""
    first = bytes.fromhex(subfolder)
    rows = index.execute(
        "SELECT root, transfer_syntax, NULL FROM losses WHERE root BETWEEN ?1 AND ?2 UNION ALL"
        " SELECT root, transfer_syntax, offset + size_bytes FROM contents"
        " WHERE root BETWEEN ?1 AND ?2 AND fetched = ?3",
        (first, first + b"\xff" * 32, fetched),
    )
    names = ((BlobName(Digest(root), syntax, fetched), size) for root, syntax, size in rows)
    return {name.file: (name, size) for name, size in names}


def all_images(index: sqlite3.Connection) -> Iterator[tuple[BlobName, int | None]]:
    """All images that the index has, one subfolder after another."""
    for fetched in (False, True):
        for subfolder in SUBFOLDERS:
            yield from listed_images(index, subfolder, fetched).values()


# ---------------------------------------------------------------- images


def is_in_bucket(index: sqlite3.Connection, name: BlobName) -> bool:
    """`is_uploaded` for an index of any release."""
    (version,) = index.execute("PRAGMA user_version").fetchone()
    return bool(version >= S3_SCHEMA_VERSION) and is_uploaded(index, name)


def lacking(store: BlobStore, index: sqlite3.Connection) -> Iterator[BlobName]:
    """The images of an index that a store does not have."""
    for fetched, subfolder, sizes in store.walk():
        for file, (name, size) in listed_images(index, subfolder.name, fetched).items():
            if size is not None and sizes.get(file) != size:
                yield name


def is_image_intact(path: Path, name: BlobName) -> bool:
    """Read an image, and compare it with its name."""
    try:
        with disk.open_private(path, "rb") as file:
            return _read_image(file) == name.root
    except (OSError, Refused):
        return False


def _read_image(file: BinaryIO, write: Callable[[bytes], None] = lambda _: None) -> Digest:
    """Read an image, pass on its bytes, and return the digest that names it."""
    head = file.read(MAX_FILE_META_BYTES)
    meta = file_meta_of(head)
    digests = LeafDigests()
    digests.update(memoryview(head)[meta.offset :])
    write(head)
    while piece := file.read(COPY_BYTES):
        digests.update(memoryview(piece))
        write(piece)
    return digests.finish()[1]


def copy_images(
    names: Iterable[BlobName],
    source: Callable[[BlobName], BinaryIO],
    target: BlobStore,
    unreadable: dict[BlobName, str],
) -> Iterator[tuple[int, int]]:
    """Copy images into a store in groups; yields number and bytes of each, once it is durable.

    `unreadable` gets the missing and damaged ones, with the reason.

    Raises:
        OSError: the target cannot be written.
        Unavailable: the target does not return what was written.
    """
    remaining = iter(names)
    while group := tuple(islice(remaining, TOGETHER)):
        written: list[tuple[BlobName, Path]] = []
        for name in group:
            path, problem = _copy_image(source, target, name)
            if problem:
                disk.remove_file(path)
                unreadable[name] = problem
            else:
                written.append((name, path))
        for _, path in written:
            make_durable(path)
        for name, path in written:
            if not is_image_intact(path, name):
                raise _written_wrongly(target.folder)
        size = sum(path.stat().st_size for _, path in written)
        for folder in {target.add(path, name): None for name, path in written}:
            target.sync_folder(folder)
        yield len(written), size


def _copy_image(
    source: Callable[[BlobName], BinaryIO], target: BlobStore, name: BlobName
) -> tuple[Path, str]:
    """Copy an image to a temporary file; return its path, and any fault of the source."""
    path, copy = target.new_file()
    with copy:
        try:
            reading = source(name)
        except FileNotFoundError:
            return path, "its file is missing"
        except OSError:
            return path, "its file cannot be read"
        with reading:
            failed: list[OSError] = []

            def write(piece: bytes) -> None:
                try:
                    write_all(copy, piece)
                except OSError as error:
                    failed.append(error)
                    raise

            try:
                if _read_image(reading, write) != name.root:
                    return path, "its file is damaged"
            except Refused:
                return path, "its file is damaged"
            except OSError:
                if failed:
                    raise
                return path, "its file cannot be read"
            # A rebuilt index takes the order of duplicate instances from these times.
            modified_ns = os.fstat(
                (copy if isinstance(reading, RemoteBlob) else reading).fileno()
            ).st_mtime_ns
        target.start_writeback(copy)
    with suppress(PermissionError):  # on a share the file may belong to another user
        os.utime(path, ns=(modified_ns, modified_ns))
    return path, ""


def studies_of(index: sqlite3.Connection, names: Mapping[BlobName, str]) -> tuple[str, ...]:
    """The Study Instance UIDs of images."""
    found: dict[str, None] = {}
    for name in names:
        for (study_uid,) in index.execute(
            "SELECT DISTINCT study_uid FROM studies JOIN series USING (study)"
            " JOIN instances USING (series) JOIN contents USING (content)"
            " WHERE root = ? AND transfer_syntax = ?",
            (name.root, name.transfer_syntax),
        ):
            found[study_uid] = None
    return tuple(sorted(found))
