"""A sender's unchanged message means the same patient, time and kind of order after an update."""

import time

import pytest

from tests.features.practice_software.hl7.messages import ANNA, message, order


def appointment(event, *more, start="203707010930", pid=ANNA, **header):
    return message(f"SIU^{event}", f"SCH|S1||||||||||^^^{start}", pid, *more, **header)


@pytest.fixture
def _central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("_central_europe")
@pytest.mark.parametrize(
    ("sent", "start", "local"),
    [
        ("202601011200+0100", "203707010930", "093000"),
        ("202607011200+0200", "203701310930", "093000"),
        ("202601011200+0100", "203707010930+0100", "103000"),
        ("202601011200+0200", "203701310930", "083000"),
        ("202613011200+0100", "203707010930", "093000"),
    ],
)
async def test_a_change_of_the_clocks_moves_no_appointment(clinic, sent, start, local):
    await clinic.accept(order(obr={27: f"^^^{start}"}, at=sent))
    await clinic.accept(appointment("S12", "AIS|1||CT", start=start, at=sent))
    assert [each.time for each in clinic.entries()] == [local, local]


@pytest.mark.parametrize("section", ["RT", "LAB"])
async def test_a_stored_order_follows_its_messages_whatever_they_look_like(clinic, section):
    obr = {4: "PL^Planning CT", 24: section}
    await clinic.accept(order(obr=obr | {24: "CT"}))
    await clinic.accept(order("XO", obr=obr | {27: "^^^203701311500"}))
    assert [(each.modality, each.time) for each in clinic.entries()] == [("CT", "150000")]
    await clinic.accept(message("ORM^O01", ANNA, "ORC|CA|P1", "RXO|^Iomeprol"))
    assert clinic.entries() == []


async def test_a_stored_appointment_is_moved_by_a_message_without_its_device(clinic):
    await clinic.accept(appointment("S12", "AIS|1||^Follow-up", "AIG|1||CT1"))
    await clinic.accept(appointment("S13", "AIS|1||^Follow-up", start="203707011500"))
    await clinic.accept(appointment("S18", "AIS|1||^Blood count"))
    assert [(each.modality, each.time) for each in clinic.entries()] == [("CT", "150000")]


async def test_a_blood_test_under_the_number_of_an_examination_leaves_that_alone(clinic):
    await clinic.accept(order())
    before = clinic.entries()
    for code in "NW", "XO", "CA":
        await clinic.accept(order(code, obr={4: "^Creatinine", 24: "CH"}))
        assert clinic.entries() == before


@pytest.mark.parametrize(
    ("sent", "answer", "entries"),
    [
        (order(obr={4: "^Planning CT", 24: "RT"}), "AE OBR-24", 0),
        (order("NW", "P1", "RXO|^Iomeprol", obr={24: ""}), "AE OBR-24", 0),
        (order("NW", "P1", "RXO|^Iomeprol", obr={24: "", 18: "A1"}), "AA", 1),
        (appointment("S12", "AIS|1||^Surgery planning", "AIL|1||Radiology"), "AE AIS-3", 0),
        (order(obr={4: "^Serum Mg", 24: "CH"}), "AA", 0),
    ],
    ids=["planning", "drug", "contrast agent", "room", "laboratory"],
)
async def test_a_new_order_with_a_sign_of_imaging_is_not_dropped(clinic, sent, answer, entries):
    await clinic.node.change_settings({"hl7.modality": "CT"})
    assert (await clinic.send(sent), len(clinic.entries())) == (answer, entries)
