"""A study that its owner has deleted remains that clinic's."""

import time

import pytest

from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import LocalFault, MeshError, Unavailable
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_ID, PATIENT_NAME, STUDY_INSTANCE_UID, Level
from meshpacs.node.erasure import restricted_copies
from meshpacs.node.ownership import absent_studies
from meshpacs.node.study_state.lost_studies import still_lost
from meshpacs.query.query import Query
from tests.dicom.scp.retrieving_client import connected, get
from tests.node.corrections.test_patient_corrections import EVA, KARL, correct, send
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

DAYS = {"1.2": "20160105", "1.3": "20170105", "1.4": "29990105"}


async def deleted_at_owner(mesh, days=DAYS, issuer="NORD"):
    nord = await mesh.founder()
    sued = await mesh.member("Sued", nord)
    for uid, day in days.items():
        send(nord, uid, StudyDate=day, IssuerOfPatientID=issuer, **EVA)
        await sued.fetch(uid)
        await nord.service.deletion.delete(uid, confirmed=True)
    return nord, sued


def keep_for_a_year(node):
    config = node.context.config
    config.config = replace(config.config, retention_years=1)
    return node.service.deletion.retention


async def test_it_expires_and_is_erased_at_its_holders(tmp_path, monkeypatch):
    monkeypatch.setattr(absent_studies, "MAX_VALUES_PER_KEY", 2)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh)
        retention = keep_for_a_year(nord)
        listed = await retention.expired()
        assert ([one.study_uid for one in listed.studies], listed.unchecked) == (["1.2", "1.3"], ())
        assert not (await keep_for_a_year(sued).expired()).studies
        done = await nord.service.expired.erase(["1.2", "1.4"])
        assert (done.erased, [*done.left]) == (("1.2",), ["1.4"])
        await until(lambda: sorted(sued.context.archive.study_uids()) == ["1.3", "1.4"])
        listed = await retention.expired()
        assert ([one.study_uid for one in listed.studies], listed.unchecked) == (["1.3"], ())


async def test_a_failed_retrieval_names_the_clinics_that_are_off(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord, sued = await deleted_at_owner(mesh, {"1.2": "20160105"})
        await sued.stop()
        with pytest.raises(Unavailable, match="not reached: Sued"):
            await nord.fetch("1.2")
        async with connected(nord.service) as requestor:
            end = (await get(requestor, [(STUDY_INSTANCE_UID, ("1.2",))])).end
        assert (end.status, end.comment) == (0xA702, "NOT AVAILABLE: NO ANSWER FROM Sued")


async def test_nothing_is_decided_about_it_while_its_holders_are_off(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh)
        await sued.stop()
        listed = await keep_for_a_year(nord).expired()
        assert (listed.studies, listed.unchecked, listed.unheard) == ((), (*DAYS,), ("Sued",))
        with pytest.raises(LocalFault, match="retention period is unknown"):
            await nord.service.erasures.erase("1.4", "test", confirmed=True)
        with pytest.raises(MeshError):  # her studies are known, and cannot be fetched
            await correct(nord, patient="7^^^NORD", name="Muster, Eva")
        nord.context.archive.absent.replace(dict.fromkeys(DAYS, ()))
        with pytest.raises(Unavailable, match="No study in this archive"):
            await correct(nord, patient="7^^^NORD", name="Muster, Eva")
        send(nord, "1.5", **EVA)
        assert (await correct(nord, patient="7^^^NORD", name="Muster, Eva")).unheard == ("Sued",)


@pytest.mark.parametrize(
    ("named", "issuer"),
    [({"study": "1.2"}, "NORD"), ({"patient": "7^^^NORD"}, "NORD"), ({"patient": "7"}, "")],
)
async def test_it_is_corrected_without_a_manual_fetch(tmp_path, named, issuer):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh, {"1.2": "20160105"}, issuer)
        done = await correct(nord, name="Muster, Eva", **named)
        assert [study.study_uid for study in done.studies] == ["1.2"]

        async def is_corrected_at_holder():
            (match,) = (await sued.find(local_only=True)).matches
            return match.record[PATIENT_NAME] == ("Muster^Eva",)

        await until(is_corrected_at_holder)


async def test_once_restricted_it_is_not_lost_and_returns_when_there_is_room(tmp_path, monkeypatch):
    monkeypatch.setattr(restricted_copies, "FULL_S", 1)
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, _ = await deleted_at_owner(mesh, {"1.2": "20160105"})
        archive = nord.context.archive
        copies = nord.service.erasures.erased_copies._hidden_copies

        def refuse(*_, **__):
            raise DiskFull("There is no room.")

        with monkeypatch.context() as full:
            full.setattr(archive._storage.blobs.space, "require", refuse)
            await nord.service.restrictions.restrict("7^^^NORD")
            await until(lambda: copies._no_room)
            assert not still_lost(nord.context, copies._store, ["1.2"])
            with pytest.raises(DiskFull):
                await nord.service.retrievals.fetch_whole("1.2")
        await until(lambda: archive.study_entries("1.2"))


