"""A search whose caller is cancelled stops reading the index."""

import threading

import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.archive.index.search import Search
from meshpacs.dataset.attributes import Level
from meshpacs.query.query import Query
from tests.dataset.small_files import instance, take
from tests.waiting import until


async def test_a_cancelled_search_reads_no_further_and_harms_no_later_one(tmp_path, monkeypatch):
    executor = await ArchiveExecutor.open(tmp_path, "ISO_IR 100")
    for n in range(9):
        take(executor.archive, instance(f"1.{n}", study=f"2.{n}", series=f"3.{n}"))
    read, cancelled = [], threading.Event()

    def hides(_search, study, _record):
        read.append(study)
        return not cancelled.wait(60)

    monkeypatch.setattr(Search, "_hides", hides)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.search, Query(Level.STUDY))
        await until(lambda: read)
        nursery.cancel_scope.cancel()
    cancelled.set()
    await until(lambda: executor.is_idle)
    assert len(read) == 1
    take(executor.archive, instance("1.9", study="2.9", series="3.9"))
    rows, _ = await executor.search(Query(Level.STUDY))
    assert len(rows) == 10
    await executor.close()
