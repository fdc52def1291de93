"""Durable and private files, and the errors of disks."""

import errno
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from io import BytesIO, FileIO
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, TypeVar

from meshpacs.common import quoting
from meshpacs.common.errors import Damaged, LocalFault, MeshError, Reason, Refused, Unavailable
from meshpacs.common.mounts import network_fault, network_type

if TYPE_CHECKING:
    import sqlite3

Result = TypeVar("Result")

FULL_FLUSH = "PRAGMA fullfsync = ON"
"""Makes an SQLite connection flush as `sync_file` does. It has an effect only on macOS."""

WAITS_S = (0.001, 0.004, 0.015, 0.03, 0.05, 0.1, 0.2, 0.3, 0.3, 0.5, 0.5, 0.5, 0.5)
"""The pauses, 3 s in all, between attempts to rename or remove a file that is open on Windows."""

IN_USE = frozenset({5, 32, 33, 145})
"""Windows errors for an open file: access denied, sharing or lock violation, folder not empty."""


def sync_file(handle: int) -> None:
    """Wait until the written data is on the disk.

    On macOS, `fsync` alone would leave it in the disk's cache.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
        except OSError as error:  # some file systems, such as SMB, do not know the request
            if error.errno not in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL):
                raise
        else:
            return
    os.fsync(handle)


def _when_closed(change: Callable[[], Result]) -> Result:
    """Repeat a call while Windows refuses it: virus scanners open each new file for a moment."""
    for wait_s in WAITS_S:
        try:
            return change()
        except OSError as error:
            code = getattr(error, "winerror", None)
            if code is None and os.name == "nt" and isinstance(error, PermissionError):
                code = 5  # `open` gives no code of Windows
            if code not in IN_USE:
                raise
            time.sleep(wait_s)
    return change()


def read_file(path: Path) -> bytes:
    """`Path.read_bytes` that waits while another process on Windows replaces the file."""
    return _when_closed(path.read_bytes)


def replace_file(source: Path, target: Path) -> None:
    """`Path.replace` that waits for a virus scanner."""
    _when_closed(lambda: source.replace(target))


def remove_file(path: Path, *, missing_ok: bool = False) -> None:
    """`Path.unlink` that waits for a virus scanner."""
    _when_closed(lambda: path.unlink(missing_ok=missing_ok))


def remove_folder(folder: Path) -> None:
    """`shutil.rmtree` that waits for a virus scanner."""
    _when_closed(lambda: shutil.rmtree(folder))


def sqlite_uri(path: Path, options: str) -> str:
    """The URI of a database. SQLite accepts the server of a network share only in the path."""
    uri = path.absolute().as_uri()
    if not uri.startswith("file:///"):
        uri = "file://" + uri.removeprefix("file:")
    return f"{uri}?{options}"


def sync_folder(folder: Path, sync: Callable[[int], None] | None = None) -> None:
    """Make the entries of a folder durable. Some network file systems cannot."""
    if sys.platform == "win32":
        from meshpacs.windows.files import flush

        flush(folder)
        return
    handle = os.open(folder, os.O_RDONLY)
    try:
        (sync or sync_file)(handle)
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
    finally:
        os.close(handle)


def make_folder(folder: Path) -> None:
    """Create a folder durably; otherwise a power cut could remove it with all its files.

    An existing folder is made durable, too: the process that created it may have been killed before
    it did that.
    """
    if folder.parent != folder and not folder.parent.exists():  # a missing drive is its own parent
        make_folder(folder.parent)
    is_new = not folder.is_dir()
    folder.mkdir(exist_ok=True)
    if is_new:
        keep_private(folder)
    with suppress(PermissionError):  # an operator owns the parent folder and created this one
        sync_folder(folder.parent)


def write_durably(path: Path, data: bytes, *, shared: bool = False) -> None:
    """Replace a file atomically: after a crash it has either the old or the new content.

    The file is private, unless `shared` is set: then everyone who may use its folder may use it.
    """
    handle, name = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}.", suffix=".tmp")
    try:
        with os.fdopen(handle, "wb") as file:
            if shared:
                with suppress(OSError):  # on a share, its server decides
                    Path(name).chmod(path.parent.stat().st_mode & 0o666 | 0o600)
            else:
                keep_private(Path(name))
            file.write(data)
            file.flush()
            sync_file(file.fileno())
        replace_file(Path(name), path)
    except BaseException:
        remove_file(Path(name), missing_ok=True)
        raise
    sync_folder(path.parent)


def owner_only(path: str, flags: int) -> int:
    """An `opener` for exports: a new file has mode 0600.

    On Windows it inherits its folder's rights, so that the recipient of a stick can read it.
    """
    return os.open(path, flags, 0o600)


def write_secret(path: Path, data: bytes) -> None:
    """Write a file that only its owner can read, with mode 0600 or an ACL on Windows.

    `write_durably` sets these permissions before it writes, so others can never read the content.
    """
    write_durably(path, data)


def open_private(path: Path, mode: str) -> BinaryIO:
    """Open a file unbuffered. A new one is readable by its owner only: it holds patients' data."""

    def opener(name: str, flags: int) -> int:
        return os.open(name, flags | getattr(os, "O_BINARY", 0), 0o600)

    return open(path, mode, buffering=0, opener=opener)  # type: ignore[return-value]


