"""The databases are compacted after erasures have become final."""

import sqlite3
from contextlib import closing
from unittest import mock

from meshpacs.archive import vacuum
from meshpacs.node.core.checks import Report
from meshpacs.node.erasure import compaction
from tests.node.erasure.erasing_nodes import pass_a_week
from tests.node.erasure.test_erasures import FILES, erase
from tests.node.whole_nodes import local_mesh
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
            problems = await nord.context.checks.run(Report.HEALTH)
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
