"""Each message has its effect once, or is refused with its reason, and waits."""

import tracemalloc
from random import Random

import pytest
from structlog.testing import capture_logs

from meshpacs.common import limits
from meshpacs.common.disk import DiskFull
from meshpacs.features.practice_software import proposals, waiting
from meshpacs.node.worklist.practice_file import KEPT_S
from tests.costs import sampled
from tests.features.practice_software.hl7.messages import ANNA, message, order, result
from tests.features.practice_software.hl7.test_order_attributes import whole_order


async def test_a_refusal_names_its_field_and_waits_once_without_a_patient_in_the_log(clinic):
    cases = {
        "Muster": "AE MSH",
        "MSH|^^^^|": "AE MSH-2",
        message("QRY^A19", ANNA): "AR MSH-9",
        message("ADT^A99", ANNA): "AR MSH-9",
        message("ADT^A40", ANNA): "AE MRG-1",
        message("ORM^O01", ANNA): "AE ORC",
        order(version="3.0"): "AR MSH-12",
        order(charset="EBCDIC"): "AE MSH-18",
        order(charset="UNICODE UTF-8").encode() + b"\xfc": "AE MSH-18",
        order() + order(): "AE MSH[2]",
        order() + "|" * limits.MAX_HL7_DELIMITERS: "AE MSH",
        result(*["OBX|"] * (limits.MAX_HL7_OBSERVATIONS + 1)): "AE OBX[2001]",
        result("OBX|1|TX|||" + "x" * limits.MAX_HL7_TEXT_BYTES): "AE OBX",
        result("OBX|1|ED|||" + "ü" * limits.MAX_HL7_TEXT_BYTES): "AE MSH",
        order("ZZ"): "AE ORC-1",
        order("NW", ""): "AE ORC-2",
        order("CA"): "AE ORC-2",
        order(pid="PID|||||Muster"): "AE PID-3",
        order(pid="PID|||1"): "AE PID-5",
        order(pid="PID|||1||Muster||19701301"): "AE PID-7",
        order(obr={18: "A" * 17}): "AE OBR-18",
        order(obr={27: "^^^20000101"}): "AE OBR-27",
        order(obr={27: "^^^soon"}): "AE OBR-27",
        order("NW", "P1", "ZDS|x y"): "AE ZDS-1",
        order("NW", "P1", "ORC|NW|P2", "OBR||||^Hip"): "AE OBR[2]-24",
    }
    with capture_logs() as lines:
        for _ in range(2):
            assert [await clinic.send(each) for each in cases] == [*cases.values()]
    assert clinic.entries() == []
    assert len(await clinic.store.refused.waiting()) == len(cases)
    assert "Muster" not in str(lines)


async def test_the_error_segment_is_that_of_the_version(clinic):
    old, new = [await clinic.ack(order("ZZ", version=v, control="7")) for v in ("2.3", "2.5")]
    assert old.first("ERR").repetitions(1) == ["ORC^1^1^103&Table value not found&HL70357"]
    assert (new.first("ERR").repetitions(2), new.first("MSA").text(2)) == (["ORC^1^1"], "7")


async def test_a_sender_that_asks_only_for_a_commit_acknowledgement_gets_one(clinic):
    for modes, code, expected in (
        ("AL|NE", "NW", "CA"), ("AL|NE", "ZZ", "CE ORC-1"), ("AL|AL", "NW", "AA"),
        ("NE|AL", "NW", "AA"),
    ):  # fmt: skip
        assert await clinic.send(order(code).replace("2.5.1||||", f"2.5.1|||{modes}")) == expected


async def test_old_messages_that_come_again_change_nothing(clinic):
    placed = order()
    await clinic.accept(placed, order("XO", obr={4: "^Hip"}), placed)
    assert [each.description for each in clinic.entries()] == ["Hip"]
    await clinic.accept(order("CA"), placed, placed.replace("20270101", "20270102"))
    assert clinic.entries() == []


async def test_a_sender_may_use_one_control_id_for_all_messages(clinic):
    for day, text in enumerate(["Knee", "Hip", "Knee"], 1):
        await clinic.accept(order("XO", obr={4: text}, control="1", at=f"2027010{day}"))
        assert [each.description for each in clinic.entries()] == [text]


@pytest.mark.parametrize(("part", "step"), [("orders", "save"), ("repeated", "note_handled")])
async def test_an_interrupted_order_is_completed_by_its_repetition(clinic, monkeypatch, part, step):
    async def fail(*_):
        raise DiskFull("The disk is full.")

    sent = order()
    with monkeypatch.context() as patch:
        patch.setattr(getattr(clinic.store, part), step, fail)
        assert await clinic.send(sent) == "AR MSH"
    (entry,) = clinic.entries()
    await clinic.accept(sent)
    assert (clinic.entries(), await clinic.store.refused.waiting()) == ([entry], [])


async def retry_all(clinic):
    return await waiting.retry(
        clinic.node, [each.name for each in await clinic.store.refused.waiting()]
    )


async def test_a_retry_keeps_the_order_of_messages_and_undoes_no_later_one(clinic):
    for number in ("waits", "cancelled", "corrected"):
        await clinic.send(order("NW", number, obr={4: number, 24: ""}))
    await clinic.send(order("CA", "cancelled"))
    await clinic.accept(order("NW", "corrected", obr={4: "corrected^Knee"}))
    await clinic.node.change_settings({"hl7.modality": "sono"})
    (reason,) = (await retry_all(clinic)).reasons
    assert "A later message" in reason
    found = [(each.description, each.modality) for each in clinic.entries()]
    assert found == [("Knee", "MR"), ("waits", "US")]


