"""Staff decide once whether a department does imaging, and no order is lost until they have."""

import pytest

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault
from meshpacs.features.practice_software.hl7.department_store import (
    Decision,
    Department,
    DepartmentStore,
)
from meshpacs.features.practice_software.hl7.departments import decide, departments
from meshpacs.features.practice_software.hl7.early_reports import EarlyReports
from meshpacs.features.practice_software.proposals import confirm
from meshpacs.node.worklist.practice_file import KEPT_S
from tests.features.practice_software.hl7.messages import ANNA, message, order, result, segment
from tests.web.page.sample_patients import browser

ENDO, MAGNESIUM = {4: "G^Stomach", 24: "Endo"}, {4: "MG^Magnesium", 24: "Lab"}


def cancellation(number):
    return message("ORM^O01", ANNA, f"ORC|CA|{number}")


async def counts(clinic):
    return {e.code: (e.counted, e.kept, e.waiting) for e in await departments(clinic.store)}


def modalities(clinic):
    return sorted(each.modality for each in clinic.entries())


async def test_kept_orders_are_applied_with_their_changes_and_cancellations(clinic, tmp_path):
    await clinic.accept(*(order("NW", each, obr=ENDO) for each in ("P1", "P2", "P3")))
    await clinic.accept(order("XO", obr=ENDO | {27: "^^^203701311500"}), cancellation("P2"))
    await clinic.accept(order("CA", "P3", obr=ENDO), result(obr=ENDO | {2: "R1", 18: ""}))
    assert (await counts(clinic), clinic.entries()) == ({"ENDO": (7, 6, 0)}, [])
    assert b"ENDO" in (await (await browser(clinic.node, tmp_path)).get("/scheduled")).body
    decided = await decide(clinic.node, "endo", "imaging", modality="es")
    assert (decided.settled, decided.reasons, decided.department.kept) == (6, [], 0)
    assert [(each.modality, each.time) for each in clinic.entries()] == [("ES", "150000")]
    await clinic.accept(order("NW", "P4", obr=ENDO))
    assert modalities(clinic) == ["ES", "ES"]


async def test_a_kept_order_that_cannot_be_applied_waits_with_its_cancellation(clinic, monkeypatch):
    await clinic.accept(order(obr=ENDO), order("NW", "P2", obr=ENDO), cancellation("P2"))
    with monkeypatch.context() as patch:
        patch.setattr(limits, "MAX_REFUSED_MESSAGES", 1)
        assert "Too many" in (await decide(clinic.node, "ENDO", "imaging")).reasons[-1]
    assert await counts(clinic) == {"ENDO": (3, 2, 1)}
    await decide(clinic.node, "ENDO", "imaging")
    assert await counts(clinic) == {"ENDO": (3, 0, 3)}
    await decide(clinic.node, "ENDO", "imaging", modality="ES")
    assert (modalities(clinic), await clinic.store.count_waiting()) == (["ES"], 0)


async def test_conflicting_signs_wait_for_one_decision_that_can_be_changed(clinic, tmp_path):
    for each in order(obr=MAGNESIUM), cancellation("P1"), result(obr=MAGNESIUM):
        assert (await clinic.send(each)).startswith("AE")
    staff, form = await browser(clinic.node, tmp_path), {"sender": "PVS", "code": "LAB"}
    assert b'name="code" value="LAB"' in (await staff.get("/practice")).body
    await staff.post("/practice/department", form | {"decision": "other"})
    await clinic.accept(order("NW", "P2", obr=MAGNESIUM))
    assert (clinic.entries(), await clinic.store.count_waiting()) == ([], 0)
    await staff.post("/practice/department", form | {"decision": "imaging"})
    await staff.post("/practice/department", form | {"decision": "undecided"})
    assert await clinic.send(order("NW", "P3", obr=MAGNESIUM)) == "AE OBR-24"
    assert modalities(clinic) == ["MG"]


@pytest.mark.parametrize("obr", [ENDO, ENDO | {18: "A2"}], ids=["kept", "doubtful"])
async def test_the_orders_of_one_message_go_their_own_ways(clinic, obr):
    await clinic.accept(order("NW", "P1", "ORC|NW|P2", segment("OBR", obr)))
    assert modalities(clinic) == ["MR"]
    await clinic.accept(cancellation("P1"))
    await decide(clinic.node, "ENDO", "other")
    await decide(clinic.node, "ENDO", "imaging", modality="ES")
    assert (modalities(clinic), await clinic.store.count_waiting()) == (["ES"], 0)


async def test_a_doubtful_test_does_not_cancel_the_examination_with_its_number(clinic):
    await clinic.accept(order())
    for code in "NW", "CA":
        assert await clinic.send(order(code, obr=MAGNESIUM)) == "AE OBR-24"
    await decide(clinic.node, "LAB", "other")
    assert (modalities(clinic), await clinic.store.count_waiting()) == (["MR"], 0)


