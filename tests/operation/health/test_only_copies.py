"""Studies without copy and backup need attention, and all reports say so."""

import pytest

from meshpacs.cli.commands.status import exit_code
from meshpacs.node.core.config import Config
from meshpacs.node.core.view_json import to_json
from meshpacs.operation.backup import backup
from meshpacs.operation.backup.backup import on_archive_disk
from meshpacs.operation.s3.bucket_setup import S3Setup
from meshpacs.web.users import UserRole
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import own_backup_disk, save  # noqa: F401
from tests.web.page.browser import Browser
from tests.web.page.sample_patients import ANNA, browser, file


async def risks(node):
    status, health = await node.service.health.status(), await node.service.health.report()
    assert (status.level, status.troubles) == (health.level, health.troubles)
    assert exit_code(to_json(status)) == 0, "scripts rely on it"
    return " ".join(f"{each.what} {each.mend}" for each in status.risks)


@pytest.mark.usefixtures("own_backup_disk")
@pytest.mark.parametrize("is_scheduled", [False, True])
async def test_a_lone_clinic_needs_attention_until_a_backup_counts(tmp_path, is_scheduled):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        assert not await risks(nord), "there is nothing to lose"
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        assert "One failed disk" in await risks(nord)
        page = (await (await browser(nord.service, tmp_path)).get("/mesh")).body
        assert b"there is no backup.</b>" in page
        if is_scheduled:
            await nord.service.change_settings({"backup.folder": str(tmp_path / "backup")})
        else:
            await save(nord, tmp_path / "backup", encrypt=None)
        assert "backup-key" in await risks(nord)
        setup = S3Setup(nord.home)
        setup.confirm_key(setup.key())
        assert not await risks(nord)


@pytest.mark.parametrize("is_scheduled", [False, True])
async def test_a_backup_on_the_archives_disk_counts_only_if_it_is_copied(tmp_path, is_scheduled):
    async with local_mesh(tmp_path) as mesh:
        nord, folder = await mesh.founder(), tmp_path / "backup"
        await save(nord, folder)
        assert not await risks(nord), "there is nothing to lose"
        assert "own disk" in str((await nord.service.health.report()).notes)
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        if is_scheduled:
            settings = {"backup.folder": f"{folder}/", "backup.encrypt": False}
            await nord.service.change_settings(settings)
            administrator = Browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
            await administrator.sign_in()
            assert b"does not count" in (await administrator.get("/settings/backup")).body
        said = await risks(nord)
        assert "One failed disk" in said
        assert "on the archive's own disk" in said
        assert nord.service.health.latest.health.backup_s == 0
        assert not on_archive_disk(nord.home, Config("Nord", s3="https://s3.example.org/nord"))
        await nord.service.change_settings({"backup.copied": True})
        assert not await risks(nord)
        assert nord.service.health.latest.health.backup_s > 0


async def test_a_backup_counts_again_once_its_disk_is_mounted(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        await save(nord, tmp_path / "backup")
        assert await risks(nord)
        monkeypatch.setattr(backup, "share_disk", lambda *_: False)
        await save(nord, tmp_path / "backup")
        assert not await risks(nord)


async def test_with_replication_only_studies_that_stay_inside_need_a_backup(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(copies_least=2)
        await mesh.member("Sued", nord, copies_least=2)
        await nord.take_in(tmp_path / "in", {"1": file("1.1", "4711", ANNA)})
        assert not await risks(nord)
        await nord.service.restrictions.restrict("4711")
        assert "may not keep" in await risks(nord)
