"""A workstation with `local_ids` finds, gets and returns a confirmed prior under the local ID."""

import io
from contextlib import asynccontextmanager

import pytest
from pydicom.filereader import read_dataset

from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import PATIENT_NAME, Level, first_text, tag_of
from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    PATIENT_ROOT_FIND,
    PATIENT_ROOT_GET,
    STUDY_ROOT_FIND,
    STUDY_ROOT_GET,
)
from meshpacs.dicom.ae_registry import RemoteAe, add_ae
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.node.patients.person import patient_in
from meshpacs.query.parser import parse_query
from tests.dicom.running_server import PLAIN, FakeAeRegistry
from tests.dicom.scp.dates import today
from tests.dicom.scp.retrieving_client import GET_PAIRS, connected, get
from tests.dicom.scp.test_c_find import find
from tests.features.practice_software.results.practice import image
from tests.node.rejections.sent_files import encoded, send
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.dicomweb.test_patient_root import uids
from tests.web.dicomweb.web_client import web_client
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

OWN, PRIOR = "1.1", "1.2"
THERE = {"PatientID": "K-8", "PatientName": "Roth^Eva", "StudyDate": today()}
BORN_1940 = {"PatientBirthDate": "19400101"}
CAPTURE = {"SOPClassUID": "1.2.840.10008.5.1.4.1.1.7", "Modality": "OT", "SeriesInstanceUID": "1.9"}


class Clinics:
    """Nord knows Eva as 7, and Sued as K-8. Each also has a stranger with the other's number."""

    def __init__(self, nord, sued):
        self.nord, self.sued = nord, sued

    async def decide(self, *, same):
        await self.nord.service.match_decisions.decide(OWN, PRIOR, "dora", same=same)

    @asynccontextmanager
    async def workstation(self, *, local_ids=True):
        registry = FakeAeRegistry(RemoteAe("TEST", "*", local_ids=local_ids))
        pairs = *GET_PAIRS, (STUDY_ROOT_FIND, PLAIN), (PATIENT_ROOT_FIND, PLAIN)
        async with connected(
            self.nord.service, pairs=pairs, ae_registry=registry, issuer="NORD"
        ) as requestor:
            yield requestor

    async def find(self, *keys, level=Level.STUDY, root=PATIENT_ROOT_FIND, **options):
        async with self.workstation(**options) as requestor:
            rows, _, _ = await find(requestor, level, parse_query(keys, level).keys, root=root)
        return rows

    async def get(self, *keys, level=Level.STUDY, root=PATIENT_ROOT_GET, **options):
        async with self.workstation(**options) as requestor:
            result = await get(requestor, parse_query(keys, level).keys, level=level, root=root)
        files = map(io.BytesIO, result.instances.values())
        return [read_dataset(e, is_implicit_VR=False, is_little_endian=True) for e in files]

    async def ids_in_prior(self, **options):
        found = await self.get(f"StudyInstanceUID={PRIOR}", root=STUDY_ROOT_GET, **options)
        return {each.PatientID for each in found}

    async def store(self, data):
        announced = data.SOPClassUID, data.SOPInstanceUID, EXPLICIT_LITTLE, "TEST"
        async with self.nord.service.receive_instance(*announced, has_local_ids=True) as receiver:
            await receiver.write(memoryview(encoded(data)))
            return (await receiver.commit()).outcome

    def assert_undisturbed(self):
        archive = self.nord.context.archive
        assert (archive.versions.conflicts(), archive.corrections.of(PRIOR)) == ((), ())
        assert len(archive.patients_in_study(PRIOR)) == 1
        assert self.nord.service.ownership.remaining_owners(PRIOR) == {self.sued.context.node}


@pytest.fixture
async def clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD")
        sued = await mesh.member("Sued", nord, issuer="SUED")
        stranger = {"PatientName": "Fremd^Karl", "PatientBirthDate": "19400101"}
        await send(nord, image(OWN, StudyDate=today()))
        await send(nord, image("1.3", PatientID="K-8", **stranger))
        await send(sued, image(PRIOR, **THERE))
        await send(sued, image("1.4", **stranger))
        both = Clinics(nord, sued)
        await both.decide(same=True)
        yield both


