"""Undoing a correction takes along what was added with its values."""

import os

import pytest

from meshpacs.node.corrections.patient_corrections import WHOLE_STUDY, StudyPart, typed_values
from tests.dataset.small_files import instance
from tests.node.corrections.test_parts import STUDY, correct, shown
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

EVA = {"PatientID": "7", "PatientName": "Muster^Eva", "PatientBirthDate": ""}
OTTO = {"PatientID": "8", "PatientName": "Fremd^Otto", "PatientBirthDate": "19400101"}
TO_OTTO = typed_values("Fremd, Otto", "8", "1940-01-01", "M")


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    node = await mesh.founder()
    await receive(node, 1, EVA)
    return node


async def receive(node, series, person):
    file = instance(f"{STUDY}.{series}.1", study=STUDY, series=f"{STUDY}.{series}", **person)
    await node.take_in(node.home.folder.parent / f"series{series}", {"image": file})


async def sign(node):
    await node.service.reports.sign(STUDY, "Normal", signer="Dr")


async def people(node):
    return {each.patient for each in await node.service.patients.people_in(STUDY)}


@pytest.mark.parametrize("part", [WHOLE_STUDY, StudyPart((f"{STUDY}.1",))])
@pytest.mark.parametrize(
    "corrections",
    [
        [TO_OTTO],
        [typed_values("Neu, Eva", None, None, None)],
        [typed_values(None, "8^^^RIS", None, None)],
        [TO_OTTO, typed_values(None, "9", None, None)],
    ],
)
async def test_a_report_follows_its_images_however_often_they_are_undone(node, corrections, part):
    received = await people(node)
    await correct(node, corrections[0])
    await sign(node)
    for values in corrections[1:]:
        await correct(node, values)
    (study,) = (await correct(node, None, part)).studies
    assert (study.images, study.taken_along, await people(node)) == (2, 1, received)
    assert not (await correct(node, None)).studies
    await correct(node, TO_OTTO)
    assert shown(node) == ["8", "8"]
    await correct(node, None)
    assert await people(node) == received


@pytest.mark.expensive
async def test_late_images_follow_at_all_clinics_even_after_the_undo(mesh, node):
    await correct(node, TO_OTTO)
    await receive(node, 2, OTTO)
    await receive(node, 3, EVA)
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    assert not (await correct(node, None)).two_patients
    await until(lambda: shown(other) == ["7"] * 3)
    await receive(node, 4, OTTO)
    assert shown(node) == ["7"] * 4


async def test_a_study_that_was_received_with_two_patients_has_both_again(node):
    await receive(node, 2, OTTO)
    await correct(node, TO_OTTO, patient="7")
    await receive(node, 3, OTTO)
    await sign(node)
    assert (await correct(node, None)).two_patients == (STUDY,)
    assert shown(node) == ["7", "8", "8", "8"]


async def test_a_stranger_who_arrived_meanwhile_is_not_taken_along(node):
    await correct(node, typed_values(None, "9", None, None))
    await receive(node, 2, OTTO)
    await correct(node, None)
    assert shown(node) == ["7", "8"]


async def test_nothing_is_left_of_a_correction_to_which_nothing_was_added(node):
    await sign(node)
    await correct(node, TO_OTTO)
    await correct(node, None)
    assert node.context.archive.corrections.of(STUDY) == ()


@pytest.mark.parametrize(("first_s", "after"), [(1, ["7", "7"]), (2**32, ["7", "8"])])
async def test_in_a_rebuilt_index_only_the_files_tell_late_images(node, first_s, after):
    await correct(node, TO_OTTO)
    await receive(node, 2, OTTO)
    node.context.archive._storage.index.write(
        lambda tx: tx.con.execute("UPDATE instances SET arrived_us = 1 << 60").rowcount
    )
    for file in node.home.archive.rglob("*.dcm"):
        at_s = first_s if b"Muster" in file.read_bytes() else 2**32
        os.utime(file, (at_s, at_s))
    await correct(node, None)
    assert shown(node) == after
