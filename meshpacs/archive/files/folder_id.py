"""Recognizes whether a folder is the archive that a home has used before.

While the archive's disk is not mounted, its folder is empty; and another disk may be mounted there.
Without this check the node would say that its studies do not exist, and store new ones elsewhere.
Therefore the home and the folder of the images have the same random id.

| the home has | the folder has | |
|---|---|---|
| an id | the same id | it is the archive |
| an id | images without an id | it is the archive, e.g. rebuilt from files |
| an id | another id, or no images | it is not the archive |
| none | an id, an index, or images | it is the archive: of version 0.1.0, or moved into this home |
| none | nothing | it is a new archive, unless the node has run before |

A folder that `archive.images` names must have the id. Only a new archive may begin in one without,
if that is on a disk of its own. No folder is used while images are left where they were before.

A person decides otherwise by an empty file `accept` in the folder. If that folder has
no id, it gets a new one: the former disk, mounted again later, must not take its place unnoticed.
"""

import os
import re
import secrets
from contextlib import suppress
from pathlib import Path

from meshpacs.archive.files.image_folders import HOME_FILE, ImageFolders
from meshpacs.common.disk import disk_fault, disk_faults, remove_file, write_durably
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.mounts import absent_mount, are_apart, network_fault

ID_FILE = "archive.id"

REPLACED_FILE = "archive.replaced"
"""A marker in the home: a folder without images was accepted in place of the archive."""

PLACE_FILE = "images.path"
"""The file in the home with the value of `archive.images` at the last start."""

ID_BYTES = 16


class ArchiveMissing(Unavailable):
    """The archive's folder is not the one that this home has used."""


