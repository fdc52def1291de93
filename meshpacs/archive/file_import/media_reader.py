"""Finds files that may be instances: in folders, in zip files, and by the DICOMDIR of a medium.

Whether a file is DICOM is decided by its bytes, never by its name. Unreadable files and folders are
reported and skipped. Links are followed, but no folder is searched twice.

Nothing in a zip file is trusted: neither sizes nor names nor offsets. Nothing is unpacked to a name
that the zip file has chosen, and zip files in zip files are not opened. The standard library's many
errors for damaged zip files all mean here that this file cannot be read, and the next one may.

If a DICOMDIR lists missing files, they are counted and the rest is stored. If all seem to be
missing although images were found, only the DICOMDIR is malformed or misplaced.
"""

import io
import os
import re
import struct
import zipfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cache, cached_property, partial
from pathlib import Path
from threading import Lock
from typing import BinaryIO, Self

from meshpacs.archive.file_import.orthanc_storage import content_size, read_compressed
from meshpacs.common import limits
from meshpacs.common.disk import unreadable_source
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.structs import Frozen
from meshpacs.dataset.byte_stream import FileWindow, file_reader
from meshpacs.dataset.header_scanner import HeaderScanner
from meshpacs.dataset.part10 import MEDIA_DIRECTORY, file_meta_of

CHUNK_BYTES = 1024 * 1024

RECORDS = 0x0004_1220
"""Directory Record Sequence (PS3.3 F.3)."""

FILE_ID = 0x0004_1500
"""Referenced File ID: path components, from the folder of the DICOMDIR (PS3.10 8.2)."""

DIRECTORY_NAME = re.compile(r"(.*/)?dicomdir\.?(;1)?", re.IGNORECASE)
"""The path of a DICOMDIR, also as ISO 9660 writes it. The first group is its folder."""

ZIP_SIGNATURES = frozenset({b"PK\3\4", b"PK\5\6"})
"""The first bytes of a zip file; the second if it is empty (APPNOTE.TXT 4.3.7, 4.3.16)."""

ZIP_METHODS = frozenset({zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED})
"""The compression methods that need bounded memory.

With bzip2 the standard library unpacks all the input that it has read at once, which can grow a
million times. LZMA files choose for themselves how much memory they need.
"""

ZIP_ERRORS = (
    zipfile.BadZipFile, NotImplementedError, RuntimeError, zlib.error, EOFError, struct.error,
    ValueError, OverflowError,
)  # fmt: skip
"""Errors of reading a damaged, encrypted or unusual zip file, besides OSError; found by changing
bytes. ValueError means a name in no encoding, OverflowError an offset of 64 bits."""


class MediaFile(Frozen):
    """A file that may be an instance."""

    name: str
    """The name for the importing user. Not for logs, as users name folders after patients."""
    size_bytes: int
    chunks: Callable[[], Iterator[bytes]]
    """Reads the file; raises `Refused` if that fails."""
    zip_file: Path | None = None
    """The zip file that contains the file, if any."""


class UnreadableSource(Frozen):
    """A file or folder that cannot be read, or a DICOMDIR whose medium is incomplete."""

    name: str
    fault: Refused


