"""Restores into a running node, whose present decisions stay in force."""

import pytest
import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import DAY_S
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.outgoing.gate import OtherMember
from meshpacs.operation.backup import backup, pruning
from meshpacs.operation.backup.restore import check
from meshpacs.operation.health.views import PeerState
from meshpacs.operation.s3.bucket_setup import S3Setup
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.whole_nodes import LocalNode, local_mesh, study, uids, wait_for_state
from tests.operation.backup.backed_up_nodes import (
    lose_and_restore,
    own_backup_disk,  # noqa: F401
    quiet,
    save,
    uid,
)
from tests.operation.backup.test_backup import only_image, replace_archive_disk
from tests.waiting import until


@pytest.fixture(
    autouse=True, params=["plain", pytest.param("encrypted", marks=pytest.mark.expensive)]
)
def _coding(request, monkeypatch):
    """Each rule holds for both kinds of backups."""
    monkeypatch.setattr(backup, "_is_set_to_encrypt", lambda _: request.param == "encrypted")


async def here(node: LocalNode) -> list[str]:
    return uids(await node.find(local_only=True))


def hidden(node: LocalNode) -> int:
    return len(list(node.home.archive.glob("hidden/*/*.dcm")))


class Uptime:
    """The host's uptime, which a test advances."""

    days = 0

    def __call__(self) -> tuple[str, int]:
        return "boot", self.days * DAY_S


@pytest.fixture
def uptime(monkeypatch):
    monkeypatch.setattr(pruning, "uptime", uptime := Uptime())
    return uptime


@pytest.mark.expensive
@pytest.mark.parametrize("backup_in_between", [False, True])
async def test_a_lost_disk_comes_back_with_its_owners_and_without_what_was_erased(
    tmp_path, backup_in_between
):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {str(n): study(n) for n in (1, 2, 3)})
        await sued.take_in(tmp_path / "other", {"a": study(8), "b": study(9)})
        for node, number in ((nord, 8), (nord, 9), (sued, 3)):
            await node.fetch(uid(number))
        await nord.service.deletion.delete(uid(3), confirmed=True)
        await save(nord, folder)
        await nord.service.erasures.erase(uid(2), "wrong-patient", confirmed=True)
        await sued.service.erasures.erase(uid(9), "wrong-patient", confirmed=True)
        await until(lambda: nord.service.erasures.is_erased(uid(9)))
        await replace_archive_disk(nord)
        if backup_in_between:
            await save(nord, folder)
        done = await nord.service.backups.restore(folder)
        assert (done.restored, done.erased, await here(nord)) == (2, 2, [uid(1), uid(8)])
        archive = nord.context.archive
        assert archive.own_entries(uid(1))
        assert not archive.own_entries(uid(8))
        assert [*archive.manifests.of(uid(8))] == [sued.context.node]
        assert [*archive.manifests.of(uid(3))] == [nord.context.node], "deleted, and still its own"
        assert (await nord.service.backups.restore(folder)).present == 2
        assert (await save(nord, folder)).missing == ()


@pytest.mark.expensive
async def test_images_that_the_index_has_outlived_come_back_right_after_the_start(
    tmp_path, monkeypatch
):
    check_files, may_check = ArchiveExecutor.check, trio.Event()

    async def check_late(executor):
        await may_check.wait()
        await check_files(executor)

    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        await nord.take_in(tmp_path / "later", {"b": study(2), "c": study(3)})
        for number in (2, 3):
            await sued.fetch(uid(number))
        await nord.service.deletion.delete(uid(3), confirmed=True)
        await nord.stop()
        for image in list(nord.home.archive.glob("blobs/*/*.dcm")):
            image.unlink()
        monkeypatch.setattr(ArchiveExecutor, "check", check_late)
        await nord.start()
        done = await nord.service.backups.restore(folder)
        assert (done.restored, done.present) == (1, 0)
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        may_check.set()
        assert (await nord.service.own_studies.lacking()).studies == (uid(2),)
        await nord.fetch(uid(2))
        assert await here(nord) == [uid(1), uid(2)]


