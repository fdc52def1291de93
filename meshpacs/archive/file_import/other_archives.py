"""Recognizes files from another node's home or backup, which an import must not treat as new."""

import os
from functools import lru_cache
from pathlib import Path

from meshpacs.archive.files.blob_store import BlobName
from meshpacs.archive.files.image_folders import BESIDE_BLOBS, HOME_FILE
from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen

BACKUP_RECORD = "backup.json"

TEMPORARY = ".coming-"
"""The prefix of a temporary archive's folder. Its instances count as new."""


class ArchiveFile(Frozen):
    """A file that a node has stored."""

    name: BlobName | None
    home: Path | None = None
    """The home or backup folder; None if the file was copied out of it."""
    kind: str = "blobs"
    """Its folder in the archive, such as `fetched` or `hidden`; `removed` in a backup."""


def is_home(folder: Path) -> bool:
    """Whether a folder is a node's home, or a backup."""
    try:
        return any((folder / marker).is_file() for marker in ("mesh.json", BACKUP_RECORD))
    except OSError:
        return False


def is_temporary(path: Path) -> bool:
    """Whether a path is in a temporary archive, which has what `dicom get` has retrieved."""
    return any(part.startswith(TEMPORARY) for part in path.parts)


class ArchiveFiles:
    """Recognizes files of other nodes' archives during one import."""

    def __init__(self, own_home: Path) -> None:
        """Files inside `own_home` are treated as if they had been copied out of it."""
        self._own_home = own_home.resolve()
        self._find_home = lru_cache(maxsize=1024)(self._home_of)

    def recognize(self, path: Path) -> ArchiveFile | None:
        """The home and archive folder to which a file belongs; None if no node has stored it."""
        name = BlobName.parse(path.name, fetched=False)
        if (found := self._find_home(path.parent)) is not None:
            home, kind = found
            return ArchiveFile(name, None if (home / HOME_FILE).exists() else home, kind)
        if name is None or is_temporary(path):
            return None
        return ArchiveFile(name)

    def check_is_new(self, path: Path, fix: str) -> None:
        """Check that a file is not in another node's archive, whose erasures would be ignored.

        Raises:
            LocalFault: the file is in another node's home or backup.
        """
        if (found := self._find_home(path.parent)) is not None:
            raise LocalFault(
                f"{found[0]} is the home or backup of a node. Its images must be imported with "
                "its erasures, restrictions and corrections.",
                fix,
            )

    def has_other_home(self, path: Path) -> bool:
        """Whether a path is another home or a backup, or in the archive of one."""
        if is_home(path):
            return path.resolve() != self._own_home
        return self._find_home(path / "blobs") is not None

    def _home_of(self, folder: Path) -> tuple[Path, str] | None:
        """Find the other home or backup whose archive contains `folder`.

        Returns it together with the kind of the folder; see `ArchiveFile.kind`.
        """
        for path in (folder.absolute(), folder.resolve()):
            for home in path.parents:
                top, *below = path.relative_to(home).parts
                if top in ("blobs", *BESIDE_BLOBS) and (named := self._named_home(home)):
                    return named, _kind([top, *below])
                if top in ("archive", "removed") and is_home(home):
                    if home.resolve() == self._own_home:
                        return None
                    return home.resolve(), _kind(below) if top == "archive" and below else top
        return None

    def _named_home(self, folder: Path) -> Path | None:
        """The home that uses `folder` as its `archive.images`.

        If that home is gone, the folder itself is returned; None if the folder names no home.
        """
        try:
            home = Path(os.fsdecode((folder / HOME_FILE).read_bytes())).resolve()
        except (OSError, ValueError):
            return None
        return home if is_home(home) and home != self._own_home else folder.resolve()


def _kind(parts: list[str]) -> str:
    """The archive folder, such as `blobs` or `fetched`, to which a relative path belongs.

    If `blobs/` is on a disk of its own, the other folders are inside it.
    """
    return next((part for part in parts[:2] if part in BESIDE_BLOBS), parts[0])
