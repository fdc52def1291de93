"""The OHIF viewer: installs its npm package in the node's home, and finds its files.

Files are stored compressed, as they are sent to browsers. A running node applies a change at the
next request.
"""

import gzip
import hashlib
import re
import shutil
import sys
import tarfile
import zlib
from base64 import b64encode
from collections.abc import Iterator, Mapping
from io import BufferedIOBase
from pathlib import Path, PurePosixPath
from typing import IO

import msgspec

from meshpacs.common import disk, limits
from meshpacs.common.errors import LocalFault
from meshpacs.common.json_file import WatchedFile
from meshpacs.common.structs import Frozen
from meshpacs.node.core.pending_changes import record_change

TESTED: Mapping[str, str] = {
    "3.13.2": "WZdxmpmG7rqFgW9ZJLcbgr3XCtLi1KDNPoMaeY5PPe6j4G4fjEjjkycZM6C6Zk2F87BKxFfpq+jd5xXZB9E8"
    "EA=="
}
"""The SHA-512 of each tested version's package, as npm writes it. Append a new version: earlier
ones stay, so that a home's copy of them gives way to the bundled viewer."""

BUNDLED = Path(sys.prefix, "share", "meshpacs", "viewer")
"""The viewer of the Debian package and the container; `scripts/bundle_viewer.py` puts it there."""

DIST = PurePosixPath("package/dist")
"""The built viewer in its package."""

GET_IT = "Get the tested version with `npm pack @ohif/app@{tested}`."
KEEP_PACKED = "Use the .tgz file itself. In Safari, turn off “Open safe files after downloading”."


def tested_version() -> str:
    """The version that this release of meshpacs was tested with."""
    return list(TESTED)[-1]


class ViewerPackage(Frozen):
    """An unpacked viewer."""

    version: str
    files: frozenset[str]
    """The paths of the viewer's files, relative to its address."""
    sha512: str
    """The SHA-512 of the viewer's package."""

    @property
    def was_tested(self) -> bool:
        """Whether this or an earlier release of meshpacs was tested with it."""
        return self.sha512 == TESTED.get(self.version)


def add_viewer(folder: Path, package: Path, *, untried: bool = False) -> ViewerPackage:
    """Install the viewer of an npm package in a home's `folder`, replacing any that is there.

    Raises:
        LocalFault: this is no such package, or not the tested one and `untried` is false.
    """
    try:
        file = package.open("rb")
    except OSError as error:
        raise LocalFault("{file} cannot be read: {cause}.").format(
            file=package, cause=error.strerror
        ) from error
    new = folder.with_name(f"{folder.name}.new")
    with file, disk.disk_faults(folder), disk.locked(folder):
        try:
            shutil.rmtree(new, ignore_errors=True)
            added = unpack_viewer(file, new, untried=untried)
            _remove(folder)
            disk.replace_file(new, folder)
        finally:
            shutil.rmtree(new, ignore_errors=True)
    kind = "" if added.was_tested else ", untested"
    record_change(folder.parent, f"full viewer added: OHIF {added.version}{kind}")
    return added


def unpack_viewer(file: BufferedIOBase, folder: Path, *, untried: bool = False) -> ViewerPackage:
    """Check a package, and only then write its viewer and licence into the new `folder`.

    Raises:
        LocalFault: as `add_viewer` does.
    """
    found = _examine(file)
    if found.sha512 != TESTED[tested_version()] and not untried:
        raise LocalFault(
            "The file has OHIF {version}, but differs from the tested package."
            if found.version == tested_version()
            else "The file has OHIF {version}, but the tested version is {tested}.",
            "Get that with `npm pack @ohif/app@{tested}`. The viewer's scripts see all patients' "
            "data, so add another one, with --untried, only if you trust its source.",
        ).format(version=found.version, tested=tested_version())
    disk.make_folder(folder)
    for path, content in _members(file):
        if path == DIST.with_name("LICENSE"):
            with (folder / path.name).open("wb") as licence:
                shutil.copyfileobj(content, licence)
        elif DIST in path.parents:
            target = folder / f"{path.relative_to(DIST)}.gz"
            target.parent.mkdir(parents=True, exist_ok=True)
            with gzip.open(target, "wb", compresslevel=6) as compressed:
                shutil.copyfileobj(content, compressed)
    disk.write_durably(folder / "viewer.json", msgspec.json.encode(found) + b"\n")
    return found


