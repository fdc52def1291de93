"""A restriction or opt-out follows the person, not a Patient ID that a study had by mistake."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.patient_id import PatientId
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.corrections.wording import correction_findings
from meshpacs.node.signed_notes.store import NoteStore
from tests.node.restrictions.test_covered_studies import FIRST, SECOND, held, receive, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

PAULA = {"PatientName": "Pohl^Paula", "PatientBirthDate": "19610304"}
QUIRIN = {"PatientName": "Quast^Quirin", "PatientBirthDate": "19851123"}
SEVEN = PatientId("7", "")

TO_PAULA = typed_values("Pohl, Paula", "7", "1961-03-04", None)
TO_QUIRIN = typed_values("Quast, Quirin", "8", "1985-11-23", None)
RENUMBERED = typed_values(None, "07", None, None)


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder(issuer="NORD")
        node.mesh = mesh
        yield node


@pytest.fixture(params=["restrictions", "opt_outs"])
def objections(request, nord):
    return getattr(nord.service, request.param)


async def correct(node, uid, values, *, confirmed=True):
    return await node.service.patient_corrections.correct(uid, "", values, confirmed=confirmed)


async def covered(objections):
    """The covered studies, which must be those with an open note."""
    await objections.catch_up()
    coverage = await objections.coverage()
    assert {noted.study_uid for noted in coverage.notes} == coverage.studies.keys()
    return set(coverage.studies)


@pytest.mark.parametrize("in_files", [PAULA, QUIRIN], ids=["wrong entry", "mistyped ID"])
@pytest.mark.parametrize("objects_first", [False, True])
async def test_a_study_that_is_corrected_to_another_person_is_not_covered(
    nord, objections, in_files, objects_first
):
    await receive(nord, FIRST, **PAULA)
    await receive(nord, SECOND, **in_files)
    if objects_first:
        await objections.add([SEVEN])
        assert await covered(objections) == {FIRST, SECOND}
        preview = await correct(nord, SECOND, TO_QUIRIN, confirmed=False)
        assert "Patient ID 7 ends for these images" in " ".join(correction_findings(preview))
    await correct(nord, SECOND, TO_QUIRIN)
    await objections.add([SEVEN])
    assert await covered(objections) == {FIRST}
    assert [entry.patient for entry in objections.entries()] == [SEVEN]


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (TO_QUIRIN, set()),
        (RENUMBERED, {FIRST}),
        (typed_values("Quast, Quirin", "8", None, None), {FIRST}),
    ],
    ids=["another person", "the same person", "doubt"],
)
async def test_without_a_bearer_an_id_means_the_patient_before_the_correction(
    nord, objections, values, expected
):
    await receive(nord, FIRST, **PAULA)
    await correct(nord, FIRST, values)
    await objections.add([SEVEN])
    assert await covered(objections) == expected


async def test_a_stranger_with_another_issuers_id_frees_no_renumbered_study(nord, objections):
    await receive(nord, FIRST, **PAULA)
    await receive(nord, SECOND, IssuerOfPatientID="WEST", **QUIRIN)
    await correct(nord, FIRST, RENUMBERED)
    await objections.add([SEVEN])
    assert FIRST in await covered(objections)


async def test_a_stranger_who_gets_the_id_later_frees_no_renumbered_study(
    nord, objections, monkeypatch
):
    await receive(nord, FIRST, **PAULA)
    await correct(nord, FIRST, RENUMBERED)
    await objections.add([SEVEN])
    monkeypatch.setattr(NoteStore, "now_s", store(nord).now_s + 60)
    await receive(nord, SECOND, **QUIRIN)
    assert await covered(objections) == {FIRST, SECOND}


async def test_the_undo_of_a_correction_takes_a_study_out_and_back_in(nord, objections):
    await receive(nord, FIRST, "8", **QUIRIN)
    await objections.add([SEVEN])
    for values, expected in ((TO_PAULA, {FIRST}), (None, set()), (TO_PAULA, {FIRST})):
        await correct(nord, FIRST, values)
        assert await covered(objections) == expected


async def test_a_study_that_goes_to_another_restricted_patient_gets_a_note_for_that_one(nord):
    restrictions = nord.service.restrictions
    await receive(nord, FIRST, **PAULA)
    await restrictions.add([SEVEN, PatientId("8", "")])
    await correct(nord, FIRST, TO_QUIRIN)
    assert await covered(restrictions) == {FIRST}
    assert [(view.number, view.studies) for view in await restrictions.all()] == [
        ("7", 0),
        ("8", 1),
    ]
    notes = store(nord).table.notes
    assert len(notes.all(Act.RESTRICT)) == 2
    assert len(notes.restrictions(store(nord).digest(FIRST))) == 1


async def test_one_of_a_restricted_patients_studies_gets_no_unrestricted_id(nord):
    for uid in (FIRST, SECOND):
        await receive(nord, uid, **PAULA)
    await nord.service.restrictions.add([SEVEN])
    with pytest.raises(LocalFault, match="patient 7 is restricted"):
        await correct(nord, FIRST, RENUMBERED)


@pytest.mark.expensive
async def test_a_holder_shows_its_copy_again_once_it_is_corrected_away(nord):
    sued = await nord.mesh.member("Sued", nord)
    await receive(nord, FIRST, **PAULA)
    await sued.fetch(FIRST)
    await nord.service.restrictions.restrict("7")
    assert not held(sued)
    await correct(nord, FIRST, TO_QUIRIN)
    await nord.service.restrictions.catch_up()
    await until(lambda: held(sued))
