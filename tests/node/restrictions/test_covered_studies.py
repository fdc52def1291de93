"""Restrictions follow ownership, linked and former Patient IDs, and survive a restore."""

import pytest
import trio

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.mesh.signed_notes.study_notes import Act, unseal
from meshpacs.node.audit.audit_log import patient_of
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.outgoing.gate import OtherMember
from meshpacs.node.restrictions.views import MovedStudy
from tests.dataset.small_files import dataset, instance
from tests.dataset.small_files import store as c_store
from tests.node.whole_nodes import local_mesh, uids
from tests.operation.backup.backed_up_nodes import lose_and_restore, save
from tests.waiting import until

FIRST, SECOND = "1.2.1", "1.2.2"


@pytest.fixture(autouse=True)
def _looks_often(monkeypatch):
    monkeypatch.setattr("meshpacs.node.restrictions.objections.POLL_S", 0.1)


async def receive(node, uid=FIRST, patient="7", **values):
    values = {"PatientID": patient, "PatientName": "Roe^Jane", **values}
    image = instance(f"{uid}.1.1", study=uid, series=f"{uid}.1", **values)
    await node.take_in(node.home.folder.parent / f"in-{uid}", {"1": image})


def store(node):
    return node.service.restrictions._store


def notes(node, act):
    return store(node).table.notes.all(act)


def held(node, uid=FIRST):
    return bool(node.context.archive.study_entries(uid))


async def withheld(node):
    return set(await node.service.gate.withheld(OtherMember(bytes(32))))


async def restored(node, folder):
    await lose_and_restore(node, folder)
    await until(lambda: not node.home.restored.exists())


async def link(node, first, second):
    await node.service.match_decisions.link(first, second, "Eva", confirmed=True)


