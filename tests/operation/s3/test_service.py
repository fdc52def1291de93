"""Whole nodes with their images in a real object store."""

import shutil
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest
import trio

from meshpacs.archive.s3.home_files import BucketAddress, S3HomeFiles
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.node.outgoing import metadata_preparation
from meshpacs.node.search import text_indexing
from meshpacs.operation.backup.backup import back_up
from meshpacs.operation.backup.folder import INDEX
from meshpacs.operation.backup.old_home import OldHome
from meshpacs.operation.backup.restore import check, restore
from meshpacs.operation.s3 import service
from meshpacs.operation.s3.bucket_setup import S3Setup
from testbed.seaweedfs import ACCESS_KEY, SECRET_KEY
from tests.archive.s3.test_storage import away
from tests.dataset.small_files import blobs
from tests.node.replication.copy_counts import COPYING, instances
from tests.node.whole_nodes import local_mesh, study, uids
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.timeout(240)]

LOGIN = ACCESS_KEY, SECRET_KEY


def uid(number):
    return f"1.2.826.0.1.{number}"


def quiet(*_):
    pass


@pytest.fixture
async def mesh(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "POLL_S", 0.05)
    monkeypatch.setattr(service, "CACHE_YIELDS_BYTES", 0)
    for reader in (metadata_preparation, text_indexing):  # they would fill the cache again
        monkeypatch.setattr(reader, "POLL_S", 1e9)
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def connect(node, url, *, save_key=True, new=False):
    setup = S3Setup(node.home)
    await trio.to_thread.run_sync(lambda: setup.connect(url, LOGIN, None, 0, new=new))
    if save_key:
        setup.confirm_key(setup.key())
    await node.service.reload()


async def settled(node, **expected):
    """Wait until all images are in the bucket alone, or until the view has these values."""
    expected = {"waiting": 0, "cached_bytes": 0, "deletions": 0, "comparing": False} | expected
    with trio.fail_after(HANG_S):
        while True:
            view = await node.service.s3.view()
            if view.bucket and all(getattr(view, key) == value for key, value in expected.items()):
                return view
            await trio.sleep(0.02)


async def take_over(node):
    connect = partial(S3Setup(node.home).connect, None, None, None, None, new=False, take_over=True)
    await trio.to_thread.run_sync(connect)
    await settled(node, problem="")


async def problems(node):
    return " ".join(each.what for each in node.service.s3.problems())


async def exported(node, number):
    return b"".join(
        await trio.to_thread.run_sync(list, await node.service.retrievals.tar_file(uid(number)))
    )


async def test_an_encrypted_backup_is_no_copy_of_the_key_and_has_the_evicted_images(
    mesh, s3_store, tmp_path
):
    nord, backup = await mesh.founder(), tmp_path / "backup"
    save = partial(back_up, nord.home, backup, quiet)
    await connect(nord, s3_store.new_folder(), save_key=False)
    await settled(nord)
    await trio.to_thread.run_sync(save)
    assert "Only this host has the key" in await problems(nord)
    S3Setup(nord.home).confirm_key(S3Setup(nord.home).key())
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    assert (await trio.to_thread.run_sync(save)).copied == 1
    assert not check(backup, quiet, nord.home).damaged_images


async def test_files_stay_until_a_backup_has_the_key_and_a_restore_needs_no_disk_for_them(
    mesh, s3_store, tmp_path
):
    nord, backup = await mesh.founder(), tmp_path / "backup"
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await connect(nord, s3_store.new_folder(), save_key=False)
    await settled(nord, cached_bytes=len(study(1)))
    assert "Only this host has the key" in await problems(nord)
    await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    await nord.take_in(tmp_path / "2", {"2": study(2)})
    await settled(nord)
    assert (await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)).copied == 1
    assert [path.read_bytes() for path in blobs(backup / "archive")].count(study(2)) == 1
    await nord.take_in(tmp_path / "3", {"3": study(3)})
    await settled(nord)
    await nord.stop()
    shutil.rmtree(nord.home.folder)
    with patch("shutil.disk_usage", lambda _: SimpleNamespace(free=len(study(1)))):
        assert not (await trio.to_thread.run_sync(restore, backup, nord.home, quiet)).damaged_images
    assert blobs(nord.home.archive) == []
    await nord.start()
    await settled(nord, uploaded=3)
    assert "only reads" in await problems(nord)
    await take_over(nord)
    assert all([study(n) in await exported(nord, n) for n in (1, 2, 3)])
    assert await problems(nord) == ""
    assert [*nord.service.s3._unreleased] == [uid(3)]


