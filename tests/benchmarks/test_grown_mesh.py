"""The grown mesh, with few studies. All tests share one start."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshpacs.mesh.replication.presence import WEEK, unpack_hours
from meshpacs.node.core.home import Home
from meshpacs.node.core.init_join import read_stored_identity
from testbed.by_hand import USAGE, converse
from testbed.grown_mesh import EAST, HUB, NAMES, NORTH, RESTRICTED, SOUTH, GrownMesh, grown_mesh
from testbed.images import Study
from testbed.namespaces import entered
from testbed.nodes import Json, NotHere
from testbed.past_years import FIRST_STUDY

pytestmark = [pytest.mark.slow, pytest.mark.no_fork, pytest.mark.live, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GrownMesh]:
    folder: Path = tmp_path_factory.mktemp("grown")
    try:
        with grown_mesh(folder / "homes", studies=30, cache=folder / "cache") as running:
            yield running
    except NotHere as missing:
        pytest.skip(str(missing))


def ask(mesh: GrownMesh, name: str, path: str, **body: object) -> Json:
    with entered(name):
        return mesh.clinics[name].ask(path, body)


def test_the_nodes_are_healthy_and_know_each_others_hours(mesh: GrownMesh) -> None:
    assert {mesh.get(name, "/v1/health")["level"] for name in NAMES} == {"fine"}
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


def test_clinics_fail_and_return_as_a_person_types(mesh: GrownMesh) -> None:
    *_, unknown = converse(mesh, ["off east", "freeze South", "cut Hub", "cut West", "quit"])
    assert unknown == USAGE
    members = ask(mesh, NORTH, "/v1/find", keys=["PatientID=nobody"])["report"]["members"]
    assert [each["name"] for each in members if each["status"] == "answered"] == [NORTH]
    for name in (HUB, SOUTH, EAST):
        mesh.restore(name)
    mesh.wait_linked()