async def test_the_local_id_finds_and_gets_the_prior_at_every_level(clinics):
    local = (await clinics.nord.service.patients.person_of(OWN)).patient
    keys = "PatientID=7", "PatientName", "PatientBirthDate"
    for level in (Level.STUDY, Level.SERIES, Level.IMAGE):
        for root, more in ((STUDY_ROOT_FIND, ()), (PATIENT_ROOT_FIND, ["IssuerOfPatientID=NORD"])):
            rows = await clinics.find(*keys, *more, level=level, root=root)
            assert [*map(patient_in, rows)] == [local, local]
    (row,) = await clinics.find(*keys, "NumberOfPatientRelatedStudies", level=Level.PATIENT)
    assert (patient_in(row), first_text(row, tag_of("NumberOfPatientRelatedStudies"))) == (
        local,
        "2",
    )
    found = await clinics.get("PatientID=7", level=Level.PATIENT)
    assert {(e.StudyInstanceUID, e.PatientID) for e in found} == {(OWN, "7"), (PRIOR, "7")}
    await clinics.sued.stop()
    (found,) = await clinics.get("PatientID=7", f"StudyInstanceUID={PRIOR}")
    assert found.PatientName == local.patient_name


@pytest.mark.parametrize("level", Level)
async def test_a_prior_is_not_listed_for_the_local_patient_who_has_its_number(clinics, level):
    await clinics.ids_in_prior()  # a copy here changes nothing
    roots = [PATIENT_ROOT_FIND] if level is Level.PATIENT else [PATIENT_ROOT_FIND, STUDY_ROOT_FIND]
    for root in roots:
        for keys in ([], ["IssuerOfPatientID"]):
            rows = await clinics.find("PatientID=K-8", "PatientName", *keys, level=level, root=root)
            assert [first_text(row, PATIENT_NAME) for row in rows] == ["Fremd^Karl"]
    (row,) = await clinics.find("PatientID=K-8", "IssuerOfPatientID=SUED", level=level)
    assert patient_in(row).number == "7"


async def test_qido_and_other_aes_do_not_list_a_prior_for_that_patient_either(clinics, tmp_path):
    async with web_client(clinics.nord.service, tmp_path) as web:
        assert uids((await web.get("/studies?PatientID=K-8", "*/*")).json()) == {"1.3"}
    (row,) = await clinics.find("PatientID=K-8", root=STUDY_ROOT_FIND, local_ids=False)
    assert first_text(row, tag_of("StudyInstanceUID")) == "1.3"


async def test_nothing_changes_without_the_option_or_after_an_undo(clinics, tmp_path):
    assert len(await clinics.find("PatientID=7", local_ids=False)) == 1
    assert await clinics.ids_in_prior(local_ids=False) == {"K-8"}
    add_ae(clinics.nord.home.ae_registry_file, "TEST", "*", local_ids=True)
    staff = await browser(clinics.nord.service, tmp_path)
    page = await staff.post(f"/patients/{OWN}/unlink", {"number": "K-8", "issuer": "SUED"})
    assert b"Workstations keep" in page.body
    assert (len(await clinics.find("PatientID=7")), await clinics.ids_in_prior()) == (1, {"K-8"})


async def test_a_mixed_study_is_not_relabelled(clinics):
    await send(clinics.sued, image(PRIOR, 2, **THERE | {"PatientName": "Roth^Ida"}))
    for level in (Level.STUDY, Level.IMAGE):
        assert len(await clinics.find("PatientID=7", level=level)) == 1
    assert await clinics.ids_in_prior() == {"K-8"}


async def test_of_two_local_ids_only_the_survivor_of_a_merge_is_used(clinics):
    patients = clinics.nord.service.patients
    await send(clinics.nord, image("1.5", PatientID="9", StudyDate="20010101"))
    await clinics.nord.service.match_decisions.link(
        PatientId("7", ""), PatientId("9", ""), "dora", confirmed=True
    )
    assert await clinics.ids_in_prior() == {"7"}
    former, survivor = (await patients.match(OWN, "1.5")).patients
    await clinics.nord.service.match_decisions.keep_decision(
        former, survivor, "dora", same=True, is_merge=True
    )
    assert await clinics.ids_in_prior() == {"9"}


async def test_a_merged_id_means_the_survivor_with_her_priors_and_no_stranger(clinics):
    node = clinics.nord.service
    await send(clinics.sued, image("1.5", PatientID="12", PatientName="Sonne^Sol", **BORN_1940))
    eva = (await node.patients.person_of(OWN)).patient
    former = replace(eva, number="12", patient_name="Notfall^Zwei")
    await node.match_decisions.keep_decision(former, eva, "dora", same=True, is_merge=True)
    rows = await clinics.find("PatientID=12", root=STUDY_ROOT_FIND)
    assert {first_text(row, tag_of("StudyInstanceUID")) for row in rows} == {OWN, PRIOR}
    found = await clinics.get("PatientID=12", level=Level.PATIENT)
    assert {(e.StudyInstanceUID, e.PatientID) for e in found} == {(OWN, "7"), (PRIOR, "7")}


