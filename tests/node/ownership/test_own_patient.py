"""At an owner, all of a study has that owner's patient."""

import io

import pydicom
import pytest

from meshpacs.archive.versions import conflicts
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.dataset.attributes import (
    PATIENT_ID,
    PATIENT_NAME,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.node.audit.messages import Event
from meshpacs.node.corrections.correction_notes import signed_rules
from meshpacs.node.outgoing.gate import LocalUser, sending_to
from meshpacs.query.query import Query
from tests.mesh.fetching.fetch_nodes import STUDY
from tests.node.ownership.test_co_owners import (
    ANNA,
    CD,
    IMAGES,
    LATE,
    OLGA,
    correct,
    exchange,
    listed,
    told,
    two_owners,
    version,
)
from tests.node.stored_files import changed, store
from tests.node.test_additions import shown
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

ALL_OURS = [("4711", ANNA)] * len(IMAGES)


@pytest.fixture
async def mesh(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        yield mesh


async def with_copy(mesh):
    south = await mesh.founder("South", issuer="S")
    west = await mesh.member("West", south, issuer="W")
    await store(south, "CT1", *IMAGES)
    await exchange(west)
    return south, west


async def sent(node):
    """The patient in each instance, as a workstation gets it."""
    study = await node.service.gate.open(LocalUser(), STUDY, None)
    correction = await study.correction()
    files = (study._contents.file_content(e.root, "", correction)[1] for e in study.entries())
    data_sets = (pydicom.dcmread(io.BytesIO(b"".join(pieces))) for pieces in files)
    return sorted((data.PatientID, str(data.PatientName)) for data in data_sets)


async def found(node, number, level=Level.STUDY):
    return len((await node.find(Query(level, ((PATIENT_ID, (number,)),)))).matches)


async def rebuild_index(node):
    await node.stop()
    for file in node.home.archive.glob("index.sqlite*"):
        file.unlink()
    await node.start()


@pytest.mark.parametrize("part", [CD, CD[3:6]], ids=["whole", "part"])
@pytest.mark.parametrize("order", ["cd", "copy", "viewed copy"])
async def test_a_cd_gives_all_of_its_study_our_patient_in_any_order(mesh, order, part):
    if order == "cd":
        south, west = await two_owners(mesh, part)
        await exchange(west)
    else:
        south, west = await with_copy(mesh)
        if order == "viewed copy":
            with sending_to("VIEWER"):
                await west.service.gate.open(LocalUser(), STUDY, Event.OPENED)
        await store(west, "IMPORTER", *part)
    assert (await sent(west), await listed(west)) == (ALL_OURS, ("4711", "W"))
    assert len(west.service.ownership.our_instances(STUDY)) == len(part)
    await exchange(south, west)
    assert (await sent(west), await listed(south)) == (ALL_OURS, ("7", "S"))
    assert shown(south, PATIENT_ID) == {"7"}
    for node in (south, west):
        assert (await node.service.corrections.undecided(), told(node)) == ([], [])
        assert not node.context.archive.correction(STUDY)


async def test_the_rest_has_our_patient_before_it_is_fetched(mesh):
    _, west = await two_owners(mesh, CD[:3])
    query = Query(Level.IMAGE, ((STUDY_INSTANCE_UID, (STUDY,)),), (PATIENT_ID,))
    matches = (await west.find(query)).matches
    assert [first_text(match.record, PATIENT_ID) for match in matches] == ["4711"] * len(IMAGES)
    metadata = await west.service.retrievals.find_metadata(STUDY)
    assert [b'"4711"' in document for document in metadata.documents()] == [True] * len(IMAGES)


async def test_another_persons_series_is_never_given_our_patient(mesh):
    south, west = await two_owners(mesh, CD[:3])
    await store(south, "CT1", changed(LATE, PatientID="8", PatientName=OLGA))
    await exchange(west)
    assert await sent(west) == [*ALL_OURS, ("8", OLGA)]


async def test_the_rest_follows_our_correction_and_no_note_names_the_other_version(mesh):
    south, west = await two_owners(mesh, CD[:3])
    await exchange(west)
    await correct(west, {PATIENT_ID: "4712", PATIENT_NAME: OLGA}, south)
    assert await sent(west) == [("4712", OLGA)] * len(IMAGES)
    rules = signed_rules(west.service.corrections._store, STUDY)
    assert [rule.old_values[PATIENT_ID] for _, rule in rules] == [("4711",)]
    await correct(west, None, south)
    assert (await sent(west), shown(west, PATIENT_ID)) == (ALL_OURS, {"4711"})


async def test_the_rest_leaves_our_patient_if_its_owner_names_another_person(mesh):
    south, west = await two_owners(mesh, CD[:3])
    await exchange(west)
    await correct(south, {PATIENT_ID: "8"}, west)
    assert await sent(west) == ALL_OURS
    await correct(south, {PATIENT_NAME: OLGA}, west)
    assert await sent(west) == [*ALL_OURS[:3], *[("8", OLGA)] * 5]


async def test_our_patient_goes_with_our_erased_part(mesh):
    _, west = await with_copy(mesh)
    await store(west, "IMPORTER", *CD[:3])
    await west.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    assert (set(await sent(west)), shown(west, PATIENT_ID)) == ({("7", ANNA)}, {"7"})
    assert not west.context.archive.applied_correction(STUDY)


async def test_our_patient_returns_with_a_rebuilt_index(mesh):
    _, west = await with_copy(mesh)
    await store(west, "IMPORTER", *CD[3:6])
    await rebuild_index(west)
    await until(lambda: shown(west, PATIENT_ID) == {"4711"})
    assert (await sent(west), await listed(west)) == (ALL_OURS, ("4711", "W"))


async def test_a_cd_that_an_earlier_release_has_set_aside_is_used(mesh, monkeypatch):
    _, west = await with_copy(mesh)
    with monkeypatch.context() as older:
        older.setattr(conflicts, "activate_own_version", lambda *_: False)
        await store(west, "IMPORTER", *CD[:3])
    assert await west.service.corrections.undecided() == [STUDY]
    await west.stop()
    await west.start()
    await until(lambda: not west.context.archive.studies_in_conflict())
    assert await sent(west) == ALL_OURS


@pytest.mark.parametrize("number", ["7", "4711"])
async def test_a_third_clinic_retrieves_the_version_that_it_has_found(mesh, number):
    south, west = await two_owners(mesh, CD)
    east = await mesh.member("East", south, issuer="E")
    await until(lambda: east.context.connections.control(west.context.node))
    assert await found(east, number)
    assert (await listed(east))[0] == number
    await exchange(east)
    assert version(east) == version(south if number == "7" else west)


async def test_only_its_owner_finds_a_version_with_the_denied_patient(mesh):
    south, west = await two_owners(mesh, [changed(f, IssuerOfPatientID="S") for f in IMAGES])
    other = {"StudyInstanceUID": "1.9", "SeriesInstanceUID": "1.9.1", "SOPInstanceUID": "1.9.1.1"}
    earlier = changed(IMAGES[0], IssuerOfPatientID="S", **other)
    await south.take_in(mesh.folder / "own", {"1": earlier})
    await south.service.fetcher.copy(STUDY, [west.context.node], south.context.connections.bulk)
    await south.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    await until(lambda: told(west) and all(n.context.archive.misfiled for n in (south, west)))
    assert version(south) == version(west)  # the copy stays
    assert (await found(south, "7"), await found(west, "7")) == (1, 2)
    patients = await south.find(Query(Level.PATIENT, ((PATIENT_ID, ("7",)),)), local_only=True)
    assert len(patients.matches) == 1
    with pytest.raises(NoHolderFound):
        await sent(south)
    await correct(west, {PATIENT_ID: "8", PATIENT_NAME: OLGA}, south)
    assert (await found(south, "7"), await found(south, "8")) == (1, 1)
