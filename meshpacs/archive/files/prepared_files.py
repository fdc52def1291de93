"""Empty files with durable names, into which C-STORE instances are written.

A new file needs three flushes of the disk: for its bytes, its name, and its row in the index. A
modality would wait for all of them before it sends the next image. With a prepared file it waits
for the bytes only:

- The instance is written into an empty file of `received/`, whose name is durable already. At last
  its file meta information gets the content's digest, by which a start knows that it is complete.
- The file gets a second name in `blobs/` (a hard link), and its row. Neither is flushed yet.
- A start looks into `received/` for instances that a power cut took from the index or `blobs/`.

The index flushes all of these names and rows together, before it writes anything else. Then their
names in `received/` are removed, and new files are prepared (`IndexDatabase.write`, `repeatable`).

On Windows and macOS, on network file systems and on those without hard links, no files are
prepared, and each instance waits for everything.
"""

import os
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO

from meshpacs.common.disk import FULL, open_private, remove_file

PREPARED = 64
"""The index flushes after this many instances, so a start reads at most this many files."""

MAX_PREPARED_BYTES = 4 * 1024 * 1024
"""After a larger instance the index flushes, too, so that a start never reads many large ones."""


class PreparedFiles:
    """The folder `received/` of an archive. Threads may share it."""

    def __init__(
        self, folder: Path, sync_folder: Callable[[Path], None], *, possible: bool = True
    ) -> None:
        """There are no files before the first `take` and `refill`."""
        self.folder = folder
        self._sync_folder = sync_folder
        self._free: deque[Path] = deque()
        self._numbers = count()
        self._possible = possible and sys.platform == "linux"
        """Whether the file system has hard links. This is a guess until `_tried` is set."""
        self._tried = False
        self._needs_refill = False
        """Whether a file was missing, or a name was removed, since the last `refill`."""
        self._not_removed: list[Path] = []
        """Names that `remove` could not remove."""

    def __contains__(self, path: Path) -> bool:
        """Whether a file is in this folder."""
        return path.parent == self.folder

    def take(self) -> tuple[Path, BinaryIO] | None:
        """Open an unused prepared file for writing; None if there is none."""
        while True:
            try:
                path = self._free.popleft()
            except IndexError:
                self._needs_refill |= self._possible
                return None
            with suppress(FileNotFoundError):  # somebody has removed it
                return path, open_private(path, "r+b")

    def remove(self, path: Path) -> None:
        """Remove the name of a file that was taken. If that fails, `refill` repeats it."""
        try:
            remove_file(path)
        except OSError:  # even if the archive's disk is unmounted, and comes back later
            self._not_removed.append(path)
        self._needs_refill = True

    def refill(self) -> None:
        """Replace the prepared files that were taken, and make the removal of names durable.

        Otherwise a power cut could bring back a prepared file whose instance is deleted next.

        Raises:
            OSError: the disk is failing.
        """
        if not self._needs_refill:
            return
        self._needs_refill = False
        try:
            while self._not_removed:
                remove_file(self._not_removed[-1], missing_ok=True)
                self._not_removed.pop()
            new = self._create()
            self._sync_folder(self.folder)
        except BaseException:
            self._needs_refill = True
            raise
        self._free.extend(new)

    def _create(self) -> list[Path]:
        new: list[Path] = []
        with suppress(OSError):  # the disk is full
            while self._possible and len(self._free) + len(new) < PREPARED:
                path = self.folder / f"{os.getpid()}-{next(self._numbers)}.part"
                open_private(path, "xb").close()
                if not self._tried:
                    self._try_link(path)
                new.append(path)
        return new

    def _try_link(self, path: Path) -> None:
        """Find out whether this file system has hard links."""
        link = path.with_suffix(".link")
        try:
            link.hardlink_to(path)
            remove_file(link)
            self._tried = True
        except OSError as error:
            self._possible = error.errno in FULL
            remove_file(path)
            raise
