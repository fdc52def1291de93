"""A confirmed or rejected match follows its patients to their new IDs, and back."""

import pytest

from meshpacs.archive.index.stored_corrections import Rule, write_rule
from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID, PATIENT_NAME, first_text
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.patients.views import Relation
from meshpacs.transcoding.corrections import text_values
from meshpacs.transcoding.former_patient import IDENTITY
from tests.features.practice_software.results.practice import image
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

OWN, PRIOR = "1.1", "1.2"
OF_CD = {"PatientID": "K-8", "IssuerOfPatientID": "CD"}


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def with_confirmed_cd(mesh, **patient):
    nord = await mesh.founder(issuer="NORD")
    await send(nord, image(OWN, **patient))
    await send(nord, image(PRIOR, **OF_CD | patient))
    await nord.service.match_decisions.decide(OWN, PRIOR, "dora", same=True)
    return nord


async def correct(node, study, values):
    await node.service.patient_corrections.correct(study, "", values, confirmed=True)


def linked_with_cd(node):
    _, *others = node.service.patient_links.linked_ids(PatientId("K-8", "CD"))
    return {other.number for other in others}


@pytest.mark.parametrize(("same", "relation"), [(True, Relation.SAME), (False, Relation.REJECTED)])
async def test_a_decision_follows_the_owners_correction_without_a_copy(mesh, same, relation):
    nord = await mesh.founder(issuer="NORD")
    sued = await mesh.member("Sued", nord, issuer="SUED")
    await send(nord, image(OWN))
    await send(sued, image(PRIOR, PatientID="K-8"))
    patients = nord.service.patients
    await nord.service.match_decisions.decide(OWN, PRIOR, "dora", same=same)
    stored = patients.links.all if same else patients.links.rejected
    await correct(sued, PRIOR, {PATIENT_ID: "K-9"})
    await until(lambda: stored()[-1].second == PatientId("K-9", "SUED"))
    assert (await patients.match(OWN, PRIOR)).relation is relation
    assert not nord.context.archive.study_entries(PRIOR)
    await nord.service.match_decisions.decide(OWN, PRIOR, "dora", same=None)
    assert not stored()


async def test_a_confirmation_does_not_follow_a_correction_by_a_clinic_that_is_no_owner(mesh):
    nord = await with_confirmed_cd(mesh)
    sued = await mesh.member("Sued", nord, issuer="SUED")
    (record,) = nord.context.archive.study_patients([OWN])[OWN].records
    old = {tag: first_text(record, tag) for tag in IDENTITY}
    rule = write_rule(Rule(text_values(old), text_values({PATIENT_ID: "9"})))
    store = sued.service.erasures._store
    await store.write(Act.CORRECT, store.digest(OWN), sealed=store.seal(OWN, rule))
    sued.service.erasures._exchange.contact()
    await until(lambda: nord.service.erasures._store.table.notes.all(Act.CORRECT))
    decisions = nord.service.erasures.decisions
    assert decisions.identities.corrections(OWN), "the note is valid in itself"
    await decisions.reconcile([OWN])
    assert linked_with_cd(nord) == {"7"}


async def test_a_confirmation_leaves_an_id_with_its_last_study_and_returns_with_an_undo(mesh):
    nord = await with_confirmed_cd(mesh)
    await send(nord, image("1.3"))
    for study, values, expected in (
        ("1.3", {PATIENT_ID: "9"}, {"7", "9"}),
        (OWN, {PATIENT_ID: "9"}, {"9"}),
        (OWN, None, {"7", "9"}),
        ("1.3", None, {"7"}),
    ):
        await correct(nord, study, values)
        assert linked_with_cd(nord) == expected


@pytest.mark.parametrize(
    ("patient", "values"),
    [
        ({}, {PATIENT_NAME: "Müller^Ida"}),
        ({}, {ISSUER_OF_PATIENT_ID: "WEST"}),
        ({"PatientName": "Müller^Baby"}, {}),
        ({"PatientName": "Unknown^Unknown"}, {}),
        ({"PatientBirthDate": "19000101"}, {}),
    ],
)
async def test_a_confirmation_does_not_follow_to_what_may_be_another_person(mesh, patient, values):
    nord = await with_confirmed_cd(mesh, **patient)
    await correct(nord, OWN, {PATIENT_ID: "9"} | values)
    assert linked_with_cd(nord) == {"7"}


async def test_an_erasure_removes_the_names_under_the_former_id_too(mesh):
    nord = await with_confirmed_cd(mesh)
    await correct(nord, OWN, {PATIENT_ID: "9"})
    await nord.service.erasures.erase(OWN, "requested", confirmed=True)
    await until(lambda: "Eva" not in nord.home.patient_links_file.read_text())
    assert linked_with_cd(nord) == {"9"}


async def test_a_confirmation_does_not_follow_a_study_that_had_its_id_by_mistake(mesh):
    nord = await with_confirmed_cd(mesh)
    await send(nord, image("1.3", PatientID="5"))
    await correct(nord, "1.3", {PATIENT_ID: "7"})
    await correct(nord, "1.3", {PATIENT_ID: "9"})
    assert linked_with_cd(nord) == {"7"}
