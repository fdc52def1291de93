"""A Patient ID means this clinic's patient, on every way in and out."""

import io
import json
import tarfile
from contextlib import asynccontextmanager
from datetime import date
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pydicom
import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.dicom.ae_registry import RemoteAe, add_ae
from meshpacs.dicom.scp import retrieved_studies
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.node.local_ids.id_search import Listed
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.timeline import find_timelines
from meshpacs.node.search.study_search import find_text
from meshpacs.query.parser import parse_query
from meshpacs.query.typed_search import read_search
from tests.dicom.running_server import FakeAeRegistry, running_server
from tests.dicom.scp.dates import today
from tests.dicom.scp.test_c_find import find
from tests.node.readers.practices import listed, receive
from tests.node.stored_files import store
from tests.node.whole_nodes import ALL_STUDIES, local_mesh
from tests.web.dicomweb.test_patient_root import uids
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import ANNA, BELA, browser, file

HERE = {"InstitutionName": "Nord"}
HOSPITAL = {"InstitutionName": "Hospital"}
KURT = Entry("Klee^Kurt", "SCHEDULED", "19620708", modality="CT", description="Knee")


@asynccontextmanager
async def two_clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        yield nord, await mesh.member("Sued", nord, issuer="SUED")


async def by_keys(node, keys, listed=Listed.PATIENT):
    query = parse_query(keys.split("&"), Level.STUDY)
    search = await node.service.id_searches.by_keys(query, listed=listed)
    return set(map(study_uid_of, await search.listed((await node.find(search.query)).matches)))


async def retrieved(node, number):
    service = node.service
    caller = SimpleNamespace(
        node_service=service,
        issuer=service.patients.own_issuer,
        calling_title="VIEWER",
        gap_comment=AsyncMock(return_value=""),
    )
    found = await retrieved_studies._studies_of_patient(caller, number, "", with_priors=False)
    return set(found.uids)


@pytest.mark.expensive
async def test_c_find_and_qido_leave_out_strangers_unless_the_query_asks_for_them(tmp_path):
    expected = {
        "PatientID=7": "1.1 1.3",
        "PatientID=7&PatientName=*": "1.1 1.3",
        "PatientID=7&IssuerOfPatientID=": "1.1 1.3",
        "PatientID=7&IssuerOfPatientID=*": "1.1 1.3",
        "PatientID=7&IssuerOfPatientID=SUED": "1.2 1.3",
        "PatientID=7&PatientBirthDate=19550505": "1.2",
        "PatientID=7&StudyInstanceUID=1.2": "1.2",
        "PatientID=7*": "1.1 1.3 1.8",
        "PatientID=?": "1.1 1.3 1.4",
        "PatientID=7\\8": "1.1 1.3 1.4",
        "PatientID=8": "1.4",
        "PatientID=SCHEDULED": "",
        "PatientID=SCHED*": "",
        "PatientID=OF-RIS": "1.6",
    }
    async with two_clinics(tmp_path) as (nord, sued):
        married, of_ris = ANNA | {"PatientName": "Roth^Anna"}, ANNA | {"IssuerOfPatientID": "RIS"}
        await receive(nord, file("1.1", "7", ANNA), file("1.6", "OF-RIS", of_ris))
        others = {"1.2": "7", "1.4": "8", "1.5": "SCHEDULED", "1.7": "OF-RIS", "1.8": "70"}
        await receive(sued, file("1.3", "7", married), *(file(*e, BELA) for e in others.items()))
        save_entry(nord.home, KURT, "")
        async with (
            web_client(nord.service, tmp_path) as web,
            running_server(nord.service) as server,
            server.associate() as requestor,
        ):
            for query, studies in expected.items():
                keys = parse_query(query.split("&"), Level.STUDY).keys
                rows, _, _ = await find(requestor, Level.STUDY, keys)
                by_c_find = {first_text(row, STUDY_INSTANCE_UID) for row in rows}
                by_qido = uids((await web.get(f"/studies?{query}", "*/*")).json())
                assert by_c_find == by_qido == {*studies.split()}, query
            for field in ("00100021", "all"):
                answer = await web.get(f"/studies?PatientID=7&includefield={field}", "*/*")
                assert uids(answer.json()) == {"1.1", "1.3"}
            assert await listed(nord, "PatientID=7") == {"1.1", "1.2", "1.3"}


