"""A marriage hides no prior, and a correction to another person gives nobody a right or a name."""

import pytest

from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.patients.person import study_uid_of
from meshpacs.node.patients.timeline import find_timeline
from meshpacs.node.readers.grants import Subject
from meshpacs.query.query import NamedPatient
from tests.node.local_ids.test_person_search import Page
from tests.node.readers.practices import ANNA, STUDY, always_hidden_too, image, listed, receive
from tests.node.readers.test_grants import OWN, has_trace, restart_holder, subject
from tests.waiting import until
from tests.web.page.sample_patients import browser

pytestmark = pytest.mark.expensive


async def correct(node, study, name, patient_id=None):
    values = typed_values(name, patient_id, None, None)
    await node.service.patient_corrections.correct(study, "", values, confirmed=True)


async def correct_at_west(three, name, patient_id=None):
    await correct(three.west, STUDY, name, patient_id)
    west, nord = (node.context.archive.corrections for node in (three.west, three.nord))
    await until(lambda: nord.of(STUDY) == west.of(STUDY))


@always_hidden_too
async def test_a_grant_follows_a_new_family_name_at_each_holder_until_it_expires(three):
    assert await listed(three.sued, *ANNA) == {STUDY}
    await until(lambda: has_trace(three.nord, subject(ANNA)))
    await correct_at_west(three, "Dorn^Anna")
    await three.west.stop()
    await three.nord.service.access.grants.clean_up()
    await restart_holder(three)
    assert await listed(three.sued) == {STUDY}
    for days, studies in ((20, {STUDY}), (11, set())):
        three.let_pass(days)
        three.let_exchanges_age()
        await listed(three.sued, *ANNA)
        assert await listed(three.sued) == studies


@always_hidden_too
async def test_a_former_name_opens_nothing_to_a_new_search(three):
    await correct_at_west(three, "Dorn^Anna")
    three.let_pass(1)
    assert await listed(three.sued, *ANNA) == await listed(three.sued) == set()
    assert await listed(three.sued, "PatientName=Dorn^Anna", ANNA[1]) == {STUDY}


@pytest.mark.parametrize(("name", "patient_id"), [("Dorn^Anna", "9"), ("Muster^Ida", None)])
async def test_no_grant_follows_a_study_to_another_person(three, name, patient_id):
    assert await listed(three.sued, *ANNA) == {STUDY}
    await correct_at_west(three, "Dorn^Anna")
    await correct_at_west(three, name, patient_id)
    assert await listed(three.sued) == set()


@always_hidden_too
@pytest.mark.parametrize(("patient_id", "is_same_person"), [(None, True), ("9", False)])
async def test_a_clinic_asks_by_its_former_name_only_for_the_same_person(
    three, patient_id, is_same_person
):
    sued = three.sued
    await receive(sued, image(OWN, ANNA, "S-1"))
    await correct(sued, OWN, "Holm^Anna", patient_id)
    timeline = await find_timeline(sued.service.patients, OWN)
    assert (STUDY in {study_uid_of(study) for study, _ in timeline.studies}) == is_same_person
    former = Subject.of(NamedPatient("Muster^Anna", "19700214"))
    assert sued.service.access.grants.has(sued.context.node, former) == is_same_person


async def test_a_clinic_does_not_ask_by_the_former_name_in_another_clinics_study(three):
    await correct_at_west(three, "Dorn^Anna")
    assert await three.west.service.naming.former_names([STUDY]) == {STUDY: ["Muster^Anna"]}
    assert await three.nord.service.naming.former_names([STUDY]) == {}


@always_hidden_too
async def test_the_page_names_a_linked_patient_only_if_the_text_fits_nobody_else(three, tmp_path):
    sued = three.sued
    namesake = "PatientName=Holm^Ute", "PatientBirthDate=19800101"
    await receive(sued, image(OWN, ("PatientName=Holm^Anna", ANNA[1]), "S-1"))
    await receive(sued, image("1.2.3", namesake, "S-2"))
    await listed(sued, *ANNA)
    await sued.service.match_decisions.decide(OWN, STUDY, "dora", same=True)
    three.let_pass(31)
    three.let_exchanges_age()
    page = Page(sued, await browser(sued.service, tmp_path))
    assert await page.search("Holm") == {OWN, "1.2.3"}
    assert await page.search("Holm Anna") == {OWN, STUDY}


@always_hidden_too
@pytest.mark.parametrize(
    ("later", "is_found"),
    [
        (("PatientName=Mustter^Anna", ANNA[1]), True),
        ((ANNA[0], "PatientBirthDate=19700215"), True),
        (("PatientName=Fremd^Otto", "PatientBirthDate=19550101"), False),
    ],
)
async def test_a_study_is_found_by_each_spelling_of_its_patient_but_not_by_a_second_person(
    three, later, is_found
):
    await receive(three.west, image(OWN, ANNA, "W-1", 2))
    await receive(three.west, image(OWN, later, "W-1", 3))
    assert (OWN in await listed(three.sued, *later)) == is_found
