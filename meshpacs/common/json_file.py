"""Reads, changes and watches the private JSON files of a home, such as `users.json`.

A missing file has the defaults of its type. `home_layout.py` says what happens to a damaged one.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from typing import Generic, TypeVar

import msgspec

from meshpacs.common.disk import disk_faults, locked, read_file, read_secret, write_secret
from meshpacs.common.errors import Damaged, MeshError
from meshpacs.common.file_watch import FileWatch
from meshpacs.common.home_layout import ANEW, FAILS, HOME_FILES, STOPS

T = TypeVar("T")

_IF_DAMAGED = {row.name.rpartition("/")[2]: row.damaged for row in HOME_FILES}


class JsonFile(Generic[T]):
    """One JSON file of a home.

    A sole writer uses `now` and `write`; several writers take turns with `locked`.
    """

    def __init__(self, path: Path, document: type[T], again: str = "start again") -> None:
        """A file whose damage prevents a start is read at once.

        `again` is the end of the remedy in the error for a damaged file, as in "delete it and start
        again".
        """
        self.path = path
        self._type = document
        self._again = again
        self._if_damaged = _IF_DAMAGED.get(path.name, FAILS)
        self._lock = Lock()
        self._was_damaged = False
        self._now = self.read() if self._if_damaged is STOPS else None

    def read(self) -> T:
        """Read the file. This never raises for a file that is simply recreated when damaged.

        Raises:
            LocalFault: other users of the host can read it.
            Damaged: it has been changed by hand, and is wrong.
        """
        is_dispensable = self._if_damaged is ANEW
        try:
            if self.path.exists():
                data = read_file(self.path) if is_dispensable else read_secret(self.path)
                return msgspec.json.decode(data, type=self._type)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._was_damaged = True
            if not is_dispensable:
                remedy = "Restore it from a backup, or delete it and {again}."
                raise Damaged("{file} cannot be read: {error}.", remedy).format(
                    file=self.path, error=error, again=self._again
                ) from error
        except OSError:
            if not is_dispensable:
                raise
        return self._type()

    @property
    def now(self) -> T:
        """The contents as first read or last written.

        Any thread may call this. It raises the same errors as `read`.
        """
        with self._lock:
            if self._now is None:
                self._now = self.read()
                if self._was_damaged and self._if_damaged is ANEW:
                    _warn("store_begun_anew", file=str(self.path))
            return self._now

    def write(self, document: T) -> None:
        """Replace the file durably."""
        text = msgspec.json.format(msgspec.json.encode(document), indent=1)
        with disk_faults(self.path):
            write_secret(self.path, text + b"\n")
        with self._lock:
            self._now = document

    @contextmanager
    def locked(self) -> Iterator[T]:
        """Yield the current contents, and keep other threads and processes from changing them."""
        with disk_faults(self.path), locked(self.path):
            yield self.read()


class WatchedFile(Generic[T]):
    """A value that is read from a file, and read again whenever the file has changed."""

    def __init__(self, file: Path, read: Callable[[Path], T], unusable: T) -> None:
        """While `read` fails, the value is `unusable`."""
        self._file = file
        self._read = read
        self._watch = FileWatch(lambda: [file])
        self._now = self._unusable = unusable
        self.fault: MeshError | None = None
        """Why `now` has found the file unusable, if it has."""

    @property
    def now(self) -> T:
        if self._watch.has_changed:
            self._watch.note_reading()
            self._now = self._unusable
            self.fault = None
            try:
                self._now = self._read(self._file)
            except MeshError as error:
                self.fault = error
                _warn("file_not_usable", file=self._file.name, what=error.what)
            except OSError as error:
                self._watch.forget()  # too many open files, for example
                _warn("file_not_usable", file=self._file.name, what=error.strerror)
        return self._now


def _warn(event: str, **fields: object) -> None:
    from meshpacs.common.logger import log  # not at the top: commands import this module

    log.warning(event, **fields)
