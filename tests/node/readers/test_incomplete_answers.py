"""Between separate practices, no view or command calls a withheld study absent."""

import json
from functools import partial

import pytest
import trio
from pydicom import Dataset
from pynetdicom import AE
from pynetdicom.sop_class import PatientRootQueryRetrieveInformationModelGet as PatientRoot
from pynetdicom.sop_class import StudyRootQueryRetrieveInformationModelGet as StudyRoot

from meshpacs.common.errors import MeshError
from meshpacs.common.patient_id import PatientId
from tests.dicom.running_server import running_server
from tests.node.readers.practices import ANNA, STUDY, image, listed, receive, search
from tests.web.page.browser import Browser
from tests.web.page.test_scheduled import DAY, FORM

OWN = "1.2.826.0.1.78"
MAY_BE_MORE = "There may be more studies at West."
NOT_SOUGHT = "Priors were not sought at West: others"

pytestmark = pytest.mark.expensive


@pytest.fixture
async def browser(three, tmp_path):
    at_sued = Browser(three.sued.service, tmp_path / "web")
    await at_sued.sign_in()
    return at_sued


def c_get(server, model, **keys):
    ae, identifier = AE("VIEWER"), Dataset()
    identifier.update({"QueryRetrieveLevel": "STUDY", "StudyInstanceUID": STUDY} | keys)
    ae.add_requested_context(model)
    association = ae.associate(server.host, server.port, ae_title="MESHPACS")
    try:
        *_, (final, _) = association.send_c_get(identifier, model)
        return final.Status, final.get("ErrorComment")
    finally:
        association.release()


async def test_a_retrieval_fails_and_asks_for_the_name(three):
    for node in (three.nord, three.sued):
        async with running_server(node.service) as server:
            for model, keys in ((StudyRoot, {}), (PatientRoot, {"PatientID": "Muster-7"})):
                final = await trio.to_thread.run_sync(partial(c_get, server, model, **keys))
                assert final == (0xA702, "NOT FOUND: QUERY BY FULL NAME AND BIRTH DATE FIRST")


async def test_links_and_fetches_ask_for_the_name_also_while_the_owner_is_off(three, browser):
    patients, foreign = three.sued.service.patients, PatientId("Muster-7", "WEST")
    for look_up in (
        partial(patients.person_of, STUDY),
        partial(patients.studies_with_accession, "A1", None),
        partial(patients.person_with, foreign),
        partial(patients.patients_with, foreign),
    ):
        with pytest.raises(MeshError, match="given name and birth date"):
            await look_up()
    assert json.loads((await browser.get(f"/images/{STUDY}/contents")).body)["limited"]
    await three.west.stop()
    with pytest.raises(MeshError, match=r"given name and birth date.*wait for West"):
        await three.sued.fetch(STUDY)


async def test_an_initial_does_not_complete_a_search(three):
    assert not (await search(three.sued, "PatientName=Muster^A.", ANNA[1])).complete


async def test_a_patient_without_a_birth_date_may_have_more_studies(three, hides, browser):
    await receive(three.sued, image(OWN, (ANNA[0], "PatientBirthDate="), "S1"))
    for number, born in (("S1", ""), ("S2", "1970-02-14")):
        await browser.post("/scheduled/new", FORM | {"patient_id": number, "birth_date": born})
    for path in (DAY, f"/timeline/{OWN}", f"/export/{OWN}"):
        page = (await browser.get(path)).body.decode()
        notice = MAY_BE_MORE if "export" in path else NOT_SOUGHT
        if hides:  # Nord lets everybody browse, but as a non-partner it needs a name, too
            notice = notice.replace("West", "Nord, West")
            page = page.replace("West, Nord", "Nord, West")
        assert (page.count(notice), "No priors" in page) == (1, False), path


async def test_the_printout_has_one_row_for_a_grant_that_all_holders_record(three, tmp_path):
    await listed(three.sued, *ANNA)
    await listed(three.sued, "PatientName=Muster^Anna^Lena", ANNA[1])
    at_west = Browser(three.west.service, tmp_path / "web")
    await at_west.sign_in()
    assert (await at_west.get(f"/patients/{STUDY}/accesses")).body.count(
        b"Looked up the patient"
    ) == 1


async def test_the_schedule_asks_nobody_about_a_patient_without_consent(three, browser):
    await three.change(three.west, browse=("*",))
    await browser.post("/scheduled/new", FORM | {"birth_date": "1970-02-14"})
    assert STUDY in (await browser.get(DAY)).body.decode()
    await three.change(three.sued, consent="opt-in")
    page = (await browser.get(DAY)).body.decode()
    assert STUDY not in page
    assert "Priors were not sought at Nord, West: the patient" in page