async def test_the_beginning_of_a_message_that_is_too_large_is_never_applied(clinic):
    sent = order("NW", "P1", "NTE|||" + "x" * limits.MAX_HL7_MESSAGE_BYTES, control="7")
    assert (await clinic.ack(sent)).first("MSA").text(2) == "7"
    assert "larger than 8 MiB" in (await retry_all(clinic)).reasons[0]


async def test_a_wide_character_does_not_multiply_the_memory_for_a_document(clinic):
    sent = result("OBX|1|ED|||^^PDF^Base64^😀" + "A" * 4 * limits.MIB).encode()
    tracemalloc.start()
    try:
        assert await clinic.send(sent) == "AE OBX-5"
        held, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 8 * len(sent)
    assert held < 2 * len(sent)


async def test_a_message_may_end_in_a_byte_that_looks_like_a_space(clinic):
    await clinic.accept(message("ORM^O01", ANNA, "ORC|NW|1", "OBR||||^CT estremità"))
    assert clinic.entries()[0].description == "CT estremità"


async def test_waiting_messages_are_limited_and_never_expire(clinic, monkeypatch):
    monkeypatch.setattr(limits, "MAX_REFUSED_MESSAGES", 2)
    assert {await clinic.send(order("ZZ")) for _ in range(3)} == {"AE ORC-1"}
    assert await clinic.store.count_waiting() == 2
    later_s = clinic.store.now_s() + KEPT_S
    monkeypatch.setattr(type(clinic.store.file), "now_s", lambda _: later_s)
    await clinic.store.worker.catch_up()
    assert await clinic.store.count_waiting() == 2


async def test_a_proposal_outlasts_the_time_for_which_changes_are_remembered(clinic, monkeypatch):
    await clinic.add_study()
    await clinic.accept(message("ADT^A08", ANNA.replace("Anna", "Anne")))
    (proposal,) = await clinic.store.changes.proposals()
    later_s = clinic.store.now_s() + 2 * KEPT_S
    monkeypatch.setattr(type(clinic.store.file), "now_s", lambda _: later_s)
    await clinic.store.worker.catch_up()
    await proposals.refresh(clinic.node, [proposal.old.number])
    assert await clinic.store.changes.proposals() == [proposal]
    await proposals.dismiss(clinic.node, proposal)
    await clinic.store.worker.catch_up()
    assert not await clinic.store.changes.announced_ids()


async def test_an_erasure_leaves_no_byte_of_the_patient_in_the_store(clinic):
    await clinic.accept(order("NW", "P1", "ZDS|1.1"))
    await clinic.add_study()
    await clinic.accept(message("ADT^A08", ANNA.replace("Anna", "Anne")))
    for each in (order("ZZ"), order(charset="?"), order("ZZ", pid="PID|||47110||Other")):
        await clinic.send(each)
    await clinic.node.erasures.erase("1.1", "requested", confirmed=True)
    assert await clinic.store.count_waiting() == 1
    files = clinic.local.home.folder.glob("practice.sqlite*")
    assert b"Muster" not in b"".join(each.read_bytes() for each in files)


PIECES = (
    *(bytes([each]) for each in b"|^~\\&\r\n\x00\x0b\xff*=,"), b"", b'""', b"\\X00\\", b"\\.br\\",
    b"\rMSH|", b"\rBHS|", b"\rOBR|", b"\rPID|", b"9" * 300, b"00010101", b"99991231235959-2359",
    "²".encode(), b"<i>", b"{cause}",
)  # fmt: skip


@pytest.mark.expensive
@pytest.mark.parametrize("seed", sampled(range(2), every=2))
@pytest.mark.timeout(300)
async def test_any_input_is_applied_or_refused_for_a_named_field(clinic, seed):
    await clinic.add_study()
    random = Random(seed)
    samples = (
        order("NW", "P1", "ZDS|1.2", "IPC|A|R|1.2|S|CT", control="1"),
        order("CA", control="2"),
        whole_order(),
        result("OBX|1|TX|||a", "ADD|b||||||W", obr={22: "20270101", 25: "C"}),
        result("OBX|1|NM|^Size||4|mm", "OBX|2|CE|||a^b", obr={22: "20270101"}),
        message("MDM^T02", ANNA, "TXA|1" + "|" * 13 + "A1", "OBX|1|ED|||^^PDF^Base64^JVBERi0="),
        message("ADT^A47", ANNA, "MRG|4711"),
        message("SIU^S12", "SCH|1", ANNA, "AIS|1||CT|29990101"),
    )
    for _ in range(400):
        fields = random.choice(samples).encode().split(b"|")
        for _ in range(random.randint(1, 3)):
            old = fields[at := random.randrange(len(fields))]
            start, end = sorted(random.choice([0, len(old), random.randint(0, 20)]) for _ in "ab")
            fields[at] = old[:start] + random.choice(PIECES) + old[end:]
        ack = await clinic.ack(sent := b"|".join(fields))
        assert ack.first("MSA").text(1) == "AA" or ack.first("ERR"), sent
        assert "error in meshpacs" not in ack.first("MSA").text(3), sent
    assert len(clinic.entries()) == len([*clinic.local.home.scheduled.glob("*.json")]) > 0
