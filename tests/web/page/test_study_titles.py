"""Only a study of one person has a title."""

from meshpacs.web.page.study_titles import own_study_titles
from meshpacs.web.page.texts import texts_in
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, file

ANA = ANNA | {"PatientName": "Muster^Ana"}


async def test_a_study_with_two_patient_ids_has_a_title_once_staff_confirm_one_person(tmp_path):
    files = {
        "1": file("1.1", "7", ANNA),
        "2": instance("1.1.2.1", study="1.1", series="1.1.2", PatientID="9", **ANA),
        "3": file("1.2", "7", ANNA),
        "4": file("1.3", "9", ANA),
    }
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD")
        await node.take_in(tmp_path / "files", files)
        assert not await own_study_titles(node.service, texts_in("en"), ["1.1"])
        await node.service.match_decisions.decide("1.2", "1.3", "staff", same=True)
        assert "1.1" in await own_study_titles(node.service, texts_in("en"), ["1.1"])
