"""The access record: one entry for each access, here and at the clinic that holds the study."""

import os
import threading

import pytest
import trio

from meshpacs.common.acting_user import ActingUser, act_for
from meshpacs.common.patient_id import PatientId
from meshpacs.node.audit import audit_log
from meshpacs.node.audit.messages import Event
from tests.node.whole_nodes import local_mesh, study
from tests.waiting import until

UID = "1.2.826.0.1.1"


def _who(accesses):
    return [(each.event, each.user, each.clinic) for each in accesses]


async def test_the_holder_records_who_at_which_clinic_has_fetched_a_study(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        await north.take_in(tmp_path / "files", {"a.dcm": study(1)})
        act_for(ActingUser("Eva Muster", "192.0.2.7"))
        for _ in range(2):
            await south.fetch(UID)
        (entry,) = await north.service.audit.who("7", "")
        assert _who([entry]) == [("DICOM Instances Transferred", "Eva Muster", "Sued")]
        assert (entry.study_uid, entry.patient_id) == (UID, "7")
        (own,) = await south.service.audit.who("", UID)
        assert _who([own]) == [("DICOM Instances Accessed", "Eva Muster", "")]
        assert own.address == "192.0.2.7"
        assert await north.service.audit.who("8", "") == ()


async def test_copies_and_searches_are_no_access_of_a_person(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        await north.take_in(tmp_path / "files", {"a.dcm": study(1)})
        await south.find()
        assert await north.service.audit.who("", "") == ()


async def test_a_removed_or_changed_line_is_found(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        record = node.service.audit
        for number in range(5):
            record.note(Event.CHANGED, detail=f"change {number}")
        await record.write()
        assert (await record.check()).broken_us == ()
        await node.stop()
        await node.start()  # the chain goes on after a restart
        record = node.service.audit
        record.note(Event.CHANGED, detail="change 5")
        checked = await record.check()
        assert (checked.entries, checked.broken_us) == (6, ())
        (file,) = node.home.audit_log.iterdir()
        assert file.stat().st_mode & 0o077 == 0
        lines = file.read_bytes().splitlines(keepends=True)
        for changed in ([*lines[:2], *lines[3:]], [lines[0].replace(b"change", b"x"), *lines[1:]]):
            file.write_bytes(b"".join(changed))
            assert len((await record.check()).broken_us) == 1


@pytest.mark.parametrize("torn", [b'{"EventIdent', b""])
async def test_a_line_that_a_power_cut_has_torn_is_replaced(tmp_path, torn):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        node.service.audit.note(Event.CHANGED, detail="first")
        await node.service.audit.write()
        await node.stop()
        (file,) = node.home.audit_log.iterdir()
        file.write_bytes(file.read_bytes() + torn)
        await node.start()
        node.service.audit.note(Event.CHANGED, detail="second")
        with trio.fail_after(10):
            entries = await node.service.audit.who("", "")
        assert [entry.detail for entry in entries] == ["first", "second"]
        assert (await node.service.audit.check()).broken_us == ()


async def test_a_deletion_is_found_by_the_patient_whose_study_is_gone(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        await node.take_in(tmp_path / "files", {"a.dcm": study(1)})
        await node.service.deletion.delete(UID, even_if_last=True, confirmed=True)
        (entry,) = await node.service.audit.who("7", "")
        assert (entry.event, entry.study_uid) == ("DICOM Study Deleted", UID)


async def test_a_study_that_was_opened_before_it_was_here_is_found_by_its_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        record = (await mesh.founder()).service.audit
        record.note(Event.OPENED, UID)
        record.note(Event.OPENED, f"{UID}.2")
        record.note(Event.DELETED, UID, patient=PatientId("7", ""))
        found = await record.who("7", "")
        assert [entry.event for entry in found] == [
            "DICOM Instances Accessed", "DICOM Study Deleted",
        ]  # fmt: skip


async def test_two_people_with_one_number_are_told_apart_by_its_issuer(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        record = (await mesh.founder()).service.audit
        for issuer in ("NORTH", "SOUTH"):
            record.note(Event.DELETED, f"{UID}.{issuer}", patient=PatientId("7", issuer))
        assert [entry.issuer for entry in await record.who("7", "")] == ["NORTH", "SOUTH"]
        assert [entry.issuer for entry in await record.who("7^^^SOUTH", "")] == ["SOUTH"]


async def test_of_a_long_record_the_newest_entries_are_shown(tmp_path, monkeypatch):
    monkeypatch.setattr(audit_log, "SHOWN", 3)
    async with local_mesh(tmp_path) as mesh:
        record = (await mesh.founder()).service.audit
        for number in range(5):
            record.note(Event.CHANGED, detail=str(number))
        assert [entry.detail for entry in await record.who("", "")] == ["2", "3", "4"]


async def test_a_disk_that_hangs_does_not_keep_the_node_from_stopping(tmp_path, monkeypatch):
    answers = threading.Event()
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        monkeypatch.setattr(audit_log, "write_all", lambda *_: answers.wait())
        node.service.audit.note(Event.CHANGED, detail="change")
        try:
            with trio.fail_after(10):
                await node.stop()
        finally:
            answers.set()


async def test_a_full_disk_delays_entries_and_damages_none(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        record = (await mesh.founder()).service.audit
        record.note(Event.CHANGED, detail="first")
        await record.write()

        def write_part(file, lines):
            os.write(file.fileno(), lines[:20])
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as full:
            full.setattr(audit_log, "write_all", write_part)
            record.note(Event.CHANGED, detail="second")
            await record.write()
        assert [entry.detail for entry in await record.who("", "")] == ["first", "second"]
        assert (await record.check()).broken_us == ()


async def test_reading_the_metadata_of_another_clinics_study_is_an_access(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        await north.take_in(tmp_path / "files", {"a.dcm": study(1)})
        act_for(ActingUser("Eva Muster"))
        await south.service.retrievals.find_metadata(UID)
        (entry,) = await north.service.audit.who("", UID)
        assert _who([entry]) == [("DICOM Instances Transferred", "Eva Muster", "Sued")]


@pytest.mark.expensive
async def test_a_record_that_was_written_anew_as_a_whole_is_found(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        south = await mesh.member("Sued", north)
        record = north.service.audit
        record.note(Event.CHANGED, detail="what somebody wants to hide")
        await until(lambda: south.service.erasures._exchange.contact() or _digests(south))
        checked = await north.service.audit.check()
        assert (checked.found, checked.lost_us) == (1, ())
        await north.stop()
        for file in (*north.home.audit_log.iterdir(), north.home.notes):
            file.unlink()
        await north.start()
        north.service.audit.note(Event.CHANGED, detail="something else")
        await until(lambda: _digests(north))  # the other clinic has sent them again
        checked = await north.service.audit.check()
        assert (checked.broken_us, len(checked.lost_us)) == ((), 1)


async def test_months_that_need_no_longer_be_kept_can_be_removed(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        record = node.service.audit
        record.note(Event.CHANGED, detail="old")
        await until(lambda: _digests(node))
        (file,) = node.home.audit_log.iterdir()
        file.unlink()
        record.note(Event.CHANGED, detail="new")
        assert len((await record.check()).lost_us) == 1
        monkeypatch.setattr(audit_log, "KEPT_US", -audit_log.DAY_US)
        checked = await record.check()
        assert (checked.entries, checked.broken_us, checked.lost_us) == (1, (), ())


async def test_after_the_clock_was_set_back_the_newest_file_goes_on(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        record = node.service.audit
        record.note(Event.CHANGED, detail="first")
        await record.write()
        (file,) = node.home.audit_log.iterdir()
        later = file.rename(file.with_name("2999-01.jsonl"))
        record.note(Event.CHANGED, detail="second")
        assert ((await record.check()).entries, (await record.check()).broken_us) == (2, ())
        assert [*node.home.audit_log.iterdir()] == [later]


def _digests(node):
    disk = node.service.erasures._store.table.disk
    return [each for signer in node.context.roster.members() for each in disk.recorded(signer)]
