"""A study that is given to another patient gets her sex and issuer."""

import pytest

from meshpacs.cli.commands.correct import _change_lines
from meshpacs.common.errors import LocalFault
from meshpacs.dicom.scp.worklist_entries import Entry, save_entry
from meshpacs.node.core.view_json import to_json
from meshpacs.node.corrections.wording import correction_findings
from meshpacs.web.users import UserRole
from tests.features.practice_software.results.practice import image
from tests.node.corrections.test_patient_corrections import correct
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

KARL = {"PatientName": "Maier^Karl", "PatientID": "8", "PatientBirthDate": "19500101"}
HIS = {"PatientSex": "M", "PatientAge": "076Y", "PatientAddress": "Weg 1", "PatientWeight": ""}
EVA = {"number": "7", "name": "Müller, Eva", "birth_date": "1970-01-31"}
CD = {"PatientID": "K-8", "IssuerOfPatientID": "SUED"}


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def nord(mesh):
    return await mesh.founder(issuer="NORD")


def changes(view):
    (study,) = view.studies
    return {difference.keyword: difference.used for difference in study.differences}


def schedule(node):
    entry = Entry("Müller^Eva", "7", "19700131", sex="F", modality="CT", description="Knee")
    save_entry(node.home, entry, "")


async def test_the_study_takes_her_sex_and_both_previews_say_what_is_emptied(nord, tmp_path):
    await send(nord, image("1.1", PatientSex="F"))
    await send(nord, image("1.2", **KARL | HIS))
    preview = await correct(nord, "1.2", confirmed=False, **EVA)
    admin = await browser(nord.service, tmp_path, UserRole.ADMINISTRATOR)
    page = (await admin.post("/patients/1.2/correct", EVA)).body.decode()
    output = " ".join(map(str, _change_lines(to_json(preview))))
    assert "PatientSex: F (was M)" in output
    assert "<bdi>F</bdi>" in page
    assert changes(preview)["PatientAge"] == ""
    for text in (page, output):
        assert "076Y" in text
    done = await correct(nord, "1.2", **EVA)
    assert done.studies == preview.studies
    undone = await correct(nord, "1.2")
    assert (changes(undone)["PatientSex"], changes(undone)["PatientAge"]) == ("M", "076Y")


async def test_the_sex_is_the_typed_one_or_her_newest_or_that_of_her_worklist_entry(nord):
    async def preview(**more):
        return await correct(nord, "1.2", confirmed=False, **EVA, **more)

    await send(nord, image("1.2", **KARL | HIS))
    assert changes(await preview())["PatientSex"] == ""
    schedule(nord)
    assert changes(await preview())["PatientSex"] == "F"
    await send(nord, image("1.3", PatientSex="O", StudyDate="20250101"))
    await send(nord, image("1.4", PatientSex="M", StudyDate="20200101"))
    assert changes(await preview())["PatientSex"] == "O"
    assert changes(await preview(sex="F"))["PatientSex"] == "F"


async def test_a_fixed_name_or_an_identified_patient_has_no_former_patient(nord):
    await send(nord, image("1.1", PatientSex="F"))
    await send(nord, image("1.2", PatientName="Müler^Eva", **HIS))
    await send(nord, image("1.3", PatientName="Unknown", PatientID="T1", **HIS))
    fixed = await correct(nord, "1.2", name="Müller, Eva")
    assert [*changes(fixed)] == ["PatientName"]
    assert "PatientAge" not in changes(await correct(nord, "1.3", confirmed=False, **EVA))


async def test_her_sex_stays_if_it_is_the_former_patients_too(nord):
    await send(nord, image("1.1", PatientSex="M"))
    await send(nord, image("1.2", **KARL | HIS))
    assert "PatientSex" not in changes(await correct(nord, "1.2", **EVA))
    back = await correct(nord, "1.2", number="8", name="Maier, Karl", birth_date="1950-01-01")
    assert changes(back)["PatientAge"] == "076Y"
    assert nord.service.context.archive.corrections.of("1.2") == ()


async def test_an_outside_issuer_may_be_ours_until_one_is_configured(mesh):
    nord = await mesh.founder()
    await send(nord, image("1.2", **CD))
    assert (await correct(nord, "1.2", confirmed=False, number="7")).own_alternative is None
    await send(nord, image("1.1"))
    view = await correct(nord, "1.2", number="7")
    assert changes(view)["IssuerOfPatientID"] == nord.service.patients.own_issuer


@pytest.mark.parametrize("is_examined", [True, False])
async def test_our_own_patients_id_gets_our_issuer(nord, is_examined):
    await send(nord, image("1.2", **CD))
    await send(nord, image("1.3", **KARL | CD | {"PatientID": "7"}))
    if is_examined:
        await send(nord, image("1.1", PatientSex="F"))
    else:
        schedule(nord)
    view = await correct(nord, "1.2", number="7")
    assert changes(view) == {"PatientID": "7", "IssuerOfPatientID": "NORD", "PatientSex": "F"}
    assert not [*correction_findings(view)]
    assert len(await nord.service.patients.studies_with_own_id("7")) == 1 + is_examined


async def test_any_other_id_keeps_the_issuer_and_staff_are_told(nord):
    await send(nord, image("1.1", **KARL))
    await send(nord, image("1.2", **CD))
    view = await correct(nord, "1.2", confirmed=False, number="8")
    assert changes(view) == {"PatientID": "8"}
    *_, finding = _change_lines(to_json(view))
    assert "counts as one of SUED" in finding
    assert "type 8^^^NORD" in finding
    named = await correct(nord, "1.2", confirmed=False, number="8^^^SUED")
    assert not [*correction_findings(named)]
    await send(nord, image("1.3", **KARL | CD | {"PatientID": "8"}))
    with pytest.raises(LocalFault, match=r"8\^\^\^SUED belongs to Maier") as raised:
        await correct(nord, "1.2", number="8")
    assert "type 8^^^NORD" in raised.value.mend


@pytest.mark.expensive
async def test_a_founder_corrects_a_copy_within_its_owners_ids(mesh, nord):
    sued = await mesh.member("Sued", nord, issuer="SUED")
    await send(nord, image("1.1"))
    await send(sued, image("1.2", **CD))
    await nord.fetch("1.2")
    view = await correct(nord, "1.2", number="7")
    assert (changes(view), view.own_alternative) == ({"PatientID": "7"}, None)