@pytest.mark.parametrize("is_restricted", [False, True])
@pytest.mark.parametrize("owner", ["nord", "sued"])
async def test_a_confirmed_prior_without_an_id_is_found_and_sent(clinics, owner, is_restricted):
    await clinics.decide(same=None)
    for uid in ("1.5", "1.6"):
        await send(getattr(clinics, owner), image(uid, PatientID=""))
    await clinics.nord.service.match_decisions.decide(OWN, "1.5", "dora", same=True)
    if is_restricted:
        await clinics.nord.service.restrictions.restrict("7")
    hers = [OWN] if is_restricted and owner == "sued" else [OWN, "1.5"]
    for level in (Level.STUDY, Level.IMAGE):
        rows = await clinics.find("PatientID=7", "StudyInstanceUID", level=level)
        assert sorted(first_text(row, tag_of("StudyInstanceUID")) for row in rows) == hers
    assert len(await clinics.find("PatientID=7", f"StudyInstanceUID={OWN}")) == 1
    found = await clinics.get("PatientID=7", level=Level.PATIENT)
    assert sorted((e.StudyInstanceUID, e.PatientID) for e in found) == [(u, "7") for u in hers]
    for returned in found:
        await clinics.store(returned)
    assert clinics.nord.context.archive.versions.conflicts() == ()


async def test_all_studies_get_the_id_of_the_newest_order_unless_it_means_two_people(clinics):
    await send(clinics.nord, image("1.5", PatientID="9", StudyDate="20010101"))
    eva, _ = (
        await clinics.nord.service.match_decisions.decide(OWN, "1.5", "dora", same=True)
    ).patients
    sent = await clinics.get("PatientID=7", level=Level.PATIENT)
    assert [data.PatientID for data in sent] == ["7"] * 3
    assert [await clinics.store(data) for data in sent] == ["unchanged"] * 3
    assert [patient_in(row).number for row in await clinics.find("PatientID=9")] == ["9"]

    entry = Entry(eva.patient_name, "9", eva.birth_date, modality="CT", description="Knee")
    save_entry(clinics.nord.home, entry, "")
    assert [patient_in(row).number for row in await clinics.find("PatientID=9")] == ["9"] * 3
    stranger = image("1.6", PatientID="9", PatientName="Klee^Kurt", PatientBirthDate="19620708")
    await send(clinics.nord, stranger)
    assert await clinics.ids_in_prior() == {"9"}
    save_entry(
        clinics.nord.home, Entry("Klee^Kurt", "9", "19620708", modality="CT", description="Hip"), ""
    )
    assert await clinics.ids_in_prior() == {"7"}


async def test_a_name_and_a_birth_date_beside_the_id_match_the_local_values(clinics):
    expected = {"PatientName=M*": 2, "PatientName=Roth*": 0, "PatientBirthDate=19010203": 0}
    assert {key: len(await clinics.find("PatientID=7", key)) for key in expected} == expected


async def test_priors_and_attachments_have_an_issuer_only_if_the_own_images_do(clinics):
    async def issuers(study):
        found = await clinics.get(f"StudyInstanceUID={study}", root=STUDY_ROOT_GET)
        return {data.get("IssuerOfPatientID") for data in found}

    async def states_issuer(study):
        return "00100021" in await clinics.nord.service.attachments.check(study)

    report = image(OWN, 2, Modality="SR", SeriesInstanceUID="1.9", IssuerOfPatientID="NORD")
    await send(clinics.nord, report)
    assert await issuers(PRIOR) == {None}
    await send(clinics.nord, image("1.5", StudyDate="20990101", IssuerOfPatientID="NORD"))
    assert await issuers(PRIOR) == {"NORD"}
    assert [await states_issuer(study) for study in (OWN, PRIOR, "1.5")] == [False, True, True]


async def test_the_confirmed_ids_of_a_restricted_patient_are_not_asked_for(clinics):
    await clinics.nord.service.restrictions.restrict("7")
    assert len(await clinics.find("PatientID=7")) == 1


