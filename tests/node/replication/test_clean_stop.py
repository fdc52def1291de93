"""A stop is clean from its first moment, however long the last copies take."""

from types import SimpleNamespace

import pytest
import trio

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.messages import Condition
from meshpacs.mesh.replication.presence import WEEK
from meshpacs.mesh.transport import connection_manager
from meshpacs.node.replication import clean_stop, hourly_contacts
from meshpacs.node.replication.statements import statement_of
from tests.node.replication.test_absences import COPYING, absence, three_clinics
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until


@pytest.mark.expensive
async def test_a_stop_that_is_cut_short_during_a_copy_is_clean_and_names_its_gap(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        north, east, south = await three_clinics(mesh)
        own = south.context.node
        await south.take_in(mesh.folder / "in", {"1": study(1)})
        east.service.fetcher.copy = lambda *_, **__: trio.sleep_forever()
        monkeypatch.setattr(clean_stop, "FINISH_COPIES_S", 3600)
        south.service.clean_stop.finish_copies = trio.sleep_forever
        async with trio.open_nursery() as nursery:
            nursery.start_soon(south.service.clean_stop.run)
            await until(lambda: getattr(statement_of(north.context, own), "stopped", False))
            nursery.cancel_scope.cancel()
        monkeypatch.setattr(connection_manager, "_say_goodbye", lambda *_, **__: None)
        await south.stop()
        _, gone = await absence(north)
        assert (gone.covered, gone.percent, gone.received_since_us) == (False, 100, 0)

        async def is_stopped():
            return (await north.service.monitor.observe())[own].condition is Condition.STOPPED

        await until(is_stopped)


async def test_a_stop_ends_only_when_the_neighbours_have_its_statement(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        *others, south = await three_clinics(mesh)
        own = south.context.node
        await until(lambda: len(south.context.connections.neighbours()) == len(others))
        await south.service.clean_stop.run()
        last = statement_of(south.context, own)
        assert last.stopped
        assert [statement_of(each.context, own) for each in others] == [last, last]


async def test_a_slow_disk_may_take_the_time_of_the_copies_for_the_statement(tmp_path, monkeypatch):
    monkeypatch.setattr(clean_stop, "STATE_S", 0)
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder("North", **COPYING)).service
        await node.copies.parts.watcher.wait_compared()
        await node.clean_stop.run()
        assert statement_of(node.context, node.node).stopped


@pytest.mark.parametrize("work", ["check", "backlog"])
async def test_a_stop_states_nothing_rather_than_wait_for_background_work(
    tmp_path, monkeypatch, work
):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        alone = await mesh.founder("North", **COPYING)
        node, watcher = alone.service, alone.service.copies.parts.watcher
        await watcher.wait_compared()
        if work == "check":
            monkeypatch.setattr(node.context.archive, "is_checked", False)
        else:
            monkeypatch.setattr(clean_stop, "MOST_UNRECORDED", 0)
            await alone.take_in(mesh.folder / "in", {"1": study(1)})
        watcher.record_all = lambda: pytest.fail("it waits")
        await node.clean_stop.run()
        assert not getattr(statement_of(node.context, node.node), "stopped", False)
        assert await node.clean_stop.uncopied() == (work == "backlog")


async def test_a_stop_gives_an_online_member_its_time_to_copy_a_backlog(tmp_path, monkeypatch):
    monkeypatch.setattr(clean_stop, "MOST_UNRECORDED", 0)
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North", **COPYING)
        south = await mesh.member("South", north, **COPYING)
        await until(north.service.copies.parts.contacts.online)
        await north.take_in(mesh.folder / "in", {"1": study(1)})
        await north.service.clean_stop.run()
        assert await north.service.clean_stop.uncopied() == 0
        assert south.context.archive.study_uids() == north.context.archive.study_uids()


async def test_a_stop_reports_the_studies_that_have_no_copy(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        alone = await mesh.founder("North", **COPYING)
        await alone.take_in(mesh.folder / "in", {"1": study(1)})
        mesh.nursery.start_soon(alone.service.clean_stop.run)
        assert await alone.service.clean_stop.uncopied() == 1


async def test_a_stop_publishes_the_hours_after_an_absence_in_which_summer_time_begins(
    tmp_path, monkeypatch
):
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder("North", **COPYING)).service
        contacts, change_s = node.copies.parts.contacts, node.context.clock.wall_s() + 10**6
        await contacts.ready.wait()
        contacts._memory.shares = [float(hour == 7) for hour in range(WEEK)]
        monkeypatch.setattr(
            hourly_contacts,
            "localtime",
            lambda at_s: SimpleNamespace(tm_gmtoff=3600 if at_s < change_s else 7200),
        )
        await node.membership.announce_absence((change_s + 10**5) * SECOND)
        await node.clean_stop.run()
        assert contacts.hours()[node.node] == 1 << 6


async def test_a_holder_that_stops_right_after_making_a_copy_is_covered(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North", **COPYING)
        south = await mesh.member("South", north, **COPYING)
        await north.take_in(mesh.folder / "in", {"1": study(1)})
        await north.service.copies.parts.watcher.record_all()
        await until(lambda: south.service.copies.parts.maker._leased)
        await south.service.clean_stop.run()
        await south.stop()
        _, gone = await absence(north)
        assert gone.covered, gone.what
