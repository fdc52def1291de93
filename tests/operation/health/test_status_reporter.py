"""Status says what is wrong and what mends it, by levels that monitoring understands."""

import errno
import os
import shutil
import threading

import pytest
import structlog.testing
import trio

from meshpacs.admin_client.transport import ANSWER_S
from meshpacs.archive import disk_monitor
from meshpacs.archive.archive import Archive
from meshpacs.archive.archive_disk import ArchiveDisk
from meshpacs.archive.contents import Contents
from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import short
from meshpacs.common.problems import Health
from meshpacs.mesh.roster_store import RosterLog
from meshpacs.node.core.clinic_names import duplicate_names
from meshpacs.operation.health import health_reporter
from meshpacs.operation.health import status_reporter as status_module
from meshpacs.operation.health.views import PeerState, Verdict
from meshpacs.query.query import Status
from tests.node.whole_nodes import local_mesh, study, wait_for_state
from tests.operation.health.monitored_nodes import has_verdict


async def test_a_lone_founder_shows_its_details(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1), "b": study(2)})
        nord.home.write_running({"http": "127.0.0.1:7118", "dicom": ["127.0.0.1:11112"]})
        status = await nord.service.health.status()
        assert status.troubles == status.risks, "it only lacks a backup"
        assert (status.name, status.mesh_name, status.founder) == ("Nord", "Verbund", True)
        assert (status.archive.studies, status.archive.instances) == (2, 2)
        assert status.archive.bytes > 0
        assert status.archive.disk_free_bytes > 0
        assert status.listening == status.advertised == nord.context.listening
        assert [view.purpose for view in status.reach] == ["mesh", "http", "dicom"]
        assert status.uptime_us > 0
        assert status.home == nord.home.folder
        assert status.roster.members == 1


async def test_the_status_is_reported_if_the_addresses_cannot_be_read(tmp_path, monkeypatch):
    def fails(_home):
        raise OSError(errno.EMFILE, "Too many open files")

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        with monkeypatch.context() as patch:
            patch.setattr(type(nord.home), "running", fails)
            status = await nord.service.health.status()
        assert [view.purpose for view in status.reach] == ["mesh"]


