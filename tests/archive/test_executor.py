"""Limits and cancellation of worker threads, and closing the archive."""

import itertools
import threading
from pathlib import Path

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.archive import executor as executor_module
from meshpacs.archive.archive import Archive
from meshpacs.archive.executor import READS, STORE_THREADS, WRITES, ArchiveExecutor
from meshpacs.common.ids import NodeId
from tests.mesh.fakes import ANNA, BERT
from tests.node.whole_nodes import ALL_STUDIES


@pytest.fixture
async def executor(tmp_path: Path) -> ArchiveExecutor:
    return await ArchiveExecutor.open(tmp_path / "archive", "ISO_IR 100")


async def test_a_search_does_not_wait_for_writes_or_reads(executor: ArchiveExecutor) -> None:
    gate = threading.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(WRITES + 1):
            nursery.start_soon(executor.write, gate.wait)
        for _ in range(READS + 1):
            nursery.start_soon(executor.read, gate.wait)
        assert await executor.search(ALL_STUDIES) == ((), False)
        gate.set()
    await executor.close()


async def test_a_cancelled_write_is_waited_for_and_a_cancelled_read_is_not(
    executor: ArchiveExecutor,
) -> None:
    gate, began = threading.Event(), threading.Event()
    done: list[str] = []

    def slow(what: str) -> None:
        began.set()
        gate.wait()
        done.append(what)

    with trio.CancelScope() as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executor.read, lambda: slow("read"))
            await trio.to_thread.run_sync(began.wait)
            scope.cancel()
    assert done == []
    with trio.CancelScope() as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executor.write, lambda: slow("write"))
            await trio.testing.wait_all_tasks_blocked()
            scope.cancel()
            gate.set()
    assert "write" in done
    await executor.close()
    assert "read" in done, "closing waits for cancelled reads"


async def test_threads_for_associations_have_their_own_limit_and_no_queue(
    executor: ArchiveExecutor,
) -> None:
    gate, busy = threading.Event(), threading.Semaphore(0)
    done: list[bool] = []

    def work() -> None:
        busy.release()
        gate.wait()

    async def run() -> None:
        done.append(await executor.run_in_store_thread(work))

    async with trio.open_nursery() as nursery:
        for _ in range(STORE_THREADS):
            nursery.start_soon(run)
        for _ in range(STORE_THREADS):
            await trio.to_thread.run_sync(busy.acquire)
        assert not await executor.run_in_store_thread(work)
        assert await executor.write(lambda: "written") == "written"
        gate.set()
    assert done == [True] * STORE_THREADS
    await executor.close()


async def test_boot_numbers_are_stored(executor: ArchiveExecutor, tmp_path: Path) -> None:
    executor.keep_boots({ANNA: 7, BERT: 8})
    executor.keep_boots({ANNA: 5})
    await executor.close()
    again = await ArchiveExecutor.open(tmp_path / "archive", "ISO_IR 100")
    assert await again.boots() == {NodeId(ANNA): 5, NodeId(BERT): 8}
    await again.close()


async def test_closing_does_not_wait_for_a_thread_that_hangs(
    executor: ArchiveExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(executor_module, "CLOSE_S", 0.05)
    gate = threading.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.write, gate.wait)
        await trio.testing.wait_all_tasks_blocked()
        with structlog.testing.capture_logs() as logs:
            await executor.close()
        gate.set()
    assert [line["event"] for line in logs] == ["archive_busy_at_close"]


async def test_a_check_while_the_archive_is_in_use_logs_what_it_repairs(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    folder = tmp_path / "archive"
    Archive.open(folder).close()
    (folder / "blobs" / "ab" / "notes.txt").write_bytes(b"not ours")
    executor = await ArchiveExecutor.open(folder, "ISO_IR 100")
    with structlog.testing.capture_logs() as logs:
        await executor.check()
    assert [line["what"] for line in logs] == ["Damaged files moved to `damaged/`: 1."]
    await executor.close()


async def test_repairs_are_logged_at_the_start(tmp_path: Path) -> None:
    folder = tmp_path / "archive"
    Archive.open(folder).close()
    (folder / "arriving" / "half").write_bytes(b"half an image")
    with structlog.testing.capture_logs() as logs:
        executor = await ArchiveExecutor.open(folder, "ISO_IR 100")
    assert [line["event"] for line in logs] == ["archive_repaired"]
    await executor.close()


async def test_a_cached_read_is_repeated_after_any_transaction(executor: ArchiveExecutor) -> None:
    archive, reads = executor.archive, itertools.count()

    def read_in_loop() -> int:
        return trio.from_thread.run(executor.read_cached, next, reads)

    assert [await executor.read_cached(next, reads) for _ in range(2)] == [0, 0]
    await executor.write(archive.keep_boot, ANNA, 1)
    assert [await executor.read_cached(next, reads) for _ in range(2)] == [1, 1]
    during = await executor.write(
        archive._storage.index.write, lambda _: [read_in_loop(), read_in_loop()]
    )
    assert during == [2, 3], "an open transaction may commit at any moment"
    await executor.close()
