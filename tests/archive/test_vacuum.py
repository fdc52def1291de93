"""A database is rewritten while it is in use, and its writers come first."""

import shutil
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from types import SimpleNamespace

import pytest

from meshpacs.archive import vacuum
from meshpacs.archive.archive import Archive
from meshpacs.node.core.sqlite_store import SqliteStore
from tests.dataset.small_files import instance, take

SLOW = (
    "CREATE TABLE slow AS WITH RECURSIVE n(i) AS (SELECT begun() UNION ALL SELECT i + 1 FROM n"
    " LIMIT 100000000) SELECT count(*) FROM n"
)


@pytest.fixture
def archive(tmp_path):
    with Archive.open(tmp_path / "St John's") as archive:
        take(archive, instance("1.1", study="2.1"))
        yield archive


@pytest.fixture
def index(archive):
    return archive._storage.index


@contextmanager
def interrupted_rewrite(path, monkeypatch):
    """Run a slow rewrite, which the block must interrupt."""
    begun = threading.Event()

    def slow(con, _path):
        con.create_function("begun", 0, begun.set)
        con.execute(SLOW)
        return True

    monkeypatch.setattr(vacuum, "_rewrite", slow)
    with ThreadPoolExecutor(1) as pool:
        rewritten = pool.submit(vacuum.rewrite, path)
        assert begun.wait(30)
        yield
        assert not rewritten.result()


def test_an_arriving_image_interrupts_but_a_disk_check_does_not(archive, index, monkeypatch):
    with interrupted_rewrite(index.path, monkeypatch):
        archive.disk.check()
        assert vacuum.is_running(index.path)
        take(archive, instance("1.2", study="2.1"))


def test_the_text_index_interrupts(archive, monkeypatch):
    archive.text.catch_up()
    take(archive, instance("1.2", study="2.2"))
    with interrupted_rewrite(archive.text.path, monkeypatch):
        archive.text.catch_up()


async def test_a_store_interrupts(tmp_path, monkeypatch):
    store = await SqliteStore.open(tmp_path / "a.sqlite", "CREATE TABLE names (name);")
    with interrupted_rewrite(tmp_path / "a.sqlite", monkeypatch):
        await store.execute("INSERT INTO names VALUES ('a')")
    await store.close()


def test_no_rewrite_begins_during_a_write_or_a_long_read(index):
    with vacuum.writing(index.path):
        assert not vacuum.rewrite(index.path)
    with index.reading() as con:
        con.execute("SELECT * FROM studies").fetchall()
        assert not vacuum.rewrite(index.path)


def test_a_rewrite_is_done_although_a_read_keeps_its_pages_in_the_log(index, monkeypatch):
    log = index.path.with_name(f"{index.path.name}-wal")
    with ExitStack() as reads:

        def begin_read(_folder):
            reads.enter_context(index.reading()).execute("SELECT * FROM studies").fetchall()
            return nullcontext()

        monkeypatch.setattr(vacuum, "_temporary_files_in", begin_read)
        assert vacuum.rewrite(index.path)
        assert not vacuum.empty_log(index.path)
    assert log.stat().st_size
    assert vacuum.empty_log(index.path)
    assert not log.stat().st_size


def test_a_rewrite_needs_twice_the_size_of_the_file(index, monkeypatch):
    index.truncate_log()
    usage = SimpleNamespace(free=2 * index.path.stat().st_size - 1)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    assert not vacuum.rewrite(index.path)
    usage.free += 1
    assert vacuum.rewrite(index.path)


def test_the_temporary_file_is_beside_the_database(index, monkeypatch):
    settings = []

    class Watched(sqlite3.Connection):
        def execute(self, statement, *values):
            if statement == "VACUUM":
                for name in ("temp_store", "temp_store_directory"):
                    settings.extend(self.execute(f"PRAGMA {name}").fetchone())
            return super().execute(statement, *values)

    monkeypatch.setattr(sqlite3, "connect", Watched)
    assert vacuum.rewrite(index.path)
    assert settings == [1, str(index.path.parent)]
    assert not index.fetch_all("PRAGMA temp_store_directory")


def test_the_index_still_notes_removals_after_a_rewrite(archive, index):
    assert vacuum.rewrite(index.path)
    assert not index.outdated
    archive.remove_study("2.1", archive.study_entries("2.1"), None)
    assert index.outdated
