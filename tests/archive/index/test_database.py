"""Shared commits, errors of single writes, readers, and damage."""

import errno
import sqlite3
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.index.database import IDLE_READERS, IndexDatabase, IndexTransaction
from meshpacs.archive.index.reader import WEEK_US
from meshpacs.common.disk import IndexDamaged
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.limits import MAX_VALUE_CHARACTERS, MAX_VALUES_PER_KEY
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.encoding import texts
from testbed.large_index import write_index
from tests.dataset.small_files import instance, take

NOTES = "SELECT name FROM facts WHERE value = x'' ORDER BY name"


@pytest.fixture
def index(tmp_path: Path) -> Iterator[IndexDatabase]:
    opened = IndexDatabase(tmp_path / INDEX_FILE, lambda _: None)
    yield opened
    opened.close()


def note(name: str) -> Callable[[IndexTransaction], int]:
    def work(tx: IndexTransaction) -> int:
        tx.con.execute("INSERT INTO facts VALUES (?, x'')", (name,))
        return tx.number

    return work


def notes(index: IndexDatabase) -> list[str]:
    with index.reading() as con:
        return [name for (name,) in con.execute(NOTES)]


def test_writes_that_wait_together_share_a_commit(index: IndexDatabase) -> None:
    inside, go_on = threading.Event(), threading.Event()

    def slow(tx: IndexTransaction) -> int:
        inside.set()
        go_on.wait(timeout=20)
        return tx.number

    with ThreadPoolExecutor(9) as pool:
        first = pool.submit(index.write, slow)
        inside.wait(timeout=20)
        rest = [pool.submit(index.write, note(str(i))) for i in range(8)]
        while len(index._queues[False]) < 8:
            pass  # until all wait behind the slow one
        go_on.set()
        stamps = {future.result(timeout=20) for future in rest}
    assert len(stamps) == 1
    assert stamps != {first.result()}
    assert len(notes(index)) == 8


def test_folders_of_one_commit_are_made_durable_in_parallel(
    tmp_path: Path,
) -> None:
    both = threading.Barrier(2, timeout=20)
    synced = []

    def sync(folder: Path) -> None:
        both.wait()
        synced.append(folder.name)

    index = IndexDatabase(tmp_path / INDEX_FILE, sync)

    def work(tx: IndexTransaction) -> None:
        tx.folders.update({Path("a"): None, Path("b"): None})

    index.write(work)
    index.close()
    assert sorted(synced) == ["a", "b"]


def test_nothing_is_committed_before_the_last_folder_is_durable(tmp_path: Path) -> None:
    gate, waits = threading.Event(), threading.Semaphore(0)
    synced = []

    def sync(folder: Path) -> None:
        if folder.name != "a":  # the writing thread syncs "a" itself
            waits.release()
            gate.wait(20)
        synced.append(folder.name)

    index = IndexDatabase(tmp_path / INDEX_FILE, sync)

    def work(tx: IndexTransaction) -> None:
        note("kept")(tx)
        tx.folders.update(dict.fromkeys(map(Path, "abc")))

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(index.write, work)
        assert all(waits.acquire(timeout=20) for _ in "bc")
        assert (notes(index), writing.done()) == ([], False)
        gate.set()
        writing.result(20)
    assert (notes(index), sorted(synced)) == (["kept"], ["a", "b", "c"])
    index.close()


@pytest.mark.parametrize("bad", ["a", "b"])  # synced by the writing thread, and by another
def test_a_folder_that_cannot_be_made_durable_fails_the_commit(tmp_path: Path, bad: str) -> None:
    def sync(folder: Path) -> None:
        if folder.name == bad:
            raise OSError(errno.EIO, "Input/output error")

    index = IndexDatabase(tmp_path / INDEX_FILE, sync)

    def work(tx: IndexTransaction) -> None:
        note("kept")(tx)
        tx.folders.update({Path("a"): None, Path("b"): None})

    with pytest.raises(Unavailable):
        index.write(work)
    assert notes(index) == []
    index.close()


