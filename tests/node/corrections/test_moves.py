"""A series of the wrong patient is moved into the right patient's study."""

from io import BytesIO

import pydicom
import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.node.outgoing.gate import LocalUser
from tests.node.corrections.test_parts import FILES, SERIES, STUDY
from tests.node.whole_nodes import local_mesh
from tests.waiting import until
from tests.web.sharing.clinic import CT, file_of

TARGET = "1.2.8"


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


@pytest.fixture
async def node(mesh):
    node = await mesh.founder()
    right = file_of(
        "MR_small.dcm", StudyInstanceUID=TARGET, PatientID="8",
        SpecificCharacterSet="ISO_IR 192", PatientName="Łukasz^Otto",
    )  # fmt: skip
    await node.take_in(mesh.folder / "files", FILES | {"right": right})
    return node


def counts(node):
    return [len(node.context.archive.study_entries(uid)) for uid in (STUDY, TARGET)]


@pytest.mark.expensive
async def test_a_series_moves_at_all_clinics_without_its_former_patient_and_back(mesh, node):
    other, moves = await mesh.member("Ost", node), node.service.moves
    await other.fetch(STUDY)
    assert not (await moves.move(STUDY, SERIES, TARGET, confirmed=False)).moved
    assert counts(node) == [3, 1]
    await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    await other.fetch(TARGET)
    await until(lambda: counts(node) == counts(other) == [2, 2])
    study = await other.service.gate.open(LocalUser(), TARGET, None)
    (entry,) = (each for each in study.entries() if each.modality == "CT")
    data = bytes(study.reader(entry)(0, entry.size_bytes))
    read = pydicom.dcmread(BytesIO(data), force=True)
    assert (read.StudyInstanceUID, read.PatientID, read.PatientName) == (TARGET, "8", "Łukasz^Otto")
    assert read.PixelData == CT.PixelData
    assert b"Muster" not in data
    assert not read.OtherPatientIDsSequence
    await moves.undo(STUDY, SERIES, TARGET, confirmed=True)
    await until(lambda: counts(node) == counts(other) == [3, 1])


async def test_an_interrupted_move_is_continued_without_further_copies(node, monkeypatch):
    moves, erase = node.service.moves, node.service.erasures.erase

    async def fail(*arguments, confirmed, **keywords):
        if confirmed:
            raise LocalFault("The power is off.")
        return await erase(*arguments, confirmed=False, **keywords)

    monkeypatch.setattr(node.service.erasures, "erase", fail)
    with pytest.raises(LocalFault, match="power"):
        await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [3, 2]
    monkeypatch.setattr(node.service.erasures, "erase", erase)
    await moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [2, 2]


async def test_a_move_does_not_end_a_restriction_of_what_may_be_one_person(node):
    await node.service.restrictions.restrict("7")
    with pytest.raises(LocalFault, match="restricted"):
        await node.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
    assert counts(node) == [3, 1]


async def test_only_the_owner_moves(mesh, node):
    other = await mesh.member("Ost", node)
    for uid in (STUDY, TARGET):
        await other.fetch(uid)
    with pytest.raises(LocalFault, match="another clinic's"):
        await other.service.moves.move(STUDY, SERIES, TARGET, confirmed=True)