async def test_a_study_returns_with_the_correction_and_restriction_made_since(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        values = {PATIENT_ID: "NEW7", PATIENT_NAME: "Right^Name"}
        await nord.service.patient_corrections.correct(uid(1), "", values, confirmed=True)
        await until(lambda: not nord.context.archive.corrections.unpublished())
        await nord.service.restrictions.restrict("NEW7")
        await replace_archive_disk(nord)
        await nord.service.backups.restore(folder, uid(1))
        assert uid(1) in await nord.service.gate.withheld(OtherMember(bytes(32)))
        assert nord.context.archive.patient_names([uid(1)]) == ("Right^Name",)


async def test_images_received_after_an_erasure_are_restored_and_the_erased_ones_not(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        await nord.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        await nord.take_in(tmp_path / "again", {"b": instance(2, study=uid(1))})
        entries = nord.context.archive.study_entries(uid(1))
        await save(nord, folder)
        await replace_archive_disk(nord)
        done = await nord.service.backups.restore(folder, uid(1))
        await nord.service.erasures.erased_copies.apply()
        assert (done.erased, nord.context.archive.study_entries(uid(1))) == (1, entries)


async def test_a_deleted_study_is_recoverable_for_30_days_and_only_by_name(tmp_path, uptime):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        await save(nord, folder)
        for number in (1, 2):
            await nord.service.deletion.delete(uid(number), confirmed=True, even_if_last=True)
        assert (await nord.service.backups.restore(folder)).deleted == 2
        await save(nord, folder)
        uptime.days = 29
        assert (await save(nord, folder)).recoverable == 2
        await lose_and_restore(nord, folder)
        assert await here(nord) == []
        await nord.service.backups.restore(folder, uid(1))
        assert nord.context.archive.own_entries(uid(1))
        uptime.days = 30
        assert (await save(nord, folder)).recoverable == 0
        assert len(list(folder.glob("*/*/??/*"))) == 1
        with pytest.raises(LocalFault, match="has no image of the study"):
            await nord.service.backups.restore(folder, uid(2))


@pytest.mark.parametrize("disk_is_lost", [False, True])
async def test_erased_images_leave_the_backup_when_the_erasure_is_final(
    tmp_path, uptime, disk_is_lost
):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await nord.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        await save(nord, folder)
        if disk_is_lost:
            await replace_archive_disk(nord)
            await save(nord, folder)
            assert len(list(folder.glob("*/*/??/*"))) == 1
            uptime.days = 7
        else:
            (name,) = nord.context.archive.hidden.names()
            await trio.to_thread.run_sync(nord.context.archive.hidden.delete, name)
            await nord.service.erasures.erased_copies.apply()
        await save(nord, folder)
        assert not list(folder.glob("*/*/??/*"))
        assert check(folder, quiet, nord.home).damaged_images == 0


async def test_a_named_study_is_healed_and_damage_in_the_backup_is_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        damaged = only_image(nord.home.archive).read_bytes()[:-1] + b"?"
        only_image(nord.home.archive).write_bytes(damaged)
        assert (await nord.service.backups.restore(folder, uid(1))).restored == 1
        for archive in (nord.home.archive, folder / "archive"):
            only_image(archive).write_bytes(damaged)
        done = await nord.service.backups.restore(folder, uid(1))
        assert (done.restored, done.damaged_studies, await here(nord)) == (0, [uid(1)], [])


async def test_the_version_that_a_user_has_chosen_stays_the_visible_one(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await nord.take_in(tmp_path / "other", {"a": study(1)[:-1] + b"?"})
        await nord.service.corrections.use(uid(1), newer=True)
        entries = nord.context.archive.study_entries(uid(1))
        await save(nord, folder)
        await replace_archive_disk(nord)
        await nord.service.backups.restore(folder)
        assert nord.context.archive.study_entries(uid(1)) == entries
        assert [each.settled for each in nord.context.archive.versions.conflicts()] == [True]


async def test_the_backup_of_another_node_is_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await save(nord, tmp_path / "backup")
        with pytest.raises(LocalFault, match=r"backup of another node(, Nord)?\."):
            await sued.service.backups.restore(tmp_path / "backup")


@pytest.mark.expensive
async def test_a_held_erased_study_stays_in_the_backup_and_returns_hidden(tmp_path, uptime):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await nord.service.erasures.erase(uid(1), "wrong-patient", confirmed=True)
        await save(nord, folder)
        await lose_and_restore(nord, folder)
        assert (hidden(nord), await here(nord)) == (1, [])
        await replace_archive_disk(nord)
        await nord.service.holds.hold(uid(1), "lawsuit")
        for uptime.days in (0, 400):
            await save(nord, folder)
        assert (await nord.service.backups.restore(folder)).hidden == 1
        assert (hidden(nord), await here(nord)) == (1, [])


@pytest.mark.expensive
async def test_an_erased_image_and_a_copy_that_its_owner_restricted_are_not_restored(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": instance(2, study=uid(1))})
        await sued.take_in(tmp_path / "other", {"a": study(8)})
        await nord.fetch(uid(8))
        await save(nord, folder)
        first, second = nord.context.archive.study_entries(uid(1))
        await nord.service.erasures.erase(
            uid(1), "wrong-patient", instances=[first.sop_uid], confirmed=True
        )
        await sued.service.restrictions.restrict(patient_of(sued.context.archive, uid(8)).number)
        await until(lambda: nord.service.erasures.is_restricted(uid(8)))
        await replace_archive_disk(nord)
        done = await nord.service.backups.restore(folder)
        assert (done.erased, done.hidden) == (2, 1)
        assert (await here(nord), nord.context.archive.study_entries(uid(1))) == (
            [uid(1)],
            (second,),
        )


@pytest.mark.usefixtures("own_backup_disk")
async def test_an_emptied_archive_is_reported_also_without_replication(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(copies_least=0), tmp_path / "backup"
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await save(nord, folder)
        await replace_archive_disk(nord)
        S3Setup(nord.home).confirm_key(S3Setup(nord.home).key())
        (problem,) = (await nord.service.health.report()).troubles
        assert "replaced by an empty one" in problem.what
        await nord.service.backups.restore(folder)
        assert not (await nord.service.health.report()).troubles
