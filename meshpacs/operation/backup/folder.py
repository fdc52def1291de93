"""`BackupFolder`: the files of a backup, and how they are copied and verified.

| in the folder | contents |
|---|---|
| `backup.json` | the node's id, and which files belong to the backup; replaced last |
| `files/` | files of the home, named by their SHA-256 digest |
| `archive/` | images, as in the archive of a home |
| `removed/` | deleted and hidden images, for as long as pruning.py keeps them |

Existing files are skipped. Each copy is read back from the disk before it gets its name, so a file
with its final name is complete, even after a crash.

An encrypted backup has the same folders; coding.py names and encrypts their files. Nothing plain is
written there, not even for a moment: databases are made and opened in a *work folder* in the home.
"""

import hashlib
import io
import os
import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, TypeVar

import msgspec

from meshpacs import __version__
from meshpacs.archive.files.blob_store import (
    COPY_BYTES,
    SUBFOLDERS,
    BlobName,
    BlobStore,
)
from meshpacs.archive.index.database import S3_SCHEMA_VERSION
from meshpacs.archive.index.reader import image_of, is_uploaded
from meshpacs.archive.s3.bucket import ObjectLost, object_id
from meshpacs.archive.s3.encryption import OVERHEAD, BucketKey, ObjectId, Segment, file_size
from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.archive.unreadable import file_fault
from meshpacs.common import disk
from meshpacs.common.c_library import start_writeback
from meshpacs.common.disk import sync_file, sync_folder, write_all, write_durably
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Refused, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.common.instances import LeafDigests
from meshpacs.common.limits import MAX_FILE_META_BYTES
from meshpacs.common.structs import Frozen, field
from meshpacs.dataset.part10 import file_meta_of
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.coding import PLAIN, Coding, Encrypted, Write, file_id

T = TypeVar("T")

FORMAT = 1
ENCRYPTED_FORMAT = 2

RECORD = "backup.json"

RECORD_ID = ObjectId(Digest(bytes(32)), "record")

RETAINED = "the list of deleted and hidden images"

INDEX = "archive/index.sqlite"
"""The index's path in a home, and its key in `BackupRecord.files`."""

HIDDEN = Path("archive/hidden")
"""The prefix of the keys of hidden studies' manifests, wherever the images are stored."""

KINDS = {False: "blobs", True: "fetched"}
"""Folders of images, by whether they were fetched."""

TOGETHER = 128
"""Number of images that are made durable together.

400 images of 0.5 MB took 4.4 s, and 5.6 s in groups of 32 (ext4, median of three).
"""

Images = dict[str, tuple[BlobName, int | None]]
"""The file sizes of the images in one subfolder, by file name.

An image without a size is one that the archive has lost, and the backup may still have.
"""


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

    @property
    def all_files(self) -> dict[str, str]:
        """`files`, and the database of retained images."""
        return self.files | ({RETAINED: self.retained} if self.retained else {})


class Label(Frozen, omit_defaults=True):
    """The part of `backup.json` that needs no key. Older releases refuse it by its format."""

    node: str
    format: int = FORMAT
    fingerprint: str = ""
    """The fingerprint of the key; empty in a plain backup."""
    sealed: bytes = b""
    """The encrypted `BackupRecord`."""
    name: str = ""
    """The clinic's name; only in a plain backup."""


class KeyNeeded(LocalFault):
    """A backup is encrypted, and the home does not have its key."""


def key_for(folder: Path, label: Label, home: Home | None) -> BucketKey:
    """The home's key, if it is that of the backup. Raises `KeyNeeded` otherwise."""
    with suppress(LocalFault):
        if home and (key := S3HomeFiles(home.folder).key()).fingerprint == label.fingerprint:
            return key
    raise KeyNeeded(
        "The backup in {folder} is encrypted with a key that this node lacks.",
        "Enter the key that you wrote down with `meshpacs backup-key --enter`, or use another "
        "folder.",
    ).format(folder=folder)


