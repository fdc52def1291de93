"""A question reaches one clinic once, opens only its studies, and obeys the patient's decisions."""

from unittest.mock import AsyncMock

import pytest

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault, PeerFault
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.common.structs import replace
from meshpacs.features.practice_software.patient_changes import PatientChange
from meshpacs.features.practice_software.proposals import confirm, propose
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import QuestionRefusal, QuestionState
from meshpacs.node.outgoing.gate import CollectionReader, CopyHolder, LinkVisitor
from meshpacs.node.worklist.practice_file import Source
from tests.node.readers.practices import ANNA, OTHER, STUDY, image, listed, practices, receive
from tests.node.replication.test_absences import absence, stop_cleanly
from tests.node.restrictions.test_consent_commands import choose
from tests.node.restrictions.test_covered_studies import restored
from tests.operation.backup.backed_up_nodes import save
from tests.operation.backup.test_old_home_import import correct
from tests.waiting import until

pytestmark = pytest.mark.expensive

TEXT = "Meniskus gerissen?\n<b>Müller</b> | ^ & ~ \\"
NEW = "1.2.826.0.1.78"


@pytest.fixture
async def three(tmp_path):
    async with practices(tmp_path) as three:
        yield three


async def shown(node):
    return (await node.service.questions.page()).questions


async def reaches(node, *states):
    async def has_them():
        return tuple(e.state for e in await shown(node) if not e.is_fetching) == states

    await until(has_them)


async def ask(three, uid=STUDY, **options):
    sent = await three.west.service.questions.send("sued", (uid,), TEXT, **options)
    await reaches(three.sued, "delivered")
    return sent.id


async def ask_under_opt_in(three):
    await choose(three.west, "opt-in")
    await receive(three.west, image(NEW))
    with pytest.raises(LocalFault, match="consent"):
        await ask(three, NEW)
    return await ask(three, NEW, consent=True)


def has_text(node):
    return any(b"Meniskus" in e.read_bytes() for e in node.home.folder.glob("*.sqlite*"))


async def test_messages_wait_for_a_node_that_is_off_and_both_clinics_audit_them(three):
    west, sued = three.west, three.sued
    await sued.stop()
    for _ in range(2):
        sent = await west.service.questions.send("Sued", (STUDY,), TEXT, key="form")
    assert sent.state == "waiting"
    await sued.start()
    await reaches(sued, "delivered")
    opened = await sued.service.questions.open(sent.id[:8].upper())
    assert (opened.text, opened.studies[0].patient_name) == (TEXT, "Muster^Anna")
    await reaches(west, "opened")
    await west.stop()
    assert "both nodes" in (await sued.service.questions.answer(sent.id, "No.\r\n\x1bOK")).problem
    await west.start()
    await reaches(west, "answered")
    assert west.service.questions.count() == 1
    assert [e.text for e in (await west.service.questions.open(sent.id)).answers] == ["No.\nOK"]
    assert west.service.questions.count() == 0
    for node in (west, sued):
        details = [e.detail.partition(": ")[2] for e in await node.service.audit.who("", STUDY)]
        assert [details.count(each) for each in ("sent", "opened", "answered")] == [1, 1, 1]
    assert not has_text(three.nord)


async def test_an_alert_names_only_the_clinic_and_the_urgency(three):
    three.sued.service.questions._arrivals._notify = notify = AsyncMock()
    await ask(three, urgent=True)
    await until(lambda: notify.called)
    assert [each.what for each in notify.call_args[0][0]] == ["West has sent an urgent question."]


@pytest.mark.parametrize("end", ["time", "decline", "withdraw", "block"])
async def test_the_grant_is_for_these_studies_and_this_clinic_and_ends(three, end):
    await receive(three.west, image(NEW))
    question = await ask(three)
    assert (await listed(three.sued), await listed(three.nord)) == ({STUDY}, set())
    match end:
        case "time":
            three.let_pass(31)
        case "decline":
            await three.sued.service.questions.decline(question)
            await reaches(three.west, "declined")
        case "withdraw":
            await three.west.service.questions.withdraw(question)
            await reaches(three.sued)
        case "block":
            await three.change(three.west, blocked=("Sued",))
            await reaches(three.sued)
            await three.change(three.west, blocked=())
    assert not await listed(three.sued)
    with pytest.raises(NoHolderFound):
        await three.sued.fetch(STUDY)


