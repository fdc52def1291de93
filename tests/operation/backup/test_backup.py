"""Backups of a home, and nodes that are restored from them."""

import errno
import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import trio

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Damaged, LocalFault
from meshpacs.node.core.home import Home
from meshpacs.node.replication.intervals import Intervals
from meshpacs.operation.backup import coding
from meshpacs.operation.backup import folder as backup_folder
from meshpacs.operation.backup.folder import INDEX
from meshpacs.operation.backup.restore import check, restore
from meshpacs.operation.health.views import PeerState
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import LocalNode, local_mesh, study, uids, wait_for_state
from tests.operation.backup.backed_up_nodes import (
    lose_and_restore,
    own_backup_disk,  # noqa: F401
    quiet,
    save,
    uid,
)
from tests.waiting import until

QUICK = Intervals(look_s=0.1, quiet_s=0.1, growing_s=1.0, offer_s=0.5)


def only_image(archive: Path) -> Path:
    (image,) = archive.glob("blobs/??/*")
    return image


@pytest.mark.expensive
async def test_a_restored_node_has_all_that_was_acknowledged_before_its_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "first", {str(n): study(n) for n in range(20)})
        await sued.take_in(tmp_path / "other", {"a": study(900)})
        async with trio.open_nursery() as nursery:
            later = {str(n): study(n) for n in range(100, 200)}
            nursery.start_soon(nord.take_in, tmp_path / "later", later)
            nursery.start_soon(nord.fetch, uid(900))
            await save(nord, tmp_path / "backup")
        boot = nord.context.boot
        await lose_and_restore(nord, tmp_path / "backup")
        assert nord.context.boot > boot
        found = uids(await nord.find(local_only=True))
        assert {uid(n) for n in range(20)} <= set(found)
        for each in found:
            for entry in nord.context.archive.study_entries(each):
                nord.context.archive.verify(entry.content.root, entry.content.transfer_syntax)
        assert not nord.context.archive.losses()


@pytest.mark.journey
async def test_what_came_in_after_the_backup_is_fetched_from_other_clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        copies = {"copies_least": 2, "copies_space_gib": 1, "copy_intervals": QUICK}
        nord = await mesh.founder(**copies)
        sued = await mesh.member("Sued", nord, **copies)
        await nord.take_in(tmp_path / "first", {"a": study(1), "b": study(2)})
        await save(nord, tmp_path / "backup")
        await nord.take_in(tmp_path / "later", {"c": study(3)})
        with trio.fail_after(60):
            while uids(await sued.find(local_only=True)) != [uid(1), uid(2), uid(3)]:
                await trio.sleep(0.05)
            await nord.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
            while uid(1) in uids(await sued.find(local_only=True)):
                await trio.sleep(0.05)
            await lose_and_restore(nord, tmp_path / "backup")
            while uids(await nord.find(local_only=True)) != [uid(2), uid(3)]:
                await trio.sleep(0.05)


@pytest.mark.expensive
async def test_own_studies_that_others_have_fetched_are_found_after_a_restore(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "first", {"a": study(1), "b": study(2)})
        await sued.take_in(tmp_path / "other", {"c": study(900)})
        for number in (1, 2):
            await sued.fetch(uid(number))
        await nord.service.deletion.delete(uid(2), confirmed=True)
        await save(nord, tmp_path / "backup")
        await nord.take_in(tmp_path / "later", {"d": study(3), "e": study(4)})
        await sued.fetch(uid(3))
        await lose_and_restore(nord, tmp_path / "backup")
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        found = await nord.service.own_studies.lacking()
        assert (found.studies, found.complete) == ((uid(3),), True), "a person has deleted study 2"
        await nord.fetch(uid(3))
        assert (await nord.service.own_studies.lacking()).studies == ()


@pytest.mark.expensive
async def test_a_study_that_has_grown_since_the_backup_is_found_after_a_restore(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "first", {"a": study(1)})
        await save(nord, tmp_path / "backup")
        await nord.take_in(tmp_path / "later", {"b": instance(2, study=uid(1))})
        await sued.fetch(uid(1))
        await lose_and_restore(nord, tmp_path / "backup")
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        assert (await nord.service.own_studies.lacking()).studies == (uid(1),)