def test_a_failing_write_does_not_affect_others_in_its_commit(index: IndexDatabase) -> None:
    inside, go_on = threading.Event(), threading.Event()
    undone = []

    def slow(_: IndexTransaction) -> None:
        inside.set()
        go_on.wait(timeout=20)

    def bad(tx: IndexTransaction) -> None:
        tx.con.execute("INSERT INTO facts VALUES ('bad', x'')")
        tx.on_rollback.append(lambda: undone.append(1))
        raise OSError(errno.EIO, "Input/output error")

    with ThreadPoolExecutor(4) as pool:
        pool.submit(index.write, slow)
        inside.wait(timeout=20)
        good = [pool.submit(index.write, note(str(i))) for i in range(2)]
        failing = pool.submit(index.write, bad)
        while len(index._queues[False]) < 3:
            pass
        go_on.set()
        with pytest.raises(Unavailable):
            failing.result(timeout=20)
        assert len({future.result(timeout=20) for future in good}) == 1
    assert notes(index) == ["0", "1"]
    assert undone == [1]


def test_on_commit_is_not_called_for_a_failed_write(index: IndexDatabase) -> None:
    # Otherwise the files of an instance that could not be stored would be removed.
    done: list[str] = []

    def fails(tx: IndexTransaction) -> None:
        tx.on_commit.append(lambda: done.append("of one that failed"))
        raise LocalFault("not today")

    with pytest.raises(LocalFault, match="not today"):
        index.write(fails)
    index.write(lambda tx: tx.on_commit.append(lambda: done.append("of one that did not")))
    assert done == ["of one that did not"]


