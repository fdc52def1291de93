"""Replication says truly where a study is that its owner has deleted to make room."""

import re
from functools import partial

import pytest
import trio

from meshpacs.cli.commands.backup import _backup_lines
from meshpacs.dataset.attributes import PATIENT_ID, Level
from meshpacs.node.replication.link_pool import Requests
from meshpacs.operation.backup.backup import back_up
from meshpacs.query.query import Query
from tests import waiting
from tests.features.export.test_archive_export import image, take_in
from tests.node.whole_nodes import local_mesh
from tests.operation.repair.test_manifest_recovery import lose_index
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive

DELETED = FIRST, SECOND = "1.2.3.1", "1.2.3.2"
KEPT = "1.2.3.3"

until = partial(waiting.until, limit_s=120)


def here(node):
    return sorted(node.context.archive.study_uids())


async def listed_holders(node, uid):
    store = node.service.copies.store
    return set(await store.call(store.table.named_holders, uid))


async def until_view(node, **expected):
    async def is_so():
        view = await node.service.copies.overview()
        return {name: getattr(view, name) for name in expected} == expected

    await until(is_so)


async def until_cached(node, count):
    async def is_so():
        return (await node.service.copies.overview()).cache.studies == count

    await until(is_so)


@pytest.fixture
async def three(tmp_path):
    """Nord has three studies. Sued and West both keep the first two."""
    async with local_mesh(tmp_path, simulated=True) as mesh:
        settings = {"copies_least": 2, "copies_space_gib": 1}
        nord = await mesh.founder(**settings)
        others = [await mesh.member(name, nord, **settings) for name in ("Sued", "West")]
        await take_in(nord, image(1, 1), image(2, 1), image(3, 1))
        await until_view(nord, studies=3, owed=0)
        for uid in DELETED:
            await nord.service.copies.replace_own(uid)
        await until_view(nord, owed=0)
        yield nord, *others


async def delete(nord):
    for uid in DELETED:
        await nord.service.deletion.delete(uid, confirmed=True)


@pytest.fixture
async def with_room(three):
    await delete(three[0])
    await trio.sleep(5)
    return three


async def test_each_holder_learns_of_a_run_of_deletions_by_one_message(three, monkeypatch):
    nord, sued, west = three
    reports = []
    ask_for = Requests.ask_for

    async def counting(requests, kind, message):
        reports.extend(filter(None, [getattr(message, "deleted", None)]))
        return await ask_for(requests, kind, message)

    monkeypatch.setattr(Requests, "ask_for", counting)
    await delete(nord)
    await nord.service.copies.parts.deletions.worker.catch_up()
    assert list(map(len, reports)) == [2, 2]
    for holder in (sued, west):
        assert await listed_holders(holder, FIRST) == {sued.context.node, west.context.node}


async def test_an_erased_study_is_forgotten_and_stays_deleted_if_its_erasure_is_stopped(with_room):
    nord, sued, _ = with_room
    await nord.service.erasures.erase(FIRST, "requested", confirmed=True)
    await until_view(nord, studies=2, owed=0, lost=0)
    await until(lambda: FIRST not in here(sued))
    await nord.service.erasures.stop(FIRST)
    await until_view(nord, studies=3, owed=0, lost=0)
    assert here(nord) == [KEPT]


async def test_an_opened_study_is_cache_and_gives_its_room_back(with_room):
    nord, *_ = with_room
    copies = nord.service.copies
    await nord.fetch(FIRST)
    await until_cached(nord, 1)
    await copies.parts.watcher.record_all()
    assert (await nord.service.disk_use()).cache_bytes > 0
    assert [study.study_uid for study in await copies.leased_elsewhere()] == [KEPT]
    assert await copies.parts.watcher.unaccounted() == 0  # so a clean stop leaves no gap
    await nord.service.change_settings({"copies.cache_gib": 0.0})
    await trio.sleep(100)
    await until(lambda: here(nord) == [KEPT])
    await until_view(nord, studies=3, owed=0, lost=0)


async def test_an_opened_study_stays_as_an_own_copy_once_it_lacks_others(with_room):
    nord, sued, _ = with_room
    await nord.fetch(FIRST)
    await until_cached(nord, 1)
    await sued.service.deletion.delete(FIRST, confirmed=True)
    await until_cached(nord, 0)
    await until_view(nord, owed=0, only_here=0)
    assert nord.context.node in await listed_holders(nord, FIRST)


