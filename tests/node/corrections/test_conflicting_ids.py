"""A member's CD that was given our Patient ID is settled by "Same patient"."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import PATIENT_ID
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.erasure.erasing_nodes import held
from tests.node.incoming.test_arrival_gate import IMAGES, shown, two_clinics
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive

CD = [changed(file, PatientID="4711", PatientName="Muster^Berta") for file in IMAGES]


def links(node):
    return [{str(link.first), str(link.second)} for link in node.service.patients.links.all()]


@pytest.mark.parametrize(
    ("choice", "linked", "left_at"),
    [("same", [{"7^^^N", "4711^^^S"}], ()), ("first", [], ("South",))],
)
async def test_only_same_patient_links_and_an_erasure_names_what_stays(
    tmp_path, choice, linked, left_at
):
    async with local_mesh(tmp_path) as mesh:
        north, south = await two_clinics(mesh)
        await store(south, "IMPORTER", *CD)
        staff = await browser(south.service, tmp_path)
        page = (await staff.get("/todo")).body.decode()
        for part in ('value="same"', "Muster, Anna", "Muster, Berta", 'class="twin"'):
            assert part in page
        await staff.post("/conflicts", {"study": STUDY, "use": choice})
        assert await south.service.corrections.undecided() == []
        assert (shown(south, PATIENT_ID), links(south)) == ({"7"}, linked)
        view = await north.service.erasures.erase(STUDY, "requested", confirmed=True)
        assert (view.owners, view.others) == (left_at, held(south))


async def test_another_patient_or_image_keeps_waiting(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        _, south = await two_clinics(mesh)
        await store(south, "IMPORTER", CD[0], changed(CD[1], Rows=3))
        await south.service.conflicting_ids.confirm(STUDY, "dora")
        assert len(await south.service.corrections.conflicts()) == 1
        with pytest.raises(LocalFault, match="not waiting"):
            await south.service.conflicting_ids.confirm(STUDY, "dora")


async def test_two_ids_of_one_clinic_are_not_offered_for_a_link(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north, _ = await two_clinics(mesh, with_copy=False)
        await store(north, "IMPORTER", CD[0])
        assert await north.service.conflicting_ids.patients(STUDY) is None
