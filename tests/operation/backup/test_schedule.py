"""A node makes its backups by itself, and reports those that fail."""

import shutil
import time
from datetime import datetime

import pytest

from meshpacs.archive.s3.home_files import S3HomeFiles
from meshpacs.node.core.config import Config
from meshpacs.operation.backup import schedule as module
from meshpacs.operation.backup.backup import last_good_backup_us, note_made
from meshpacs.operation.backup.restore import check
from meshpacs.operation.backup.schedule import scheduled
from tests.node.whole_nodes import local_mesh, study
from tests.operation.backup.backed_up_nodes import (
    lose_and_restore,
    own_backup_disk,  # noqa: F401
    save,
)
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("own_backup_disk")

DAY_US = 86_400_000_000


def at(text):
    return int(datetime.fromisoformat(text).timestamp()) * 1_000_000


def test_backups_are_scheduled_on_the_chosen_days_by_local_time():
    config = Config("North", backup_days=("tue", "fri"), backup_time="6:30")
    friday = at("2027-01-08 06:30")
    assert scheduled(config, friday, ahead=False) == friday
    assert scheduled(config, friday - 1, ahead=False) == at("2027-01-05 06:30")
    assert scheduled(config, friday, ahead=True) == at("2027-01-12 06:30")
    assert scheduled(Config("North", backup_days=()), friday, ahead=False) is None


async def test_a_due_backup_is_made_and_a_failed_one_is_a_problem(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "POLL_S", 0.01)
    folder = tmp_path / "disk"
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        await north.take_in(tmp_path / "in", {"1": study(1)})
        node, schedule = north.service, north.service.backup_schedule

        async def failures():
            return [p.what for p in (await node.health.report()).troubles if "backup" in p.what]

        await node.change_settings({"backup.folder": f"{folder}/"})
        await until(lambda: schedule.made_us and schedule.progress is None)
        assert "does not count" in " ".join(await failures())
        assert not last_good_backup_us(north.home, north.context.config.config, schedule.made_us)
        paper = S3HomeFiles(north.home.folder).key()
        S3HomeFiles(north.home.folder).note_on_paper(paper)
        assert check(folder, lambda *_: None, key=paper).record.images == 1
        now_us = time.time_ns() // 1000
        assert schedule.is_due(now_us + DAY_US + DAY_US // 24)
        assert not await failures()

        shutil.rmtree(folder)
        schedule.start()
        await until(lambda: schedule.progress is None)
        assert "is no longer there" in (await failures())[0]
        assert not folder.exists()
        assert not schedule.is_due(schedule.failure.at_us + 1)
        schedule.start(new=True)
        await until(lambda: schedule.progress is None)
        assert not await failures()


async def test_a_backup_from_the_future_hides_neither_its_age_nor_a_failure(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        node, folder = north.service, tmp_path / "disk"

        async def troubles():
            return " ".join(each.what for each in (await node.health.report()).troubles)

        note_made(north.home, folder, time.time_ns() // 1000 + 300 * DAY_US)
        assert "The last backup was made" in await troubles()
        await node.change_settings({"backup.folder": str(folder)})
        node.backup_schedule.start()
        await until(lambda: node.backup_schedule.progress is None)
        assert "has failed" in await troubles()


@pytest.mark.expensive
async def test_a_node_from_an_older_backup_does_not_overwrite_a_newer_one_by_itself(
    tmp_path, monkeypatch
):
    older, newer = tmp_path / "older", tmp_path / "newer"
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        await north.service.change_settings({"backup.folder": str(newer), "backup.encrypt": False})
        await save(north, older)
        made_us = (await save(north, newer)).record.made_us
        monkeypatch.setattr(module, "POLL_S", 0.01)
        await lose_and_restore(north, older)
        schedule = north.service.backup_schedule
        await until(lambda: (schedule.failure or schedule.made_us) and schedule.progress is None)
        assert check(newer, lambda *_: None).record.made_us == made_us
        assert "newer" in schedule.failure.fault.what
        schedule.start()
        await until(lambda: schedule.progress is None)
        assert (schedule.failure, schedule.made_us > made_us) == (None, True)


async def test_health_names_a_damaged_file_whose_good_copy_a_backup_has_kept(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        await north.service.change_settings({"backup.folder": str(tmp_path / "disk")})
        S3HomeFiles(north.home.folder).key(create=True)
        await save(north, tmp_path / "disk")
        north.home.s3_key.write_text("garbage")
        north.service.backup_schedule.start()
        await north.service.backup_schedule.worker.catch_up()
        problems = (await north.service.health.report()).troubles
        assert any("s3/key" in each.what and "last good copy" in each.what for each in problems)


async def test_a_restored_node_writes_to_the_former_folder_only_after_a_takeover(tmp_path):
    folder = tmp_path / "disk"
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        await north.service.change_settings({"backup.folder": f"{folder}/"})
        made_us = (await save(north, folder)).record.made_us
        await lose_and_restore(north, folder)
        await save(north, tmp_path / "elsewhere")
        schedule = north.service.backup_schedule
        await schedule.worker.catch_up()
        assert "was restored" in next(schedule.problems()).what
        assert check(folder, lambda *_: None).record.made_us == made_us

        await save(north, folder)
        north.home.backups.unlink()  # makes a backup due
        schedule._failure = None
        await schedule.worker.catch_up()
        assert (schedule.failure, schedule.made_us > made_us) == (None, True)


async def test_a_failure_outlasts_a_restart_but_does_not_delay_the_next_attempt(tmp_path):
    folder = tmp_path / "disk"
    folder.write_text("a file is in the way")
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()

        async def problems_after_restart():
            await north.stop()
            await north.start()
            return [*north.service.backup_schedule.problems()]

        await north.service.change_settings({"backup.folder": str(folder)})
        await north.service.backup_schedule.worker.catch_up()
        (before,) = north.service.backup_schedule.problems()
        (after,) = await problems_after_restart()
        assert (after, after.identity) == (before, before.identity)
        await north.stop()
        folder.unlink()
        await north.start()
        await until(lambda: not [*north.service.backup_schedule.problems()])
        assert await problems_after_restart() == []
