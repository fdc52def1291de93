"""Rejection notes hide images at all clinics, if their sender may reject them."""

import pytest
from pydicom.dataset import Dataset

from meshpacs.dataset.uids import EXPLICIT_LITTLE, IMPLICIT_LITTLE, KEY_OBJECT_SELECTION
from meshpacs.node.rejections.rejection_note import REASONS, RejectionNote, read_rejection_note
from tests.node.rejections.sent_files import CT, STUDY, encoded, send
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

WRONG, RIGHT, NOTE = "1.2.7.1.1", "1.2.7.1.2", "1.2.7.9.1"


def item(**values):
    made = Dataset()
    made.update(values)
    return made


def instance(sop_uid, sop_class=CT, **values):
    return item(
        SOPClassUID=sop_class, SOPInstanceUID=sop_uid, StudyInstanceUID=STUDY,
        SeriesInstanceUID=sop_uid[:-2], PatientID="7", **values,
    )  # fmt: skip


def note(code="113037", scheme="DCM"):
    wrong = [item(ReferencedSOPClassUID=CT, ReferencedSOPInstanceUID=WRONG)]
    series = [item(SeriesInstanceUID=WRONG[:-2], ReferencedSOPSequence=wrong)]
    return instance(
        NOTE,
        KEY_OBJECT_SELECTION,
        ConceptNameCodeSequence=[item(CodeValue=code, CodingSchemeDesignator=scheme)],
        CurrentRequestedProcedureEvidenceSequence=[item(ReferencedSeriesSequence=series)],
    )


def images(node):
    return [e.sop_uid for e in node.context.archive.study_entries(STUDY) if e.sop_class == CT]


def state(node):
    (view,) = node.service.rejections.all()
    return view.state


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    node = await mesh.founder()
    for uid in (WRONG, RIGHT):
        await send(node, instance(uid))
    return node


@pytest.mark.parametrize("syntax", [EXPLICIT_LITTLE, IMPLICIT_LITTLE])
def test_only_four_titles_make_a_rejection_note(syntax):
    for code, reason in REASONS.items():
        found = read_rejection_note(encoded(note(code), syntax), syntax)
        assert found == RejectionNote(reason, (WRONG,))
    for other in (note("113000"), note(scheme="99X")):
        assert read_rejection_note(encoded(other, syntax), syntax) is None


async def test_the_senders_note_hides_at_all_clinics_until_it_is_withdrawn(mesh, node):
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    await send(node, note())
    await until(lambda: images(node) == images(other) == [RIGHT])
    assert state(node) == "applied"
    await send(node, instance(WRONG))
    assert images(node) == [RIGHT]
    view = await node.service.rejections.withdraw(NOTE)
    assert (view.state, view.hidden) == ("withdrawn", 0)
    await until(lambda: images(node) == images(other) == [WRONG, RIGHT])
    entries = [e for e in await node.service.audit.who("", STUDY) if NOTE in e.detail]
    assert [(e.user, e.detail.split(") ")[1]) for e in entries] == [
        ("CT1", "received"), ("CT1", "hides 1 instance"), ("Nord", "withdrawn"),
    ]  # fmt: skip


async def test_the_note_of_another_ae_waits_for_a_user(node):
    rejections = node.service.rejections
    await send(node, note(), "VIEWER")
    assert (images(node), state(node)) == ([WRONG, RIGHT], "waiting")
    assert any("rejection note" in p.what for p in (await node.service.health.status()).troubles)
    await rejections.dismiss(NOTE)
    assert (images(node), rejections.problems()) == ([WRONG, RIGHT], ())
    await rejections.accept(NOTE)
    assert (images(node), state(node)) == ([RIGHT], "applied")


async def test_an_ae_can_be_allowed_to_reject_the_images_of_others(node):
    node.service.rejections.allow(lambda title: title == "QA")
    await send(node, note(), "QA")
    assert images(node) == [RIGHT]


async def test_a_note_does_not_count_for_the_images_of_another_clinic(mesh, node):
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    await send(other, note())
    view = await other.service.rejections.accept(NOTE)
    assert (view.state, view.why) == ("waiting", "Only Nord can hide its instances.")
    assert images(node) == images(other) == [WRONG, RIGHT]


async def test_an_image_that_comes_after_its_note_and_a_restart_is_hidden(mesh):
    node = await mesh.founder()
    await send(node, note(), look=False)
    await node.stop()
    await node.start()
    for uid in (WRONG, RIGHT):
        await send(node, instance(uid))
    assert (images(node), state(node)) == ([RIGHT], "applied")


async def test_a_legal_hold_does_not_keep_a_rejected_image_on_show(node):
    await node.service.holds.hold(STUDY, "legal")
    await send(node, note())
    assert images(node) == [RIGHT]


async def test_a_withdrawal_leaves_the_images_of_another_erasure_hidden(node):
    await node.service.erasures.erase(STUDY, "wrong-patient", instances=(RIGHT,), confirmed=True)
    await send(node, note())
    assert images(node) == []
    await node.service.rejections.withdraw(NOTE)
    assert images(node) == [WRONG]


@pytest.mark.parametrize("decision", ["rejection note", "erasure"])
async def test_an_image_that_comes_after_its_decision_cannot_be_retrieved_for_a_moment(
    mesh, decision
):
    node = await mesh.founder()
    await send(node, instance(RIGHT))
    if decision == "erasure":
        await send(node, instance(WRONG))
        await node.service.erasures.erase(STUDY, "other", instances=(WRONG,), confirmed=True)
    else:
        await send(node, note(), look=False)
    await send(node, instance(WRONG), look=False)
    assert (await node.fetch(STUDY)).instances == (1 if decision == "erasure" else 2)
    assert images(node) == [RIGHT]


@pytest.mark.expensive
async def test_a_predecessors_rejection_hides_an_image_that_its_successor_receives(mesh):
    new = await mesh.founder()
    old = await mesh.member("Ost", new)
    for data in (instance(WRONG), instance(RIGHT), note()):
        await send(old, data)
    await until(lambda: images(old) == [RIGHT])
    await new.fetch(STUDY)
    await until(lambda: new.service.erasures._store.erased(STUDY, old.context.node))
    await old.stop()
    await new.service.membership.revoke("Ost")
    await new.service.handovers.offer("Ost", "Nord")
    await send(new, instance(WRONG))
    await until(lambda: images(new) == [RIGHT])
    await send(new, instance(third := "1.2.7.1.3"))
    assert images(new) == [RIGHT, third]
    await new.service.erasures.stop(STUDY)
    await until(lambda: WRONG in images(new))
    await new.service.rejections.worker.catch_up()
    assert WRONG in images(new)