async def test_a_late_series_of_an_opened_study_is_not_cache(with_room):
    nord, *_ = with_room
    await nord.fetch(FIRST)
    await until_cached(nord, 1)
    await take_in(nord, image(1, 2))
    await nord.service.change_settings({"copies.cache_gib": 0.0})
    await trio.sleep(150)
    assert len(nord.context.archive.study_entries(FIRST)) == 2
    await until_view(nord, owed=0, only_here=0)
    await until_cached(nord, 0)


async def test_a_backup_counts_the_studies_that_are_only_elsewhere(with_room, tmp_path):
    nord, *_ = with_room
    folder = tmp_path / "backup"
    done = await trio.to_thread.run_sync(back_up, nord.home, folder, lambda *_: None)
    first, *rest = _backup_lines(done, folder, is_whole=True)
    assert "everything" not in first
    assert any(str(line).startswith("2 own studies were deleted here") for line in rest)


async def test_a_popular_study_that_all_other_clinics_keep_lacks_no_copy(with_room):
    nord, *_ = with_room
    store = nord.service.copies.store
    await store.call(store.table.set_wanted, FIRST, 3)
    view = await nord.service.copies.overview()
    assert (view.popular, view.owed) == (1, 0)


async def test_copies_at_barred_clinics_exist_while_the_deleted_studies_come_back(with_room):
    nord, sued, west = with_room
    copies = nord.service.copies
    assert not await copies.warn_of_holders([sued.context.node, west.context.node])
    assert re.search(
        r"2 studies.* up to [\d.]+ k?B ", (await copies.warn_of_holders([sued.context.node])).what
    )
    await nord.service.change_settings({"copies.members": ()})
    for _ in range(60):
        await trio.sleep(0.5)
        view = await copies.overview(range(20))
        assert (view.lost, view.only_here, view.at_risk) == (0, 0, ())
    assert here(nord) == [*DELETED, KEPT]
    assert not await copies.warn_of_holders([])


async def test_the_page_warns_before_a_change_of_holders_brings_studies_back(with_room):
    nord, sued, _ = with_room
    change = {"browse": "all", f"readers.blocked:{sued.context.node.hex()}": "on"}
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    page = (await browser.post("/settings/readers", change)).body.decode()
    assert "undoes the deletion of 2 studies" in page
    assert not nord.context.config.config.readers_blocked
    await browser.post("/settings/readers", change | {"anyway": "on"})
    await until(lambda: here(nord) == [*DELETED, KEPT])


async def test_a_rebuilt_index_gets_the_records_back_from_the_first_holder_that_returns(with_room):
    nord, sued, west = with_room
    await sued.stop()
    await west.stop()
    await lose_index(nord, with_record=False)
    await trio.sleep(20)
    await sued.start()
    await until(lambda: sorted(nord.context.archive.absent.study_uids()) == [*DELETED])
    assert await nord.service.absent_studies.uids() == [*DELETED]
    await west.start()
    await until(lambda: not nord.context.archive.manifests.may_be_lost())
    await until_view(nord, studies=3, owed=0, lost=0)
    assert here(nord) == [KEPT]


async def test_a_study_that_leaves_the_cache_gets_its_record_even_after_a_rebuilt_index(with_room):
    nord, *_ = with_room
    await nord.fetch(FIRST)
    await until_cached(nord, 1)
    nord.context.archive.absent.replace({FIRST: []})
    await nord.service.change_settings({"copies.cache_gib": 0.0})
    await trio.sleep(100)
    await until(lambda: here(nord) == [KEPT])
    assert nord.context.archive.absent.of(FIRST)


async def test_a_study_in_the_cache_is_not_out_of_reach(with_room):
    nord, sued, west = with_room
    await nord.fetch(SECOND)
    await until_cached(nord, 1)
    await sued.stop()
    await west.stop()
    await trio.sleep(60)
    view = await nord.service.copies.overview(range(1))
    assert (view.out_of_reach, [one.study_uid for one in view.at_risk]) == (1, [FIRST])


async def test_a_restriction_while_the_holders_are_off_loses_no_study(with_room):
    nord, sued, west = with_room
    await sued.stop()
    await west.stop()
    (record,) = nord.context.archive.absent.of(FIRST)
    await nord.service.restrictions.restrict(record[PATIENT_ID][0])
    await until(lambda: nord.service.ownership.has_restricted(FIRST))
    await trio.sleep(30)
    assert (await nord.service.copies.overview()).lost == 0
    assert await nord.service.finder.count_lost(Query(Level.STUDY)) == 0
    await sued.start()
    await until(lambda: FIRST in here(nord))
