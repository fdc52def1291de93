"""`WatchedFile`: a small file that commands may change while the node runs."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Generic, TypeVar

import structlog

from meshpacs.common.errors import MeshError

log = structlog.get_logger()

Item = TypeVar("Item")


class WatchedFile(Generic[Item]):
    """The contents of a file, read again when it has changed."""

    def __init__(self, file: Path, read: Callable[[Path], Mapping[str, Item]]) -> None:
        """`read` returns the items by key. While it fails, there are none."""
        self.file = file
        self._read = read
        self._stamp: tuple[int, ...] | None = None
        self._items: Mapping[str, Item] = {}

    @property
    def items(self) -> Mapping[str, Item]:
        """All items by key."""
        try:
            stat = self.file.stat()
            # Includes the time of the last `chmod`: a secret file that others can read is refused.
            stamp = (stat.st_mtime_ns, stat.st_ctime_ns, stat.st_size, stat.st_ino)
        except OSError:
            stamp = None
        if stamp != self._stamp:
            self._stamp, self._items = stamp, {}
            try:
                self._items = self._read(self.file)
            except MeshError as error:
                log.warning("file_not_usable", file=self.file.name, what=error.what)
            except OSError as error:
                self._stamp = None  # too many open files, for example: read it again next time
                log.warning("file_not_usable", file=self.file.name, what=error.strerror)
        return self._items
