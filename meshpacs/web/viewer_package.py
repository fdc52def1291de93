"""The OHIF viewer in the node's home: takes its npm package, and finds its files.

Files are stored compressed, as browsers take them. A running node uses a change at the next
request.
"""

import gzip
import hashlib
import re
import shutil
import tarfile
from base64 import b64encode
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

import msgspec

from meshpacs.common import disk
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import WatchedFile
from meshpacs.common.limits import MAX_VIEWER_BYTES, MAX_VIEWER_FILES
from meshpacs.common.structs import Frozen

TRIED: Mapping[str, str] = {
    "3.13.2": "WZdxmpmG7rqFgW9ZJLcbgr3XCtLi1KDNPoMaeY5PPe6j4G4fjEjjkycZM6C6Zk2F87BKxFfpq+jd5xXZB9E8"
    "EA=="
}
"""Versions that were tried with meshpacs, and the SHA-512 of their packages as npm writes it."""

DIST = PurePosixPath("package/dist")
"""The built viewer in its package."""


class ViewerPackage(Frozen):
    """The viewer that is here."""

    version: str
    files: frozenset[str]
    """Paths below its address."""


def add_viewer(folder: Path, package: Path, *, untried: bool = False) -> ViewerPackage:
    """Put the viewer of an npm package into `folder`, instead of the one that is there.

    Raises:
        LocalFault: this is no such package, or one that was not tried and `untried` is false.
    """
    try:
        with package.open("rb") as file:
            digest = b64encode(hashlib.file_digest(file, "sha512").digest()).decode()
    except OSError as error:
        raise LocalFault(f"Cannot read {package}: {error.strerror}.") from error
    if digest not in TRIED.values() and not untried:
        raise LocalFault(
            f"{package} is no version of the viewer that was tried with meshpacs.",
            f"`npm pack @ohif/app@{[*TRIED][-1]}` gets one. The viewer's scripts see all patients' "
            "data, so add another version, with --untried, only if you trust its source.",
        )
    new = folder.with_name(f"{folder.name}.new")
    try:
        shutil.rmtree(new, ignore_errors=True)
        disk.make_folder(new)
        added = _unpack(package, new)
        disk.write_durably(new / "viewer.json", msgspec.json.encode(added) + b"\n")
        remove_viewer(folder)
        disk.replace_file(new, folder)
    except (tarfile.TarError, EOFError, gzip.BadGzipFile) as error:
        raise _no_package(package) from error
    except OSError as error:
        raise disk.disk_fault(error, folder) from error
    finally:
        shutil.rmtree(new, ignore_errors=True)
    return added


def _unpack(package: Path, folder: Path) -> ViewerPackage:
    files: set[str] = set()
    version, size = "", 0
    with tarfile.open(package, "r:gz") as archive:
        for member in archive:
            path = PurePosixPath(member.name)
            content = archive.extractfile(member) if member.isfile() else None
            if content is None or ".." in path.parts:
                continue
            size += member.size
            if size > MAX_VIEWER_BYTES or len(files) >= MAX_VIEWER_FILES:
                raise _no_package(package)
            if path == DIST.with_name("package.json"):
                found = re.search(rb'"version": *"([0-9A-Za-z.+-]{1,64})"', content.read())
                version = found[1].decode() if found else ""
            elif path.is_relative_to(DIST):
                name = str(path.relative_to(DIST))
                file = folder / f"{name}.gz"
                file.parent.mkdir(parents=True, exist_ok=True)
                with gzip.open(file, "wb", compresslevel=6) as compressed:
                    shutil.copyfileobj(content, compressed)
                files.add(name)
    if not version or "index.html" not in files:
        raise _no_package(package)
    return ViewerPackage(version, frozenset(files))


def _no_package(package: Path) -> LocalFault:
    return LocalFault(f"{package} has no built OHIF viewer.", "Get one with `npm pack @ohif/app`.")


def remove_viewer(folder: Path) -> bool:
    """Remove the viewer, and return whether there was one."""
    if not folder.exists():
        return False
    old = folder.with_name(f"{folder.name}.old")
    with disk.disk_faults(folder):
        shutil.rmtree(old, ignore_errors=True)
        disk.replace_file(folder, old)
        disk.remove_folder(old)
    return True


def _read_package(file: Path) -> ViewerPackage | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=ViewerPackage)
    except (FileNotFoundError, msgspec.DecodeError):
        return None


class ViewerFiles:
    """The viewer's files, for a running node."""

    def __init__(self, folder: Path) -> None:
        """`package` reads the folder again when it has changed."""
        self._folder = folder
        self._package = WatchedFile(folder / "viewer.json", _read_package, None)

    @property
    def package(self) -> ViewerPackage | None:
        """The viewer; None if there is none."""
        return self._package.now

    def find(self, name: str) -> Path | None:
        """The compressed file with this path; None if there is none."""
        package = self.package
        if package is None or name not in package.files:
            return None
        return self._folder / f"{name}.gz"