def test_many_waiting_writes_are_committed_in_batches(
    index: IndexDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.archive.index.database.BATCH_WRITES", 2)
    inside, go_on = threading.Event(), threading.Event()

    def slow(_: IndexTransaction) -> None:
        inside.set()
        go_on.wait(timeout=20)

    with ThreadPoolExecutor(8) as pool:
        pool.submit(index.write, slow)
        inside.wait(timeout=20)
        rest = [pool.submit(index.write, note(str(i))) for i in range(7)]
        while len(index._queues[False]) < 7:
            pass
        go_on.set()
        assert len({future.result(timeout=20) for future in rest}) == 4
    assert len(notes(index)) == 7


def test_an_unexpected_error_is_raised_and_rolled_back(index: IndexDatabase) -> None:
    def mistaken(tx: IndexTransaction) -> None:
        tx.con.execute("INSERT INTO facts VALUES ('half', x'')")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        index.write(mistaken)
    assert notes(index) == []
    index.write(note("next"))
    assert notes(index) == ["next"]


def test_errors_of_on_commit_and_on_rollback_are_ignored(index: IndexDatabase) -> None:
    def fails() -> None:
        raise OSError(errno.EBUSY, "busy")

    def work(tx: IndexTransaction) -> None:
        tx.on_commit.append(fails)

    index.write(work)

    def undoes(tx: IndexTransaction) -> None:
        tx.on_rollback.append(fails)
        raise sqlite3.OperationalError("anything")

    with pytest.raises(Unavailable, match="anything"):
        index.write(undoes)


def test_idle_read_connections_are_limited(index: IndexDatabase) -> None:
    readers = [index.reading() for _ in range(IDLE_READERS + 2)]
    for reader in readers:
        reader.__enter__()
    for reader in readers:
        reader.__exit__(None, None, None)
    assert len(index._idle) == IDLE_READERS


def test_a_reader_sees_one_state_of_the_index(index: IndexDatabase) -> None:
    with index.reading() as con:
        assert not con.execute(NOTES).fetchall()
        index.write(note("later"))
        assert not con.execute(NOTES).fetchall()
    assert notes(index) == ["later"]


def test_the_index_can_be_closed_while_it_is_read(tmp_path: Path) -> None:
    index = IndexDatabase(tmp_path / INDEX_FILE, lambda _: None)
    with index.reading() as con:
        con.execute("SELECT 1").fetchone()
        index.close()
    with pytest.raises(LocalFault, match="closed"), index.reading():
        pass


@pytest.mark.parametrize(("at", "torn_by"), [(0, b"\xff" * 8), (8, b"\0" * 32)])
def test_the_check_finds_damage_in_every_used_page(tmp_path: Path, at: int, torn_by: bytes) -> None:
    with Archive.open(tmp_path, sync=lambda _: None) as archive:
        for i in range(60):
            take(archive, instance(f"1.{i}", study=f"1.1.{i}"))
    path = tmp_path / INDEX_FILE
    sound = path.read_bytes()
    found = 0
    pages = range(1, len(sound) // 4096)
    used = [page for page in pages if sound[page * 4096 + 3 : page * 4096 + 5] != b"\0\0"]
    for page in used:  # a page without cells has nothing to lose
        torn = bytearray(sound)
        start = page * 4096 + at
        torn[start : start + len(torn_by)] = torn_by
        path.write_bytes(torn)
        try:
            index = IndexDatabase(path, lambda _: None)
        except IndexDamaged:
            found += 1
            continue
        try:
            index.check()
        except IndexDamaged:
            found += 1
        finally:
            index.close()
    assert found == len(used)


def test_sqlite_errors_become_mesh_errors(index: IndexDatabase) -> None:
    with pytest.raises(Unavailable, match="no such table"), index.reading() as con:
        con.execute("SELECT * FROM nowhere")


# Values of attributes

PLAIN = charset(("ISO_IR 100",), "latin_1")


@pytest.mark.parametrize(
    ("vr", "raw", "meant"),
    [
        ("US", b"\1\0\2\0\3", ("1", "2")),
        ("SS", b"\xff\xff", ("-1",)),
        ("FL", b"\xcd\xcc\xcc\x3d", ("0.100000001",)),
        ("FD", b"\x9a\x99\x99\x99\x99\x99\xb9\x3f", ("0.1",)),
        ("AT", b"\x08\0\x05\0\x10\0\x20\0\0", ("00080005", "00100020")),
        ("UI", b"1.2.3\0", ("1.2.3",)),
        ("CS", b" A \\B ", ("A", "B")),
        ("CS", b"\\", ("", "")),
        ("LO", b"  \0", ()),
        ("LT", b" a\\b \0", (" a\\b",)),
        ("LT", b"", ()),
        ("DA", b"20040119", ("20040119",)),
        ("CS", b"\xc4", ("Ä",)),
        ("LO", b"x" * 1023 + b" yz", ("x" * 1023,)),
        ("UC", b"x" * 9999, ("x" * MAX_VALUE_CHARACTERS,)),
    ],
)
def test_values_are_read_as_texts(vr: str, raw: bytes, meant: tuple[str, ...]) -> None:
    assert texts(vr, raw, "<", PLAIN) == meant


def test_values_are_limited_to_those_a_row_may_have() -> None:
    assert len(texts("CS", b"A\\" * 600, "<", PLAIN)) == MAX_VALUES_PER_KEY
    assert len(texts("US", b"\0\0" * 600, "<", PLAIN)) == MAX_VALUES_PER_KEY
    assert len(texts("AT", b"\0\0\0\0" * 600, "<", PLAIN)) == MAX_VALUES_PER_KEY


def test_the_growth_counts_instances_of_each_week_that_were_received_directly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_us = 100 * WEEK_US
    with Archive.open(tmp_path) as archive:
        assert archive.arrived_by_week(now_us, 3) == (0, 0, 0)
        sizes = []
        for number, weeks_ago in enumerate((9, 4, 1.5, 1.2, 0.5, 0.2)):
            arrived_us = int(now_us - weeks_ago * WEEK_US)
            monkeypatch.setattr("meshpacs.archive.index.writer.wall_us", lambda at=arrived_us: at)
            file = instance(f"1.{number}", study=f"1.1.{number}")
            sizes.append(take(archive, file, own=weeks_ago != 0.2).entry.size_bytes)
        assert archive.arrived_by_week(now_us, 3) == (sizes[4], sizes[2] + sizes[3], 0)


def test_opening_takes_as_many_steps_with_few_instances_as_with_many(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_index(tmp_path / "few", 2, 2)
    write_index(tmp_path / "many", 10, 300)
    connect, steps = IndexDatabase._connect, []

    def counting(index: IndexDatabase) -> sqlite3.Connection:
        con = connect(index)
        con.set_progress_handler(lambda: steps.append(con), 100)
        return con

    monkeypatch.setattr(IndexDatabase, "_connect", counting)
    counts = []
    for folder in ("few", "many"):
        steps.clear()
        Archive.open(tmp_path / folder, check=False).close()
        counts.append(len(steps))
    assert counts[1] <= counts[0] + 5


def test_an_index_of_an_earlier_version_is_opened_with_all_it_has(tmp_path: Path) -> None:
    with Archive.open(tmp_path) as archive:
        entry = take(archive, instance()).entry
        before = archive.counts()
    con = sqlite3.connect(tmp_path / INDEX_FILE)
    con.execute("DROP INDEX contents_size")
    con.close()
    with Archive.open(tmp_path) as archive:
        assert archive.study_entries("1.2.3.1") == (entry,)
        assert archive.counts() == before
        with archive._storage.index.reading() as reader:
            plan = reader.execute("EXPLAIN QUERY PLAN SELECT sum(size_bytes) FROM contents")
            assert "contents_size" in plan.fetchone()[3]
