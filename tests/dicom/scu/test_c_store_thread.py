"""A thread sends most instances of a C-GET or C-MOVE, and the receiver notices no difference."""

import socket
import sys
from contextlib import asynccontextmanager

import pytest

from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.connection import ThreadConnection
from meshpacs.dicom.protocol import statuses
from meshpacs.dicom.protocol.messages import StoreRequest
from meshpacs.dicom.scu import c_store_thread
from meshpacs.dicom.tcp_transport import TcpTransport
from tests.dataset.small_files import dataset, store
from tests.dicom.running_server import running_server
from tests.dicom.scp.retrieving_client import connected, get
from tests.dicom.scp.test_c_get_move import MOVE_PAIRS, STUDY_UID, KnownAes, move
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import local_mesh

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="no thread uses a socket there")

WANTED = [(STUDY_UID, ("1.2.3.1",))]
SERIES = {f"1.{n}": dataset(f"1.{n}", pixels=b"<%d>" % n * (99 - n)) for n in range(10, 30)}


@pytest.fixture(autouse=True)
def by_thread(monkeypatch):
    """The SOP Instance UIDs that threads have sent."""
    sent, send = [], ThreadConnection.send

    def noting(self, context, command, data=b""):
        if isinstance(command, StoreRequest):
            sent.append(command.sop_uid)
        send(self, context, command, data)

    monkeypatch.setattr(ThreadConnection, "send", noting)
    return sent


@asynccontextmanager
async def holder(folder):
    async with local_mesh(folder) as mesh:
        node = await mesh.founder()
        for sop_uid, data in SERIES.items():
            store(node.context.archive, data, sop_uid)
        yield node


@pytest.mark.parametrize("receiver", ["quick", "answers late", "reads slowly"])
async def test_a_get_sends_and_counts_each_instance_once(
    tmp_path, monkeypatch, by_thread, receiver
):
    send = TcpTransport.send_nowait
    if receiver == "answers late":
        monkeypatch.setattr(c_store_thread, "THREAD_S", 0)
    if receiver == "reads slowly":
        monkeypatch.setattr(TcpTransport, "send_nowait", lambda to, part, *_: send(to, part[:99]))
    async with holder(tmp_path) as node, connected(node.service) as requestor:
        for answer, counts in ((0, (20, 0, 0)), (0xA700, (0, 20, 0)), (0xB007, (0, 0, 20))):
            result = await get(requestor, WANTED, answer=answer)
            assert (result.instances, result.counts[1:]) == (SERIES, counts)
    assert by_thread == list(SERIES)[1:] * 3


async def test_a_cancelled_get_counts_exactly_what_was_sent(tmp_path):
    async with holder(tmp_path) as node, connected(node.service) as requestor:
        result = await get(requestor, WANTED, cancel_after=5)
        assert (result.end.status, result.counts) == (statuses.CANCELLED, (14, 6, 0, 0))
        assert len(result.instances) == 6
        assert (await get(requestor, WANTED)).instances == SERIES


async def test_damaged_instances_fail_alone(tmp_path):
    async with holder(tmp_path) as node, connected(node.service) as requestor:
        for path in tmp_path.rglob("*.dcm"):
            path.write_bytes(path.read_bytes().replace(b"<12>", b"<..>").replace(b"<25>", b"<..>"))
        result = await get(requestor, WANTED)
    assert result.failed == ("1.12", "1.25")
    assert result.instances == {u: data for u, data in SERIES.items() if u not in result.failed}


async def test_each_instance_of_a_corrected_study_is_corrected(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        node = await mesh.founder()
        for name in ("Mutser^Eva", "Muster^Eva"):
            for uid in ("1.1", "1.2", "1.3"):
                store(node.context.archive, dataset(uid, PatientName=name, PatientID="7"), uid)
        node.context.archive.versions.correct_resent_studies()
        async with connected(node.service) as requestor:
            result = await get(requestor, WANTED)
    assert [b"Muster^Eva" in data for data in result.instances.values()] == [True] * 3


async def test_a_move_goes_on_after_its_association_is_lost(tmp_path, monkeypatch, by_thread):
    send, receiver = ThreadConnection.send, FakeNodeService()

    def breaking(self, context, command, data=b""):
        if data == SERIES["1.20"]:
            self._transport.shutdown(socket.SHUT_RDWR)
        send(self, context, command, data)

    monkeypatch.setattr(ThreadConnection, "send", breaking)
    async with holder(tmp_path) as node, running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(node.service, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            result = await move(requestor, "WARD", WANTED)
    assert result.counts == (None, 20, 0, 0)
    assert receiver.arrived == list(SERIES.values())
    assert by_thread == list(SERIES)[1:]