async def known(node, number="7"):
    """The names in the studies with a Patient ID, even if they were deleted here."""
    query = Query(Level.STUDY, ((PATIENT_ID, (number,)),), (PATIENT_NAME,))
    return [match.record[PATIENT_NAME][0] for match in await node.service.finder.find_known(query)]


async def until_known(node, names, number="7"):
    async def is_known():
        return await known(node, number) == names

    await until(is_known)


async def test_its_record_names_the_patient_without_a_holder_and_is_no_match(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, sued = await deleted_at_owner(mesh, {"1.2": "20160105"}, issuer="")
        await sued.stop()
        (person,) = await nord.service.local_patients.with_id("7")
        assert person.patient.patient_name == "Mutser^Eva"
        assert not (await nord.find()).matches
        assert not nord.context.archive.lost_studies(1)


async def test_a_deleted_copy_leaves_no_record(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        send(nord, "1.2", **EVA)
        await sued.fetch("1.2")
        await sued.service.deletion.delete("1.2", confirmed=True)
        await nord.service.deletion.delete("1.2", confirmed=True, even_if_last=True)
        assert sued.context.archive.absent.study_uids() == ()
        assert nord.context.archive.absent.study_uids() == ()


async def test_its_record_ends_when_it_is_received_again(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, _ = await deleted_at_owner(mesh, {"1.2": "20160105"})
        send(nord, "1.2", StudyDate="20160105", **EVA)
        assert nord.context.archive.absent.study_uids() == ()
        assert await known(nord) == ["Mutser^Eva"]


@pytest.mark.parametrize("issuer", ["NORD", ""])
async def test_its_record_follows_a_founders_correction_and_its_withdrawal(tmp_path, issuer):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        send(sued, "1.2", IssuerOfPatientID=issuer, **EVA)
        await nord.fetch("1.2")
        await sued.service.deletion.delete("1.2", confirmed=True)
        await correct(nord, "1.2", name="Maier, Karl", number="8", birth_date="1950-01-01")
        await until_known(sued, [KARL["PatientName"]], "8")
        assert await known(sued) == []
        await correct(nord, "1.2")
        await until_known(sued, ["Mutser^Eva"])
        assert await known(sued, "8") == []


async def test_its_record_goes_with_an_erasure_and_returns_if_that_is_stopped(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, _ = await deleted_at_owner(mesh, {"1.2": "20160105"})
        await nord.service.erasures.erase("1.2", "test", confirmed=True)
        assert nord.context.archive.absent.study_uids() == ()
        await nord.service.erasures.stop("1.2")
        await until_known(nord, ["Mutser^Eva"])


async def test_a_missing_record_is_refilled_at_the_start(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord, _ = await deleted_at_owner(mesh, {"1.2": "20160105"})
        nord.context.archive.absent.replace({"1.2": []})
        await nord.stop()
        await nord.start()
        await until_known(nord, ["Mutser^Eva"])


async def test_making_room_does_not_change_whom_an_id_means(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        today = time.strftime("%Y%m%d", time.gmtime(nord.context.clock.wall_s()))
        send(nord, "1.2", IssuerOfPatientID="", InstitutionName="Nord", StudyDate=today, **EVA)
        of_cd = KARL | {"PatientID": "7", "InstitutionName": "Spital", "StudyDate": "19650105"}
        send(nord, "1.3", IssuerOfPatientID="", **of_cd)
        for uid in ("", "1.2", "1.3"):
            if uid:
                await sued.fetch(uid)
                await nord.service.deletion.delete(uid, confirmed=True)
            people = await nord.service.local_patients.with_id("7")
            assert [person.patient.patient_name for person in people] == ["Mutser^Eva"], uid


async def test_a_record_is_never_refilled_with_another_owners_patient(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        west = await mesh.member("West", nord, issuer="WEST")
        send(nord, "1.2", **EVA)
        await west.fetch("1.2")
        send(sued, "1.2", **EVA | {"PatientID": "S7", "IssuerOfPatientID": "SUED"})
        await nord.fetch("1.2")
        await nord.service.deletion.delete("1.2", confirmed=True, even_if_last=True)
        records = nord.context.archive.absent
        records.replace({"1.2": []})
        await nord.service.absent_patients.refill()
        assert [record[PATIENT_ID] for record in records.of("1.2")] == [("7",)]