async def test_a_message_about_a_known_order_or_study_is_not_only_counted(clinic):
    await clinic.add_study()
    await clinic.accept(order(), result(obr=ENDO | {2: "A1", 18: ""}))
    assert len(await clinic.node.reports.stored("1.1")) == 1
    for each in (
        order(obr=ENDO),
        order("NW", "A1", obr=ENDO),
        result(obr=ENDO | {2: "P1", 18: ""}),
        result(obr=ENDO | {2: "A1", 18: "", 22: "no time"}),
        result(obr=ENDO | {2: "A1", 18: ""}, pid="PID|||9||Other"),
    ):
        assert (await clinic.send(each)).startswith("AE")


async def test_a_decision_is_about_the_department_of_one_sender(clinic):
    await clinic.accept(order(obr=ENDO), order(obr=ENDO).replace("PVS", "LIS"))
    for code, decision, modality, text in (
        ("ENDO", "imaging", "", "LIS, PVS"),
        ("EDNO", "imaging", "", "not listed"),
        ("ENDO", "yes", "", "Give the code"),
        ("ENDO", "other", "ES", "Only an imaging"),
    ):
        with pytest.raises(LocalFault, match=text):
            await decide(clinic.node, code, decision, modality=modality)
    await decide(clinic.node, "ENDO", "imaging", sender="PVS", modality="ES")
    assert [(e.sender, e.kept) for e in await departments(clinic.store)] == [("LIS", 1), ("PVS", 0)]


@pytest.mark.parametrize(
    ("limit", "value"), [("MAX_COUNTED_ORDERS", 3), ("MAX_COUNTED_BYTES", 700)]
)
async def test_a_busy_department_displaces_only_its_own_orders(clinic, monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    monkeypatch.setattr(limits, "MAX_REFUSED_MESSAGES", 1)
    monkeypatch.setattr(limits, "MAX_DEPARTMENTS", 1)
    await clinic.accept(order(obr=ENDO), order("NW", "X", obr={24: "CH"}))
    await clinic.accept(*(order("NW", f"L{n}", obr={24: "H"}) for n in range(4)))
    await clinic.send(order("NW", "M", obr=MAGNESIUM))
    assert await counts(clinic) == {"ENDO": (1, 1, 0), "H": (4, 2, 0), "LAB": (0, 0, 1)}


async def test_kept_orders_expire_and_decisions_do_not(clinic, monkeypatch):
    await decide(clinic.node, "ENDO", "other", sender="PVS")
    await clinic.accept(order(obr=ENDO), order("NW", "L", obr={24: "H"}))
    later_s = clinic.store.now_s() + KEPT_S
    monkeypatch.setattr(type(clinic.store.file), "now_s", lambda _: later_s)
    await clinic.store.worker.catch_up()
    assert await counts(clinic) == {"ENDO": (1, 0, 0)}


async def test_an_erasure_removes_the_kept_orders_of_its_patient(clinic):
    await clinic.add_study()
    await clinic.accept(order(obr=ENDO), order("NW", "P2", obr=ENDO, pid="PID|||9||Other"))
    await clinic.node.erasures.erase("1.1", "requested", confirmed=True)
    assert await counts(clinic) == {"ENDO": (2, 1, 0)}
    files = clinic.local.home.folder.glob("practice.sqlite*")
    assert b"Muster" not in b"".join(each.read_bytes() for each in files)


@pytest.mark.parametrize(("is_erased", "scheduled"), [(False, ["4712"]), (True, [])])
async def test_a_kept_order_follows_the_merge_of_its_patient(clinic, is_erased, scheduled):
    await clinic.add_study()
    merge = message("ADT^A40", ANNA.replace("4711", "4712"), "MRG|4711^^^PRAXIS")
    await clinic.accept(order(obr=ENDO), merge)
    (proposal,) = await clinic.store.changes.proposals()
    await confirm(clinic.node, proposal.name)
    if is_erased:
        await clinic.node.erasures.erase("1.1", "requested", confirmed=True)
    await decide(clinic.node, "ENDO", "imaging", modality="ES")
    assert [each.patient_id for each in clinic.entries()] == scheduled


async def test_a_patient_who_has_only_a_kept_order_is_scheduled_under_the_new_id(clinic):
    merge = message("ADT^A40", ANNA.replace("4711", "4712"), "MRG|4711^^^PRAXIS")
    await clinic.accept(order(obr=ENDO), merge)
    await decide(clinic.node, "ENDO", "imaging", modality="ES")
    assert [each.patient_id for each in clinic.entries()] == ["4712"]


async def test_the_next_start_finishes_an_interrupted_decision(clinic):
    await clinic.accept(order(obr=ENDO))
    decided = Department(sender="PVS", code="ENDO", decision=Decision.IMAGING, modality="ES")
    await DepartmentStore(clinic.store).decide(decided)
    await EarlyReports(clinic.node, clinic.receiver)._retry_all()
    assert modalities(clinic) == ["ES"]


async def test_an_order_with_only_a_department_waits_for_a_modality(clinic):
    assert await clinic.send(order(obr={4: "4^XR Chest", 24: "ER"})) == "AE OBR-24"
    await decide(clinic.node, "ER", "imaging", sender="PVS", modality="DX")
    assert modalities(clinic) == ["DX"]