class Media:
    """Finds files under some paths. A zip file stays open until its files are read."""

    def __init__(self, avoid: Path | None = None) -> None:
        """`avoid` is a folder that is not searched: the archive's own."""
        self._zip_files: dict[ZipSource, None] = {}
        self._avoid = _identity(avoid) if avoid else None

    def find(self, paths: Iterable[Path]) -> Iterator[MediaFile | UnreadableSource]:
        """Find all files, sorted by name within each folder."""
        for path in paths:
            if path.is_dir():
                yield from self._search_folder(path)
            elif path.exists():
                yield from self._open_file(path, expand=True)
            else:
                yield UnreadableSource(
                    str(path), Refused(Reason.UNREADABLE, "There is no such file or folder.")
                )

    def _search_folder(self, top: Path) -> Iterator[MediaFile | UnreadableSource]:
        seen = {self._avoid}
        waiting = [top]
        while waiting:
            folder = waiting.pop()
            try:
                identity = _identity(folder)
                if identity in seen:
                    continue  # a link to a folder that was searched, or the archive
                seen.add(identity)
                found = sorted(folder.iterdir())
            except OSError as error:
                yield UnreadableSource(str(folder), unreadable_source(error))
                continue
            folders = []
            for path in found:
                if path.is_dir():
                    folders.append(path)
                elif path.is_file():  # no pipes, sockets or devices
                    yield from self._open_file(path, expand=False)
            waiting.extend(reversed(folders))

    def _open_file(self, path: Path, *, expand: bool) -> Iterator[MediaFile | UnreadableSource]:
        """Yield one file, or the files inside it if it is a zip file.

        With `expand`, also yield the files that a DICOMDIR references. When a folder is searched,
        those are found anyway.
        """
        try:
            with path.open("rb") as file:
                head = file.read(132)
                size = file.seek(0, os.SEEK_END)
                if head[128:] != b"DICM":
                    if head[:4] in ZIP_SIGNATURES:
                        yield from self._open_zip(path)
                        return
                    if (inflated := content_size(head, size)) is not None:
                        chunks = partial(read_compressed, path, inflated)
                        yield MediaFile(str(path), inflated, chunks)
                        return
                elif expand or DIRECTORY_NAME.fullmatch(path.name):
                    if expand:
                        yield from _find_referenced(path, file)
                    find = partial(locate, path.parent, names=cache(_other_spellings))
                    if fault := _missing_files(file, find):
                        yield UnreadableSource(str(path), fault)
                        return
        except OSError as error:
            yield UnreadableSource(str(path), unreadable_source(error))
            return
        yield MediaFile(str(path), size, partial(_read_file, path))

    def _open_zip(self, path: Path) -> Iterator[MediaFile | UnreadableSource]:
        try:
            zip_file = ZipSource(path, lambda closed: self._zip_files.pop(closed, None))
        except Refused as refusal:
            yield UnreadableSource(str(path), refusal)
            return
        self._zip_files[zip_file] = None
        try:
            for member in zip_file.members():
                name = f"{path}!{printable(member.filename)}"
                fault = _refusal_of(member) or zip_file.missing_files(member)
                if fault is None:
                    yield MediaFile(name, member.file_size, zip_file.reader(member), path)
                else:
                    yield UnreadableSource(name, fault)
        finally:
            zip_file.release()

    def __enter__(self) -> Self:
        """Keep zip files open within the context."""
        return self

    def __exit__(self, *_: object) -> None:
        """Close zip files of which not all files were read."""
        for zip_file in list(self._zip_files):
            zip_file.close()


def _identity(folder: Path) -> tuple[int, int]:
    found = folder.stat()
    return found.st_dev, found.st_ino


def _read_file(path: Path) -> Iterator[bytes]:
    try:
        with path.open("rb", buffering=0) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk
    except OSError as error:
        raise unreadable_source(error) from None


def _find_referenced(path: Path, file: BinaryIO) -> Iterator[MediaFile | UnreadableSource]:
    """Find the files that a DICOMDIR names; none if the file is another kind of DICOM."""
    try:
        file_ids = read_directory(file)
    except Refused as refusal:
        yield UnreadableSource(str(path), refusal)
        return
    names = cache(_other_spellings)
    for parts in file_ids:
        target = locate(path.parent, parts, names)
        if target is None:
            name = f"{path}: {printable('/'.join(parts))}"
            what = "The DICOMDIR names this file, which is missing."
            yield UnreadableSource(name, Refused(Reason.UNREADABLE, what, "Copy the whole medium."))
        else:
            yield MediaFile(str(target), target.stat().st_size, partial(_read_file, target))


def _missing_files(
    directory: BinaryIO, find: Callable[[tuple[str, ...]], object]
) -> Refused | None:
    """Report how many files of a DICOMDIR `find` does not find; None if none, or if malformed."""
    try:
        file_ids = read_directory(directory)
    except Refused:
        return None
    if not (missing := sum(not find(parts) for parts in file_ids)):
        return None
    return Refused(
        Reason.INCOMPLETE_MEDIUM,
        "The medium lacks {n} of the {total} files that its DICOMDIR lists.",
        "Copy the whole medium.",
    ).format(n=missing, total=len(file_ids))