@pytest.mark.parametrize("lacks_consent", [False, True])
async def test_a_secret_patient_keeps_our_own_cd_and_no_query_tells_of_it(
    clinics, monkeypatch, lacks_consent
):
    service = clinics.nord.service
    hospital = {"PatientID": "H-1", "IssuerOfPatientID": "HOSPITAL", "PatientName": "Roth^Eva"}
    await send(clinics.nord, image("1.5", **hospital))
    await service.match_decisions.decide(OWN, "1.5", "dora", same=True)
    await clinics.ids_in_prior()  # Sued's prior is here, but is not ours
    if lacks_consent:
        await service.change_settings({"readers.consent": "opt-in"})
    else:
        await service.restrictions.restrict("7")
    sent, ask = [], clinics.nord.context.engine_driver.ask

    async def noting(pending, *args):
        sent.append(pending.query)
        await ask(pending, *args)

    monkeypatch.setattr(clinics.nord.context.engine_driver, "ask", noting)
    (row,) = await clinics.find("PatientID=7", "NumberOfPatientRelatedStudies", level=Level.PATIENT)
    assert first_text(row, tag_of("NumberOfPatientRelatedStudies")) == "2"
    await send(clinics.nord, image("1.6", **hospital | {"PatientName": "Fremd^Karl"} | BORN_1940))
    for level in (Level.STUDY, Level.SERIES, Level.IMAGE):
        for more in ((), ("IssuerOfPatientID=NORD",), ("PatientName=Müller^Eva",)):
            keys = "PatientID=7", "StudyInstanceUID", *more
            rows = await clinics.find(*keys, level=level, root=STUDY_ROOT_FIND)
            studies = sorted(first_text(row, tag_of("StudyInstanceUID")) for row in rows)
            assert (studies, {patient_in(row).number for row in rows}) == ([OWN, "1.5"], {"7"})
    found = await clinics.get("PatientID=7", level=Level.PATIENT)
    assert {(e.StudyInstanceUID, e.PatientID) for e in found} == {(OWN, "7"), ("1.5", "7")}
    assert sent
    assert not [word for word in ("H-1", "HOSPITAL", "K-8", "Eva") if word in str(sent)]


async def test_a_relabelled_image_and_a_capture_belong_to_the_owner(clinics):
    (sent,) = await clinics.get("PatientID=7", f"StudyInstanceUID={PRIOR}")
    outcomes = [await clinics.store(each) for each in (sent, *[image(PRIOR, 5, **CAPTURE)] * 2)]
    assert outcomes == ["unchanged", "stored", "unchanged"]
    await clinics.decide(same=None)
    await send(clinics.nord, sent, "ROUTER")
    clinics.assert_undisturbed()
    await clinics.sued.service.erasures.erase(PRIOR, "requested", confirmed=True)
    await until(lambda: not clinics.nord.context.archive.study_entries(PRIOR))


async def test_the_label_follows_a_correction_and_its_return_makes_no_conflict(clinics):
    corrections = clinics.sued.service.patient_corrections
    await corrections.correct(PRIOR, "", {PATIENT_NAME: "Rot^Eva"}, confirmed=True)
    (sent,) = await clinics.get("PatientID=7", f"StudyInstanceUID={PRIOR}")
    former = [e.ModifiedAttributesSequence[0].PatientName for e in sent.OriginalAttributesSequence]
    assert (*former, sent.PatientName) == ("Roth^Eva", "Rot^Eva", "Müller^Eva")
    assert (await clinics.store(sent), clinics.nord.context.archive.versions.conflicts()) == (
        "unchanged",
        (),
    )


async def test_a_new_acquisition_in_the_priors_study_keeps_its_patient(clinics):
    await clinics.ids_in_prior()
    await clinics.store(image(PRIOR, 6, SeriesInstanceUID="1.8", AcquisitionDate=today()))
    assert {e.number for e in clinics.nord.context.archive.patients_in_study(PRIOR)} == {"7", "K-8"}


async def test_a_capture_that_is_sent_again_after_an_undo_changes_nothing(clinics):
    await clinics.ids_in_prior()
    await send(clinics.nord, image("1.6", PatientID="CD-1", IssuerOfPatientID="HOSPITAL"))
    for study in (PRIOR, "1.6"):
        capture = image(study, 5, **CAPTURE | {"SeriesInstanceUID": f"{study}.9"})
        for same, outcome in ((True, "stored"), (None, "unchanged")):
            await clinics.nord.service.match_decisions.decide(OWN, study, "dora", same=same)
            assert await clinics.store(capture) == outcome
    clinics.assert_undisturbed()


async def test_a_capture_in_a_prior_that_was_restricted_meanwhile_gets_its_patient(clinics):
    archive, restrictions = clinics.nord.context.archive, clinics.sued.service.restrictions
    await clinics.ids_in_prior()
    await restrictions.restrict("K-8")
    await until(lambda: not archive.study_entries(PRIOR))
    capture = image(PRIOR, 5, **CAPTURE)
    await clinics.store(capture)
    await restrictions.lift("K-8")
    await until(lambda: archive.entries_of(PRIOR, [capture.SOPInstanceUID]))
    assert {each.number for each in archive.patients_in_study(PRIOR)} == {"K-8"}
