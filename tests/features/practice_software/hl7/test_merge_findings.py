"""Staff are told what a merge that they take back or dismiss leaves to be checked."""

import pytest

from tests.features.practice_software.hl7.messages import order
from tests.features.practice_software.hl7.test_proposals import AS_IRMA, IRMA, change, confirm
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive


@pytest.fixture
async def staff(clinic, tmp_path):
    await clinic.accept(
        order("NW", "P1", "ZDS|1.1", obr={18: "A1"}),
        order("NW", "P2", "ZDS|1.2", obr={18: "A2"}, pid=IRMA),
    )
    await clinic.add_study()
    await clinic.add_study("1.2", "9", AS_IRMA, accession="A2")
    await clinic.accept(change())
    return await browser(clinic.node, tmp_path)


async def test_an_unlink_names_the_patient_of_each_study_and_the_entries(clinic, staff):
    await confirm(clinic)
    page = (await staff.post("/patients/1.1/unlink", {"number": "4711"})).body.decode()
    assert "The study 1.1 now belongs to Muster, Anna" in page
    assert "entries keep the surviving patient: A1." in page
    assert "already stored under the surviving patient: A2." in page


async def test_a_dismissal_names_the_entries(clinic, staff):
    (proposal,) = await clinic.store.changes.proposals()
    page = (await staff.post("/practice", {"dismiss": proposal.name})).body.decode()
    assert "entries keep the surviving patient: A1." in page