class FolderId:
    """The id of one archive, in the home and in the archive's folder."""

    def __init__(
        self, home: Path, archive: Path, *, has_run: bool, images: str | None = None
    ) -> None:
        """`has_run` says whether a node has run in this home before.

        `images` is the value of `archive.images`. If it is None, the value that was last used
        applies.
        """
        self.home = home
        self._archive = archive
        self._home_file = home / ID_FILE
        self._place_file = home / PLACE_FILE
        with disk_faults(home):
            self._former = _read_path(self._place_file) or archive
        self._folder = self._former if images is None else Path(images or archive)
        # Beside the images: `blobs` may be a disk of its own.
        self._file = self._folder / "blobs" / ID_FILE
        self._accept = self._folder / "accept"
        self._has_run = has_run
        self._id = b""
        self._seen: tuple[int, int] | None = None
        """Device and inode of the file that had the right id."""

    @property
    def images(self) -> ImageFolders:
        """The folders in which the images are stored."""
        return ImageFolders.find(self._folder)

    @property
    def is_marked(self) -> bool:
        """Whether the folder has the id of any archive."""
        return bool(_read(self._file))

    @property
    def is_own_disk(self) -> bool:
        """Whether the folder exists, and is on neither the home's nor the system's disk.

        An unused mount point does not qualify.
        """
        others = self._home_file.parent, Path(self._folder.anchor)
        return all(are_apart(self._folder, other) for other in others)

    def check_before_start(self) -> None:
        """Check the folder before anything is written into it.

        Raises:
            ArchiveMissing: the folder is not the archive.
            LocalFault: a new index would be on a network file system.
        """
        with disk_faults(self._folder):
            images = self.images
            for former in dict.fromkeys((self._former, self._archive, self._folder)):
                if left := images.left_in(former):
                    raise ArchiveMissing(
                        "There are still images in {left}, but they belong in {root} now.",
                        "Stop the node, and move them there (`meshpacs help disks`). Or undo the "
                        "change.",
                    ).format(left=left, root=images.root)
            if not self._is_usable():
                raise self._missing()
            is_in_use = self._has_index() or (self._folder == self._archive and self._has_images())
            if not is_in_use and (fault := network_fault(self._archive)):
                raise fault

    def was_mounted(self, since_ns: int) -> bool:
        """Whether a missing archive has come back because its disk was mounted.

        An archive that is being copied into place does not count, as it may be incomplete.
        """
        try:
            self.check_before_start()
            if self._file.exists():
                return self._file.stat().st_ctime_ns < since_ns
            return not (self._accept.exists() or self._has_images())
        except (MeshError, OSError):
            return False

    def _is_usable(self) -> bool:
        known = _read(self._home_file)
        found = _read(self._file)
        if self._accept.exists() or known == found != b"":
            return True
        if self._folder != self._archive:
            is_new = not (known or found or self._has_index() or self._has_images())
            return is_new and self.is_own_disk and not absent_mount(self._folder)
        if known:
            return not found and self._has_images()
        return bool(found) or self._has_index() or not self._has_run or self._has_images()

    def _has_index(self) -> bool:
        return (self._archive / "index.sqlite").exists()

    def keep(self) -> None:
        """Write the id of the opened archive into the home or the folder, where it is missing.

        If the disk is full, nothing is checked until a later start has written the id.
        """
        with suppress(OSError):
            known = _read(self._home_file)
            found = _read(self._file)
            if self._accept.exists():
                if known and not found and not self._has_images():
                    write_durably(self._home_file.with_name(REPLACED_FILE), known)
                known = b""
            archive_id = found or known or secrets.token_hex(ID_BYTES).encode()
            # First in the archive: an id in the home alone would mean that the archive is missing.
            if found != archive_id:
                write_durably(self._file, archive_id)
            if known != archive_id:
                write_durably(self._home_file, archive_id)
            remove_file(self._accept, missing_ok=True)
            self._id = archive_id
            self._note_place()

    def _note_place(self) -> None:
        home = self._home_file.parent.absolute()
        if self._folder != self._archive and _read_path(self._folder / HOME_FILE) != home:
            write_durably(self._folder / HOME_FILE, os.fsencode(home))
        if self._folder == self._former:
            return
        if self._folder == self._archive:
            remove_file(self._place_file)
        else:
            write_durably(self._place_file, os.fsencode(self._folder))
        # An id that stays behind would let the emptied folder pass for the archive.
        stale = self._former / "blobs" / ID_FILE
        if _read(stale) == self._id and not stale.samefile(self._file):
            remove_file(stale)

    def check(self) -> None:
        """Check that the folder is still the archive, usually by one system call.

        Raises:
            ArchiveMissing: the folder is missing, or another archive's.
        """
        if not self._id:
            return
        try:
            status = self._file.stat()
            if (status.st_dev, status.st_ino) != self._seen:
                if _read(self._file) != self._id:
                    raise self._missing()
                self._seen = status.st_dev, status.st_ino
        except FileNotFoundError:
            raise self._missing() from None
        except OSError as error:
            raise disk_fault(error, self._folder) from error

    def _has_images(self) -> bool:
        return any(
            file.suffix == ".dcm"
            for blobs in ("blobs", "fetched")
            for file in (self._folder / blobs).glob("*/*")
        )

    def _missing(self) -> ArchiveMissing:
        return ArchiveMissing(
            "{folder} is not the archive that this node has used: its disk is not mounted, or the "
            "folder was replaced.",
            "Mount the disk; the node then uses it. If this folder is to be the archive from now "
            "on, create an empty file {accept}, and start the node again. `meshpacs restore "
            "FOLDER --archive` then brings the images back from a backup.",
        ).format(folder=self._folder, accept=self._accept)


def _read_path(file: Path) -> Path | None:
    try:
        return Path(os.fsdecode(file.read_bytes()))
    except FileNotFoundError:
        return None


def _read(file: Path) -> bytes:
    """Read an id from a file; empty if the file is missing or damaged."""
    try:
        found = file.read_bytes()
    except (FileNotFoundError, NotADirectoryError):
        return b""
    return found if re.fullmatch(rb"[0-9a-f]{32}", found) else b""