async def test_a_stopped_member_degrades_the_status(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        assert (await nord.service.health.status()).level is Health.FINE
        await sued.stop()
        with trio.fail_after(60):
            while (await nord.service.status.peers())[0].state is not PeerState.UNREACHABLE:
                await trio.testing.wait_all_tasks_blocked(0.01)
        status = await nord.service.health.status()
        assert status.level is Health.DEGRADED
        assert "Sued cannot be reached" in status.troubles[0].what
        assert status.troubles[0].mend


async def test_an_archive_that_cannot_be_read_or_written_is_broken(tmp_path, monkeypatch):
    def fails(_archive, **_):
        raise Unavailable("The disk does not answer.", "Look after the disk.")

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        for part, method in ((Archive, "counts"), (ArchiveDisk, "check")):
            with monkeypatch.context() as patch:
                patch.setattr(part, method, fails)
                status = await nord.service.health.status()
            assert status.level is Health.BROKEN
            assert status.troubles[0].what.endswith("The disk does not answer.")


@pytest.mark.expensive
async def test_a_node_whose_archive_is_not_mounted_says_so_instead_of_having_no_studies(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await nord.stop()
        archive, disk = nord.home.archive, tmp_path / "disk"
        archive.rename(disk)
        await nord.start()
        for report in (await nord.service.health.status(), await nord.service.health.report()):
            assert report.level is Health.BROKEN
            troubles = [trouble for trouble in report.troubles if trouble.level is Health.BROKEN]
            assert ["not mounted" in trouble.what for trouble in troubles] == [True]
        with pytest.raises(Unavailable, match="not mounted"):
            await nord.find(local_only=True)
        with pytest.raises(Unavailable, match="not mounted"):
            await nord.take_in(tmp_path / "in", {"b": study(2)})
        await wait_for_state(sued, "Nord", PeerState.LINKED)
        found = await sued.find()
        assert found.report is not None
        assert {m.node: m.status for m in found.report.members} == {
            nord.context.node: Status.FAILED,
            sued.context.node: Status.ANSWERED,
        }
        await nord.stop()
        disk.rename(archive)
        await nord.start()
        assert (await nord.service.health.status()).archive.studies == 1
        archive.rename(disk)
        assert (await nord.service.health.status()).archive.disk is DiskState.MISSING
        disk.rename(archive)
        status = await nord.service.health.status()
        assert (status.archive.disk, status.troubles) == (DiskState.FINE, status.risks)


@pytest.mark.expensive
async def test_a_copied_home_that_runs_beside_the_original_is_named_at_both_and_elsewhere(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await sued.stop()
        copy = mesh.new_node("Copy")
        shutil.copytree(sued.home.folder, copy.home.folder)
        await sued.start()
        await wait_for_state(nord, "Sued", PeerState.LINKED)
        copy.home.next_boot()  # else both have one boot number if they start in the same second
        await copy.start()
        with trio.fail_after(60):
            for node in (nord, sued, copy):
                while not any("runs twice" in t.what for t in await troubles(node)):
                    await trio.testing.wait_all_tasks_blocked(0.01)
        found = await nord.find()
        assert found.report is not None
        assert Status.DUPLICATED in {member.status for member in found.report.members}
        assert not found.complete
        await has_verdict(sued, "Nord", Verdict.SILENT, absent=True)
        for node in (sued, copy):
            (problem,) = await troubles(node)
            assert problem.what.startswith("This home runs twice")


async def troubles(node):
    return (await node.service.health.status()).troubles


async def test_a_disk_that_does_not_answer_is_reported_before_a_command_gives_up(
    tmp_path, monkeypatch
):
    assert disk_monitor.STUCK_S < status_module.ARCHIVE_S < health_reporter.STATUS_S < ANSWER_S
    disk_answers = threading.Event()
    monkeypatch.setattr(disk_monitor, "STUCK_S", 0.2)
    monkeypatch.setattr(status_module, "ARCHIVE_S", 0.3)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        monkeypatch.setattr(ArchiveDisk, "check", lambda *_, **__: disk_answers.wait())
        monkeypatch.setattr(Archive, "counts", lambda *_, **__: disk_answers.wait())
        try:
            with trio.fail_after(60):
                status = await nord.service.health.status()
        finally:
            disk_answers.set()
        assert status.level is Health.BROKEN
        reported = {trouble.what for trouble in status.troubles}
        assert reported == {
            "The archive's disk has not answered within 0 s.",
            "The archive could not be counted within 0 s.",
        }


async def test_little_disk_space_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(disk_monitor, "LOW_DISK_BYTES", 2**60)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        status = await nord.service.health.status()
        assert status.level is Health.DEGRADED
        assert "MiB more can be stored" in status.troubles[0].what
        assert status.archive.disk is DiskState.LOW


async def test_lost_instances_are_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.take_in(tmp_path / "in", {"a": study(1)})
        await nord.stop()
        for path in (nord.home.archive / "blobs").rglob("*"):
            if path.is_file():
                os.truncate(path, 200)
        await nord.start()
        archive = nord.context.archive
        (entry,) = archive.study_entries("1.2.826.0.1.1") or (None,)
        if entry is not None:
            with pytest.raises(Exception, match="cannot be read"):
                Contents(archive).read_leaf(entry.root, 0)
        status = await nord.service.health.status()
        assert any(
            "missing from the disk (1 in all)" in trouble.what for trouble in status.troubles
        )


async def test_repairs_of_the_last_start_are_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = mesh.new_node("Nord")
        nord.found_mesh()
        with nord.home.roster_log.open("ab") as log:
            log.write(b"\0\0\0\7torn")
        await nord.start()
        (reported,) = (await nord.service.health.status()).archive.repaired
        assert "roster.log were torn" in reported


async def test_the_wrong_clock_of_a_peer_is_reported(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        node = sued.service.node

        def off(engine, now):
            peer = engine.peers.get(node)
            assert peer is not None
            peer.offset_us = -90_000_000
            peer.rtt_us = max(peer.rtt_us, 1)
            return None, []

        await nord.context.engine_driver.call(off)
        (trouble,) = (await nord.service.health.status()).troubles
        assert trouble.what.startswith("The clock of Sued has been 90 s behind this one since ")
        assert "NTP" in trouble.mend


async def test_a_roster_that_cannot_be_written_is_broken(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.context.roster_store.settled()
        nord.context.roster_store.problem = LocalFault("It could not be written.", "Make room.")
        status = await nord.service.health.status()
        assert status.level is Health.BROKEN
        await nord.stop()


async def test_a_stop_does_not_wait_for_a_disk_that_is_full(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(28, "No space left on device")

    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.context.roster_store.settled()
        monkeypatch.setattr(RosterLog, "append", full)
        nord.context.roster_store.keep_roster([b"entry"], [], [])
        with structlog.testing.capture_logs() as logs:
            await nord.stop()
        assert "ledger_unsettled" in [line["event"] for line in logs]


async def test_a_new_member_that_was_never_connected_is_not_a_trouble(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        west = mesh.new_node("West")
        await west.join(await nord.invite())
        (peer,) = await nord.service.status.peers()
        assert (peer.name, peer.round_trip_us, peer.clock_offset_us) == ("West", None, None)
        assert peer.address == ""
        assert peer.last_seen_us == 0


@pytest.mark.expensive
async def test_members_with_the_same_name_are_reported_and_shown_with_their_ids(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        impostor = await mesh.member("Other", nord)
        text = impostor.home.config.read_text(encoding="utf-8")
        impostor.home.config.write_text(text.replace('"Other"', '"SUED"'), encoding="utf-8")
        await impostor.service.reload()
        ids = {short(node.service.node) for node in (sued, impostor)}
        with trio.fail_after(60):
            while (await nord.service.health.status()).level is Health.FINE:
                await trio.testing.wait_all_tasks_blocked(0.01)
        (trouble,) = (await nord.service.health.status()).troubles
        assert "same name" in trouble.what
        assert all(node in trouble.what for node in ids)
        shown = [peer.name for peer in await nord.service.status.peers()]
        assert sorted(shown) == sorted(
            f"{name} ({short(node.service.node)})"
            for name, node in (("Sued", sued), ("SUED", impostor))
        )
        with pytest.raises(LocalFault, match="more than one member"):
            await nord.service.membership.revoke("Sued")
        await nord.service.membership.revoke(short(impostor.service.node))
        assert nord.service.names()[sued.service.node] == "Sued"
        assert (
            nord.service.names()[impostor.service.node] == f"SUED ({short(impostor.service.node)})"
        )
        assert not duplicate_names(nord.context.roster)