def _examine(file: BufferedIOBase) -> ViewerPackage:
    """Describe the viewer in a package file. Raises LocalFault if it has none, with the reason."""
    if file.read(tarfile.BLOCKSIZE)[257:262] == b"ustar":  # the mark of an uncompressed tar file
        raise LocalFault(
            "The file has been unpacked, as some browsers do after a download.", KEEP_PACKED
        )
    file.seek(0)
    digest = b64encode(hashlib.file_digest(file, "sha512").digest()).decode()
    version = ""
    files = set[str]()
    try:
        for path, content in _members(file):
            if path == DIST.with_name("package.json"):
                found = re.search(rb'"version": *"([0-9A-Za-z.+-]{1,64})"', content.read(1 << 20))
                version = found[1].decode() if found else ""
            elif DIST in path.parents:
                files.add(str(path.relative_to(DIST)))
    except (tarfile.TarError, EOFError, gzip.BadGzipFile, zlib.error) as error:
        if version or files or isinstance(error, EOFError):
            raise LocalFault("The file is incomplete or damaged.", GET_IT).format(
                tested=tested_version()
            ) from error
    if not version or "index.html" not in files:
        raise LocalFault("The file is not a package of the OHIF viewer.", GET_IT).format(
            tested=tested_version()
        )
    return ViewerPackage(version, frozenset(files), digest)


def _members(file: BufferedIOBase) -> Iterator[tuple[PurePosixPath, IO[bytes]]]:
    file.seek(0)
    size = 0
    with tarfile.open(fileobj=file, mode="r:gz") as archive:
        for count, member in enumerate(archive, 1):
            size += member.size
            if size > limits.MAX_VIEWER_BYTES or count > limits.MAX_VIEWER_FILES:
                raise LocalFault(
                    "The package has more than {files} files or {mib} MiB.", GET_IT
                ).format(
                    files=limits.MAX_VIEWER_FILES,
                    mib=limits.MAX_VIEWER_BYTES // limits.MIB,
                    tested=tested_version(),
                )
            path = PurePosixPath(member.name)
            content = archive.extractfile(member) if member.isfile() else None
            if content is not None and ".." not in path.parts:
                yield path, content


def remove_viewer(folder: Path) -> bool:
    """Remove a home's viewer, and return whether there was one."""
    with disk.disk_faults(folder), disk.locked(folder):
        removed = _remove(folder)
    if removed:
        record_change(folder.parent, "full viewer removed")
    return removed


def _remove(folder: Path) -> bool:
    if not folder.exists():
        return False
    old = folder.with_name(f"{folder.name}.old")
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
    """The files of the viewer that a node serves: the one in its home, or the bundled one."""

    def __init__(self, folder: Path) -> None:
        """The home's `folder` is read again when it has changed."""
        self._folder = folder
        self._own = WatchedFile(folder / "viewer.json", _read_package, None)
        self._bundled = WatchedFile(BUNDLED / "viewer.json", _read_package, None)

    @property
    def own(self) -> ViewerPackage | None:
        """The viewer in the home."""
        return self._own.now

    @property
    def bundled(self) -> ViewerPackage | None:
        """The viewer that is bundled with meshpacs."""
        return self._bundled.now

    @property
    def uses_bundled(self) -> bool:
        """Whether the bundled viewer is served rather than the one in the home.

        The home's viewer is preferred only if it is untested: somebody has chosen it deliberately,
        so it survives an update of meshpacs.
        """
        own = self.own
        return self.bundled is not None and (own is None or own.was_tested)

    @property
    def package(self) -> ViewerPackage | None:
        """The viewer in use; None if there is none."""
        return self.bundled if self.uses_bundled else self.own

    def find(self, name: str) -> Path | None:
        """The compressed file with this path; None if there is none."""
        package = self.package
        if package is None or name not in package.files:
            return None
        return (BUNDLED if self.uses_bundled else self._folder) / f"{name}.gz"
