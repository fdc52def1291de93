"""An order's accession number stays with the order when its study goes to another person."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.practice_software.proposals import confirm
from meshpacs.features.practice_software.studies import studies_with
from meshpacs.node.corrections.patient_corrections import typed_values
from meshpacs.node.patients.person import patient_in
from meshpacs.query.order import ACCESSION
from meshpacs.web.users import UserRole
from tests.dataset.small_files import instance
from tests.features.practice_software.hl7.conftest import Clinic
from tests.features.practice_software.hl7.messages import message, order, result
from tests.node.whole_nodes import local_mesh
from tests.web.page.sample_patients import ANNA, browser

IDA_PID = "PID|||4712^^^PRAXIS||Roth^Ida||19710503|F"
IDA = "Roth, Ida", "4712", "1971-05-03", None


@pytest.fixture
async def clinic(tmp_path):
    """Anna has the order A1, and Ida has A2."""
    async with local_mesh(tmp_path) as mesh:
        clinic = Clinic(mesh, await mesh.founder(issuer="NORD"))
        await clinic.accept(order(obr={18: "A1"}), order("NW", "P2", pid=IDA_PID, obr={18: "A2"}))
        yield clinic


async def correct(clinic, *typed):
    values = typed_values(*typed) if typed else None
    return await clinic.node.patient_corrections.correct("1.1", "", values, confirmed=True)


async def found(clinic):
    """The Patient IDs of the studies that each accession number finds."""
    return {
        number: [patient_in(study.record).number for study in studies]
        for number in ("A1", "A2", "CD7")
        if (studies := await studies_with(clinic.node, ACCESSION, number))
    }


async def add_series(clinic, **values):
    data = instance("1.1.2.1", study="1.1", series="1.1.2", **values)
    await clinic.local.take_in(clinic.mesh.folder / "series", {"1": data})


@pytest.mark.parametrize(
    ("accession", "typed", "expected"),
    [
        ("A1", IDA, {}),
        ("A1", (*IDA, "A2"), {"A2": ["4712"]}),
        ("A2", IDA, {"A2": ["4712"]}),
        ("CD7", IDA, {"CD7": ["4712"]}),
        ("A1", ("Neu, Anna", None, None, None), {"A1": ["4711"]}),
        ("A1", (None, "4713", None, None), {"A1": ["4713"]}),
    ],
)
async def test_only_the_former_patients_number_goes(clinic, accession, typed, expected):
    await clinic.add_study(accession=accession)
    await correct(clinic, *typed)
    assert await found(clinic) == expected
    await correct(clinic)
    assert await found(clinic) == {accession: ["4711"]}


async def test_only_an_order_of_the_new_patient_can_be_chosen_also_later(clinic):
    await clinic.add_study()
    with pytest.raises(LocalFault, match="no order with the accession number A1"):
        await correct(clinic, *IDA, "A1")
    assert [order.accession for order in (await correct(clinic, *IDA)).orders] == ["A2"]
    await correct(clinic, None, None, None, None, "A2")
    assert await found(clinic) == {"A2": ["4712"]}


async def test_a_later_image_without_the_number_is_corrected_too(clinic):
    await clinic.add_study()
    await correct(clinic, *IDA, "A2")
    await add_series(clinic, PatientID="4711", **ANNA)
    assert [p.patient.number for p in await clinic.node.patients.people_in("1.1")] == ["4712"]


async def test_in_a_study_of_two_patients_the_right_ones_number_stays(clinic):
    await clinic.add_study()
    ida = {"PatientID": "4712", "PatientName": "Roth^Ida", "PatientBirthDate": "19710503"}
    await add_series(clinic, AccessionNumber="A2", **ida)
    await correct(clinic, *IDA)
    assert await found(clinic) == {"A2": ["4712"]}


async def test_the_order_that_is_chosen_on_the_page_gets_its_report(clinic, tmp_path):
    await clinic.add_study()
    person = await browser(clinic.node, tmp_path, UserRole.ADMINISTRATOR)
    typed = dict(zip(("name", "number", "birth_date"), IDA, strict=False))
    preview = (await person.post("/patients/1.1/correct", typed)).body
    assert b'<option value="A2">' in preview
    assert b'<option value="A1">' not in preview
    await person.post("/patients/1.1/correct", typed | {"accession": "A2", "confirmed": "yes"})
    await clinic.accept(result(pid=IDA_PID, obr={18: "A2"}))
    assert len(clinic.node.context.archive.study_entries("1.1")) == 2
    await correct(clinic)
    assert await found(clinic) == {"A1": ["4711"]}


@pytest.mark.parametrize(("event", "is_replaced"), [("A40", False), ("A47", True)])
async def test_an_announced_change_takes_the_order_along(clinic, event, is_replaced):
    await clinic.add_study()
    await clinic.accept(message(f"ADT^{event}", IDA_PID, "MRG|4711^^^PRAXIS"))
    await confirm(clinic.node, (await clinic.store.changes.proposals())[0].name)
    assert await found(clinic) == {"A1": ["4712"]}
    (rule,) = clinic.node.context.archive.corrections.of("1.1")
    assert rule.replaces_person is is_replaced


async def test_the_preview_names_an_emptied_weight_in_words(clinic, tmp_path):
    await add_series(clinic, PatientID="4711", PatientWeight="71", **ANNA)
    person = await browser(clinic.node, tmp_path, UserRole.ADMINISTRATOR)
    typed = dict(zip(("name", "number", "birth_date"), IDA, strict=False))
    assert b"<td>Weight (kg)</td>" in (await person.post("/patients/1.1/correct", typed)).body
