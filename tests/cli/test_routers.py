"""Hole punching between real nodes behind Linux routers, in network namespaces (PROTOCOL 14.8)."""

from contextlib import ExitStack

import pytest

from testbed.images import Study, write_slices
from testbed.internet import Quality
from testbed.namespaces import entered
from testbed.nodes import NotHere, wait_peer
from testbed.routers import RoutedMesh, Router, routed_mesh, set_router
from tests.canary.clinics import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.live, pytest.mark.no_fork, pytest.mark.timeout(180)]

LINE = Quality(upload_mbit=100, download_mbit=100, delay_s=0.02)

IMAGE_BYTES = 2 * 512 * 512


@pytest.fixture
def mesh(tmp_path):
    routers = {"West": Router.DROPS, "East": Router.DROPS}
    with ExitStack() as stack:
        try:
            running = stack.enter_context(routed_mesh(tmp_path, routers, LINE))
        except NotHere as missing:
            pytest.skip(str(missing))
        yield running


def relayed_share(mesh: RoutedMesh, study: Study, folder) -> float:
    """Fetch a new study of West at East, and return the share that the relay has received."""
    write_slices(study, 1, folder / study.uid, compressible=False)
    with entered("West"):
        mesh.clinics["West"].import_files(folder / study.uid)
    before = mesh.bytes_to_relay()
    assert mesh.fetch("East", study)["instances"] == 1
    return (mesh.bytes_to_relay() - before) / IMAGE_BYTES


def check_reports(mesh: RoutedMesh, connection: str) -> None:
    """Check that `ping` and `peers` name the connection, and advise a port only if it helps."""
    east = mesh.clinics["East"]
    ping = east.run("ping", "West")
    (peer,) = (peer for peer in east.run("peers")["peers"] if peer["name"] == "West")
    assert (ping["route"], ping["connection"]) == ("relayed", connection)
    assert (peer["verdict"], peer["connection"]) == ("relayed", connection)
    notes = " ".join(ping["notes"])
    has_failed = connection == "relayed"
    assert ("Hole punching has failed" in notes) == has_failed
    for text in (notes, peer["finding"]["mend"]):
        assert ("forwarded port" in text) == has_failed
        assert ("cannot have one" in text) == has_failed


def test_images_pass_the_relay_only_if_a_router_has_random_ports(mesh: RoutedMesh, tmp_path):
    assert relayed_share(mesh, Study(1), tmp_path) < 0.2
    check_reports(mesh, "punched")

    for clinic in mesh.clinics:
        set_router(clinic, Router.REJECTS)
    assert relayed_share(mesh, Study(2), tmp_path) < 0.2

    for clinic in mesh.clinics:
        set_router(clinic, Router.ANSWERS_BY_ICMP)
    assert min(relayed_share(mesh, Study(number), tmp_path) for number in (4, 5)) < 0.2

    set_router("West", Router.RANDOM_PORTS)
    assert relayed_share(mesh, Study(3), tmp_path) > 1
    check_reports(mesh, "relayed")


def test_searches_go_on_without_the_relay_and_its_finding_says_so(mesh: RoutedMesh):
    east = mesh.clinics["East"]
    mesh.relay.down()
    with entered("East"):
        wait_peer(east, lambda peer: "Searches still reach West" in peer["finding"]["what"])
        assert east.ask("/v1/find", {"keys": ["StudyInstanceUID=2.25.0"]})["complete"]
    assert "cut off" not in str(east.run("health", codes=(1,)))


def test_an_erasure_reaches_a_punched_holder_without_the_relay(mesh: RoutedMesh, tmp_path):
    west = mesh.clinics["West"]
    study = Study(1)
    relayed_share(mesh, study, tmp_path)
    mesh.relay.down()
    # East counts as unheard, because the request for its manifests needs a new link.
    west.run("erase", study.uid, "--reason", "wrong-patient", "--yes", codes=(1,))
    query = {"keys": [f"StudyInstanceUID={study.uid}"]}
    with entered("East"):
        wait_until(lambda: not mesh.clinics["East"].ask("/v1/find", query)["matches"])
