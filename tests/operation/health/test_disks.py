"""A node whose images are on another disk, which may come late; a home on a share."""

import shutil
from functools import partial

import pytest
import trio

from meshpacs.common import mounts
from meshpacs.common.errors import LocalFault
from meshpacs.common.problems import Health
from meshpacs.node.core.config_change import change_settings
from meshpacs.node.core.home import Home
from meshpacs.operation.backup.restore import restore
from meshpacs.operation.health import disks
from tests.archive.files.test_image_folders import move
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import quiet, save, uid


async def with_images_in(mesh, images):
    """A stopped node with a study, and a hidden one."""
    nord = await mesh.founder()
    await nord.take_in(mesh.folder / "in", {"a": study(1), "b": study(2)})
    nord.context.archive.hidden.hide(uid(2), "erased", lambda *_: True)
    await nord.stop()
    move(nord.home.archive, images)
    change_settings(nord.home.config, {"archive.images": str(images)})
    return nord


async def test_a_disk_that_is_mounted_late_is_used(tmp_path, monkeypatch, nursery):
    monkeypatch.setattr(disks, "POLL_S", 0.01)
    async with local_mesh(tmp_path) as mesh:
        nord = await with_images_in(mesh, tmp_path / "images")
        (tmp_path / "images").rename(tmp_path / "unmounted")
        node = await nord.start()
        nursery.start_soon(disks.mount_worker(node.context, node.restart).run)
        assert (await node.health.report()).level is Health.BROKEN
        assert not node.restarting
        (tmp_path / "unmounted").rename(tmp_path / "images")
        with trio.fail_after(30):
            await nord.closed.wait()
        assert node.restarting
        await nord.start()
        assert uids(await nord.find(local_only=True)) == [uid(1)]


@pytest.mark.parametrize("place", ["images", "Nord/images"])
async def test_a_restore_takes_the_former_folder_of_images_only_if_told_so(tmp_path, place):
    async with local_mesh(tmp_path) as mesh:
        images = tmp_path / place
        nord = await with_images_in(mesh, images)
        await nord.start()
        done = await save(nord, tmp_path / "backup")
        assert not [path for path in done.record.files if "images" in path]
        await nord.take_in(tmp_path / "later", {"c": study(3)})
        await nord.stop()
        run = partial(trio.to_thread.run_sync, restore, tmp_path / "backup")

        trial = Home(tmp_path / "trial")
        with pytest.raises(LocalFault, match="may still use them"):
            await run(trial, quiet)
        await run(trial, quiet, "")
        assert 'images = ""' in trial.config.read_text()
        assert len([*trial.archive.glob("hidden/erased/*")]) == 3  # with manifests and reading

        images = images.rename(tmp_path / "share")
        shutil.rmtree(nord.home.folder)
        with pytest.raises(LocalFault, match="not mounted"):
            await run(nord.home, quiet)
        await run(nord.home, quiet, str(images))
        await nord.start()
        await nord.context.executor.check()
        assert sorted(uids(await nord.find(local_only=True))) == [uid(1), uid(3)]
        assert not [*nord.home.folder.rglob("*.dcm")]


@pytest.mark.parametrize("home_is_lost", [False, True])
async def test_an_import_of_a_folder_of_images_leaves_out_the_erased_ones(tmp_path, home_is_lost):
    async with local_mesh(tmp_path) as mesh:
        nord = await with_images_in(mesh, tmp_path / "images")
        await nord.start()
        sued = await mesh.member("Sued", nord)
        await nord.stop()
        if home_is_lost:
            shutil.rmtree(nord.home.folder)
        await sued.take_in(tmp_path / "images", {})
        assert uids(await sued.find(local_only=True)) == [uid(1)]


async def test_a_share_takes_no_new_home_and_an_old_one_runs_with_a_warning(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.stop()
        (tmp_path / "mounts").write_text(f"nas:/pacs {tmp_path} nfs4 rw 0 0\n")
        monkeypatch.setattr(mounts, "MOUNTED", tmp_path / "mounts")
        with pytest.raises(LocalFault, match=r"\(NFS\).*archive.images"):
            mesh.new_node("Sued").found_mesh()
        health = await (await nord.start()).health.report()
        assert health.level is Health.DEGRADED
        assert any("(NFS)" in problem.what for problem in health.troubles)


async def test_a_first_backup_does_not_fill_an_empty_mount_point(tmp_path, monkeypatch):
    (tmp_path / "fstab").write_text(f"//nas/pacs {tmp_path / 'nas'} cifs nofail 0 0\n")
    (tmp_path / "nas").mkdir()
    monkeypatch.setattr(mounts, "PLANNED", tmp_path / "fstab")
    async with local_mesh(tmp_path) as mesh:
        with pytest.raises(LocalFault, match="No disk is mounted"):
            await save(await mesh.founder(), tmp_path / "nas/north")
    assert not [*(tmp_path / "nas").iterdir()]