async def test_only_new_images_are_copied_and_deleted_ones_are_set_aside(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        assert (await save(nord, tmp_path / "backup")).copied == 2
        await nord.take_in(tmp_path / "in2", {"c": study(3)})
        assert (await save(nord, tmp_path / "backup")).copied == 1
        await nord.service.deletion.delete(uid(1), confirmed=True, even_if_last=True)
        done = await save(nord, tmp_path / "backup")
        assert (done.copied, done.record.images) == (0, 2)
        assert (images_in(tmp_path / "backup"), done.recoverable) == (2, 1)


async def test_a_backup_that_fails_leaves_the_one_before_and_is_continued(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, tmp_path / "backup")
        await nord.take_in(tmp_path / "in2", {str(n): study(n) for n in range(100, 140)})
        written = []

        def full_disk(file, *pieces):
            if "arriving" in str(file.name):
                written.append(file.name)
            if len(written) > 35:
                raise OSError(errno.ENOSPC, "No space left on device")
            return write_all(file, *pieces)

        write_all = coding.write_all
        monkeypatch.setattr(backup_folder, "TOGETHER", 10)
        with monkeypatch.context() as patch:
            patch.setattr(coding, "write_all", full_disk)
            with pytest.raises(DiskFull, match="backup is full"):
                await save(nord, tmp_path / "backup")
        before = check(tmp_path / "backup", quiet)
        assert (before.record.images, before.damaged_images, before.damaged_files) == (1, 0, ())
        assert 0 < (await save(nord, tmp_path / "backup")).copied < 40


async def test_an_image_that_the_archive_has_lost_stays_in_the_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, tmp_path / "backup")
        only_image(nord.home.archive).unlink()
        await nord.stop()
        await nord.start()
        with trio.fail_after(30):
            while not nord.context.archive.losses():
                await trio.sleep(0.01)
        done = await save(nord, tmp_path / "backup")
        assert (done.record.images, [each.study_uid for each in done.missing]) == (0, [uid(1)])
        await lose_and_restore(nord, tmp_path / "backup")
        with trio.fail_after(30):
            while uids(await nord.find(local_only=True)) != [uid(1)]:
                await trio.sleep(0.01)


async def replace_archive_disk(node: LocalNode) -> None:
    await node.stop()
    shutil.rmtree(node.home.archive)
    node.home.archive.mkdir()
    (node.home.archive / "accept").touch()
    await node.start()


def images_in(folder: Path) -> int:
    return len(list(folder.glob("archive/*/*/*.dcm")))


