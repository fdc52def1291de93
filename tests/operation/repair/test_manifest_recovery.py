"""Studies keep their owners and stay available after the index was lost."""

import shutil

import pytest
import trio
import trio.testing

from meshpacs.common.backoff import Backoff
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.operation.backup.restore import restore
from meshpacs.operation.health.views import PeerState
from meshpacs.operation.repair import manifest_recovery
from tests.node.whole_nodes import LocalNode, local_mesh, study, wait_for_state
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import until

pytestmark = pytest.mark.expensive

STUDY = "1.2.826.0.1.1"


async def lose_index(node: LocalNode, *, with_record: bool = True) -> None:
    await node.stop()
    if with_record:
        node.home.owners.unlink()
    for file in node.home.archive.glob("index.sqlite*"):
        file.unlink()
    await node.start()


async def until_recovered(node: LocalNode) -> None:
    with trio.fail_after(30):
        while node.context.archive.manifests.may_be_lost():
            with trio.move_on_after(0.1):  # some nodes always have something to do
                await trio.testing.wait_all_tasks_blocked(0.01)


@pytest.fixture(autouse=True)
def _without_pauses(monkeypatch):
    monkeypatch.setattr(manifest_recovery, "RETRY_S", Backoff(0.1, 600.0))


async def test_a_copy_can_be_fetched_although_its_holder_has_lost_the_index(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        west = await mesh.member("West", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch(STUDY)
        await nord.service.deletion.delete(STUDY, confirmed=True)
        await nord.stop()
        await lose_index(sued)
        await wait_for_state(west, "Sued", PeerState.LINKED)
        assert (await sued.fetch(STUDY)).instances == 1, "what is here needs no manifest"
        with pytest.raises(NoHolderFound, match=r"at Sued .* but its list of images is missing"):
            await west.fetch(STUDY)
        await nord.start()
        await until_recovered(sued)
        assert (await west.fetch(STUDY)).instances == 1
        (manifest,) = west.context.archive.manifests.of(STUDY)
        assert manifest == nord.context.node, "it came in there, not at Sued"


async def test_a_study_of_which_no_manifest_is_left_is_listed_by_its_holder(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {"a": study(1)})
        await nord.fetch(STUDY)
        await sued.stop()
        await nord.service.membership.revoke("Sued")
        await lose_index(nord)
        await until_recovered(nord)
        west = await mesh.member("West", nord)
        assert (await west.fetch(STUDY)).instances == 1


async def test_the_last_holder_does_not_become_the_owner_by_losing_its_index(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        owner = sued.context.node
        await sued.take_in(tmp_path / "in", {"a": study(1)})
        await nord.fetch(STUDY)
        await sued.stop()
        await nord.service.membership.revoke("Sued")
        await nord.stop()
        nord.home.owners.unlink()  # as in the home of an older release
        await nord.start()
        await until(nord.home.owners.exists)
        await lose_index(nord, with_record=False)
        await until_recovered(nord)
        assert [*nord.context.archive.manifests.of(STUDY)] == [owner]
        assert nord.context.archive.own_entries(STUDY) == ()


async def test_a_second_owner_stays_one_after_a_restore_without_the_index(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        first = nord.context.node
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch(STUDY)
        await nord.stop()
        await sued.take_in(tmp_path / "again", {"a": study(1)})
        folder = tmp_path / "backup"
        done = await trio.to_thread.run_sync(back_up_plain, sued.home, folder, lambda *_: None)
        await sued.stop()
        (folder / "files" / done.record.files["archive/index.sqlite"]).unlink()
        shutil.rmtree(sued.home.folder)
        await trio.to_thread.run_sync(restore, folder, sued.home, lambda *_: None)
        await sued.start()
        assert first in sued.context.archive.manifests.of(STUDY)
        assert len(sued.context.archive.own_entries(STUDY)) == 1


@pytest.mark.parametrize("browse", [(), ("*",)])
async def test_a_rebuilt_index_shows_a_copy_only_if_its_absent_owner_allows_it(tmp_path, browse):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await mesh.member("West", nord, readers_browse=())
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await sued.fetch(STUDY)
        await nord.service.change_settings({"readers.browse": browse})
        await until(lambda: len(sued.context.roster.reader_lists) == 2 - len(browse))
        await nord.stop()
        await lose_index(sued, with_record=False)
        assert len((await sued.find()).matches) == len(browse)