async def test_linked_ids_are_covered_and_an_unlink_ends_nothing(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        restrictions, other = nord.service.restrictions, PatientId("K88", "HOSPITAL")
        await receive(nord)
        await receive(nord, SECOND, "K88", IssuerOfPatientID="HOSPITAL")
        assert not (await restrictions.restrict("7")).linked
        assert await withheld(nord) == {FIRST}
        await link(nord, PatientId("7", ""), other)
        assert await withheld(nord) == {FIRST, SECOND}
        (view,) = await restrictions.all()
        assert (view.linked, view.studies) == (("K88^^^HOSPITAL",), 2)
        with pytest.raises(LocalFault, match="restricted under the Patient ID 7"):
            await restrictions.lift("K88")
        await nord.service.linked_patients.unlink(other, "Eva")
        await restrictions.catch_up()
        assert await withheld(nord) == {FIRST, SECOND}
        await restrictions.lift("K88")
        assert await withheld(nord) == {FIRST}


async def test_another_clinics_patient_with_the_same_number_is_not_covered(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await receive(sued)
        await receive(nord, SECOND, "8")
        await nord.fetch(FIRST)
        await link(nord, PatientId("8", "NORD"), PatientId("7", "SUED"))
        assert (await nord.service.restrictions.restrict("7")).studies == 0
        assert not await withheld(nord)


async def test_a_study_stays_restricted_until_all_its_restricted_ids_are_lifted(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        restrictions = nord.service.restrictions
        await receive(nord)
        await receive(nord, SECOND, "7", IssuerOfPatientID="WEST")
        for patient in ("7", "7^^^NORD"):
            await restrictions.restrict(patient)
        view = await restrictions.lift("7")
        assert (view.studies, view.still_restricted) == (1, ("7^^^NORD",))
        assert await withheld(nord) == {FIRST}
        assert len(store(nord).table.notes.restrictions(store(nord).digest(FIRST))) == 1


@pytest.mark.expensive
async def test_a_former_id_restricts_until_the_new_one_is_lifted_also_after_a_restore(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await receive(nord)
        await receive(nord, SECOND)
        new = typed_values(None, "07", None, None)
        await nord.service.patient_corrections.correct(FIRST, "", new, confirmed=True)
        view = await nord.service.restrictions.restrict("7")
        assert (view.studies, view.moved) == (
            2,
            (MovedStudy(FIRST, f"07^^^{nord.service.patients.own_issuer}", ("Roe^Jane",)),),
        )
        assert not (await sued.find()).matches
        await save(nord, tmp_path / "backup")
        assert (await nord.service.restrictions.lift("07")).studies == 1
        await until(lambda: notes(sued, Act.END))
        await restored(nord, tmp_path / "backup")
        assert await withheld(nord) == {SECOND}


async def test_a_study_that_is_sent_again_with_another_id_never_leaves(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.restrictions.objections.POLL_S", 3600)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.service.restrictions.restrict("7")
        archive = nord.context.archive
        for patient in ("7", "07"):
            data = dataset("1.2.1.1.1", study=FIRST, PatientID=patient, PatientName="Roe^Jane")
            await trio.to_thread.run_sync(c_store, archive, data, "1.2.1.1.1")
        await trio.to_thread.run_sync(archive.versions.correct_resent_studies)
        assert patient_of(archive, FIRST).number == "07"
        assert await withheld(nord) == {FIRST}


@pytest.mark.expensive
async def test_decisions_about_patients_without_studies_survive_a_restore(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        restrictions = nord.service.restrictions
        for patient in ("lifted", "again"):
            await restrictions.restrict(patient)
        await save(nord, tmp_path / "backup")
        for patient in ("lifted", "again"):
            await restrictions.lift(patient)
        for patient in ("again", "7"):
            await restrictions.restrict(patient)
        before = {(each.number, each.by, each.at_us) for each in await restrictions.all()}
        await until(lambda: (len(notes(sued, Act.PATIENT)), len(notes(sued, Act.END))) == (4, 2))
        await restored(nord, tmp_path / "backup")
        after = await nord.service.restrictions.all()
        assert {(each.number, each.by, each.at_us) for each in after} == before
        await receive(nord)
        assert await withheld(nord) == {FIRST}


async def test_no_member_can_read_a_note_about_a_patient_and_no_founder_can_end_it(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        for patient in ("7", "a-much-longer-patient-id"):
            await sued.service.restrictions.restrict(patient)
        await until(lambda: len(notes(nord, Act.PATIENT)) == 2)
        one, other = notes(nord, Act.PATIENT)
        assert len(one.note.sealed) == len(other.note.sealed)
        for key in (store(nord)._key, nord.service.restrictions._patient_notes._key):
            assert unseal(key, "", one.note.sealed) is None
        await store(nord).write(Act.END, one.digest, as_founder=True)
        nord.service.restrictions._exchange.contact()
        await until(lambda: notes(sued, Act.END))
        await sued.service.restrictions.catch_up()
        assert len(await sued.service.restrictions.all()) == 2


@pytest.mark.expensive
@pytest.mark.parametrize("fetched_back", [False, True])
async def test_a_study_received_after_the_restored_backup_is_restricted(tmp_path, fetched_back):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await save(nord, tmp_path / "backup")
        await receive(nord)
        await sued.fetch(FIRST)
        await restored(nord, tmp_path / "backup")
        if fetched_back:
            await nord.fetch(FIRST)
        view = await nord.service.restrictions.restrict("7")
        assert (view.studies, view.hidden, held(sued)) == (1, ("Sued",), False)
        await nord.service.restrictions.lift("7")
        await until(lambda: held(sued))


@pytest.mark.parametrize("has_record", [True, False])
async def test_a_deleted_study_is_restricted_when_its_holder_is_back(
    tmp_path, monkeypatch, has_record
):
    monkeypatch.setattr("meshpacs.node.restrictions.objections.POLL_S", 3600)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await receive(nord)
        await sued.fetch(FIRST)
        await nord.service.deletion.delete(FIRST, confirmed=True)
        await sued.stop()
        if not has_record:
            nord.context.archive.absent.replace({FIRST: []})
        view = await nord.service.restrictions.restrict("7")
        assert (view.studies, view.unheard) == (int(has_record), ("Sued",))
        await sued.start()
        await until(lambda: not held(sued))

        async def is_settled():
            (view,) = await nord.service.restrictions.all()
            return (view.studies, view.unheard) == (1, ())

        await until(is_settled)


@pytest.mark.parametrize("their_id", ["7", "S9"])
async def test_another_owner_is_named_until_it_restricts_the_study_too(tmp_path, their_id):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await receive(nord)
        await receive(sued, FIRST, their_id)
        view = await nord.service.restrictions.restrict("7")
        assert (view.other_owners, view.hidden) == (("Sued",), ())
        assert not (await sued.service.restrictions.restrict(their_id)).other_owners
        (view,) = await nord.service.restrictions.all()
        assert (view.other_owners, held(nord), held(sued)) == ((), True, True)
        assert (view.restricting_owners, view.hidden) == (("Sued",), ())


async def revoke(founder, node):
    old = node.context.node
    await node.stop()
    await founder.service.membership.revoke(old.hex())
    return old


async def hand_over(founder, old, new):
    await founder.service.handovers.offer(old.hex(), new.context.node.hex())
    await until(lambda: notes(new, Act.HANDOVER))
    await new.service.handovers.accept(old.hex())
    await until(lambda: all(n.service.ownership.owner_of(old) != old for n in (founder, new)))


@pytest.mark.expensive
async def test_a_former_owner_is_named_until_its_studies_are_handed_over(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord, issuer="SUED")
        await receive(sued)
        await receive(sued, SECOND)
        for uid in (FIRST, SECOND):
            await nord.fetch(uid)
        old = await revoke(nord, sued)
        new = await mesh.member("Neu", nord, issuer="NEU")
        await receive(new)
        await new.fetch(SECOND)
        view = await new.service.restrictions.restrict("7^^^NEU")
        assert (view.studies, view.former_owners) == (1, ("Sued",))
        await hand_over(nord, old, new)
        (view,) = await new.service.restrictions.all()
        assert (view.studies, view.former_owners) == (1, ()), "the other keeps its issuer"
        assert (await new.service.restrictions.restrict("7^^^SUED")).studies == 2
        await until(lambda: not held(nord) and not held(nord, SECOND))


@pytest.mark.expensive
@pytest.mark.parametrize("handed_over", [False, True])
async def test_importing_a_former_members_study_keeps_its_restriction(tmp_path, handed_over):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        await receive(sued)
        await sued.service.restrictions.restrict("7")
        old = await revoke(nord, sued)
        new = await mesh.member("Neu", nord)
        await until(lambda: notes(new, Act.RESTRICT))
        if handed_over:
            await hand_over(nord, old, new)
        assert not await withheld(new)
        await receive(new)
        assert await withheld(new) == {FIRST}
        await new.service.restrictions.catch_up()
        (view,) = await new.service.restrictions.all()
        assert (view.number, view.by) == ("7", "Sued")
        await new.service.restrictions.lift("7")
        await new.service.restrictions.catch_up()
        assert not await new.service.restrictions.all()
        assert uids(await nord.find()) == [FIRST]


async def test_the_gate_reads_the_index_again_only_after_a_change(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.node.restrictions.objections.POLL_S", 3600)
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await receive(nord)
        await nord.service.restrictions.restrict("7")
        studies = nord.service.restrictions.studies
        await until(lambda: studies() is studies())
        await receive(nord, SECOND)
        assert studies().keys() == {FIRST, SECOND}


async def test_a_restriction_lasts_when_the_default_issuer_is_replaced(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await nord.service.restrictions.restrict(f"7^^^{nord.service.patients.own_issuer}")
        await nord.service.change_settings({"dicom.issuer": "RIS"})
        await nord.stop()
        await nord.start()
        await receive(nord)
        await receive(nord, SECOND, IssuerOfPatientID="WEST")
        assert nord.service.restrictions.studies().keys() == {FIRST}


async def test_a_confirmed_study_without_patient_id_is_covered(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        for uid, number in ((FIRST, "7"), (SECOND, ""), ("1.2.3", "8"), ("1.2.4", "")):
            await receive(nord, uid, number)
        for uid in (FIRST, "1.2.3"):
            await nord.service.match_decisions.decide(uid, SECOND, "Eva", same=True)
        view = await nord.service.restrictions.restrict("7")
        assert await withheld(nord) == {FIRST, SECOND, "1.2.3"}
        assert (view.studies, view.moved) == (3, ())
        await nord.service.restrictions.lift("7")
        assert not await withheld(nord)