class TemporaryFile(FileIO):
    """A new private file that is removed when it is closed.

    Unlike a `NamedTemporaryFile`, it can be opened again by its name on Windows, too.
    """

    def __init__(self, folder: Path) -> None:
        handle, name = tempfile.mkstemp(dir=folder)
        super().__init__(handle, "r+b")
        self.name = name

    def close(self) -> None:
        if not self.closed:
            super().close()
            with suppress(OSError):
                remove_file(Path(self.name))


def read_secret(path: Path) -> bytes:
    """Read a private file.

    Raises:
        LocalFault: the file is missing, or others can read it.
    """
    try:
        if sys.platform != "win32" and path.stat().st_mode & 0o077:
            # An SMB mount has fixed modes, which `chmod` does not change.
            raise network_fault(path.parent) or LocalFault(
                "{path} can be read by others than its owner.", "Run `chmod 600 {quoted}`."
            ).format(path=path, quoted=quoting.quote(str(path)))
        return read_file(path)
    except FileNotFoundError as error:
        raise LocalFault("{path} is missing.", "Restore this file from a backup.").format(
            path=path
        ) from error


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Lock a file against other processes while the block reads and replaces it."""
    with path.with_name(f".{path.name}.lock").open("a+b") as file:
        lock_file(file.fileno(), wait=True)
        try:
            yield
        finally:
            unlock_file(file.fileno())


LOCK_WAIT_S = 60.0

LOCK_OFFSET = 1 << 30
"""Position of the locked byte on Windows, where locked bytes cannot be read."""


def lock_file(handle: int, *, wait: bool = False) -> None:
    """Lock an open file. Raises OSError if another process has locked it; Windows waits 60 s."""
    if sys.platform == "win32":
        import msvcrt

        os.lseek(handle, LOCK_OFFSET, os.SEEK_SET)
        # LK_LOCK would try only ten times, which a few threads at once can use up.
        deadline = time.monotonic() + LOCK_WAIT_S
        while wait and time.monotonic() < deadline:
            with suppress(OSError):
                msvcrt.locking(handle, msvcrt.LK_NBLCK, 1)
                return
            time.sleep(0.01)
        msvcrt.locking(handle, msvcrt.LK_NBLCK, 1)
    else:
        import fcntl

        fcntl.flock(handle, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)


def unlock_file(handle: int) -> None:
    """Unlock a file that `lock_file` has locked."""
    if sys.platform == "win32":
        import msvcrt

        os.lseek(handle, LOCK_OFFSET, os.SEEK_SET)
        msvcrt.locking(handle, msvcrt.LK_UNLCK, 1)
    else:
        import fcntl

        fcntl.flock(handle, fcntl.LOCK_UN)


def keep_private(path: Path) -> None:
    """On Windows, make a file or folder private if all users can open it, with its future content.

    Its ACL then admits this user, administrators and the service. The rights on a share are left to
    its server, and a file system without ACLs (FAT) must not prevent a start.
    """
    if sys.platform == "win32":
        from meshpacs.windows import files, sddl

        with suppress(OSError):
            if not (sddl.is_private(files.read_security(path)) or network_type(path)):
                files.set_acl(path, sddl.private_acl(files.current_user(), folder=path.is_dir()))


def unreadable_source(error: OSError) -> Refused:
    """The refusal of an instance whose source cannot be read."""
    return Refused(Reason.UNREADABLE, "It cannot be read: {message}.").format(
        message=_message(error)
    )


class DiskFull(Unavailable):
    """The disk is full. Nothing was acknowledged, and nothing is half written."""


class DiskReserveReached(DiskFull):
    """The remaining disk space is reserved for the node itself."""


class DiskReadOnly(Unavailable):
    """The archive's folder cannot be written. Stored instances can still be read."""


class BucketUnavailable(Unavailable):
    """A request to the S3 store has failed. That says nothing about the objects."""

    code = ""
    """The store's error code, if it has answered."""


class ObjectUnavailable(BucketUnavailable):
    """The S3 store works, but not for this object.

    A job reports the object and continues with the next one.
    """


class ObjectUnreadable(ObjectUnavailable):
    """The store keeps failing to return this object. Uploading a good copy repairs it."""


class ObjectInColdStorage(ObjectUnavailable):
    """The object is intact, but must be restored from an archive storage class to be read."""


class ObjectLocked(ObjectUnavailable):
    """Object Lock forbids deleting the object."""


