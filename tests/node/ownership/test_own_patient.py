"""All of a co-owned study has one patient: an owner's own, or that of the version shown."""

import io

import pydicom
import pytest
from pydicom.filereader import read_dataset

from meshpacs.archive.versions import conflicts
from meshpacs.common.fetch_results import NoHolderFound
from meshpacs.dataset.attributes import (
    ISSUER_OF_PATIENT_ID,
    PATIENT_ID,
    PATIENT_NAME,
    SERIES_INSTANCE_UID,
    STUDY_INSTANCE_UID,
    Level,
    first_text,
)
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.node.audit.messages import Event
from meshpacs.node.corrections.correction_notes import signed_rules
from meshpacs.node.outgoing.gate import LocalUser, sending_to
from meshpacs.query.query import Query
from tests.dicom.running_server import FakeAeRegistry
from tests.dicom.scp.retrieving_client import connected, get
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.incoming.test_arrival_gate import shown
from tests.node.ownership.test_co_owners import (
    ANNA,
    BORN,
    CD,
    IMAGES,
    LATE,
    OLGA,
    can_prove,
    correct,
    exchange,
    listed,
    told,
    two_owners,
    version,
)
from tests.node.stored_files import changed, store
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

ALL_OURS = [("4711", ANNA)] * len(IMAGES)
OURS = changed(instance(1, series="6"), **BORN)
MARRIED = "Klee^Anna"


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


async def retrieved(node, *series, **options):
    """The status of a C-GET, and the Patient ID in each instance."""
    keys = [(STUDY_INSTANCE_UID, (STUDY,)), *((SERIES_INSTANCE_UID, (uid,)) for uid in series)]
    async with connected(node.service, **options) as requestor:
        result = await get(requestor, keys, level=Level.SERIES if series else Level.STUDY)
    data_sets = (read_dataset(io.BytesIO(data), False, True) for data in result.instances.values())
    return result.end.status, sorted(data.PatientID for data in data_sets)


async def third_clinic(mesh, *owners):
    east = await mesh.member("East", owners[0], issuer="E")
    await until(lambda: all(east.context.connections.control(o.context.node) for o in owners))
    return east


async def copy_all(holder, *owners):
    nodes = [owner.context.node for owner in owners]
    await holder.service.fetcher.copy(STUDY, nodes, holder.context.connections.bulk)


async def found_here(node, number):
    """The issuer of each study that this node's archive has under a Patient ID."""
    result = await node.find(Query(Level.STUDY, ((PATIENT_ID, (number,)),)), local_only=True)
    return [first_text(match.record, ISSUER_OF_PATIENT_ID) for match in result.matches]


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
        assert not node.context.archive.corrections.of(STUDY)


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
    assert not west.context.archive.corrections.applied(STUDY)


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
    await until(lambda: not west.context.archive.versions.studies_in_conflict())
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


@pytest.mark.parametrize("name", [ANNA, MARRIED])
@pytest.mark.parametrize(("number", "issuer"), [("7", "S"), ("4711", "W")])
async def test_a_third_clinic_retrieves_all_with_the_listed_patient(mesh, number, issuer, name):
    cd = [changed(file, PatientName=name) for file in (*CD[:3], changed(OURS, PatientID="4711"))]
    east = await third_clinic(mesh, *await two_owners(mesh, cd))
    assert await found(east, number) == 1
    for _ in range(2):
        assert await listed(east) == (number, issuer)
        assert await retrieved(east) == (0, [number] * 9)
    assert await found_here(east, number) == [issuer]


async def test_a_late_series_alone_has_the_listed_patient_at_a_third_clinic(mesh):
    south, west = await two_owners(mesh, CD)
    await store(south, "CT1", LATE)
    east = await third_clinic(mesh, south, west)
    assert await found(east, "4711")
    late = pydicom.dcmread(io.BytesIO(LATE)).SeriesInstanceUID
    assert await retrieved(east, late) == (0, ["4711"])
    assert await retrieved(east) == (0, ["4711"] * 9)


@pytest.mark.parametrize("part", [CD, CD[:3]], ids=["whole", "part"])
@pytest.mark.parametrize("is_denied", [False, True])
async def test_a_match_with_one_owners_patient_labels_the_others_version(mesh, part, is_denied):
    south, west = await two_owners(mesh, part)
    east = await third_clinic(mesh, south, west)
    for node, number, uid in ((east, "55", "1.8"), (west, "4711", "1.9"), (south, "7", "1.10")):
        uids = {"SeriesInstanceUID": f"{uid}.1", "SOPInstanceUID": f"{uid}.1.1"}
        file = changed(LATE, PatientID=number, StudyInstanceUID=uid, **uids)
        await node.take_in(mesh.folder / uid, {"1": file})
    await east.service.match_decisions.decide("1.8", "1.9", "dora", same=True)
    if is_denied:
        await east.service.match_decisions.decide("1.8", "1.10", "dora", same=False)
    assert await found(east, "7")
    registry = FakeAeRegistry(RemoteAe("TEST", "*", local_ids=True))
    for _ in range(2):
        sent_ids = await retrieved(east, ae_registry=registry)
        assert sent_ids == (0, ["7" if is_denied else "55"] * 8)


