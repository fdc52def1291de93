"""What differs between systems when files are flushed, renamed, removed and opened by SQLite."""

import errno
import os
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path, PureWindowsPath
from types import SimpleNamespace

import pytest

from meshpacs.common import disk


class Scanner:
    """Keeps files open for so many attempts to change them, and answers as Windows does."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.attempts, self.winerror = 0, 32
        self.waited: list[float] = []
        monkeypatch.setattr(disk, "time", SimpleNamespace(sleep=self.waited.append))
        for owner, name in (Path, "replace"), (Path, "unlink"), (disk.shutil, "rmtree"):
            monkeypatch.setattr(owner, name, self._refusing(getattr(owner, name)))

    def _refusing(self, change):
        def refuse(*args, **keywords):
            if not self.attempts:
                return change(*args, **keywords)
            self.attempts -= 1
            error = PermissionError(errno.EACCES, "The file is used by another process")
            error.winerror = self.winerror
            raise error

        return refuse


@pytest.fixture
def scanner(monkeypatch: pytest.MonkeyPatch) -> Scanner:
    return Scanner(monkeypatch)


def test_changes_wait_for_a_virus_scanner(tmp_path: Path, scanner: Scanner) -> None:
    (folder := tmp_path / "folder").mkdir()
    scanner.attempts = 3
    disk.write_durably(folder / "file", b"new")
    assert (folder / "file").read_bytes() == b"new"
    scanner.attempts = 3
    disk.remove_file(folder / "file")
    assert not any(folder.iterdir())
    scanner.attempts = 3
    disk.remove_folder(folder)
    assert not folder.exists()
    assert scanner.waited == [*disk.WAITS_S[:3]] * 3


def test_the_wait_for_an_open_file_ends(tmp_path: Path, scanner: Scanner) -> None:
    scanner.attempts = len(disk.WAITS_S) + 1
    with pytest.raises(PermissionError):
        disk.remove_file(tmp_path / "file")
    assert sum(scanner.waited) == pytest.approx(3)


@pytest.mark.parametrize("winerror", [19] if os.name == "nt" else [None, 19])
def test_other_errors_are_raised_at_once(tmp_path: Path, scanner: Scanner, winerror) -> None:
    scanner.attempts, scanner.winerror = 1, winerror
    with pytest.raises(PermissionError):
        disk.replace_file(tmp_path / "one", tmp_path / "other")
    assert not scanner.waited


@pytest.mark.parametrize(
    ("path", "uri"),
    [
        (r"\\nas\share\north 1\index", "file:////nas/share/north%201/index"),
        (r"C:\a#b\index", "file:///C:/a%23b/index"),
    ],
)
@pytest.mark.filterwarnings("ignore:.*as_uri:DeprecationWarning")
def test_the_uri_of_a_database_names_no_host(path: str, uri: str) -> None:
    on_windows = SimpleNamespace(absolute=lambda: PureWindowsPath(path))
    assert disk.sqlite_uri(on_windows, "mode=ro") == f"{uri}?mode=ro"


def test_sqlite_opens_a_database_with_an_odd_name(tmp_path: Path) -> None:
    path = tmp_path / "Süd 100% #1"
    with closing(sqlite3.connect(disk.sqlite_uri(path, "mode=rwc"), uri=True)) as con:
        con.execute("CREATE TABLE t (x)")
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize(
    ("error", "calls"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, ["full"])]
)
def test_macos_flushes_the_cache_of_the_disk(
    monkeypatch: pytest.MonkeyPatch, error: int, calls: list[str]
) -> None:
    called = []

    def fcntl(handle: int, request: str) -> None:
        called.append(request)
        if error:
            raise OSError(error, os.strerror(error))

    with monkeypatch.context() as patch:
        patch.setattr(disk, "sys", SimpleNamespace(platform="darwin"))
        patch.setitem(sys.modules, "fcntl", SimpleNamespace(fcntl=fcntl, F_FULLFSYNC="full"))
        patch.setattr(os, "fsync", lambda _: called.append("fsync"))
        if error == errno.EIO:
            with pytest.raises(OSError, match=os.strerror(error)):
                disk.sync_file(3)
        else:
            disk.sync_file(3)
    assert called == calls


def test_a_temporary_file_can_be_read_by_its_name_until_it_is_closed(tmp_path: Path) -> None:
    with disk.TemporaryFile(tmp_path) as file:
        file.write(b"data")
        assert Path(file.name).read_bytes() == b"data"
    assert not any(tmp_path.iterdir())


def test_many_threads_take_turns_with_a_locked_file(tmp_path: Path) -> None:
    (path := tmp_path / "count").touch()

    def count(_: int) -> None:
        with disk.locked(path):
            disk.write_durably(path, path.read_bytes() + b".")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(count, range(16)))
    assert len(path.read_bytes()) == 16
