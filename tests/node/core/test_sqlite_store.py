"""Closing an `SqliteStore`."""

import threading

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.errors import Unavailable
from meshpacs.node.core.sqlite_store import SqliteStore


async def test_a_store_is_not_closed_under_a_slow_transaction(tmp_path, mock_clock):
    store = await SqliteStore.open(tmp_path / "store.sqlite", "CREATE TABLE t (a);")
    begun, go_on = trio.Event(), threading.Event()

    def slow(con):
        trio.from_thread.run_sync(begun.set)
        go_on.wait()
        con.execute("INSERT INTO t VALUES (1)")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.do, slow)
        await begun.wait()
        nursery.start_soon(store.close)
        await wait_all_tasks_blocked()
        mock_clock.jump(60)
        await wait_all_tasks_blocked(0.05)
        go_on.set()
    with pytest.raises(Unavailable, match="closed"):
        await store.execute("SELECT a FROM t")
