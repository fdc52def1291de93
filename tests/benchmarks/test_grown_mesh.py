"""The grown mesh, with few studies, and the benchmarks in it. All tests share one start."""

from collections.abc import Callable, Iterator

import pytest

from benchmarks import absence, dicom, web
from benchmarks.measurement import BenchmarkContext, Figure, at_least, under
from benchmarks.practice import AS_IF_ALONE, FAILURES, Practice, running_practice
from meshpacs.mesh.replication.presence import WEEK, unpack_hours
from meshpacs.node.core.home import Home
from meshpacs.node.core.stored_identity import read_stored_identity
from testbed.by_hand import USAGE, converse
from testbed.grown_mesh import EAST, HUB, NAMES, NORTH, RESTRICTED, SOUTH, GrownMesh
from testbed.images import Study, write_slices
from testbed.namespaces import entered
from testbed.nodes import Json, NotHere
from testbed.past_years import FIRST_STUDY

pytestmark = [
    pytest.mark.release,
    pytest.mark.slow,
    pytest.mark.no_fork,
    pytest.mark.live,
    pytest.mark.timeout(400),
]


@pytest.fixture(scope="module")
def practice(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Practice]:
    folder = tmp_path_factory.mktemp("grown")
    write_slices(Study(0), 2, folder / "CT")
    context = BenchmarkContext(
        folder, quick=True, rounds=1, seed=1, say=print, image_folders=[folder / "CT"]
    )
    try:
        with running_practice(context, folder / "cache") as running:
            yield running
    except NotHere as missing:
        pytest.skip(str(missing))


@pytest.fixture(scope="module", autouse=True)
def first_troubles(practice: Practice) -> list[Json]:
    """The problems of all nodes, before a test lets one fail."""
    return [each for name in NAMES for each in practice.mesh.get(name, "/v1/health")["troubles"]]


@pytest.fixture
def mesh(practice: Practice) -> GrownMesh:
    return practice.mesh


def measured(bench: Callable[[Practice], list[Figure]], practice: Practice) -> dict[str, Figure]:
    try:
        return {figure.name: figure for figure in bench(practice)}
    except NotHere as missing:
        pytest.skip(str(missing))


def ask(mesh: GrownMesh, name: str, path: str, **body: object) -> Json:
    with entered(name):
        return mesh.clinics[name].ask(path, body)


def test_the_nodes_begin_healthy(first_troubles: list[Json]) -> None:
    assert first_troubles == []


def test_the_nodes_know_each_others_hours(mesh: GrownMesh) -> None:
    members = read_stored_identity(Home(mesh.clinics[NORTH].home)).roster.members().values()
    assert sorted(unpack_hours(each.hours).bit_count() for each in members) == [55, 55, 55, WEEK]


def test_an_old_study_has_a_copy_and_is_fetched_over_the_line(mesh: GrownMesh) -> None:
    study = Study(FIRST_STUDY)
    assert mesh.holders(NORTH, study) == [HUB]
    before = mesh.line_bytes(SOUTH)
    ask(mesh, SOUTH, "/v1/fetch", study_uid=study.uid)
    assert mesh.line_bytes(SOUTH) > before
    keys = [f"StudyInstanceUID={study.uid}"]
    assert ask(mesh, SOUTH, "/v1/find", keys=keys, scope="local")["matches"]


def test_only_north_finds_the_restricted_patient(mesh: GrownMesh) -> None:
    keys = [f"PatientID={RESTRICTED.patient_id}"]
    assert [name for name in NAMES if ask(mesh, name, "/v1/find", keys=keys)["matches"]] == [NORTH]


def test_searches_are_covered_while_the_practices_are_off(practice: Practice) -> None:
    assert measured(absence.bench, practice)[absence.AT_HOLDER].goal == under(1.5)


def test_each_request_is_compared_with_a_lone_node_and_orthanc(practice: Practice) -> None:
    figures = measured(web.bench, practice)
    for row in (web.SERIES, web.METADATA):
        assert figures[f"CT, {row}: time of node : lone node"].goal == AS_IF_ALONE
        assert figures[f"CT, small, {row}: node : Orthanc"].goal == at_least(1)
    for row in (web.SERIES, web.METADATA, web.FRAME, web.JPEG):
        assert figures[f"CT, small, {row} {web.PAUSED}: node : Orthanc"].processor
    for row in (web.STUDY, web.TLS, web.COLD, web.CHANGED, f"small, {web.NEW_CHECK}"):
        assert figures[f"CT, {row}: time of node : lone node"].processor
    assert all(figures[f"{web.FIRST_IMAGE}, {each}: delay"].goal for each in FAILURES)
    assert figures[web.THUMBNAIL].goal == under(10)
    assert figures["memory of the node"].median > 10


def test_each_transfer_is_compared_with_a_lone_node_and_orthanc(practice: Practice) -> None:
    figures = measured(dicom.bench, practice)
    assert figures[f"CT, {dicom.STORE}: node : bare archive"].median > 0
    for row, goal in dicom.GOALS.items():
        assert figures[f"CT, {row}: node : Orthanc"].goal == goal
    for row in (dicom.GET, dicom.MOVE, dicom.STORE, dicom.STORE_PARALLEL):
        assert figures[f"CT, {row}: node : Orthanc"].processor
        assert figures[f"CT, {row}: time of node : lone node"].processor
    assert all(figures[f"{dicom.FIRST_IMAGE}, {each}: delay"].goal for each in FAILURES)
    assert figures[f"rate of {dicom.REPLICATED} : without"].goal == at_least(0.95)
    assert figures[f"CT, {dicom.REMOTE}: slow holder on : off"].goal == dicom.SLOW_HOLDER_GOAL


def test_clinics_fail_and_return_as_a_person_types(mesh: GrownMesh) -> None:
    *_, unknown = converse(mesh, ["off east", "freeze South", "cut Hub", "cut West", "quit"])
    assert unknown == USAGE
    members = ask(mesh, NORTH, "/v1/find", keys=["PatientID=nobody"])["report"]["members"]
    assert [each["name"] for each in members if each["status"] == "answered"] == [NORTH]
    for name in (HUB, SOUTH, EAST):
        mesh.restore(name)
    mesh.wait_linked()
