"""What a clinic receives for another clinic's study belongs to that study."""

import sqlite3
from contextlib import closing
from time import strftime

import pytest
import trio

from meshpacs.common.acting_user import ActingUser
from meshpacs.common.errors import LocalFault
from meshpacs.common.instances import InstanceReference
from meshpacs.common.problems import Health
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_NAME, Level, first_text
from meshpacs.dataset.uids import IMPLICIT_LITTLE
from meshpacs.features.practice_software.results.own_study import own_study
from meshpacs.node.audit.messages import Event
from meshpacs.node.core.home import Home
from meshpacs.node.erasure import erased_copies, restricted_copies
from meshpacs.node.erasure.wording import erasure_findings
from meshpacs.node.incoming import arrival_gate
from meshpacs.node.incoming.receiver import import_offline
from meshpacs.node.incoming.views import InstanceNotStored
from meshpacs.node.patients.person import patient_in
from meshpacs.node.worklist.entry_files import write_entry
from meshpacs.node.worklist.mpps_status import Order, PerformedStep
from meshpacs.operation.backup.restore import restore
from meshpacs.query.query import Query
from tests.campaigns.lifecycle.hosts import with_threads
from tests.mesh.fetching.fetch_nodes import CT, STUDY, instance
from tests.node.erasure.erasing_nodes import held, pass_a_week
from tests.node.erasure.test_erasure_plan import hidden
from tests.node.replication.copy_counts import COPYING
from tests.node.stored_files import changed, store, store_batch
from tests.node.whole_nodes import local_mesh
from tests.operation.backup.backed_up_nodes import back_up_plain
from tests.waiting import until

pytestmark = pytest.mark.expensive

IMAGES = instance(1), instance(2)
LETTER = instance(1, series="8", modality="DOC", sop_class="1.2.840.10008.5.1.4.1.1.104.1")


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(arrival_gate, "SEEK_S", 0.1)
    monkeypatch.setattr(erased_copies, "POSTPONED_S", 0.1)
    monkeypatch.setattr(restricted_copies, "POLL_S", 0.1)


def capture(number=1):
    return instance(number, series="9", modality="OT", sop_class="1.2.840.10008.5.1.4.1.1.7")


REFORMAT = changed(instance(1, series="6"), ImageType=["DERIVED", "SECONDARY"])


async def two_clinics(mesh, *, with_copy=True):
    """North has a CT, and South shares the AE `AI`."""
    north = await mesh.founder("North", issuer="N")
    south = await mesh.member("South", north, issuer="S")
    await south.service.delivery.share(("AI",), None)
    await store(north, "CT1", *IMAGES)
    if with_copy:
        await south.fetch(STUDY)
    return north, south


def owned(node):
    """The number of instances of each owner, as a node sees it."""
    parts = node.service.ownership.parts(STUDY)
    return {node.context.name_of(owner): len(part) for owner, part in parts.items()}


def shown(node, tag=ISSUER_OF_PATIENT_ID):
    queries = (Query(level, ((tag, ()),)) for level in (Level.PATIENT, Level.STUDY))
    return {first_text(r.record, tag) for q in queries for r in node.context.archive.search(q).rows}


async def erase(node, **part):
    await node.service.erasures.erase(STUDY, "requested", confirmed=True, **part)


async def test_an_addition_gives_its_receiver_no_right_and_no_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        east = await mesh.member("East", north, issuer="E")
        await store(south, "VIEWER", changed(capture(), IssuerOfPatientID="S"))
        await store(south, "CT2", instance(1, study="1.2.3"))
        await south.service.restrictions.restrict("7")
        await south.service.change_settings({"readers.consent": "opt-in"})
        await east.fetch(STUDY)
        assert owned(south) == owned(east) == {"North": 3}
        assert (held(east), shown(east)) == (3, {"N"})
        assert await own_study(south.context, STUDY) is None
        with pytest.raises(LocalFault, match="owned by North"):
            await erase(south)
        with pytest.raises(LocalFault, match="North"):
            await south.service.patient_corrections.correct(
                STUDY, "", {PATIENT_NAME: "Muster^Anne"}, confirmed=True
            )
        await erase(north)
        await until(lambda: hidden(south) == hidden(east) == 3)
        await north.service.erasures.stop(STUDY)
        await until(lambda: held(south) == held(east) == 3)
        await erase(north, series=[f"{STUDY}.9"])
        await until(lambda: held(south) == held(east) == 2)


