"""The node finishes a confirmed deletion, and keeps space free, with the guards of the command."""

import shutil

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S
from meshpacs.common.limits import MIB
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.node.disk_space.old_studies import AgeOrSize
from meshpacs.node.restored.wait_file import HeardMembers
from tests.features.export.test_archive_export import take_in
from tests.node.disk_space.test_old_studies import ALL, FIRST, dated, here, hold, leased
from tests.node.whole_nodes import local_mesh
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive

SETTING = "archive.delete_until_free_gb"


@pytest.fixture(autouse=True)
def _disk_of_100_gb(monkeypatch):
    usage = shutil.disk_usage
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage(path)._replace(total=10**11))


@pytest.fixture
async def clinics(tmp_path):
    """Nord has the studies 1 to 3, the first being the oldest. Each has one other holder."""
    async with local_mesh(tmp_path, simulated=True) as mesh:
        settings = {"copies_least": 2, "copies_space_gib": 1}
        nord = await mesh.founder(**settings)
        others = [await mesh.member(name, nord, **settings) for name in ("Sued", "West")]
        await take_in(nord, dated(2, 200), dated(3, 100), dated(1, 300))
        await leased(nord, 1)
        yield nord, *others


async def findings(node):
    return [(p.level, p.what) for p in await node.service.background_deletion.problems()]


def give_room(node, monkeypatch, studies):
    """Let 10 GB be free as long as the node has no more than so many studies."""
    archive = node.context.archive
    (each,) = (entry.size_bytes for entry in archive.study_entries(f"1.2.3.{here(node)[0]}"))

    def free_bytes():
        return 10**10 + (studies - len(archive.study_uids())) * each + each // 2

    monkeypatch.setattr(archive.disk, "free_bytes", free_bytes)


# ---------------------------------------------------------------- a confirmed request


async def test_only_the_confirmed_studies_go_even_after_a_restart(clinics):
    nord, sued, west = clinics
    selection = AgeOrSize(older_than_days=150)
    assert (await nord.service.old_studies.delete(selection)).waiting == 2
    ((level, what),) = await findings(nord)
    assert (level, what[:14]) == (Health.FINE, "2 studies wait")
    await nord.stop()
    await nord.start()
    await take_in(nord, dated(4, 900))
    await trio.sleep(120)
    assert here(nord) == [3, 4]
    assert {1, 2} <= set(here(sued)) & set(here(west))
    assert await findings(nord) == []


async def test_a_repeated_request_succeeds_while_a_holder_is_off(clinics):
    nord, _, west = clinics
    await nord.service.old_studies.delete(ALL)
    await west.stop()
    await trio.sleep(30)
    view = await nord.service.old_studies.delete(ALL)
    assert (view.waiting, view.kept, here(nord)) == (3, {}, [1, 2, 3])
    await west.start()
    await trio.sleep(180)
    assert here(nord) == []


async def test_a_cancelled_request_deletes_nothing_and_wants_no_copies(clinics):
    nord, _, west = clinics
    await nord.service.old_studies.delete(ALL)
    await west.stop()
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    assert "3 studies wait" in (await browser.get("/settings/disk")).body.decode()
    await browser.post("/settings/disk/cancel", {})
    assert (await nord.service.copies.overview()).owed == 0
    await nord.stop()
    await nord.start()
    await west.start()
    await trio.sleep(120)
    assert (here(nord), await findings(nord)) == ([1, 2, 3], [])


async def test_a_cancellation_while_the_holders_verify_keeps_the_study(clinics, monkeypatch):
    nord = clinics[0]
    verified = nord.service.deletion._verified
    cancelled = []

    async def cancelling(*arguments):
        cancelled.append(await nord.service.background_deletion.cancel())
        return await verified(*arguments)

    monkeypatch.setattr(nord.service.deletion, "_verified", cancelling)
    await nord.service.old_studies.delete(AgeOrSize(older_than_days=250))
    await trio.sleep(60)
    assert (cancelled, here(nord)) == ([1], [1, 2, 3])


async def test_a_held_study_waits_and_one_with_new_instances_leaves_the_request(clinics):
    nord = clinics[0]
    await nord.service.old_studies.delete(ALL)
    async with nord.service.old_studies.deleting:
        await hold(nord)
        await take_in(nord, dated(2, 200, 2))
    await trio.sleep(120)
    assert (here(nord), list(nord.service.old_studies.waiting.now)) == ([1, 2], [FIRST])


async def test_nothing_goes_while_a_node_that_was_set_back_may_lack_a_hold(clinics):
    nord = clinics[0]
    await nord.service.old_studies.delete(ALL)
    nord.service.awaited_notes.heard.write(HeardMembers())
    await trio.sleep(60)
    assert here(nord) == [1, 2, 3]
    nord.home.heard_since_restore.unlink()
    await trio.sleep(10)
    assert here(nord) == []


async def test_a_damaged_copy_keeps_its_study_and_is_not_read_again_and_again(clinics, monkeypatch):
    nord = clinics[0]
    asked = []

    async def verified_by(holder, study_uid, roots):
        asked.append(holder)
        return set()

    monkeypatch.setattr(nord.service.deletion, "_verified_by", verified_by)
    await nord.service.old_studies.delete(AgeOrSize(older_than_days=250))
    await trio.sleep(280)
    assert (len(asked), here(nord)) == (2, [1, 2, 3])