def read_directory(file: BinaryIO) -> list[tuple[str, ...]]:
    """The file IDs that a DICOMDIR lists; none if the file is another kind of DICOM.

    Raises:
        Refused: it is a malformed DICOMDIR.
    """
    file.seek(0)
    head = file.read(limits.MAX_FILE_META_BYTES)
    preface = file_meta_of(head, directory=True)
    if preface.media_class != MEDIA_DIRECTORY:
        return []
    size = file.seek(0, os.SEEK_END) - preface.offset
    window = FileWindow(file_reader(file, preface.offset, size), size)
    scanner = HeaderScanner(
        window, "latin_1", items_limit=limits.MAX_ZIP_MEMBERS, kept_limit=limits.MAX_HEADER_BYTES
    )
    record = scanner.run({RECORDS: {FILE_ID: "CS"}}, preface.transfer_syntax)
    found: dict[tuple[str, ...], None] = {}
    for item in record.get(RECORDS, ()):
        if not isinstance(item, str):
            parts = tuple(part for part in item.get(FILE_ID, ()) if isinstance(part, str))
            if parts:
                found[parts] = None
    return list(found)


def _other_spellings(folder: Path) -> dict[str, Path | None]:
    """Index a folder's files by the other spellings that a file ID may use for them.

    The keys are the names in lower case and without a version, both with and without the extension.
    A key maps to None if several files differ only in the extension.
    """
    names = {path: path.name.casefold().partition(";")[0] for path in folder.iterdir()}
    stems: dict[str, Path | None] = {}
    for path, name in names.items():
        stem = name.rpartition(".")[0]
        stems[stem] = None if stem in stems else path
    return stems | {name: path for path, name in reversed(names.items())}


def locate(
    folder: Path,
    parts: tuple[str, ...],
    names: Callable[[Path], dict[str, Path | None]] = _other_spellings,
) -> Path | None:
    """Find the file that a file ID names below this folder.

    Upper and lower case may differ, as media are often mounted or copied in lower case. The file
    may have an extension (PS3.10 8.2) or a version (`;1`, ISO 9660) that the file ID lacks. A file
    outside the folder is never found: each part is one name, and no link may lead out. For
    many files, pass a cache of `names`, so that each folder is listed once.
    """
    path = folder
    for part in parts:
        if part in {"", ".", ".."} or "/" in part or "\\" in part or ":" in part:
            return None
        exact = path / part
        try:
            found = exact if exact.exists() else names(path).get(part.casefold())
        except OSError:  # also for a name that no file can have
            return None
        if found is None:
            return None
        path = found
    inside = path.is_file() and path.resolve().is_relative_to(folder.resolve())
    return path if inside else None


