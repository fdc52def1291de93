"""The databases are compacted after erasures have become final."""

import sqlite3
from contextlib import closing
from unittest import mock

import pytest
import trio

from meshpacs.archive import vacuum
from meshpacs.node.erasure import compaction
from tests.node.erasure.erasing_nodes import pass_a_week
from tests.node.erasure.test_erasures import FILES, erase
from tests.node.whole_nodes import local_mesh, study, uids
from tests.waiting import until


def leave_name(path):
    """Leave a name in the unused part of a page, as a split of that page would."""
    with closing(sqlite3.connect(path)) as con:
        con.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA secure_delete = OFF; CREATE TABLE gap (name);"
            "INSERT INTO gap VALUES ('Mrs Quastel'); DELETE FROM gap"
        )


def has_name(path):
    return any(b"Quastel" in file.read_bytes() for file in path.parent.glob(f"{path.name}*"))


async def test_a_final_erasure_clears_unused_parts_of_the_databases(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", FILES)
        await erase(nord)
        home = nord.context.home
        text = nord.context.archive.text
        text.catch_up()
        paths = home.index, text.path, home.practice
        assert home.index == nord.context.archive._storage.index.path
        for path in paths:
            leave_name(path)
        await nord.service.erasures.erased_copies.compaction.worker.catch_up()
        assert all(map(has_name, paths))
        await pass_a_week(nord, monkeypatch)
        await until(lambda: not any(map(has_name, paths)))


async def test_compaction_is_daily_at_most_and_reported_when_overdue(tmp_path, monkeypatch):
    rewrite = mock.Mock(return_value=False)
    monkeypatch.setattr(vacuum, "rewrite", rewrite)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        part = nord.service.erasures.erased_copies.compaction

        async def has_notice():
            await part.worker.catch_up()
            problems = await nord.context.checks.run()
            return any("Erased names" in problem.what for problem in problems)

        await part.request()
        assert not await has_notice()
        monkeypatch.setattr(compaction, "OVERDUE_S", -1)
        assert await has_notice()
        after_restart = compaction.Compaction(nord.context)
        assert [*after_restart.problems()]
        rewrite.return_value = True
        assert not await has_notice()

        rewrite.reset_mock()
        await part.request()
        await part.worker.catch_up()
        assert mock.call(nord.context.home.index) not in rewrite.mock_calls
        monkeypatch.setattr(compaction, "DAY_S", 0)
        await part.worker.catch_up()
        rewrite.assert_any_call(nord.context.home.index)


async def test_only_the_checkpoint_is_repeated_after_a_finished_rewrite(tmp_path, monkeypatch):
    rewrite, empty_log = mock.Mock(return_value=True), mock.Mock(return_value=False)
    monkeypatch.setattr(vacuum, "rewrite", rewrite)
    monkeypatch.setattr(vacuum, "empty_log", empty_log)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        of_index = mock.call(nord.context.home.index)
        part = nord.service.erasures.erased_copies.compaction
        await part.request()
        part.worker.wake()
        await until(lambda: empty_log.mock_calls.count(of_index) > 1)

        await nord.stop()
        empty_log.reset_mock()
        empty_log.return_value = True
        await nord.start()
        for _ in range(2):
            await nord.service.erasures.erased_copies.compaction.worker.catch_up()
        assert empty_log.mock_calls.count(of_index) == 1
        assert rewrite.mock_calls.count(of_index) == 1


@pytest.mark.parametrize("use", ["start", "store", "retrieval"])
async def test_a_large_database_is_compacted_only_in_a_lull(tmp_path, monkeypatch, use):
    rewrite = mock.Mock(return_value=True)
    monkeypatch.setattr(vacuum, "rewrite", rewrite)
    monkeypatch.setattr(compaction, "LULL_S", 20.0)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        index = nord.context.home.index
        monkeypatch.setattr(vacuum, "expected_wait_s", lambda _: 5.1)
        await nord.take_in(tmp_path / "first", {"a.dcm": study(1)})
        part = nord.service.erasures.erased_copies.compaction
        await part.request()
        await part.worker.catch_up()

        if use != "start":
            await trio.sleep(15)
        if use == "store":
            await nord.take_in(tmp_path / "second", {"b.dcm": study(2)})
        elif use == "retrieval":
            await nord.fetch(*uids(await nord.find()))
        await trio.sleep(15)
        assert mock.call(index) not in rewrite.mock_calls
        await trio.sleep(10)
        rewrite.assert_any_call(index)


async def test_an_erasure_during_a_compaction_gets_another_one(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        index = nord.context.home.index
        part = nord.service.erasures.erased_copies.compaction
        token = trio.lowlevel.current_trio_token()

        def rewrite_while_an_erasure_becomes_final(_path):
            trio.from_thread.run(part.request, trio_token=token)
            return True

        monkeypatch.setattr(vacuum, "rewrite", rewrite_while_an_erasure_becomes_final)
        await part.request()
        assert await part._compact(index)
        assert index in part._waiting()
