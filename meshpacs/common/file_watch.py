"""Notices changes of the files that users and commands may edit while the node runs."""

from collections.abc import Callable, Iterable
from pathlib import Path


class FileWatch:
    """Detects changed files by comparing their status with that at the last reading."""

    def __init__(self, files: Callable[[], Iterable[Path]]) -> None:
        self._files = files
        self._read: object = None

    @property
    def has_changed(self) -> bool:
        return self._stamps() != self._read

    def note_reading(self) -> None:
        """Record the status of the files.

        Call this before reading them, so that a change during the reading is noticed.
        """
        self._read = self._stamps()

    def forget(self) -> None:
        """Forget the last reading, so that the files count as changed."""
        self._read = None

    def _stamps(self) -> object:
        try:
            return {file: _stamp(file) for file in self._files()}
        except OSError as error:  # a folder cannot be listed; its reader reports that, once
            return str(error)


def _stamp(file: Path) -> tuple[int, ...] | None:
    try:
        status = file.stat()
    except OSError:
        return None
    # Includes the mode: a secret file is refused only while others can read it.
    return status.st_mtime_ns, status.st_ctime_ns, status.st_size, status.st_ino, status.st_mode