async def test_a_clinic_neither_grants_nor_confines_the_study_of_another(three):
    question, nord, sued = await ask(three), three.nord, three.sued
    with pytest.raises(LocalFault, match="images of West"):
        await sued.service.questions.send("Nord", (STUDY,), TEXT)
    unchecked = sued.service.questions._store.by_id[bytes.fromhex(question)].question
    message = messages.SendQuestion(unchecked, QuestionState.WAITING, (STUDY,))
    await nord.context.requests.handlers[type(message)](sued.context.node, message)
    assert not await listed(nord)
    assert STUDY not in await nord.service.gate.withheld(CopyHolder(sued.context.node))


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_under_opt_in_a_study_goes_no_further_until_a_consent(three, is_withdrawn):
    await three.change(three.west, browse=("*",))
    question, west, sued = await ask_under_opt_in(three), three.west, three.sued
    if is_withdrawn:
        await west.service.questions.withdraw(question)
    await sued.stop()
    await west.stop()
    for file in () if is_withdrawn else sued.home.folder.glob("decisions.sqlite*"):
        file.unlink()
    await sued.start()
    assert NEW not in await listed(three.nord, *ANNA)
    for to in (LinkVisitor(), CollectionReader(), CopyHolder(three.nord.context.node)):
        assert NEW in await sued.service.gate.withheld(to)
    with pytest.raises(LocalFault, match="may not pass on"):
        await sued.service.questions.send("Nord", (NEW,), TEXT, consent=True)
    await west.start()
    await west.service.consents.give("Muster-7")
    await west.service.decisions.reconcile(())
    await until(lambda: NEW not in sued.service.recipients.kept_inside())


@pytest.mark.parametrize("is_fetched", [False, True])
async def test_a_stopped_sender_is_a_gap_while_a_confined_study_is_only_there(three, is_fetched):
    west, sued = three.west, three.sued
    if is_fetched:
        await ask_under_opt_in(three)
    else:
        sued.service.questions._arrivals._fetch = AsyncMock()
        await choose(west, "opt-in")
        await receive(west, image(NEW))
        await west.service.questions.send("sued", (NEW,), TEXT, consent=True)
        await reaches(west, "delivered")
    await stop_cleanly(west, sued, three.nord)
    assert (await absence(three.nord, "West"))[1].covered
    assert (await absence(sued, "West"))[1].covered == is_fetched


async def test_a_consent_does_not_follow_a_study_to_another_patient(three):
    await ask_under_opt_in(three)
    await correct(three.west, NEW, "9")
    await reaches(three.west, "withdrawn")
    await reaches(three.sued)


@pytest.mark.parametrize(("asking", "uid"), [(ask, STUDY), (ask_under_opt_in, NEW)])
async def test_a_question_follows_a_merge_but_not_to_another_person(three, asking, uid):
    await asking(three)
    node, values = three.west.service, {"patient_id": "90", "patient_name": "Quastel^Irma"}
    old = (await node.patients.person_of(uid)).patient
    await propose(node, PatientChange(Source("hl7", "RIS"), old, values, is_merge=True))
    await confirm(node, (await node.practice_store.changes.proposals())[0].name)
    assert [each.state for each in await shown(three.west)] == ["delivered"]
    await correct(three.west, uid, "91")
    await reaches(three.west, "withdrawn")
    await reaches(three.sued)


async def test_a_report_stays_with_the_sender_when_the_answering_node_is_off(three):
    await three.change(three.sued, browse=(), consent="opt-in")
    question, west, sued = await ask_under_opt_in(three), three.west, three.sued
    with pytest.raises(LocalFault, match="no report"):
        await sued.service.questions.answer(question, report=True)
    await west.stop()
    await sued.service.reports.sign(NEW, text := "No tear." * 500, signer="Dora")
    await sued.service.questions.answer(question, report=True)
    await west.start()
    await reaches(west, "answered")
    await sued.stop()
    (answered,) = (await west.service.questions.reports(question)).values()
    assert [each.text for each in answered.reports] == [text]
    assert NEW not in await listed(three.nord, *ANNA)