class BackupImages(BlobStore):
    """The folder `archive/` of a backup. `walk` gives the names and sizes of the plain files."""

    def __init__(self, folder: Path, coding: Coding, *, create: bool) -> None:
        super().__init__(folder, create=create)
        self._coding = coding

    def _path_text(self, name: BlobName) -> str:
        return f"{self.folder}/{_place(self._coding, name)}"

    def walk(self) -> Iterator[tuple[bool, str, dict[str, int]]]:
        coding = self._coding
        plain = {coding.subfolder(name): name for name in SUBFOLDERS}
        for fetched, subfolder, stored in super().walk():
            first = plain[subfolder]
            sizes = {
                name.file: coding.plain_size(size)
                for file, size in stored.items()
                if (name := coding.parse_image(file, fetched=fetched))
                if name.root[:1].hex() == first
            }
            yield fetched, first, sizes

    def names(self) -> Iterator[BlobName]:
        for fetched, _, sizes in self.walk():
            yield from filter(None, (BlobName.parse(file, fetched=fetched) for file in sizes))


def _place(coding: Coding, name: BlobName) -> str:
    subfolder = coding.subfolder(name.root[:1].hex())
    return f"{KINDS[name.fetched]}/{subfolder}/{coding.image_file(name)}"


class BackupFolder:
    """One folder with the backup of one node."""

    def __init__(self, folder: Path, coding: Coding = PLAIN) -> None:
        self.folder = folder
        self.files = folder / "files"
        self.coding = coding
        self._work: Path | None = None

    @classmethod
    def open(cls, folder: Path, home: Home | None, key: BucketKey | None = None) -> "BackupFolder":
        """The backup in a folder. An encrypted one is read with `key`, or else with the home's.

        Raises:
            KeyNeeded: no key is given, and the home lacks that of the backup.
        """
        label = cls(folder).label()
        if label is None or not label.fingerprint:
            return cls(folder)
        return cls(folder, Encrypted(key or key_for(folder, label, home)))

    @contextmanager
    def working_in(self, work: Path) -> Iterator[None]:
        """Use `work` as the work folder, and remove it afterwards.

        The caller must be its only user.
        """
        self._work = work
        try:
            self.clear_work()  # a killed process has left it
            yield
        finally:
            self.clear_work()
            self._work = None

    def clear_work(self) -> None:
        if self._work is not None and self._work.exists():
            disk.remove_folder(self._work)

    def _work_file(self, name: str) -> Path:
        assert self._work is not None, "only within `working_in`"
        self._work.mkdir(mode=0o700, exist_ok=True)
        disk.keep_private(self._work)
        return self._work / name

    def label(self) -> Label | None:
        """Read the label in `backup.json`; None if there is none.

        Raises:
            Damaged: it cannot be read.
            LocalFault: a newer version of meshpacs has written it.
        """
        try:
            label = self._decoded((self.folder / RECORD).read_bytes(), Label)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise disk.disk_fault(error, self.folder) from error
        if label.format > (ENCRYPTED_FORMAT if label.fingerprint else FORMAT):
            raise LocalFault(
                "{folder} was written by a version of meshpacs newer than {version}.",
                "Install the newest version.",
            ).format(version=__version__, folder=self.folder)
        return label

    def _decoded(self, data: bytes, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(data, type=kind)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Damaged("{path} cannot be read.", "Use another backup.").format(
                path=self.folder / RECORD
            ) from error

    def record(self) -> BackupRecord | None:
        """Read `backup.json`; None if there is none.

        Raises:
            Damaged: it cannot be read.
            LocalFault: a newer version of meshpacs has written it, or the key is wrong.
        """
        path = self.folder / RECORD
        key = self.coding.key
        if (label := self.label()) is None:
            return None
        if key is not None:
            found = key.unseal(RECORD_ID, 0, label.sealed, len(label.sealed))
            if found is None and label.fingerprint != key.fingerprint:
                raise LocalFault(
                    "The backup in {folder} is encrypted with a different key.",
                    "Check the key that you wrote down.",
                ).format(folder=self.folder)
            record = self._decoded(found.data if found else b"", BackupRecord)
        elif label.fingerprint:
            raise LocalFault(
                "The backup in {folder} is encrypted.",
                "Make a plain copy with `meshpacs restore FOLDER --decrypt TARGET`, and use that.",
            ).format(folder=self.folder)
        else:
            with disk.disk_faults(self.folder):
                record = self._decoded(path.read_bytes(), BackupRecord)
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
        data = msgspec.json.encode(record)
        if (key := self.coding.key) is not None:
            # One segment of any length, so it names the size that `unseal` computes.
            size = file_size(len(data) + OVERHEAD)
            sealed = key.seal(RECORD_ID, 0, Segment(data, size, fetched=False))
            label = Label(record.node, ENCRYPTED_FORMAT, key.fingerprint, sealed)
            data = msgspec.json.encode(label)
        write_durably(self.folder / RECORD, msgspec.json.format(data))

    def images(self, *, create: bool) -> BackupImages:
        return BackupImages(self.folder / "archive", self.coding, create=create)

    def removed_path(self, name: BlobName) -> Path:
        """The path of a deleted or hidden image: not in `archive/`, which users may import."""
        return self.folder / "removed" / _place(self.coding, name)

    def removed_images(self) -> Iterator[tuple[BlobName, Path]]:
        for fetched, kind in KINDS.items():
            for path in (self.folder / "removed" / kind).glob("*/*"):
                if (name := self.coding.parse_image(path.name, fetched=fetched)) is not None:
                    yield name, path

    def image_path(self, name: BlobName) -> Path:
        """The path of an image, wherever it is."""
        path = self.folder / "archive" / _place(self.coding, name)
        return path if path.exists() else self.removed_path(name)

    def open_image(self, name: BlobName) -> BinaryIO:
        return self.coding.open(self.image_path(name), object_id(name))

    def has_intact(self, name: BlobName) -> bool:
        return is_image_intact(self.image_path(name), name, self.coding)

    def has_hidden(self, name: BlobName, file: Path) -> bool:
        """Whether a hidden image is here. Release 0.2.0 kept it among the files of the home."""
        target = self.image_path(name)
        with suppress(OSError):  # it is copied, even if the disk has no hard links
            is_plain = self.coding.key is None
            if is_plain and not target.exists() and self.is_intact(digest := file_digest(file)):
                target.parent.mkdir(parents=True, exist_ok=True)
                target.hardlink_to(self.files / digest)
        return target.exists()

    # ------------------------------------------------------------ files of the home

    def stored_file(self, digest: str) -> Path:
        return self.files / self.coding.home_file(digest)

    def open_file(self, digest: str) -> BinaryIO:
        return self.coding.open(self.stored_file(digest), file_id(digest))

    def plain_file(self, digest: str) -> Path:
        """A path at which an intact file can be read."""
        if self.coding.key is None:
            return self.stored_file(digest)
        if not (path := self._work_file(digest)).exists():
            with self.open_file(digest) as file, disk.disk_faults(path.parent):
                write_file(file, path)
        return path

    def extract(self, digest: str, target: Path) -> None:
        """Replace `target` by an intact file of the backup, durably."""
        disk.make_folder(target.parent)
        unfinished = target.with_name(f".{target.name}.tmp")
        disk.remove_file(unfinished, missing_ok=True)
        with self.open_file(digest) as file:
            write_file(file, unfinished)
        make_durable(unfinished)
        disk.replace_file(unfinished, target)
        sync_folder(target.parent)

    def add_file(self, write: Callable[[Path], None]) -> str:
        """Store the file that `write` creates; return its digest. Equal files are stored once."""
        temporary = self.files / "unfinished"
        plain = temporary if self.coding.key is None else self._work_file(temporary.name)
        disk.remove_file(plain, missing_ok=True)
        try:
            write(plain)
        except (OSError, sqlite3.Error) as error:
            fault = disk.disk_fault(error, plain.parent)
            # The full disk is then the home's, not the backup's.
            if plain != temporary and isinstance(fault, disk.DiskFull):
                raise fault from error
            raise
        digest = file_digest(plain)
        if not self.is_intact(digest):
            if plain != temporary:
                with plain.open("rb") as file, disk.open_private(temporary, "wb") as copy:
                    _pass_on(file, self.coding.writer(copy, file_id(digest), plain.stat().st_size))
            make_durable(temporary)
            if not self.is_intact(digest, temporary):
                raise _written_wrongly(self.folder)
            disk.replace_file(temporary, self.stored_file(digest))
            sync_folder(self.files)
        disk.remove_file(plain, missing_ok=True)
        return digest

    def is_intact(self, digest: str, path: Path | None = None) -> bool:
        """Whether the file of this digest, or the one at `path`, has the right contents."""
        found = hashlib.sha256()
        try:
            with self.coding.open(path or self.stored_file(digest), file_id(digest)) as file:
                _pass_on(file, found.update)
        except (OSError, ValueError):  # ValueError: a damaged record has no digest there
            return False
        return found.hexdigest() == digest

    def remove_old_files(self, record: BackupRecord) -> None:
        """Remove files of the home that the record does not list, and unfinished copies."""
        listed = set(map(self.coding.home_file, record.all_files.values()))
        for file in self.files.iterdir():
            if file.name not in listed:
                disk.remove_file(file)
        for path in self.images(create=True).arriving.iterdir():
            disk.remove_file(path)


def _is_in_home(path: str) -> bool:
    return not Path(path).is_absolute() and ".." not in Path(path).parts


def file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def copy_file(source: Path, target: Path) -> None:
    """Copy a file to a new one that only its owner can read."""
    with source.open("rb") as reading:
        write_file(reading, target)


def write_file(source: BinaryIO, target: Path) -> None:
    """Like `copy_file`, but the source is an open file."""
    with disk.open_private(target, "xb") as copy:
        _pass_on(source, lambda piece: write_all(copy, piece))


def _pass_on(source: BinaryIO, write: Write) -> None:
    while piece := source.read(COPY_BYTES):
        write(piece)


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
    """Open a read-only copy of the index, without creating files beside it."""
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
        for file, (name, size) in listed_images(index, subfolder, fetched).items():
            if size is not None and sizes.get(file) != size:
                yield name


def is_image_intact(path: Path, name: BlobName, coding: Coding) -> bool:
    """Read an image, and compare it with its name."""
    try:
        with coding.open(path, object_id(name)) as file:
            return _read_image(file) == name.root
    except (OSError, Refused):
        return False


def _read_image(file: BinaryIO, write: Write = lambda _: None) -> Digest:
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
    unreadable: dict[BlobName, MeshError],
    coding: Coding = PLAIN,
) -> Iterator[tuple[int, int]]:
    """Copy images into a store in groups; yield each group's count and bytes once it is durable.

    Missing, damaged and unreadable images are added to `unreadable`. `coding` is the target's
    coding.

    Raises:
        OSError: the target cannot be written.
        Unavailable: the target does not return what was written, or the whole bucket fails.
    """
    remaining = iter(names)
    while group := tuple(islice(remaining, TOGETHER)):
        written: list[tuple[BlobName, Path]] = []
        for name in group:
            path, problem = _copy_image(source, target, name, coding)
            if problem:
                disk.remove_file(path)
                unreadable[name] = problem
            else:
                written.append((name, path))
        for _, path in written:
            make_durable(path)
        for name, path in written:
            if not is_image_intact(path, name, coding):
                raise _written_wrongly(target.folder)
        size = sum(path.stat().st_size for _, path in written)
        for folder in {target.add(path, name): None for name, path in written}:
            target.sync_folder(folder)
        yield len(written), size


