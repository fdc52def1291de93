"""With `priors.matching`, an exact match serves reading without a click, and nothing else."""

import pytest

from meshpacs.cli.commands import export
from meshpacs.dataset.attributes import STUDY_INSTANCE_UID, Level, first_text
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.features.prefetch import prefetcher
from meshpacs.node.core.view_json import to_json
from meshpacs.node.patients.person import patient_in, study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from tests.dicom.scp.dates import today
from tests.features.export.test_exports import written
from tests.features.practice_software.results.practice import image
from tests.features.prefetch import test_prefetcher
from tests.node.local_ids.test_local_labels import CAPTURE, OWN, PRIOR, Clinics
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

MARK = "same name and birth date"


@pytest.fixture
async def empty(tmp_path, request):
    browse = getattr(request, "param", ("*",))
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder(issuer="NORD", readers_browse=browse)
        await nord.service.change_settings({"priors.matching": True})
        yield Clinics(nord, await mesh.member("Sued", nord, issuer="SUED", readers_browse=browse))


@pytest.fixture
async def clinics(empty):
    await send(empty.nord, image(OWN, PatientSex="F", StudyDate=today()))
    await send(empty.sued, image(PRIOR, PatientID="K-8", StudyDate="20200102"))
    return empty


def schedule(clinics, number):
    entry = Entry("Müller^Eva", number, "19700131", sex="F", modality="CT", description="Knee")
    save_entry(clinics.nord.home, entry, "")


async def listed(clinics):
    return {first_text(row, STUDY_INSTANCE_UID) for row in await clinics.find("PatientID=7")}


async def assert_no_match(clinics, *, is_mixed=False):
    assert not (await find_timeline(clinics.nord.service.patients, OWN)).matching
    if not is_mixed:  # a mixed study has no timeline
        assert not (await find_timeline(clinics.nord.service.patients, PRIOR)).matching
    assert await listed(clinics) == {OWN}
    assert await clinics.ids_in_prior() == {"K-8"}


@pytest.mark.parametrize("empty", [("*",), ()], indirect=True, ids=["one", "separate"])
async def test_a_workstation_gets_a_match_even_while_the_owner_is_off(clinics):
    for keys in (["PatientID=7"], ["PatientID", "PatientName=M*"]):
        for level in (Level.STUDY, Level.SERIES, Level.IMAGE):
            rows = await clinics.find(*keys, level=level)
            assert [patient_in(row).number for row in rows] == ["7", "7"]
    assert len(await clinics.find("PatientID=7", level=Level.PATIENT)) == 1
    sent = await clinics.get("PatientID=7", level=Level.PATIENT)
    assert [data.PatientID for data in sent] == ["7", "7"]
    assert await clinics.ids_in_prior(local_ids=False) == {"K-8"}
    await clinics.sued.stop()
    assert await listed(clinics) == {OWN, PRIOR}
    (data,) = await clinics.get("PatientID=7", f"StudyInstanceUID={PRIOR}")
    assert data.PatientID == "7"


@pytest.mark.parametrize(
    ("both", "theirs"),
    [
        ({}, {"PatientName": "Müller^Ewa"}),
        ({}, {"PatientName": "Müller^Eva^Maria"}),
        ({"PatientName": "Nguyễn^Hùng"}, {"PatientName": "Nguyễn^Hưng"}),
        ({"PatientName": "Wang^Wei=王^伟"}, {"PatientName": "Wang^Wei=王^薇"}),
        ({"PatientSex": "F"}, {"PatientSex": "M"}),
        ({"PatientName": "Müller^Baby"}, {}),
        ({"PatientName": "Doe^John"}, {}),
        ({"PatientBirthDate": "19700101"}, {}),
        ({"PatientBirthDate": ""}, {}),
    ],
)
async def test_only_equal_and_distinctive_data_match(empty, both, theirs):
    await send(empty.nord, image(OWN, **both))
    await send(empty.sued, image(PRIOR, PatientID="K-8", **both | theirs))
    await assert_no_match(empty)


@pytest.mark.parametrize(("clinic", "linked"), [("nord", OWN), ("sued", PRIOR)])
async def test_two_namesakes_at_one_clinic_match_only_once_linked(clinics, clinic, linked):
    await clinics.ids_in_prior()  # a copy here must not hide the namesake
    await send(getattr(clinics, clinic), image("1.3", PatientID="9", StudyDate="20010102"))
    await assert_no_match(clinics)
    await clinics.nord.service.match_decisions.decide(linked, "1.3", "dora", same=True)
    assert await listed(clinics) == {OWN, PRIOR, "1.3"}


async def test_a_name_without_accents_matches_unless_its_patient_also_has_other_ones(empty):
    await send(empty.nord, image(OWN, PatientName="Nguyễn^Hùng"))
    await send(empty.sued, image(PRIOR, PatientID="K-8", PatientName="NGUYEN^HUNG"))
    assert await listed(empty) == {OWN, PRIOR}
    await send(empty.sued, image("1.3", PatientID="K-8", PatientName="Nguyễn^Hưng"))
    await assert_no_match(empty)


async def test_a_scheduled_namesake_ends_the_match(clinics):
    schedule(clinics, "9")
    await assert_no_match(clinics)