class ZipSource:
    """One zip file. It is closed when all its readers have finished."""

    def __init__(self, path: Path, closed: Callable[["ZipSource"], None]) -> None:
        """Open the zip file; the caller must `release` it. `closed` is called when it closes.

        Raises:
            Refused: it is damaged, or would grow too much.
        """
        self._closed = closed
        self._users = 1
        self._lock = Lock()
        try:
            self._file = _LimitedReads(path.open("rb", buffering=0))
        except OSError as error:
            raise unreadable_source(error) from None
        try:
            self._zip = zipfile.ZipFile(self._file)
            self._check_sizes(self._file.seek(0, io.SEEK_END))
        except (*ZIP_ERRORS, OSError):
            self._file.close()
            raise Refused(Reason.UNREADABLE, "It is a damaged zip file.") from None
        except BaseException:
            self._file.close()
            raise

    def _check_sizes(self, size: int) -> None:
        # Members may overlap: then each of thousands grows within the limit for one, and together
        # they fill any disk.
        unpacked = sum(member.file_size for member in self.members() if not _grows(member))
        if unpacked > max(limits.MAX_HEADER_BYTES, limits.MAX_COMPRESSION_RATIO * size):
            raise _too_large()

    def members(self) -> list[zipfile.ZipInfo]:
        """All members of the zip file that are not folders."""
        # Not `is_dir`, which fails for an empty name.
        return [member for member in self._zip.infolist() if not member.filename.endswith("/")]

    def missing_files(self, member: zipfile.ZipInfo) -> Refused | None:
        """If a member is a DICOMDIR, report how many of its files the zip file lacks."""
        if named := DIRECTORY_NAME.fullmatch(member.filename.replace("\\", "/")):
            folder = named[1] or ""
            with suppress(*ZIP_ERRORS, OSError, Refused), self._zip.open(member) as file:
                data = io.BytesIO()
                while data.tell() < limits.MAX_HEADER_BYTES and (chunk := file.read(CHUNK_BYTES)):
                    data.write(chunk)
                return _missing_files(
                    data, lambda parts: (folder + "/".join(parts)).casefold() in self._spellings
                )
        return None

    @cached_property
    def _spellings(self) -> set[str]:
        """The members' paths in lower case, also without version and extension, as in `locate`."""
        paths = (member.filename.replace("\\", "/").casefold() for member in self.members())
        names = {path.removesuffix(";1") for path in paths}
        return names | {name.rpartition(".")[0] for name in names}

    def reader(self, member: zipfile.ZipInfo) -> Callable[[], Iterator[bytes]]:
        """A function that reads a member once. Until then the zip file stays open."""
        with self._lock:
            self._users += 1
        return partial(self._read, member)

    def _read(self, member: zipfile.ZipInfo) -> Iterator[bytes]:
        try:
            with self._zip.open(member) as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk
        except OSError as error:
            raise unreadable_source(error) from None
        except ZIP_ERRORS:
            raise _not_unpackable() from None
        finally:
            self.release()

    def release(self) -> None:
        """Decrement the reference count, and close the zip file when it reaches zero."""
        with self._lock:
            self._users -= 1
            last = not self._users
        if last:
            self.close()

    def close(self) -> None:
        """Close the zip file at once, even if it is being read."""
        self._zip.close()
        self._file.close()
        self._closed(self)


class _LimitedReads(io.BufferedReader):
    """A file that refuses very long reads.

    Python reads a zip's list of files in one go. Which of several lengths in the file it believes
    depends on Python's version, so the read itself is limited.
    """

    def __init__(self, raw: io.FileIO) -> None:
        super().__init__(raw)
        self._size = self.seek(0, io.SEEK_END)

    def read(self, size: int | None = -1, /) -> bytes:
        if size is None or size < 0:
            size = self._size - self.tell()
        if size > limits.MAX_ZIP_DIRECTORY_BYTES:
            raise Refused(Reason.TOO_LARGE, "Its list of files is too long.", "Unpack it first.")
        return super().read(size)


def _refusal_of(member: zipfile.ZipInfo) -> Refused | None:
    """The reason to refuse a member of the zip file; None if it may be unpacked."""
    if _grows(member):
        return _too_large()
    return None if member.compress_type in ZIP_METHODS else _not_unpackable()


def _grows(member: zipfile.ZipInfo) -> bool:
    return member.file_size > max(
        limits.MAX_HEADER_BYTES, limits.MAX_COMPRESSION_RATIO * max(member.compress_size, 1)
    )


def _too_large() -> Refused:
    return Refused(
        Reason.TOO_LARGE, "It would expand more than {limit} times, so it is a zip bomb or damaged."
    ).format(limit=limits.MAX_COMPRESSION_RATIO)


def _not_unpackable() -> Refused:
    return Refused(
        Reason.UNREADABLE,
        "This file in the zip is damaged, encrypted, or compressed in an unusual way.",
        "Unpack it first.",
    )


def printable(name: str) -> str:
    """Make a name from a medium safe to print: a terminal would obey its control characters."""
    return "".join(c if c.isprintable() else "\ufffd" for c in name)