async def test_a_trial_restore_changes_nothing_in_the_bucket_whatever_it_does(
    mesh, s3_store, tmp_path
):
    nord, backup, url = await mesh.founder(), tmp_path / "backup", s3_store.new_folder()
    await connect(nord, url)
    await nord.take_in(tmp_path / "1", {"1": study(1), "2": study(2)})
    await settled(nord)
    await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    trial, before = mesh.new_node("Trial"), s3_store.versions(url)
    assert (await trio.to_thread.run_sync(restore, backup, trial.home, quiet)).bucket == url
    await trial.start()
    await trial.take_in(tmp_path / "3", {"3": study(3)})
    await trial.service.deletion.delete(uid(1), confirmed=True, even_if_last=True)
    await connect(trial, url, new=True)
    assert "--take-over" in (await settled(trial, waiting=1, deletions=1)).problem
    assert study(2) in await exported(trial, 2)
    S3Setup(trial.home).move_back()
    await trial.service.reload()
    await until(lambda: not trial.context.archive.s3.is_on)
    assert (len(blobs(trial.home.archive)), await problems(trial)) == (2, "")
    await connect(trial, url)
    assert "--take-over" in (await settled(trial, waiting=2, uploaded=1)).problem
    assert s3_store.versions(url) == before
    await nord.take_in(tmp_path / "4", {"4": study(4)})
    await settled(nord, uploaded=3, problem="")


async def test_studies_of_the_bucket_stay_inside_if_a_restore_has_no_index(
    mesh, s3_store, tmp_path
):
    nord, backup = await mesh.founder(), tmp_path / "backup"
    await connect(nord, s3_store.new_folder())
    await settled(nord)
    done = await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    (backup / "files" / done.record.files[INDEX]).unlink()
    nord.service.s3._unreleased.add(uid(1))
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    await nord.stop()
    shutil.rmtree(nord.home.folder)
    await trio.to_thread.run_sync(restore, backup, nord.home, quiet)
    await nord.start()
    await settled(nord, uploaded=1)
    assert [*nord.service.s3._unreleased] == [uid(1)]


async def test_status_and_health_know_of_a_failed_read_at_once(
    mesh, s3_store, tmp_path, monkeypatch
):
    monkeypatch.setattr(service, "CHECK_S", 3600)
    nord = await mesh.founder()
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await connect(nord, s3_store.new_folder())
    await settled(nord)
    with away():
        with pytest.raises(MeshError):
            await exported(nord, 1)
        for report in (await nord.service.health.status(), await nord.service.health.report()):
            assert sum("S3 store cannot be reached" in e.what for e in report.troubles) == 1
    await until(lambda: not [*nord.service.s3.problems()])


async def test_a_whole_backup_is_restored_without_its_bucket(mesh, s3_store, tmp_path):
    nord, backup = await mesh.founder(), tmp_path / "backup"
    await connect(nord, s3_store.new_folder())
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    await nord.stop()
    shutil.rmtree(nord.home.folder)
    with away():
        await trio.to_thread.run_sync(restore, backup, nord.home, quiet)
        await nord.start()
        assert study(1) in await exported(nord, 1)