async def test_a_mixed_study_does_not_match(clinics):
    await send(clinics.sued, image(PRIOR, 2, PatientID="K-8", PatientName="Roth^Ida"))
    await assert_no_match(clinics, is_mixed=True)


async def test_nothing_matches_without_the_setting(clinics):
    await clinics.nord.service.change_settings({"priors.matching": False})
    await assert_no_match(clinics)


async def test_a_match_is_not_passed_on(clinics):
    await send(clinics.sued, image("1.3", PatientID="K-9", PatientName="Roth^Eva"))
    await clinics.nord.service.match_decisions.decide(PRIOR, "1.3", "dora", same=True)
    assert await listed(clinics) == {OWN, PRIOR}


@pytest.mark.parametrize(("sex", "expected"), [("F", {PRIOR}), ("M", set())])
async def test_a_scheduled_patient_gets_priors_of_her_sex(
    empty, tmp_path, monkeypatch, sex, expected
):
    monkeypatch.setattr(prefetcher, "LOW_DISK_BYTES", 0)
    await send(empty.sued, image(PRIOR, PatientID="K-8", PatientSex=sex))
    schedule(empty, "7")
    assert await listed(empty) == expected
    staff = await browser(empty.nord.service, tmp_path)
    page = (await staff.get("/scheduled")).body.decode()
    assert (page.count(MARK), page.count("/match?day=")) == (len(expected), 1)
    prefetch = test_prefetcher.Clinics(empty.nord, empty.sued)
    async with prefetch.prefetching():
        await prefetch.settled()
        assert {*await prefetch.here()} == expected


async def test_a_rejection_names_the_workstations_that_have_the_prior(clinics, tmp_path):
    staff = await browser(clinics.nord.service, tmp_path)
    for view in ("timeline", "patients"):
        page = (await staff.get(f"/{view}/{OWN}")).body.decode()
        assert [page.count(text) for text in (MARK, "Different patient", "Possibly")] == [1, 1, 0]
    _, prior = (await find_timeline(clinics.nord.service.patients, OWN)).views({})
    assert (prior.relation, prior.matching) == ("possible", True)
    await clinics.ids_in_prior()
    answer = await staff.post(f"/timeline/{OWN}", {"other": PRIOR, "same": "no"})
    assert b"was sent to TEST" in answer.body
    await assert_no_match(clinics)


async def test_relabelled_instances_are_the_owners_and_no_clinic_is_asked(clinics):
    (sent,) = await clinics.get("PatientID=7", f"StudyInstanceUID={PRIOR}")
    patients = clinics.nord.service.patients
    search = patients.search

    async def only_here(query, *, local_only=False, names_patient=False):
        assert local_only
        return await search(query, local_only=True)

    patients.search = only_here
    outcomes = [await clinics.store(data) for data in (sent, image(PRIOR, 5, **CAPTURE))]
    assert outcomes == ["unchanged", "stored"]
    clinics.assert_undisturbed()


async def test_exports_restrictions_and_erasures_leave_a_match_alone(clinics):
    node = clinics.nord.service
    assert await clinics.ids_in_prior() == {"7"}
    exported, _ = await written(node, await node.exports.for_patient((), "7"))
    assert (exported.studies, exported.matching_priors) == ((OWN,), 1)
    shared = await node.patients.studies(await node.patients.person_of(OWN))
    assert [*map(study_uid_of, shared.matches)] == [OWN]
    await node.restrictions.restrict("7")
    await assert_no_match(clinics)
    await node.erasures.erase(OWN, "requested", confirmed=True)
    assert not node.context.archive.study_entries(OWN)
    assert node.context.archive.study_entries(PRIOR)


async def test_a_match_also_shows_when_the_prior_is_opened_first(clinics, tmp_path):
    await send(clinics.sued, image("1.3", PatientID="W-1", IssuerOfPatientID="WEST"))
    assert (await find_timeline(clinics.nord.service.patients, PRIOR)).matching == {OWN}
    staff = await browser(clinics.nord.service, tmp_path)
    assert MARK in (await staff.get(f"/timeline/{PRIOR}")).body.decode()


async def test_the_export_page_says_that_a_match_needs_a_confirmation(clinics, tmp_path):
    staff = await browser(clinics.nord.service, tmp_path)
    page = (await staff.get(f"/export/{OWN}")).body.decode()
    assert (page.count(MARK), page.count('name="study"')) == (1, 1)
    await clinics.nord.service.match_decisions.decide(OWN, PRIOR, "dora", same=True)
    page = (await staff.get(f"/export/{OWN}")).body.decode()
    assert (page.count(MARK), page.count('name="study"')) == (0, 2)


async def test_the_export_command_names_a_match_until_it_is_confirmed(clinics):
    node = clinics.nord.service

    async def output():
        view, _ = await written(node, await node.exports.for_patient((), "7"))
        document = to_json(view) | {"exported_to": "stick", "bytes": 1}
        return " ".join(map(str, export._lines(document)))

    assert f"Not exported: 1 study with the {MARK}." in await output()
    await clinics.decide(same=True)
    assert "Not exported" not in await output()
