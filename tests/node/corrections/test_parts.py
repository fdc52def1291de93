"""Corrections of single series and instances."""

from contextlib import nullcontext

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    SOP_INSTANCE_UID,
    Level,
    first_text,
    tag_of,
)
from meshpacs.mesh.signed_notes.study_notes import Act
from meshpacs.node.corrections.patient_corrections import StudyPart, typed_values
from meshpacs.query.query import Query
from tests.dataset.small_files import instance
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.sharing.clinic import file_of

STUDY = "1.2.7"
FILES = {
    uid: file_of(
        "CT_small.dcm", StudyInstanceUID=STUDY, SeriesInstanceUID=uid[:-2], SOPInstanceUID=uid,
        PatientID="7", PatientName="Muster^Eva",
    )
    for uid in ("1.2.7.1.1", "1.2.7.1.2", "1.2.7.2.1")
}  # fmt: skip
SERIES, IMAGE = StudyPart(series=("1.2.7.2",)), StudyPart(instances=("1.2.7.1.2",))


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    node = await mesh.founder()
    await node.take_in(mesh.folder / "files", FILES)
    return node


def shown(node, tag=PATIENT_ID):
    rows = node.context.archive.search(Query(Level.IMAGE, (), (SOP_INSTANCE_UID, tag))).rows
    found = {first_text(row.record, SOP_INSTANCE_UID): first_text(row.record, tag) for row in rows}
    return [found[uid] for uid in sorted(found)]


async def correct(node, values, part=None, patient=""):
    corrections = node.service.patient_corrections
    return await corrections.correct(STUDY, patient, values, part or StudyPart(), confirmed=True)


@pytest.mark.expensive
@pytest.mark.parametrize(("part", "after"), [(SERIES, ["7", "7", "8"]), (IMAGE, ["7", "8", "7"])])
async def test_only_the_part_changes_at_all_clinics_until_it_is_undone(mesh, node, part, after):
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    await correct(node, {PATIENT_ID: "8"}, part)
    await until(lambda: shown(node) == shown(other) == after)
    await correct(node, None, part)
    await until(lambda: shown(node) == shown(other) == ["7", "7", "7"])


async def test_a_later_correction_of_the_rest_leaves_the_part_alone(node):
    await correct(node, {PATIENT_ID: "8"}, IMAGE)
    await correct(node, {PATIENT_NAME: "Meier^Eva"}, patient="7")
    assert shown(node) == ["7", "8", "7"]
    assert shown(node, PATIENT_NAME) == ["Meier^Eva", "Muster^Eva", "Meier^Eva"]


async def test_undoing_a_part_keeps_the_correction_of_the_study(node):
    await correct(node, {PATIENT_ID: "9"})
    await correct(node, {PATIENT_ID: "8"}, SERIES)
    await correct(node, None, SERIES)
    assert shown(node) == ["9", "9", "9"]


async def test_a_series_that_the_study_lacks_is_named(node):
    with pytest.raises(LocalFault, match=r"no series 1\.2\.3"):
        await correct(node, {PATIENT_ID: "8"}, StudyPart(series=("1.2.3",)))


async def test_a_correction_applies_when_the_files_are_imported_again(mesh, node):
    await correct(node, {PATIENT_ID: "8"})
    archive = node.context.archive
    archive.remove_study(STUDY, archive.study_entries(STUDY))
    archive.corrections.forget(STUDY)
    await node.take_in(mesh.folder / "files", FILES)
    assert shown(node) == ["8", "8", "8"]


@pytest.mark.expensive
async def test_a_successor_keeps_the_correction_of_imported_files_and_can_undo_it(mesh):
    founder = await mesh.founder()
    old, new = await mesh.member("Alt", founder), await mesh.member("Neu", founder)
    await old.take_in(mesh.folder / "files", FILES)
    await correct(old, {PATIENT_ID: "8"})
    signer, notes = (each.service.corrections._store for each in (founder, new))
    await until(lambda: notes.table.notes.all(Act.CORRECT))
    origin = old.context.node
    await old.stop()
    await founder.service.membership.revoke("Alt")
    handover = await signer.write(Act.HANDOVER, origin, sealed=new.context.node, as_founder=True)
    founder.service.corrections._exchange.contact()
    await notes.write(Act.ACCEPT, handover.digest)
    await until(lambda: new.service.ownership.owner_of(origin) == new.context.node)
    await new.take_in(mesh.folder / "files", FILES)
    assert shown(new) == ["8", "8", "8"]
    await correct(new, None)
    await new.context.executor.write(new.service.corrections._use_notes)
    assert shown(new) == ["7", "7", "7"]


async def test_a_holder_that_has_lost_its_index_shows_the_correction_again(mesh, node):
    other = await mesh.member("Ost", node)
    await other.fetch(STUDY)
    await correct(node, {PATIENT_ID: "8"})
    await until(lambda: shown(other) == ["8", "8", "8"])
    await other.stop()
    for file in other.home.archive.glob("index.sqlite*"):
        file.unlink()
    await other.start()
    await until(lambda: shown(other) == ["8", "8", "8"])


async def people(node):
    found = await node.service.patients.people_in("1.7")
    return sorted(each.patient.patient_name for each in found)


def of_one_study(series, name, born):
    person = {"PatientID": "70", "PatientName": name, "PatientBirthDate": born}
    return {series: instance(f"1.7.{series}.1", study="1.7", series=f"1.7.{series}", **person)}


@pytest.mark.parametrize(
    ("name", "born", "count"),
    [
        ("Fremd^Karl", "19400101", 2),
        ("Fremd^Karl", "19700214", 2),
        ("MUELLER^EVA^^DR.", "19700215", 2),
        ("MUELLER^EVA^^DR.", "19700214", 1),
        ("Unknown^Female", "19500101", 1),
        ("Neu^Eva", "19000101", 1),
        ("^^", "19400101", 1),
    ],
)
async def test_another_name_or_birth_date_under_one_id_are_two_patients_at_all_holders(
    mesh, node, tmp_path, name, born, count
):
    await node.take_in(tmp_path / "a", of_one_study("2", "Müller^Eva", "19700214"))
    await node.take_in(tmp_path / "b", of_one_study("1", name, born))
    other = await mesh.member("Ost", node)
    await other.fetch("1.7")
    assert node.service.context.archive.split_studies.join() == 0
    assert len(await people(node)) == len(await people(other)) == count
    found = await other.service.finder.find_quickly(Query(Level.STUDY, ((PATIENT_ID, ("70",)),)))
    sizes = [each.record[tag_of("NumberOfStudyRelatedInstances")] for each in found.matches]
    assert sizes == [(str(2 // count),)] * count
    with pytest.raises(LocalFault, match="two patients") if count > 1 else nullcontext():
        await other.service.reports.sign("1.7", "Normal", signer="Dr")


@pytest.mark.parametrize(
    ("part", "number", "after"),
    [
        (StudyPart(("1.7.1",)), "71", ["Alt^Eva", "Neu^Eva"]),
        (StudyPart(), None, ["Neu^Eva"]),
    ],
)
async def test_one_or_both_of_two_patients_with_one_id_are_corrected(
    node, tmp_path, part, number, after
):
    await node.take_in(tmp_path / "a", of_one_study("2", "Alt^Eva", "19700214"))
    await node.take_in(tmp_path / "b", of_one_study("1", "Fremd^Karl", "19400101"))
    values = typed_values("Neu, Eva", number, "1950-05-05", None)
    done = await node.service.patient_corrections.correct("1.7", "", values, part, confirmed=True)
    assert done.two_patients == ("1.7",) * (len(after) - 1)
    assert await people(node) == after