def _copy_image(
    source: Callable[[BlobName], BinaryIO], target: BlobStore, name: BlobName, coding: Coding
) -> tuple[Path, MeshError | None]:
    """Copy an image to a temporary file; return its path, and any fault of the source."""
    path, copy = target.new_file()
    with copy:
        try:
            reading = source(name)
        except (OSError, disk.ObjectUnavailable) as error:
            return path, _source_fault(error)
        with reading:
            failed: list[OSError] = []
            store = coding.writer(copy, object_id(name), reading.seek(0, io.SEEK_END))
            reading.seek(0)

            def write(piece: bytes) -> None:
                try:
                    store(piece)
                except OSError as error:
                    failed.append(error)
                    raise

            try:
                if _read_image(reading, write) != name.root:
                    return path, _source_fault(None)
            except (OSError, Refused, disk.ObjectUnavailable) as error:
                if failed:
                    raise
                return path, _source_fault(error)
            # A rebuilt index takes the order of duplicate instances from these times.
            try:
                modified_ns = os.fstat(reading.fileno()).st_mtime_ns
            except io.UnsupportedOperation:  # an object of the bucket
                modified_ns = os.fstat(copy.fileno()).st_mtime_ns
        start_writeback(copy.fileno())
    with suppress(PermissionError):  # on a share the file may belong to another user
        os.utime(path, ns=(modified_ns, modified_ns))
    return path, None


def _source_fault(error: OSError | MeshError | None) -> MeshError:
    match error:
        case disk.ObjectUnavailable():
            return error.with_traceback(None)
        case ObjectLost():
            return Damaged("Its object in the S3 bucket is missing or damaged.")
        case FileNotFoundError():
            return Damaged("Its file is missing.")
        case OSError() if error.errno:
            return file_fault(error)
        case _:
            return Damaged("Its file is damaged.")


def studies_of(index: sqlite3.Connection, names: Iterable[BlobName]) -> tuple[str, ...]:
    """The Study Instance UIDs of images."""
    images = (image_of(index, object_id(name)) for name in names)
    return tuple(sorted({image.study_uid for image in images if image}))
