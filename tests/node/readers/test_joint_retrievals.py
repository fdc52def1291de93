"""Retrievals by patient, when two clinics have stored images with one Study Instance UID."""

from types import SimpleNamespace

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import Level
from meshpacs.dicom.scp.retrieved_studies import find_studies
from meshpacs.dicom.scp.sub_operations import RetrievalFailed
from tests.node.readers.practices import ANNA, OTTO, STUDY, image, practices, receive, search

pytestmark = pytest.mark.expensive


@pytest.fixture
async def three(tmp_path):
    async with practices(tmp_path) as running:
        await running.change(running.west, browse=("*",))
        yield running


async def retrieved(node, patient_id, issuer):
    association = SimpleNamespace(node_service=node.service)
    keys = {Level.PATIENT: (patient_id,)}
    selected = SimpleNamespace(level=Level.PATIENT, keys=keys, issuer=issuer)
    studies, _ = await find_studies(association, selected)
    return studies


@pytest.mark.parametrize("patient", [OTTO, ("PatientName=Unknown",)])
async def test_a_patient_is_not_retrieved_with_another_persons_images(three, patient):
    await receive(three.sued, image(STUDY, patient, "8", number=2))
    with pytest.raises(RetrievalFailed) as failure:
        await retrieved(three.west, "Muster-7", "WEST")
    assert "two patients" in failure.value.comment


@pytest.mark.parametrize("patient_id", ["Muster-7", "8"])
async def test_each_owner_retrieves_its_patient(three, patient_id):
    await receive(three.sued, image(STUDY, ANNA, patient_id, number=2))
    assert await retrieved(three.west, "Muster-7", "WEST") == (STUDY,)
    assert await retrieved(three.sued, patient_id, "SUED") == (STUDY,)
    assert await retrieved(three.sued, patient_id, "OTHER") == ()


async def test_a_holder_gives_each_patient_id_the_issuer_of_its_owner(three):
    await receive(three.sued, image(STUDY, ANNA, "8", number=2))
    await three.nord.fetch(STUDY)
    await three.sued.stop()
    await three.west.stop()
    for level in (Level.PATIENT, Level.STUDY):
        for patient_id, issuer in (("8", "SUED"), ("Muster-7", "WEST")):
            keys = f"PatientID={patient_id}", f"IssuerOfPatientID={issuer}"
            assert (await search(three.nord, *keys, level=level)).matches


async def test_a_nameless_file_does_not_make_a_patient_id_this_clinics(three):
    await receive(three.sued, image(STUDY, ("PatientName=",), "", number=2))
    await three.sued.fetch(STUDY)
    for level in (Level.PATIENT, Level.STUDY):
        assert not (await search(three.sued, "IssuerOfPatientID=SUED", level=level)).matches
    assert await retrieved(three.sued, "Muster-7", "SUED") == ()
    assert await retrieved(three.sued, "Muster-7", "WEST") == (STUDY,)


async def test_linked_ids_are_one_patient(three):
    await receive(three.sued, image(STUDY, ("PatientName=Roth^Anna", ANNA[1]), "8", number=2))
    ids = PatientId("Muster-7", "WEST"), PatientId("8", "SUED")
    await three.west.service.patients.link(*ids, "dora", confirmed=True)
    assert await retrieved(three.west, "Muster-7", "WEST") == (STUDY,)


async def test_an_id_that_two_owners_have_given_to_twins_is_refused(three):
    await receive(three.west, image(number=3))
    await receive(three.sued, image(STUDY, ("PatientName=Muster^Ida", ANNA[1]), number=2))
    with pytest.raises(RetrievalFailed):
        await retrieved(three.sued, "Muster-7", "SUED")
