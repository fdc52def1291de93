"""An opt-out follows its patient, and names the clinics that it does not bind.

The lifecycle model has restores, handovers and new issuers.
"""

import pytest

from meshpacs.common.patient_id import PatientId
from meshpacs.dataset.attributes import PATIENT_ID
from tests.node.restrictions.test_covered_studies import FIRST, SECOND, receive
from tests.node.whole_nodes import local_mesh

pytestmark = pytest.mark.expensive

SEVEN = PatientId("7", "")


@pytest.fixture
async def nord(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        await receive(node := await mesh.founder())
        node.mesh = mesh
        yield node


async def test_an_opt_out_passes_to_a_corrected_patient_id(nord):
    await nord.service.collections.opt_out(SEVEN)
    await nord.service.patient_corrections.correct(FIRST, "", {PATIENT_ID: "70"}, confirmed=True)
    await receive(nord, SECOND, "70")
    assert set(nord.service.recipients.kept_from_research()) == {FIRST, SECOND}


async def test_an_opt_out_may_name_the_issuer_that_a_search_shows(nord):
    sued = await nord.mesh.member("Sued", nord, issuer="SUED")
    await receive(sued, SECOND, "8")
    await nord.fetch(SECOND)
    await sued.fetch(FIRST)
    await receive(nord, SECOND, "8")
    await receive(sued, FIRST)
    await nord.fetch(FIRST)
    await nord.service.opt_outs.add([PatientId("8", "SUED"), PatientId("7", "SUED")])
    assert set(nord.service.recipients.kept_from_research()) == {SECOND}


async def test_an_opt_out_names_absent_and_outdated_clinics(nord, monkeypatch):
    await (await nord.mesh.member("Sued", nord)).stop()
    await nord.service.opt_outs.add([SEVEN])
    (view,) = await nord.service.collections.status.opt_outs()
    assert (view.waiting, view.unsupporting) == (("Sued",), ())
    monkeypatch.setattr("meshpacs.common.members.Member.outdated", True)
    (view,) = await nord.service.collections.status.opt_outs()
    assert (view.waiting, view.unsupporting) == ((), ("Sued",))


async def test_opt_outs_leave_room_for_the_notes_of_erasures(nord, monkeypatch):
    monkeypatch.setattr("meshpacs.mesh.signed_notes.note_table.most_notes", lambda _: 20)
    await nord.service.opt_outs.add([PatientId(str(each), "") for each in range(30)])
    assert FIRST in nord.service.recipients.kept_from_research()
    assert "hold only here" in next(nord.service.opt_outs.problems()).what
    assert (await nord.service.erasures.erase(FIRST, "requested", confirmed=True)).erased