@pytest.mark.parametrize("cd", [HOSPITAL, {"IssuerOfPatientID": "HOSPITAL"}])
@pytest.mark.parametrize("cd_first", [False, True])
async def test_a_strangers_cd_is_not_our_patients_but_her_own_is(tmp_path, cd, cd_first):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        files = [file("1.1", "7", ANNA | HERE, today()), file("1.2", "7", BELA | cd)]
        await receive(nord, *(reversed(files) if cd_first else files))
        await receive(nord, file("1.3", "7", ANNA | HOSPITAL))
        for keys in ("PatientID=7", "PatientID=7*"):
            assert await by_keys(nord, keys) == {"1.1", "1.3"}
        assert await retrieved(nord, "7") == {"1.1", "1.3"}
        assert await by_keys(nord, "PatientID=7", Listed.STRANGERS) == {"1.2"}
        assert await by_keys(nord, f"PatientID=7&PatientName={BELA['PatientName']}") == {"1.2"}


async def test_an_id_means_the_scheduled_patient_before_any_study(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await receive(nord, file("1.1", KURT.patient_id, BELA | HERE, today()))
        assert await retrieved(nord, KURT.patient_id) == {"1.1"}
        save_entry(nord.home, KURT, "")
        assert await by_keys(nord, f"PatientID={KURT.patient_id}") == set()
        with pytest.raises(RetrievalFailed):
            await retrieved(nord, KURT.patient_id)


async def test_todays_examination_does_not_take_the_id_of_a_migrated_patient(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await receive(nord, file("1.1", "7", ANNA | HERE), file("1.2", "7", BELA | HERE, today()))
        assert await by_keys(nord, "PatientID=7") == {"1.1", "1.2"}


async def test_in_a_busy_archive_a_cd_of_today_is_another_institutions_too(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        usual = [file(f"1.1.{n}", f"P{n}", ANNA | HERE, today()) for n in range(20)]
        await receive(nord, *usual, file("1.2", "7", ANNA | HERE))
        await receive(nord, file("1.3", "7", BELA | HOSPITAL, today()))
        assert await by_keys(nord, "PatientID=7") == {"1.2"}


async def test_a_placeholder_under_the_id_does_not_let_strangers_in(tmp_path):
    async with two_clinics(tmp_path) as (nord, sued):
        unknown = {"PatientName": "Unknown^Unknown", "PatientBirthDate": ""}
        await receive(nord, file("1.1", "7", ANNA), file("1.2", "7", unknown))
        await receive(sued, file("1.3", "7", BELA))
        assert await by_keys(nord, "PatientID=7") == {"1.1", "1.2"}


@pytest.mark.expensive
async def test_the_page_and_a_workstation_list_confirmed_priors_and_no_stranger(tmp_path):
    async with two_clinics(tmp_path) as (nord, sued):
        await receive(nord, file("1.1", "7", ANNA), file("1.4", "W77", BELA))
        await receive(sued, file("1.2", "W77", ANNA), file("1.3", "7", BELA))
        ours = PatientId("7", nord.service.patients.own_issuer)
        await nord.service.match_decisions.link(
            ours, PatientId("W77", "SUED"), "eva", confirmed=True
        )
        user = await browser(nord.service, tmp_path)

        async def shown(answer):
            address = answer.headers["location"]
            events = await user.get(address.replace("/studies", "/studies/found"))
            last = json.loads(events.body.splitlines()[-1])
            studies = {f"1.{n}" for n in range(1, 5) if f'id="open-1.{n}"' in last["rows"]}
            return studies, last["state"], address.replace("/studies", "/studies/strangers")

        for text in ("7", "7*"):
            studies, state, switch = await shown(await user.post("/studies", {"text": text}))
            assert studies == {"1.1", "1.2"}
            assert "Another patient also has this Patient ID" in state
        studies, state, switch = await shown(await user.post(switch))
        assert (studies, "These are strangers" in state) == ({"1.3"}, True)
        assert (await shown(await user.post(switch, {"back": "1"})))[0] == {"1.1", "1.2"}
        assert (await shown(await user.post("/studies", {"text": "W77"})))[0] == {"1.4"}
        assert (await shown(await user.post("/studies", {"text": "7 5.5.1955"})))[0] == {"1.3"}

        registry = FakeAeRegistry(RemoteAe("TEST", "*", local_ids=True))
        async with (
            running_server(nord.service, ae_registry=registry) as server,
            server.associate() as requestor,
        ):
            for key in ("7", "7*"):
                keys = parse_query([f"PatientID={key}"], Level.STUDY).keys
                rows, _, _ = await find(requestor, Level.STUDY, keys)
                assert {first_text(row, STUDY_INSTANCE_UID) for row in rows} == {"1.1", "1.2"}


async def sent(node, study_uid):
    """A study's only instance as WADO-RS and C-GET send it, and the issuer in its metadata."""
    (document,) = (await node.service.retrievals.find_metadata(study_uid)).documents()
    async with node.service.retrievals.retrieve(study_uid) as source:
        (entry,) = [entry async for entry in source]
        syntax = entry.transfer_syntax
        async with source.study.converted(entry, syntax) as data:
            file_bytes = make_file_meta(entry.sop_class, entry.sop_uid, syntax) + bytes(data)
    return file_bytes, json.loads(document).get("00100021", {}).get("Value", [""])[0]


def issuer_in(file_bytes):
    return pydicom.dcmread(io.BytesIO(file_bytes)).get("IssuerOfPatientID", "")


async def test_an_image_leaves_with_its_issuer_only_if_its_id_is_another_persons_here(tmp_path):
    async with two_clinics(tmp_path) as (nord, sued):
        await receive(nord, file("1.1", "7", ANNA | HERE, today()))
        await receive(nord, file("1.4", "7", BELA | HOSPITAL))
        await receive(sued, file("1.2", "7", BELA), file("1.3", "8", BELA))
        for study, issuer in {"1.1": "", "1.2": "SUED", "1.3": "", "1.4": "Hospital"}.items():
            for _fetched_before in (False, True):
                file_bytes, in_metadata = await sent(nord, study)
                assert issuer_in(file_bytes) == in_metadata == issuer, study
        for evidence, issuer in {True: "", False: "SUED"}.items():
            packed = b"".join(await nord.service.retrievals.tar_file("1.2", evidence=evidence))
            with tarfile.open(fileobj=io.BytesIO(packed)) as files:
                assert issuer_in(files.extractfile(files.next()).read()) == issuer


async def test_an_image_that_returns_with_its_stated_issuer_changes_nothing(tmp_path):
    async with two_clinics(tmp_path) as (nord, sued):
        await receive(nord, file("1.1", "7", ANNA))
        await receive(sued, file("1.2", "7", BELA))
        file_bytes, _ = await sent(nord, "1.2")
        archive = nord.context.archive
        before = archive.study_entries("1.2")
        await store(nord, "VIEWER", file_bytes)
        assert (archive.study_entries("1.2"), list(archive.versions.conflicts())) == (before, [])


@pytest.mark.parametrize(
    ("options", "has_local_ids"),
    [
        ({}, True),
        ({"services": ("find", "move")}, True),
        ({"services": ("echo", "store", "find")}, False),
        ({"shared": True}, False),
        ({"local_ids": False}, False),
    ],
)
def test_a_new_workstation_gets_local_ids_and_a_listed_ae_stays(tmp_path, options, has_local_ids):
    registry = tmp_path / "dicom-aes.toml"
    assert add_ae(registry, "AE", "192.0.2.7:104", **options).local_ids is has_local_ids
    assert add_ae(registry, "AE", "192.0.2.7", services=("get",)).local_ids is has_local_ids
    assert add_ae(registry, "AE", "192.0.2.7", local_ids=True).local_ids


async def test_a_strangers_cd_is_neither_a_prior_nor_in_the_way_of_commands(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        await store(nord, "CT1", file("1.1", "7", ANNA | HERE, today()))
        await nord.take_in(tmp_path / "cd", {"2": file("1.2", "7", BELA | HOSPITAL)})
        patients = nord.service.patients
        anna = await patients.person_with(PatientId("7", ""))
        assert study_uid_of(anna.study) == "1.1"
        (timeline,) = await find_timelines(patients, [anna])
        assert [study_uid_of(match) for match, _ in timeline.studies] == ["1.1"]


async def test_a_restricted_patients_id_finds_her_priors_only_here_and_says_so(tmp_path):
    async with two_clinics(tmp_path) as (nord, sued):
        cd = file("1.2", "H1", ANNA | {"IssuerOfPatientID": "HOSPITAL"})
        await nord.take_in(tmp_path / "n", {"1": file("1.1", "7", ANNA), "2": cd})
        await sued.take_in(tmp_path / "s", {"3": file("1.3", "S9", ANNA)})
        for other in "1.2", "1.3":
            await nord.service.match_decisions.decide("1.1", other, "staff", same=True)
        await nord.service.restrictions.restrict("7")
        search = await nord.service.id_searches.by_text(read_search("7", (), date(2027, 1, 1)))
        found = await find_text(
            nord.service.finder, search, ALL_STUDIES, None, local_only=False, budget_us=None
        )
        assert sorted(map(study_uid_of, found.matches)) == ["1.1", "1.2"]
        assert search.has_unsought_priors
        assert found.complete