@pytest.mark.parametrize("is_delivered", [False, True])
async def test_a_restriction_withdraws_a_question_and_prevents_another(
    three, is_delivered, monkeypatch
):
    monkeypatch.setattr("meshpacs.node.restrictions.restrictions.HEARD_S", 0)
    west, sued = three.west, three.sued
    if is_delivered:
        await ask(three)
    await sued.stop()
    if not is_delivered:
        await west.service.questions.send("Sued", (STUDY,), TEXT)
    await west.service.restrictions.restrict("Muster-7")
    await sued.start()
    await reaches(west, "withdrawn")
    await until(lambda: all(each.is_told for each in west.service.questions._store))
    await until(lambda: not has_text(sued))
    assert not await listed(sued)
    with pytest.raises(LocalFault, match="restricted"):
        await ask(three, consent=True)


async def test_an_erasure_removes_the_text_at_both_clinics_and_allows_a_new_question(three):
    await three.sued.service.questions.answer(await ask(three), "Meniskus intact")
    assert has_text(three.sued)
    await three.west.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    await until(lambda: not any(map(has_text, three.running)))
    await receive(three.west, image(number=2))
    await ask(three)


async def test_restored_clinics_get_back_what_the_other_one_knows(three, tmp_path):
    west, sued = three.west, three.sued
    await save(sued, tmp_path / "of-sued")
    await save(west, tmp_path / "before")
    question = await ask(three)
    await save(west, tmp_path / "after")
    await restored(sued, tmp_path / "of-sued")
    await reaches(sued, "delivered")
    await sued.service.questions.answer(question, "No.")
    await restored(west, tmp_path / "after")
    await reaches(west, "answered")
    await restored(west, tmp_path / "before")
    await until(lambda: any(sued.service.questions._exchange.refusals.values()))
    assert "West has lost" in (await shown(sued))[0].problem


async def test_a_clinic_that_takes_no_question_is_named(three, monkeypatch):
    monkeypatch.setattr(limits, "MAX_OPEN_QUESTIONS", 1)
    monkeypatch.setattr("meshpacs.features.questions.questions.ACKNOWLEDGED_S", 30)
    first, questions = await ask(three), three.west.service.questions
    assert "too many" in (await questions.send("Sued", (OTHER,), TEXT)).problem
    await three.change(three.sued, blocked=("West",))
    assert "has blocked" in (await questions.send("Sued", (OTHER,), TEXT)).problem
    assert len(await shown(three.sued)) == 1
    await three.nord.service.membership.revoke("Sued")
    await until(lambda: len(questions.clinics()) == 1)
    assert "has left" in (await questions.view(first)).problem


async def test_a_question_does_not_fill_the_disk(three, monkeypatch):
    monkeypatch.setattr("meshpacs.features.questions.arrivals.LOW_DISK_BYTES", 2**60)
    await three.west.service.questions.send("Sued", (STUDY,), TEXT)
    await until(lambda: three.sued.service.questions._arrivals.failed)
    assert "Disk space is low" in (await shown(three.sued))[0].problem
    assert not (await three.sued.fetch(STUDY)).already_here


async def test_wrong_input_is_refused_with_its_cause(three):
    for uids, text, cause in [
        ((STUDY,), " \r\n\0", "empty"),
        ((STUDY,), "x" * 4001, "more than"),
        ((), TEXT, "1 to 20"),
        ((STUDY, OTHER), TEXT, "several patients"),
    ]:
        with pytest.raises(LocalFault, match=cause):
            await three.west.service.questions.send("Sued", uids, text)
    known = bytes.fromhex(await ask(three))
    question = three.west.service.questions._store.by_id[known].question
    handlers, third = three.sued.context.requests.handlers, three.nord.context.node
    for wrong in ({"id": b""}, {"studies": ()}, {"text": b"x" * 4001}, {"sent_s": 2**62}):
        message = messages.SendQuestion(replace(question, **wrong), QuestionState.WAITING, ())
        with pytest.raises(PeerFault):
            await handlers[type(message)](third, message)
    for message in (
        messages.SendQuestion(question, QuestionState.ANSWERED, ()),
        messages.UpdateQuestion(known, QuestionState.REMOVED, ()),
    ):
        assert (await handlers[type(message)](third, message)).refusal is QuestionRefusal.UNKNOWN
    await reaches(three.sued, "delivered")