async def test_a_result_that_is_sent_again_with_another_name_renames_nobody(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(south, "AI", capture(), changed(capture(), PatientName="Muster^Anne"))
        await south.service.corrections.publish()
        with pytest.raises(LocalFault, match="owned by North"):
            await south.service.corrections.use(STUDY, newer=True)
        assert shown(south, PATIENT_NAME) == {"Muster^Anna"}
        await erase(north)
        await until(lambda: hidden(south) == 4 and not held(south))


@pytest.mark.parametrize("is_evicted", [False, True])
async def test_returned_images_stay_copies_and_can_be_committed(tmp_path, is_evicted):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        south.service.audit.note(Event.OPENED, STUDY, user=ActingUser("VIEWER"))
        if is_evicted:
            await south.service.audit.write()
            await south.service.deletion.delete(STUDY, confirmed=True)
        await store(south, "VIEWER", *IMAGES, changed(IMAGES[0], IMPLICIT_LITTLE))
        await store_batch(south.service.receive_from_client("a client"), IMAGES[1])
        assert (owned(south), shown(south)) == ({"North": 2}, {"N"})
        assert not south.context.archive.versions.conflicts()
        check, image = south.service.commitment_check, InstanceReference(CT, f"{STUDY}.1.1")
        assert await check.commitment_result(image, reread=True) == "committed"
        await erase(north)
        await until(lambda: not held(south))
        await store(south, "AI", *IMAGES, capture())
        assert not held(south)
        assert await check.commitment_result(image, reread=True) == "absent"


async def test_no_erasure_removes_an_examination_that_a_modality_has_sent_to_two_nodes(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(south, "AI", capture())
        await store(north, "CT1", dose := instance(1, series="7", modality="SR"))
        await south.fetch(STUDY)
        await store(south, "CT1", LETTER, dose, *IMAGES)
        await erase(north)
        await until(lambda: (hidden(south), held(south)) == (1, 4))
        assert owned(south) == {"South": 4}


async def test_after_a_retrieval_only_a_known_modality_makes_images_own(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(south, "CT1", instance(1, study="1.2.3"))
        await store(south, "ROUTER", instance(1, study="1.2.3", series="2"))
        south.service.audit.note(Event.OPENED, STUDY, detail="sent to the AE VIEWER")
        await store(south, "ROUTER", *IMAGES, REFORMAT)
        assert owned(south) == {"North": 3}
        await north.service.restrictions.restrict("7")
        await until(lambda: not held(south))
        await store(south, "ROUTER", *IMAGES)
        assert not held(south)
        await store(south, "CT1", *IMAGES)
        assert (held(south), owned(south)) == (2, {"North": 3, "South": 2})


@pytest.mark.parametrize("is_new_device", [False, True])
async def test_an_examination_is_own_although_a_workstation_got_its_copy(tmp_path, is_new_device):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        date = strftime("%Y%m%d") if is_new_device else "20200101"
        await store(north, "SCOPE", image := changed(capture(), Modality="ES", StudyDate=date))
        await south.fetch(STUDY)
        south.service.audit.note(Event.OPENED, STUDY, detail="sent to the AE VIEWER")
        if not is_new_device:
            await store(south, "SCOPE", instance(1, study="1.2.3"))
        await store(south, "SCOPE", image)
        assert owned(south) == {"North": 3, "South": 1}


async def test_a_restricted_image_that_may_have_been_acquired_here_is_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(north, "CT1", image := changed(instance(3), AcquisitionDate=strftime("%Y%m%d")))
        await south.fetch(STUDY)
        south.service.audit.note(Event.OPENED, STUDY, detail="sent to the AE VIEWER")
        await north.service.restrictions.restrict("7")
        await until(lambda: not held(south))
        with pytest.raises(InstanceNotStored, match="restricted"):
            await store(south, "NEW_CT", image)
        assert not held(south)
        await south.take_in(tmp_path / "image", {"1": image})
        assert owned(south) == {"North": 3, "South": 1}


@pytest.mark.parametrize("with_copy", [True, False])
@pytest.mark.parametrize("is_erased", [True, False])
async def test_both_clinics_hear_of_own_images_in_a_withdrawn_study(tmp_path, with_copy, is_erased):
    async def levels(node):
        view = await node.service.health.report()
        return [e.level for e in (*view.troubles, *view.notes) if "its own part" in e.what]

    def is_reported():
        notes = north.service.stores.notes.table.notes
        withdrawals = north.service.erasure_list.withdrawals()
        receipts = (notes.receipt(each, south.context.node) for each in withdrawals)
        return any(each and each.note.reason == "own-part" for each in receipts)

    async with local_mesh(tmp_path, simulated=True) as mesh:
        north, south = await two_clinics(mesh, with_copy=with_copy)
        await (erase(north) if is_erased else north.service.restrictions.restrict("7"))
        await until(lambda: not held(south))
        with with_threads():
            await store(south, "CT2", instance(1, series="6"))
        await until(is_reported)
        assert (await levels(north), await levels(south)) == ([Health.FINE], [Health.DEGRADED])
        for node in north, south:
            (view,) = await node.service.erasure_list.erasures()
            assert view.study_uid == STUDY
            assert "that South has received" in " ".join(erasure_findings(view, ""))
        if not is_erased:
            (view,) = await north.service.restrictions.all()
            assert (view.other_owners, view.hidden) == (("South",), ())
        await (erase(south) if is_erased else south.service.restrictions.restrict("7"))
        await until(lambda: not is_reported())
        assert await levels(north) == await levels(south) == []


async def test_returning_an_erased_study_does_not_make_an_ae_a_modality(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder()
        await store(north, "CT1", *IMAGES, instance(1, study="1.2.3"))
        await erase(north)
        await store(north, "ROUTER", *IMAGES)
        assert north.context.archive.examining_senders({}) == {"CT1"}


async def test_a_reformat_from_an_unknown_ae_follows_a_restriction(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await north.service.restrictions.restrict("7")
        await until(lambda: not held(south))
        await store(south, "VIEWER", REFORMAT)
        assert not held(south)
        await until(lambda: held(north) == 3)


async def test_an_erased_own_study_that_is_stored_again_is_no_addition_to_an_attachment(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await south.take_in(tmp_path / "letter", {"1": LETTER})
        await north.service.delivery.share(("ROUTER",), None)
        await erase(north)
        await store(north, "ROUTER", *IMAGES)
        assert owned(north) == {"North": 2, "South": 1}


async def test_a_stopped_node_refuses_an_import_that_would_become_an_addition(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        await store(south, "AI", capture(1))
        await south.stop()
    (file := tmp_path / "capture").write_bytes(capture(2))
    with import_offline(south.home, [file]) as importing:
        assert len([*importing]) == importing.summary.refused == 1


async def test_a_capture_of_an_own_patient_in_the_wrong_study_stays_own(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        for file in instance(1, study="1.2.3"), capture():
            await store(south, "CT2", changed(file, PatientID="8", PatientName="Fremd^Otto"))
        assert owned(south) == {"North": 2, "South": 1}


async def test_a_workstations_result_in_another_patients_study_is_refused(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        otto = {"PatientID": "8", "PatientName": "Fremd^Otto"}
        await store(south, "CT2", changed(instance(1, study="1.2.3"), **otto))
        with pytest.raises(InstanceNotStored, match="another patient"):
            await store(south, "AI", changed(capture(), **otto))
        assert (owned(south), held(south)) == ({"North": 2}, 2)


async def test_a_router_is_a_modality_only_for_this_clinics_devices(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        await store(south, "ROUTER", changed(instance(1, study="1.2.3"), StationName="SOUTH_CT"))
        south.service.audit.note(Event.OPENED, STUDY, detail="sent to the AE VIEWER")
        projection = changed(REFORMAT, ImageType=["ORIGINAL", "PRIMARY", "AXIAL", "MIP"])
        await store(south, "ROUTER", *IMAGES, projection)
        assert owned(south) == {"North": 3}
        own = changed(instance(1, series="5"), StationName="SOUTH_CT", ImageType=["DERIVED"])
        await store(south, "ROUTER", own)
        assert "South" in owned(south)


@pytest.mark.parametrize(("modality", "owners"), [("SR", {"North"}), ("CT", {"North", "South"})])
async def test_only_a_step_that_makes_images_makes_a_study_own(tmp_path, modality, owners):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        patient, orders = patient_in({}), (Order(STUDY, "", ""),)
        step = PerformedStep("1.9", "AI", patient, "", orders, modality, strftime("%Y%m%d"), "08")
        await south.service.performed_steps.create(step, ())
        await store(south, "AI", capture(), *IMAGES)
        assert owned(south).keys() == owners


async def test_all_of_a_study_that_was_scheduled_here_is_own(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        south.home.scheduled.mkdir(exist_ok=True)
        entry = {
            "PatientID": "7", "PatientName": "Muster^Anna", "PatientBirthDate": "",
            "AccessionNumber": "A1", "StudyInstanceUID": STUDY,
            "ScheduledProcedureStepSequence": [{"ScheduledProcedureStepStartDate": "20260101"}],
        }  # fmt: skip
        write_entry(south.home.scheduled / "entry.json", entry)
        await store(south, "AI", capture(), *IMAGES)
        assert owned(south) == {"North": 2, "South": 3}


async def test_imports_stay_own_beside_an_addition_and_their_erasure_spares_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await south.take_in(tmp_path / "letter", {"1": LETTER})
        await store(south, "AI", capture())
        assert owned(south) == {"North": 3, "South": 1}
        await erase(south)
        await north.fetch(STUDY)
        assert held(south) == held(north) == 3
        await south.take_in(tmp_path / "capture", {"1": capture()})
        assert owned(south) == {"North": 2, "South": 1}


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_only_the_owner_gets_additions_to_a_restricted_study(
    tmp_path, monkeypatch, is_deleted
):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(south, "AI", capture(1))
        await north.service.restrictions.restrict("7")
        await until(lambda: hidden(south) == held(north) == 3)
        if is_deleted:
            await pass_a_week(south, monkeypatch)
            assert not hidden(south)
        for number in 2, 3:
            await store(south, "AI", capture(number), *IMAGES)
            assert not held(south)
            await until(lambda count=2 + number: held(north) == count)
        assert owned(north) == {"North": 5}


async def test_a_result_at_a_node_without_a_copy_follows_the_owner_once_that_is_on(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh, with_copy=False)
        await north.stop()
        await store(south, "VIEWER", changed(capture(), IssuerOfPatientID="S"))
        assert owned(south) == {"South": 1}
        await south.stop()
        await north.start()
        await south.start()
        await until(lambda: (owned(south), shown(south)) == ({"North": 3}, {"N"}))
        await erase(north)
        await until(lambda: not held(south))


@pytest.mark.parametrize("event", ["rebuild", "restore", "update"])
async def test_the_mark_is_kept_without_any_other_clinic(tmp_path, event):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await north.stop()
        await store(south, "AI", changed(capture(), IssuerOfPatientID="S"))
        await south.stop()
        index = south.home.archive / "index.sqlite"
        if event == "rebuild":
            index.unlink()
        elif event == "restore":
            (backup := tmp_path / "backup").mkdir()
            await trio.to_thread.run_sync(back_up_plain, south.home, backup, lambda *_: None)
            south.home = Home(tmp_path / "restored")
            await trio.to_thread.run_sync(restore, backup, south.home, lambda *_: None)
        else:
            with closing(sqlite3.connect(index)) as con:
                con.executescript(
                    "DROP TABLE added_series; DELETE FROM facts WHERE name = 'format'"
                )
        await south.start()
        assert (held(south), owned(south), shown(south)) == (3, {"North": 3}, {"N"})


async def test_the_owners_successor_gets_the_additions(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North")
        old, south = [await mesh.member(name, north) for name in ("Old", "South")]
        await store(old, "CT1", *IMAGES)
        await south.fetch(STUDY)
        await old.stop()
        await north.service.membership.revoke("Old")
        await store(south, "VIEWER", capture())
        await north.service.handovers.offer("Old", "North")
        await until(lambda: owned(south) == {"North": 3})
        await erase(north)
        await until(lambda: hidden(south) == 3)


@pytest.mark.parametrize("is_owner_on", [True, False])
async def test_an_addition_is_copied_to_the_holders_of_the_studys_owner(tmp_path, is_owner_on):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("North", **COPYING, copies_members=("Hub",))
        hub, west = [await mesh.member(name, north, **COPYING) for name in ("Hub", "West")]
        south = await mesh.member("South", north, **COPYING, copies_members=("West",))
        await south.service.change_settings({"readers.browse": ("West",)})
        await store(north, "CT1", *IMAGES)
        await until(lambda: held(hub) == 2)
        await south.fetch(STUDY)
        if not is_owner_on:
            await north.stop()
        await store(south, "VIEWER", capture())
        await until(lambda: held(hub) == 3)
        assert (owned(hub), held(west)) == ({"North": 3}, 0)
        assert not await south.service.copies.studies_from([south.context.node])
        for node in (south, north) if is_owner_on else (south,):
            assert not any(e.excluded for e in (await node.service.copies.overview()).members)


@pytest.mark.parametrize("is_erased", [True, False])
async def test_a_holder_follows_the_owner_although_it_got_a_result_while_undecided(
    tmp_path, monkeypatch, is_erased
):
    async with local_mesh(tmp_path) as mesh:
        hub = await mesh.founder("Hub", **COPYING)
        north, south = [
            await mesh.member(name, hub, **COPYING, copies_members=("Hub",))
            for name in ("North", "South")
        ]
        await store(north, "CT1", *IMAGES)
        await until(lambda: held(hub) == 2)
        with monkeypatch.context() as undecided:
            undecided.setattr(arrival_gate.ArrivalGate, "_decide", lambda *_: False)
            await store(south, "VIEWER", capture())
            await until(lambda: held(hub) == 3)
            await south.stop()
        await south.start()
        await until(lambda: owned(south) == {"North": 3})
        await (erase(north) if is_erased else north.service.restrictions.restrict("7"))
        await until(lambda: held(south) == held(hub) == 0)
        await until(lambda: held(north) == (0 if is_erased else 3))


async def test_a_holder_does_not_delete_a_result_that_may_be_an_absent_clinics_examination(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(arrival_gate.ArrivalGate, "_decide", lambda *_: False)
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh, with_copy=False)
        await store(south, "ECG", LETTER)
        await north.fetch(STUDY)
        await south.stop()
        await erase(north)
        await until(lambda: hidden(north) == 3)
        await mesh.member("East", north)
        await pass_a_week(north, monkeypatch)
        assert (held(north), hidden(north)) == (0, 1)