async def test_a_study_stays_deleted_after_a_crash_before_replication_has_heard(
    clinics, monkeypatch
):
    nord = clinics[0]
    monkeypatch.setattr(nord.context.events.deleted, "_listeners", [])
    await nord.service.copies.replace_own(*nord.context.archive.study_uids())
    await leased(nord, 2)
    await nord.service.deletion.delete(FIRST, confirmed=True)
    await nord.stop()
    await nord.start()
    await trio.sleep(60)
    assert (here(nord), (await nord.service.copies.overview()).owed) == ([2, 3], 0)


async def test_a_request_takes_the_reserve_of_a_full_disk(clinics, monkeypatch):
    nord = clinics[0]
    reserve = nord.home.archive / "reserve"
    reserve.touch()
    usage = shutil.disk_usage(reserve)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=MIB))
    assert (await nord.service.old_studies.delete(ALL)).waiting == 3
    assert (reserve.exists(), nord.home.waiting_deletions.exists()) == (False, True)


# ---------------------------------------------------------------- the setting


async def test_the_least_recently_used_go_first_and_recent_arrivals_last(clinics, monkeypatch):
    nord = clinics[0]
    store = nord.service.copies.store
    await store.execute("UPDATE studies SET changed_s = changed_s - ?", 40 * DAY_S)
    await store.call(store.demand.ages.note_use, FIRST, nord.context.clock.wall_s() // DAY_S - 50)
    await take_in(nord, dated(4, 5000))
    give_room(nord, monkeypatch, 1)
    await trio.sleep(30)
    assert here(nord) == [1, 2, 3, 4]  # it is off by default
    await nord.service.change_settings({SETTING: 10.0})
    for room, left in ((3, [1, 3, 4]), (2, [1, 4]), (1, [4])):
        give_room(nord, monkeypatch, room)
        await trio.sleep(30)
        assert (here(nord), await findings(nord)) == (left, [])


@pytest.mark.parametrize("change", [{"retention.years": 1}, {"copies.least": 1}])
async def test_health_says_that_a_guard_keeps_the_setting_from_making_room(
    clinics, change, monkeypatch
):
    nord = clinics[0]
    await nord.service.copies.replace_own(*nord.context.archive.study_uids())
    await leased(nord, 2)
    del nord.flags["copies_least"]
    await nord.service.change_settings({"copies.least": 2} | change)
    await nord.stop()
    await nord.start()
    give_room(nord, monkeypatch, 1)
    await nord.service.change_settings({SETTING: 10.0})
    await trio.sleep(60)
    ((level, what),) = await findings(nord)
    assert (level, here(nord)) == (Health.DEGRADED, [1, 2, 3])
    assert "cannot keep 10.0 GB free" in what
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    assert "cannot keep 10.0 GB free" in (await browser.get("/settings/disk")).body.decode()


async def test_more_than_the_whole_disk_is_refused_and_deletes_nothing(clinics):
    nord = clinics[0]
    with pytest.raises(LocalFault, match="whole disk has only 100 GB"):
        await nord.service.change_settings({SETTING: 200.0})
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    refused = await browser.post("/settings/disk/automatic", {"always_free": "200 GB"})
    assert "whole disk has only 100 GB" in refused.body.decode()
    config = nord.context.config
    assert config.config.delete_until_free_gb == 0
    config.config = replace(
        config.config, delete_until_free_gb=100_000
    )  # as by an edit of the file
    await trio.sleep(120)
    ((level, what),) = await findings(nord)
    assert (level, here(nord)) == (Health.DEGRADED, [1, 2, 3])
    assert what in (await browser.get("/settings/disk")).body.decode()


async def test_the_archive_is_not_listed_while_enough_is_free(clinics, monkeypatch):
    nord = clinics[0]
    give_room(nord, monkeypatch, 3)
    listed = []
    monkeypatch.setattr(nord.service.copies, "leased_elsewhere", lambda *uids: listed.append(uids))
    browser = Browser(nord.service, nord.home.folder)
    await browser.sign_in()
    await browser.post("/settings/disk/automatic", {"always_free": "10 GB"})
    assert "leave your backup after 30" in (await browser.get("/settings/disk")).body.decode()
    await trio.sleep(30)
    assert (nord.context.config.config.delete_until_free_gb, listed) == (10, [])


async def test_room_for_3_studies_receives_12_through_restarts_and_an_absence(clinics, monkeypatch):
    nord, sued, west = clinics
    await nord.service.change_settings({SETTING: 10.0})
    for batch in (range(4, 7), range(7, 10), range(10, 13)):
        give_room(nord, monkeypatch, 3)
        if batch.start == 7:
            await west.stop()
        await take_in(nord, *(dated(number, 100 - number) for number in batch))
        await trio.sleep(8)
        await nord.stop()
        await nord.start()
        give_room(nord, monkeypatch, 3)
        if batch.start == 7:
            await trio.sleep(60)
            ((level, what),) = await findings(nord)
            assert (level, here(nord)) == (Health.FINE, [*range(4, 10)])
            assert "No answer from West" in what
            await west.start()
        await trio.sleep(120)
        assert here(nord) == [*batch]
        assert set(range(1, batch.start)) <= set(here(sued)) & set(here(west))
    await nord.fetch(FIRST)
    assert 1 in here(nord)
