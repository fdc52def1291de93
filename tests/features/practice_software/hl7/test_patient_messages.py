"""ADT changes entries at once, and studies only when staff confirm it."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.practice_software.proposals import confirm
from tests.features.practice_software.hl7.messages import ANNA, message, order
from tests.web.page.sample_patients import BELA, browser

MARRIED = ANNA.replace("Muster", r"<i>von\F\Neu")


async def patient(clinic, uid="1.1"):
    return (await clinic.node.patients.person_of(uid)).patient


async def test_a_new_name_reaches_the_studies_of_that_person_when_confirmed(clinic, tmp_path):
    await clinic.add_study()
    await clinic.add_study("1.2")
    await clinic.accept(order(), message("ADT^A08", MARRIED), message("ADT^A31", MARRIED))
    await clinic.send(order("<i>", pid=MARRIED))
    assert clinic.entries()[0].patient_name == "<i>von|Neu^Anna"
    assert (await patient(clinic)).patient_name == "Muster^Anna"
    (proposal,), (refused,) = (
        await clinic.store.changes.proposals(),
        await clinic.store.refused.waiting(),
    )
    staff = await browser(clinic.node, tmp_path)
    assert b"2 messages of the practice software" in (await staff.get("/scheduled")).body
    page = (await staff.get("/todo")).body.decode()
    assert page.count("&lt;i&gt;") == 3
    assert "<i>" not in page
    await staff.post("/practice", {"confirm": proposal.name})
    await staff.post("/practice", {"dismiss": refused.name})
    assert {(await patient(clinic, u)).patient_name for u in ("1.1", "1.2")} == {"<i>von|Neu^Anna"}
    assert await clinic.store.count_waiting() == 0


async def test_nothing_is_proposed_for_another_person_or_a_change_that_was_taken_back(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", person=BELA)
    await clinic.accept(message("ADT^A08", MARRIED), message("ADT^A08", ANNA.upper()))
    assert await clinic.store.changes.proposals() == []


async def test_an_empty_field_stays_and_a_null_deletes(clinic):
    await clinic.accept(order(), message("ADT^A08", 'PID|||4711|||||""'))
    assert [(e.birth_date, e.sex, e.issuer) for e in clinic.entries()] == [
        ("19700101", "", "PRAXIS")
    ]


@pytest.mark.parametrize(("event", "links"), [("A40", 1), ("A47", 0)])
async def test_a_new_id_corrects_and_a_merge_also_links(clinic, event, links):
    await clinic.add_study()
    await clinic.add_study("1.2", "9")
    new = ANNA.replace("4711", "9")
    await clinic.accept(order(), message(f"ADT^{event}", new, "MRG|4711^^^PRAXIS"))
    assert clinic.entries()[0].patient_id == "9"
    assert (await clinic.node.patients.match("1.1", "1.2")).relation == "possible"
    await confirm(clinic.node, (await clinic.store.changes.proposals())[0].name)
    assert (await clinic.node.patients.match("1.1", "1.2")).relation == "same"
    assert (await patient(clinic)).number == "9"
    assert len(clinic.node.patients.links.all()) == links
    await clinic.accept(order("CA", pid=new))


async def test_the_id_of_another_person_cannot_be_confirmed(clinic):
    await clinic.add_study()
    await clinic.add_study("1.2", "9", BELA)
    await clinic.accept(message("ADT^A47", ANNA.replace("4711", "9"), "MRG|4711^^^PRAXIS"))
    with pytest.raises(LocalFault, match="belongs to"):
        await confirm(clinic.node, (await clinic.store.changes.proposals())[0].name)


@pytest.mark.parametrize("pid", [ANNA.replace("4711", "9"), "PID|||9^^^PRAXIS"])
@pytest.mark.parametrize("other", ["Muster^Berta||19700101", "Muster^Anna||19850101"])
async def test_no_entry_gets_the_id_of_another_persons_order(clinic, pid, other):
    await clinic.accept(order(), order("NW", "P2", pid=f"PID|||9^^^PRAXIS||{other}"))
    assert await clinic.send(message("ADT^A47", pid, "MRG|4711^^^PRAXIS")) == "AE PID-3"
    assert {each.patient_id for each in clinic.entries()} == {"4711", "9"}


@pytest.mark.parametrize("is_order_late", [False, True])
async def test_a_merge_that_overtakes_a_message_leaves_no_order_behind(clinic, is_order_late):
    new = ANNA.replace("4711", "9")
    first = order(), message("ADT^A40", new, "MRG|4711^^^PRAXIS")
    pid = new if is_order_late else ANNA
    await clinic.accept(*first[:: -1 if is_order_late else 1], order("XO", pid=pid))
    assert [each.patient_id for each in clinic.entries()] == ["9"]
    await clinic.accept(order("CA", pid=ANNA))
    assert clinic.entries() == []


@pytest.mark.parametrize("last", ["4711", "10"])
async def test_the_later_of_two_new_ids_counts_although_it_arrives_first(clinic, last):
    def new_id(old, new, second):
        pid = ANNA.replace("4711", new)
        return message("ADT^A47", pid, f"MRG|{old}^^^PRAXIS", at=f"2026010112000{second}")

    await clinic.accept(order(at="20260101120000"), new_id("9", last, 2), new_id("4711", "9", 1))
    assert [each.patient_id for each in clinic.entries()] == [last]


async def test_a_late_new_id_does_not_move_the_patient_who_has_the_former_one_now(clinic):
    later = message("ADT^A47", ANNA.replace("4711", "9"), "MRG|4711", at="20260101120002")
    await clinic.accept(order(at="20260101120000"), later)
    late = message("ADT^A47", "PID|||10||Other^Otto||19770707", "MRG|9", at="20260101120001")
    assert await clinic.send(late) == "AE PID-3"
    assert [(e.patient_id, e.patient_name) for e in clinic.entries()] == [("9", "Muster^Anna")]


async def test_a_cancellation_waits_for_an_order_under_the_former_id(clinic):
    new = ANNA.replace("4711", "9")
    await clinic.accept(message("ADT^A40", new, "MRG|4711^^^PRAXIS"))
    assert await clinic.send(order("CA", pid=new, at="20260101120002")) == "AE ORC-2"
    await clinic.accept(order(at="20260101120001"))
    assert (clinic.entries(), await clinic.store.refused.waiting()) == ([], [])


async def test_an_earlier_update_undoes_neither_a_later_one_nor_a_later_order(clinic):
    def update(name, second):
        return message("ADT^A08", ANNA.replace("Muster", name), at=f"2026010112000{second}")

    await clinic.accept(order(at="20260101120002"), update("Older", 1))
    assert clinic.entries()[0].patient_name == "Muster^Anna"
    await clinic.accept(update("Newer", 4), update("Older", 3))
    assert clinic.entries()[0].patient_name == "Newer^Anna"


@pytest.mark.parametrize("is_confirmed", [False, True])
@pytest.mark.parametrize("survivor", ["4711", "10"])
async def test_the_last_of_two_merges_names_the_survivor(clinic, is_confirmed, survivor):
    await clinic.add_study()
    for old, new, confirms in ("4711", "9", is_confirmed), ("9", survivor, True):
        await clinic.accept(message("ADT^A40", ANNA.replace("4711", new), f"MRG|{old}^^^PRAXIS"))
        for each in await clinic.store.changes.proposals() if confirms else ():
            await confirm(clinic.node, each.name)
    assert clinic.node.decisions.known_as(await patient(clinic))[0].number == survivor


async def test_a_merge_of_two_people_that_is_taken_back_leaves_no_proposal(clinic):
    await clinic.add_study()
    await clinic.accept(message("ADT^A40", "PID|||9^^^PRAXIS||Other^Otto||19770707", "MRG|4711"))
    await clinic.accept(message("ADT^A40", ANNA, "MRG|9"))
    assert await clinic.store.changes.proposals() == []
