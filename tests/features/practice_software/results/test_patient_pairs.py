"""Results follow the manual's table of pairs."""

import pytest

from meshpacs.dataset.attributes import ISSUER_OF_PATIENT_ID, PATIENT_ID
from meshpacs.features.practice_software.model.charts import ID_IS_FREE, OTHER_GIVEN_NAME
from tests.dicom.scp.dates import today
from tests.features.practice_software.results.practice import (
    Practice,
    image,
    practice_at,
    send_first,
    sent,
)
from tests.node.rejections.sent_files import send
from tests.node.whole_nodes import local_mesh
from tests.patient_pairs import PAIRS, keywords


@pytest.mark.expensive
@pytest.mark.filterwarnings("ignore:Invalid value for VR DA")
@pytest.mark.parametrize(
    "pair", [e for e in PAIRS if e.one.number == e.other.number], ids=lambda pair: pair.reason
)
async def test_a_result_waits_if_its_id_may_be_another_patients(tmp_path, pair):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        await practice.order("1.9")
        await practice.store("1.1", StudyDate="20190101", **keywords(pair.one))
        await practice.store("1.2", StudyDate=today(), **keywords(pair.other))
        unsent = await practice.settle()
        is_sent = pair.prior == "certain"
        assert (unsent, len(practice.messages)) == (([], 1) if is_sent else (["refused"], 0))


async def test_a_nickname_holds_only_its_own_result_until_staff_send_it(tmp_path):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        await practice.store("1.1", StudyDate="20190101")
        await practice.store("1.2", StudyDate=today(), PatientName="Müller^Evchen")
        await practice.store("1.3", StudyDate=today())
        await practice.settle()
        (held,) = await practice.results.unsent()
        assert (held.study_uid, held.reason, len(practice.messages)) == ("1.2", OTHER_GIVEN_NAME, 1)
        assert (await send_first(practice), len(practice.messages)) == ([], 2)


@pytest.mark.parametrize("name", ["Müller^Evva", "Müller^Ida"])
async def test_a_result_waits_if_staff_say_that_a_twin_has_its_id(tmp_path, name):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        await practice.store("1.1", StudyDate="20190101")
        await practice.store("1.2", StudyDate="20190101", PatientName=name)
        await practice.node.service.match_decisions.decide("1.1", "1.2", "dora", same=False)
        await practice.store("1.3", StudyDate=today(), PatientName=name)
        assert (await practice.settle(), practice.messages) == (["refused"], [])


@pytest.mark.expensive
async def test_the_result_on_own_captures_waits_only_until_a_report_is_signed_here(tmp_path):
    (tmp_path / "gdt").mkdir()
    async with local_mesh(tmp_path) as mesh:
        practice = Practice(await mesh.founder(issuer="NORD"), tmp_path / "gdt")
        await mesh.member("Sued", practice.node)
        await practice.start()
        await practice.listen()
        capture = {"SOPClassUID": "1.2.840.10008.5.1.4.1.1.7", "Modality": "OT"}
        await practice.store("1.1", StudyDate=today(), **capture)
        assert await practice.settle() == ["refused"]
        await practice.node.service.reports.sign("1.1", "Normal.", signer="Dora")
        assert (await practice.settle(), len(practice.messages)) == ([], 1)


async def test_confirming_a_nickname_sends_its_result(tmp_path):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        await practice.store("1.1", StudyDate="20190101")
        await practice.store("1.2", StudyDate=today(), PatientName="Müller^Evchen")
        assert await practice.settle() == ["refused"]
        await practice.node.service.match_decisions.decide("1.1", "1.2", "dora", same=True)
        assert (await practice.settle(), len(practice.messages)) == ([], 1)


@pytest.mark.expensive
async def test_staff_cannot_send_a_result_to_another_clinics_id(tmp_path):
    (tmp_path / "gdt").mkdir()
    async with local_mesh(tmp_path) as mesh:
        practice = Practice(await mesh.founder(issuer="NORD"), tmp_path / "gdt")
        await mesh.member("Sued", practice.node, issuer="SUED")
        await practice.start()
        await practice.listen()
        await practice.store("1.1", StudyDate="20190101")
        await practice.store("1.2", StudyDate=today(), PatientName="Müller^Evchen")
        await practice.settle()
        values = {PATIENT_ID: "205", ISSUER_OF_PATIENT_ID: "SUED"}
        await practice.node.service.patient_corrections.correct("1.2", "", values, confirmed=True)
        assert (await send_first(practice), practice.messages) == (["refused"], [])


async def test_a_result_with_a_shared_id_says_when_that_has_ended_and_waits_for_staff(tmp_path):
    async with practice_at(tmp_path) as practice:
        await practice.listen()
        stranger = {"PatientName": "Fremd^Karl", "PatientBirthDate": "19400101"}
        await practice.store("1.1", StudyDate="20190101", **stranger)
        await practice.store("1.2", StudyDate=today())
        await practice.settle()
        corrections = practice.node.service.patient_corrections
        await corrections.correct("1.1", "", {PATIENT_ID: "205"}, confirmed=True)
        await practice.settle()
        assert [each.reason for each in await practice.results.unsent()] == [ID_IS_FREE]
        assert (await send_first(practice), len(practice.messages)) == ([], 1)


@pytest.mark.expensive
@pytest.mark.parametrize(("issuer", "is_sent"), [("SUED", True), ("NORD", False), ("RIS", False)])
async def test_a_members_cd_holds_back_no_result_of_a_clinic_without_orders(
    tmp_path, issuer, is_sent
):
    """An unknown issuer may be that of the practice software."""
    (tmp_path / "gdt").mkdir()
    async with local_mesh(tmp_path) as mesh:
        practice = Practice(await mesh.founder(issuer="NORD"), tmp_path / "gdt")
        await mesh.member("Sued", practice.node, issuer="SUED")
        await practice.start()
        await practice.listen()
        stranger = {"PatientName": "Fremd^Karl", "PatientBirthDate": "19400101"}
        on_cd = image("1.1", StudyDate="20190101", IssuerOfPatientID=issuer, **stranger)
        await send(practice.node, on_cd, title="")
        await practice.store("1.2", StudyDate=today())
        await practice.settle()
        assert sent(practice, "PID", 5) == ["Müller"] * is_sent