class IndexBusy(Unavailable):
    """Another process uses the index."""


class IndexDamaged(Damaged):
    """The index file is damaged. The instances are not affected."""


FULL = frozenset({errno.ENOSPC, errno.EDQUOT}) if hasattr(errno, "EDQUOT") else {errno.ENOSPC}
READ_ONLY = frozenset({errno.EROFS, errno.EACCES, errno.EPERM})


def no_file_handles(error: BaseException) -> Unavailable | None:
    """The fault to report if the error means that file handles are used up; otherwise None."""
    import sqlite3

    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(no_file_handles, error.exceptions)), None)
    if isinstance(error, sqlite3.Error) and _primary(error) == sqlite3.SQLITE_CANTOPEN:
        try:  # SQLite does not say why. It needs a database, its log and its shared memory.
            with ExitStack() as opened:
                for _ in range(3):
                    opened.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        except OSError as cause:
            error = cause
    if not isinstance(error, OSError) or error.errno not in (errno.EMFILE, errno.ENFILE):
        return None
    return Unavailable(
        "The node has run out of file handles: too many files and connections are open.",
        "Raise its limit (`ulimit -n`, or LimitNOFILE with systemd), and restart it.",
    )


def disk_fault(error: "OSError | sqlite3.Error", where: Path) -> MeshError:
    """Translate an error of the operating system or SQLite that occurred at this path."""
    import sqlite3

    if (fault := no_file_handles(error)) is not None:
        return fault
    match error:
        case OSError() if error.errno in FULL:
            kind = "full"
        case OSError() if error.errno in READ_ONLY:
            kind = "read-only"
        case sqlite3.Error():
            kind = {
                sqlite3.SQLITE_FULL: "full",
                sqlite3.SQLITE_READONLY: "read-only",
                sqlite3.SQLITE_CANTOPEN: "read-only",
                sqlite3.SQLITE_BUSY: "busy",
                sqlite3.SQLITE_CORRUPT: "damaged",
                sqlite3.SQLITE_NOTADB: "damaged",
            }.get(_primary(error), "other")
        case _:
            kind = "other"
    if kind == "full":
        return DiskFull(
            "The disk that holds {where} is full.", "Make room on it; then try again."
        ).format(where=where)
    if kind == "read-only":
        return DiskReadOnly(
            "{where} cannot be written.", "Check that the disk is writable and who owns it."
        ).format(where=where)
    if kind == "busy":
        if share := network_fault(where):  # an SMB mount refuses SQLite's locks
            return IndexBusy(share.what, share.mend)
        return IndexBusy(
            "The index in {where} is in use by another process.",
            "Stop the other process; one home belongs to one process.",
        ).format(where=where)
    if isinstance(error, OSError) and error.errno == errno.EXDEV:
        return Unavailable(
            "The folders in {where} are on different disks.",
            "Put them all on one disk, and restart the node.",
        ).format(where=where)
    if kind == "damaged":
        return IndexDamaged(
            "The index {where} is damaged.",
            "Restart the node: it then builds a new index from the stored instances.",
        ).format(where=where)
    return Unavailable(
        "{where} could not be read or written: {message}.",
        "Check the disk; the operating system's log may say more.",
    ).format(where=where, message=_message(error))


def _primary(error: "sqlite3.Error") -> int:
    """SQLite's primary result code, the low byte of the extended one."""
    return int(getattr(error, "sqlite_errorcode", None) or 0) & 0xFF


def _message(error: "OSError | sqlite3.Error") -> str:
    # Not str(OSError): it contains the file name, which on import media may name a patient.
    if isinstance(error, OSError):
        return error.strerror or type(error).__name__
    return str(error)


def write_all(file: BinaryIO, *pieces: bytes | bytearray | memoryview) -> None:
    """Write all pieces in order, even if an unbuffered file accepts only a part at a time.

    One system call is used where possible. A preface that is written separately shifts the
    following data across page boundaries, which cost a quarter of the time (0.27 ms/MB instead of
    0.20, measured).
    """
    left = [memoryview(piece) for piece in pieces if piece]
    while left:
        if len(left) > 1 and hasattr(os, "writev"):
            written = os.writev(file.fileno(), left)
        else:
            written = file.write(left[0])
        while left and written >= len(left[0]):
            written -= len(left.pop(0))
        if written:
            left[0] = left[0][written:]


def filled_bytes(size: int, fill: Callable[[memoryview], object]) -> bytes:
    """Create a bytes object that `fill` writes in place, which saves a copy."""
    memory = BytesIO(bytes(size))
    with memory.getbuffer() as buffer:
        fill(buffer)
    return memory.getvalue()


@contextmanager
def disk_faults(path: Path) -> Iterator[None]:
    """Raise the `disk_fault` of an `OSError` in the block."""
    try:
        yield
    except OSError as error:
        raise disk_fault(error, path) from error
