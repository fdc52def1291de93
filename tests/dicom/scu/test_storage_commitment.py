"""Storage commitment as SCU (PS3.4 J.3)."""

from functools import partial
from typing import Any

import pytest
import trio
from pynetdicom import AE, evt

from meshpacs.common.errors import Unavailable
from meshpacs.common.instances import InstanceReference
from meshpacs.dataset.uids import STORAGE_COMMITMENT
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol.messages import EventReportResponse, Response
from meshpacs.dicom.protocol.pdu import RoleSelection
from meshpacs.dicom.protocol.storage_commitment import (
    CommitmentReport,
    event_report_request,
    write_commitment_report,
)
from meshpacs.dicom.scu import storage_commitment
from meshpacs.dicom.scu.requestor import AeEndpoint
from meshpacs.dicom.scu.storage_commitment import Awaited, CommitmentRequests, request_commitment
from meshpacs.node.storage_commitment import CommitmentResult
from tests.dicom.running_server import CT, PLAIN, FakeAeRegistry, running_server
from tests.dicom.scp.test_storage_commitment import in_thread
from tests.interop.commitment_scu import collect_sockets, end
from tests.node.fake_node_service import FakeNodeService

pytestmark = pytest.mark.timeout(60)

ONE, TWO = InstanceReference(CT, "1.2.1"), InstanceReference(CT, "1.2.2")
PAIRS = ((STORAGE_COMMITMENT, PLAIN),)


class Registry(FakeAeRegistry):
    """An AE registry with the requesting node, as soon as it has a port."""

    port = 0

    def prefers(self, title: str, host: str) -> str | None:
        return None

    def allows(self, title: str, host: str) -> frozenset[str]:
        return frozenset()

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        return (RemoteAe(title, "127.0.0.1", self.port),) if self.port else ()


@pytest.mark.parametrize("stays", [True, False])
async def test_a_node_requests_commitment_from_another_node(
    monkeypatch: pytest.MonkeyPatch, *, stays: bool
) -> None:
    monkeypatch.setattr(storage_commitment, "SAME_ASSOCIATION_S", 10.0 if stays else 0.0)
    archive, registry, requests = FakeNodeService(), Registry(), CommitmentRequests()
    archive.commitment_check.results[ONE] = CommitmentResult.COMMITTED
    async with (
        running_server(archive, "FAR", ae_registry=registry) as far,
        running_server(FakeNodeService(), "NEAR", requests=requests) as near,
    ):
        registry.port = near.port
        with trio.fail_after(30):
            uid, report = await request_commitment(
                requests, AeEndpoint(far.host, far.port, "FAR", "NEAR"), (ONE, TWO), wait_s=20
            )
        assert report == CommitmentReport(uid, (ONE,), ((TWO, 0x0112),), "FAR")
        with trio.fail_after(60):
            while await archive.commitments.open_requests():  # it was acknowledged
                await trio.sleep(0.01)


async def test_a_missing_report_is_none() -> None:
    async with running_server(
        FakeNodeService(), "FAR"
    ) as far:  # its registry has no port for the report
        _, report = await request_commitment(
            CommitmentRequests(), AeEndpoint(far.host, far.port, "FAR", "NEAR"), (ONE,), wait_s=0.2
        )
        assert report is None


async def test_a_refused_request_is_an_error() -> None:
    for classes, status, words in (
        (("1.2.840.10008.1.1",), 0, "not storage commitment"),
        ((STORAGE_COMMITMENT,), 0x0213, "status 0213"),
    ):
        ae = AE("FAR")
        for one in classes:
            ae.add_supported_context(one)
        sockets: list[Any] = []
        handlers: list[Any] = [
            (evt.EVT_N_ACTION, lambda _, answer=status: (answer, None)),
            (evt.EVT_CONN_OPEN, collect_sockets(sockets)),
        ]
        server: Any = ae.start_server(("127.0.0.1", 0), block=False, evt_handlers=handlers)
        port = server.socket.getsockname()[1]
        try:
            with pytest.raises(Unavailable, match=words):
                await request_commitment(
                    CommitmentRequests(),
                    AeEndpoint("127.0.0.1", port, "FAR", "NEAR"),
                    (ONE,),
                    wait_s=5,
                )
        finally:
            with trio.move_on_after(60, shield=True):
                await in_thread(partial(end, server, sockets))


async def test_reports_are_accepted_in_either_role_if_requested() -> None:
    requests = CommitmentRequests()
    with requests.begin() as awaited:
        await send_reports(requests, awaited)


async def send_reports(requests: CommitmentRequests, awaited: Awaited) -> None:
    data = write_commitment_report(CommitmentReport(awaited.uid, (ONE,)), explicit=True)
    other = write_commitment_report(CommitmentReport("1.2.3", (ONE,)), explicit=True)
    request = event_report_request(1, 1)
    as_scp = (RoleSelection(STORAGE_COMMITMENT, scu=False, scp=True),)
    async with running_server(FakeNodeService(), requests=requests) as server:
        statuses: list[Response] = []
        for roles in ((), as_scp):
            async with server.associate(pairs=PAIRS, roles=roles) as raw:
                (context,) = raw.agreement.of(STORAGE_COMMITMENT)
                assert context.scp is bool(roles)
                statuses = [
                    await raw.ask(context.id, request, each)
                    for each in (data, data, other, b"\x08\0")
                ]
        assert all(isinstance(each, EventReportResponse) for each in statuses)
        assert [each.status for each in statuses] == [0, 0, 0x0115, 0x0115]
    assert awaited.report == CommitmentReport(awaited.uid, (ONE,))


def test_the_oldest_requests_are_forgotten_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(storage_commitment, "REMEMBERED", 2)
    requests = CommitmentRequests()
    with requests.begin() as one, requests.begin() as two, requests.begin() as three:
        first, second, third = one.uid, two.uid, three.uid
    assert not requests.take(CommitmentReport(first, ()), "FAR")
    assert requests.take(CommitmentReport(second, ()), "FAR")
    assert requests.take(CommitmentReport(third, ()), "FAR")


async def test_finished_requests_keep_only_their_transaction_uid() -> None:
    """1024 requests are remembered, and a report may name 50,000 instances."""
    archive, requests = FakeNodeService(), CommitmentRequests()
    async with running_server(archive, "FAR") as far:
        uid, report = await request_commitment(
            requests, AeEndpoint(far.host, far.port, "FAR", "NEAR"), (ONE,), wait_s=20
        )
        with pytest.raises(Unavailable):  # neither does a failed one
            await request_commitment(
                requests, AeEndpoint(far.host, 1, "FAR", "NEAR"), (ONE,), wait_s=20
            )
    assert report is not None
    assert list(requests._requests.values()) == [None, None]
    assert requests.take(CommitmentReport(uid, (ONE,)), "FAR")  # a repeat is acknowledged