async def test_a_backup_can_leave_the_images_in_the_bucket(mesh, s3_store, tmp_path):
    nord, backup = await mesh.founder(), tmp_path / "backup"
    await nord.service.change_settings({"archive.s3_backup": False})
    await connect(nord, s3_store.new_folder())
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    with away():
        await nord.take_in(tmp_path / "2", {"2": study(2)})
        await until(lambda: len([*nord.service.s3.problems()]) == 2)
        assert "Not yet in the S3 bucket: 1 image" in await problems(nord)
        done = await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    assert (done.copied, done.unreadable, done.missing) == (1, (), ())
    assert not check(backup, quiet).damaged_images
    await settled(nord, problem="")


async def test_a_lost_bucket_is_filled_again_from_a_backup(mesh, s3_store, tmp_path):
    nord, backup, new = await mesh.founder(), tmp_path / "backup", s3_store.new_folder()
    await connect(nord, s3_store.new_folder())
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    await trio.to_thread.run_sync(back_up_plain, nord.home, backup, quiet)
    with pytest.raises(LocalFault, match="does not have them"):
        await connect(nord, new)
    await connect(nord, new, new=True)
    await settled(nord, uploaded=0, lost=1)
    assert (await nord.service.backups.restore(backup)).restored == 1
    await settled(nord, uploaded=1, lost=0, bucket=new)
    assert study(1) in await exported(nord, 1)


async def test_a_move_that_begins_while_the_view_is_read_is_not_shown_as_finished(
    mesh, s3_store, tmp_path
):
    nord, url = await mesh.founder(), s3_store.new_folder()
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    s3 = nord.context.archive.s3
    s3.files.key(create=True)

    def count_and_begin():
        del s3.backlog
        counted = s3.backlog()
        s3.files.keep_address(BucketAddress(url))
        s3._begin()
        return counted

    s3.backlog = count_and_begin
    view = await nord.service.s3.view()
    assert (view.bucket, view.waiting) == ("", 0)


async def test_the_paper_key_gives_a_new_node_the_images(mesh, s3_store, tmp_path):
    nord, url = await mesh.founder(), s3_store.new_folder()
    await connect(nord, url)
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await settled(nord)
    await nord.stop()
    new = await mesh.founder("Neu")
    with (
        pytest.raises(LocalFault, match="lacks the images"),
        closing(OldHome(nord.home.folder)) as old,
    ):
        old.check_complete(new.home)
    S3Setup(new.home).enter_key(S3HomeFiles(nord.home.folder).key().text)
    await connect(new, url, save_key=False)
    await settled(new, uploaded=1, problem="")
    assert uids(await new.find()) == [uid(1)]
    assert study(1) in await exported(new, 1)


async def test_wrong_credentials_change_nothing(mesh, s3_store):
    nord = await mesh.founder()
    with pytest.raises(MeshError, match="secret key for S3 is wrong"):
        S3Setup(nord.home).connect(s3_store.new_folder(), (ACCESS_KEY, "x"), None, None, new=False)
    await nord.service.reload()
    assert (nord.context.config.config.s3, S3Setup(nord.home).has_credentials) == ("", False)


async def test_copies_lie_in_the_bucket_of_their_holder_until_they_are_erased(
    mesh, s3_store, tmp_path
):
    nord = await mesh.founder(**COPYING)
    hub = await mesh.member("Hub", nord, **COPYING)
    urls = s3_store.new_folder(), s3_store.new_folder()
    for node, url in zip((nord, hub), urls, strict=True):
        await connect(node, url)
    await nord.take_in(tmp_path / "1", {"1": study(1)})
    await until(lambda: instances([hub], uid(1)) == [1])
    for node in (nord, hub):
        await settled(node, uploaded=1)
    await nord.stop()
    assert study(1)[-100:] in await exported(hub, 1)
    await nord.start()
    await nord.service.erasures.erase(uid(1), "requested", confirmed=True)
    for node, url in zip((nord, hub), urls, strict=True):
        await settled(node, uploaded=0)
        assert s3_store.versions(url) == []