@pytest.mark.expensive
async def test_images_of_a_lost_disk_stay_in_the_backup_until_they_are_restored(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        await save(nord, folder)
        await replace_archive_disk(nord)
        await nord.take_in(tmp_path / "in2", {"c": study(3)})
        for _ in range(2):
            done = await save(nord, folder)
            assert sorted(image.study_uid for image in done.missing) == [uid(1), uid(2)]
            assert images_in(folder) == 3
        assert (await nord.service.backups.restore(folder)).restored == 2
        assert (await save(nord, folder)).missing == ()
        assert uids(await nord.find(local_only=True)) == [uid(1), uid(2), uid(3)]


@pytest.mark.expensive
async def test_a_restore_brings_back_the_images_of_a_lost_disk(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        await replace_archive_disk(nord)
        await save(nord, folder)
        await lose_and_restore(nord, folder)
        with trio.fail_after(30):
            while uids(await nord.find(local_only=True)) != [uid(1)]:
                await trio.sleep(0.01)


@pytest.mark.parametrize("disk_is_lost", [False, True])
async def test_an_erased_study_leaves_the_backup_and_others_stay(tmp_path, disk_is_lost):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        await save(nord, folder)
        await nord.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        if disk_is_lost:
            await replace_archive_disk(nord)
        done = await save(nord, folder)
        assert [image.study_uid for image in done.missing] == [uid(2)] * disk_is_lost
        assert images_in(folder) == 1


@pytest.mark.expensive
async def test_a_lost_copy_that_its_owner_erases_later_leaves_the_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        sued = await mesh.member("Sued", nord)
        await sued.take_in(tmp_path / "in", {"a": study(1)})
        await nord.fetch(uid(1))
        await save(nord, folder)
        await replace_archive_disk(nord)
        assert [image.fetched for image in (await save(nord, folder)).missing] == [True]
        await sued.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        await until(lambda: nord.service.erasures.is_erased(uid(1)))
        assert ((await save(nord, folder)).missing, images_in(folder)) == ((), 0)


@pytest.mark.expensive
async def test_a_deletion_reaches_each_of_two_backups_also_after_a_restart(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folders = await mesh.founder(), (tmp_path / "one", tmp_path / "two")
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        for folder in folders:
            await save(nord, folder)
        await nord.service.deletion.delete(uid(1), confirmed=True, even_if_last=True)
        for folder in folders:
            await nord.stop()
            await nord.start()
            assert ((await save(nord, folder)).missing, images_in(folder)) == ((), 0)


async def test_an_image_that_cannot_be_read_is_named(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        damaged = min(nord.home.archive.glob("blobs/*/*.dcm"))
        damaged.write_bytes(damaged.read_bytes()[:-1] + b"?")
        done = await save(nord, tmp_path / "backup")
        assert (done.copied, len(done.unreadable)) == (1, 1)


async def test_a_check_finds_what_is_damaged_and_verify_mends_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        folder = tmp_path / "backup"
        record = (await save(nord, folder)).record
        image, config = only_image(folder / "archive"), folder / "files" / record.files["boot"]
        image.write_bytes(image.read_bytes()[:-1] + b"?")
        config.write_bytes(b"?")
        found = check(folder, quiet)
        assert (found.damaged_files, found.damaged_studies) == (("boot",), (uid(1),))
        with pytest.raises(Damaged, match="boot is missing or damaged"):
            restore(folder, Home(tmp_path / "new"), quiet)
        await save(nord, folder, verify=True)
        found = check(folder, quiet)
        assert (found.damaged_files, found.damaged_images) == ((), 0)


async def test_a_backup_with_a_damaged_index_can_be_restored(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        record = (await save(nord, tmp_path / "backup")).record
        (tmp_path / "backup" / "files" / record.files[INDEX]).write_bytes(b"?")
        await lose_and_restore(nord, tmp_path / "backup")
        assert uids(await nord.find(local_only=True)) == [uid(1)]


async def test_an_interrupted_restore_is_continued_and_other_homes_are_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {str(n): study(n) for n in range(40)})
        await save(nord, tmp_path / "backup")
        await nord.stop()
        home = Home(tmp_path / "new")

        def interrupt(_done: int, _total: int) -> None:
            raise KeyboardInterrupt

        with pytest.raises(KeyboardInterrupt):
            restore(tmp_path / "backup", home, interrupt)
        assert not home.has_node
        restore(tmp_path / "backup", home, quiet)
        assert home.has_node
        with pytest.raises(LocalFault, match="already a node in"):
            restore(tmp_path / "backup", home, quiet)
        with pytest.raises(LocalFault, match="is not empty"):
            restore(tmp_path / "backup", Home(tmp_path / "in"), quiet)


@pytest.mark.expensive
async def test_a_folder_that_cannot_have_the_backup_is_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        disk = tmp_path / "disk"
        await save(nord, disk)
        with pytest.raises(LocalFault, match="has the backup of another node, Nord"):
            await save(sued, disk)
        for folder in (nord.home.folder / "backup", nord.home.folder.parent):
            with pytest.raises(LocalFault, match="contain each other"):
                await save(nord, folder)
        with pytest.raises(LocalFault, match="does not exist"):
            await save(nord, tmp_path / "missing" / "backup")
        with pytest.raises(LocalFault, match="There is no backup in"):
            check(tmp_path / "missing", quiet)
        disk.rename(tmp_path / "unmounted")
        disk.mkdir()
        with pytest.raises(LocalFault, match="is no longer there"):
            await save(nord, disk)
        await save(nord, disk, new=True)


@pytest.mark.usefixtures("own_backup_disk")
async def test_health_reports_an_old_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        assert not any(
            "backup was made" in note.what for note in (await nord.service.health.report()).notes
        )
        await save(nord, tmp_path / "disk")
        assert any(
            "backup was made" in note.what for note in (await nord.service.health.report()).notes
        )
        nord.home.backups.write_text(json.dumps({"/media/disk": 1_700_000_000_000_000}))
        (old,) = (
            t for t in (await nord.service.health.report()).troubles if "backup was" in t.what
        )
        assert "2023-11-1" in old.what
        assert "`meshpacs backup /media/disk`" in old.mend


async def test_a_backup_cannot_write_outside_of_the_home(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        disk = tmp_path / "disk"
        await save(nord, disk)
    record = disk / "backup.json"
    document = json.loads(record.read_text())
    for path in ("../.profile", str(tmp_path / "other")):
        changed = document | {"files": document["files"] | {path: document["files"][INDEX]}}
        record.write_text(json.dumps(changed))
        with pytest.raises(Damaged, match="outside of a home"):
            restore(disk, Home(tmp_path / "new"), quiet)


def test_a_database_of_a_backup_is_written_without_locks_which_smb_refuses(tmp_path):
    with closing(backup_folder.create_database(tmp_path / "copy")) as con:
        con.executescript("CREATE TABLE a (b); BEGIN EXCLUSIVE")
        with closing(sqlite3.connect(tmp_path / "copy", timeout=0)) as other:
            assert other.execute("SELECT count(*) FROM a").fetchone() == (0,)


async def test_a_backup_that_sets_a_policy_is_restored_only_by_a_caller_that_may_set_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder, new = await mesh.founder(), tmp_path / "backup", Home(tmp_path / "new")
        nord.home.config.write_text('name = "Nord"\n[copies]\nleast = 0\npolicy = "mine:Mine"\n')
        await save(nord, folder)
        with pytest.raises(LocalFault, match="runs code"):
            restore(folder, new, quiet)
        assert not new.config.exists()
        restore(folder, new, quiet, may_set_policy=True)
        assert "mine:Mine" in new.config.read_text()
