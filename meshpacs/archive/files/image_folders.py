"""`ImageFolders`: where the images of an archive are stored. The index is always in `archive/`.

| layout | `blobs/` is in | the other folders are in |
|---|---|---|
| the default | `archive/` | `archive/` |
| the setting `archive.images` | that folder | that folder |
| `blobs/` is a mount point, or a link to another disk | either | `blobs/` |

So all folders of blob_store.py, and `hidden/`, are on one file system, and storing is a rename.
"""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from meshpacs.common.mounts import are_apart

BESIDE_BLOBS = ("fetched", "hidden", "received", "arriving", "staging", "damaged")

HOME_FILE = "home.path"
"""The file that names the home in an external image folder, for imports of that folder."""


@dataclass(frozen=True, slots=True)
class ImageFolders:
    """The folders with an archive's images."""

    blobs: Path
    root: Path
    """The parent of the folders in `BESIDE_BLOBS`."""

    @classmethod
    def plain(cls, folder: Path) -> Self:
        """The layout with all image folders side by side in one folder."""
        return cls(folder / "blobs", folder)

    @classmethod
    def find(cls, folder: Path) -> Self:
        """The layout that a folder has or needs, as its disks are mounted now."""
        blobs = folder / "blobs"
        is_nested = os.path.isdir(blobs / "fetched") or are_apart(folder, blobs)  # noqa: PTH112 - never raises
        return cls(blobs, blobs if is_nested else folder)

    @property
    def hidden(self) -> Path:
        return self.root / "hidden"

    def left_in(self, former: Path) -> Path | None:
        """Find a folder in the `former` location that still has images; None if there is none.

        Such a folder shows that the move of the images is unfinished.
        """
        pairs = {"blobs": self.blobs} | {name: self.root / name for name in BESIDE_BLOBS}
        for name, present in pairs.items():
            if not _is_same(former / name, present) and _has_images(former / name):
                return former / name
        return None


def _is_same(one: Path, other: Path) -> bool:
    try:
        return one == other or one.samefile(other)
    except OSError:
        return False


def _has_images(folder: Path) -> bool:
    """Whether a folder contains an image or a part of one. Empty prepared files do not count."""
    return any(
        name.endswith(".dcm") or (name.endswith(".part") and Path(below, name).stat().st_size)
        for below, _, names in os.walk(folder)
        for name in names
    )
