"""`UnreleasedList`: a file beside the images that lists their unreleased studies.

The images may outlive the home, and be newer than its backup. The file may be on a network share,
so it is not a database: each line is a Study Instance UID as a JSON string.
"""

import hashlib
import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from meshpacs.common import disk

UNRELEASED_FILE = "unreleased.txt"

ABSENT = FileNotFoundError, NotADirectoryError


class UnreleasedList:
    """The list of unreleased studies, for one thread at a time. Changes are durable on return."""

    def __init__(self, blobs: Path, check_folder: Callable[[], None] = lambda: None) -> None:
        """`check_folder` raises an error if nothing may be written there."""
        self.path = blobs / UNRELEASED_FILE
        self._check_folder = check_folder

    def __iter__(self) -> Iterator[str]:
        with disk.disk_faults(self.path), suppress(*ABSENT), self.path.open("rb") as file:
            for line in file:
                with suppress(ValueError):  # a crash has cut it off, before any image was stored
                    if line.startswith(b'"'):
                        yield json.loads(line)

    def digest(self) -> bytes:
        """A digest of the file's bytes; empty if there is no file."""
        with disk.disk_faults(self.path), suppress(*ABSENT), self.path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").digest()
        return b""

    def add(self, study_uid: str) -> None:
        self._check_folder()
        with disk.disk_faults(self.path), disk.open_private(self.path, "ab") as file:
            disk.write_all(file, _line(study_uid))
            disk.sync_file(file.fileno())
            disk.sync_folder(self.path.parent)

    def replace(self, study_uids: Iterable[str]) -> None:
        self._check_folder()
        lines = bytearray()
        for uid in study_uids:
            lines += _line(uid)
        with disk.disk_faults(self.path):
            disk.write_durably(self.path, bytes(lines))


def _line(study_uid: str) -> bytes:
    """A study's line. It begins with the line break, as the line before may be unfinished."""
    return b"\n" + json.dumps(study_uid).encode()