async def holder_of_a_partial_cd(mesh):
    """A third clinic that shows the CD's version, and has a copy for both owners."""
    south, west = await two_owners(mesh, CD[:3])
    east = await third_clinic(mesh, south, west)
    await copy_all(east, west)
    await copy_all(east, south, west)
    return south, west, east


async def test_a_holder_shows_one_patient_and_keeps_and_finds_both_versions(mesh):
    south, west, east = await holder_of_a_partial_cd(mesh)
    assert (await listed(east), await retrieved(east)) == (("4711", "W"), (0, ["4711"] * 8))
    assert can_prove(east, (*version(south), *version(west)))
    assert (await found_here(east, "7"), await found_here(east, "4711")) == (["S"], ["W"])
    assert await retrieved(south) == (0, ["7"] * 8)
    await store(south, "CT1", changed(LATE, PatientID="8", PatientName=OLGA))
    assert await retrieved(east) == (0xB000, [*["4711"] * 8, "8"])
    assert await found_here(east, "8") == ["S"]


async def test_a_holder_follows_the_correction_and_erasure_of_the_version_that_it_shows(mesh):
    south, west, east = await holder_of_a_partial_cd(mesh)
    await correct(west, {PATIENT_ID: "4712"}, south, east)
    assert await sent(east) == [("4712", ANNA)] * 8
    await west.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    await until(lambda: shown(east, PATIENT_ID) == {"7"})
    assert await retrieved(east) == (0, ["7"] * 8)


async def test_a_holder_that_imports_the_cd_too_shows_its_own_patient(mesh):
    *_, east = await holder_of_a_partial_cd(mesh)
    await store(east, "IMPORTER", *(changed(file, PatientID="55") for file in IMAGES[2:5]))
    assert (await sent(east), await listed(east)) == ([("55", ANNA)] * 8, ("55", "E"))


@pytest.mark.parametrize("part", [CD, CD[:3]], ids=["whole", "part"])
async def test_the_first_retrieval_after_an_import_does_not_warn(mesh, part):
    south, west = await two_owners(mesh, part)
    assert await retrieved(west) == (0, ["4711"] * 8)
    assert await retrieved(south) == (0, ["7"] * 8)


@pytest.mark.parametrize("order", ["cd", "copy"])
async def test_a_cd_with_her_married_name_gives_the_rest_our_patient(mesh, order):
    cd = [changed(file, PatientName=MARRIED) for file in CD[:3]]
    if order == "cd":
        _, west = await two_owners(mesh, cd)
    else:
        _, west = await with_copy(mesh)
        await west.take_in(mesh.folder / "cd", {str(at): file for at, file in enumerate(cd)})
    assert await retrieved(west) == (0, ["4711"] * 8)
    assert (await sent(west), await listed(west)) == ([("4711", MARRIED)] * 8, ("4711", "W"))


async def test_a_co_owners_patient_id_never_gets_our_issuer(mesh):
    _, west = await with_copy(mesh)
    # Our own images name two people, so the rest cannot get our patient.
    stranger = changed(OURS, PatientID="9", PatientName=OLGA)
    await west.take_in(mesh.folder / "first", {"1": CD[0], "2": stranger})
    await until(lambda: not west.context.archive.corrections.applied(STUDY))
    await west.take_in(mesh.folder / "second", {"1": CD[1]})
    tags = PATIENT_ID, ISSUER_OF_PATIENT_ID
    rows = west.context.archive.search(Query(Level.STUDY, (), tags)).rows
    ids = {tuple(first_text(row.record, tag) for tag in tags) for row in rows}
    assert ids == {("7", "S"), ("4711", "W"), ("9", "W")}


async def test_only_its_owner_finds_a_version_with_the_denied_patient(mesh):
    south, west = await two_owners(mesh, [changed(f, IssuerOfPatientID="S") for f in IMAGES])
    other = {"StudyInstanceUID": "1.9", "SeriesInstanceUID": "1.9.1", "SOPInstanceUID": "1.9.1.1"}
    earlier = changed(IMAGES[0], IssuerOfPatientID="S", **other)
    await south.take_in(mesh.folder / "own", {"1": earlier})
    await south.service.fetcher.copy(STUDY, [west.context.node], south.context.connections.bulk)
    await south.service.erasures.erase(STUDY, "wrong-patient", confirmed=True)
    await until(
        lambda: told(west) and all(n.context.archive.visibility.misfiled for n in (south, west))
    )
    assert version(south) == version(west)  # the copy stays
    assert (await found(south, "7"), await found(west, "7")) == (1, 2)
    patients = await south.find(Query(Level.PATIENT, ((PATIENT_ID, ("7",)),)), local_only=True)
    assert len(patients.matches) == 1
    with pytest.raises(NoHolderFound):
        await sent(south)
    await correct(west, {PATIENT_ID: "8", PATIENT_NAME: OLGA}, south)
    assert (await found(south, "7"), await found(south, "8")) == (1, 1)
