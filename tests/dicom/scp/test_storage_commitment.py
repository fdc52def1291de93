"""Storage commitment as SCP, with a modality of pynetdicom (PS3.4 J.3)."""

import os
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import pydicom
import pytest
import structlog.testing
import trio

from meshpacs.common.disk import DiskFull, IndexDamaged
from meshpacs.common.errors import MeshError, Unavailable
from meshpacs.common.instances import InstanceReference
from meshpacs.common.problems import Health
from meshpacs.common.structs import replace
from meshpacs.dataset.encoding import DataSetLimits
from meshpacs.dataset.uids import STORAGE_COMMITMENT
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.connection import COMMITMENT_DECODERS, encode_message
from meshpacs.dicom.protocol import storage_commitment as protocol
from meshpacs.dicom.protocol.messages import (
    ActionResponse,
    EventReportRequest,
    EventReportResponse,
    Response,
    StoreRequest,
    StoreResponse,
)
from meshpacs.dicom.protocol.pdu import Abort
from meshpacs.dicom.protocol.storage_commitment import (
    CommitmentRequest,
    action_request,
    read_commitment_report,
    write_commitment_request,
)
from meshpacs.dicom.scp import accepted_association, commitment_reporter, storage_commitment
from meshpacs.dicom.scu.requestor import Requestor
from meshpacs.node import storage_commitment as database
from meshpacs.node.storage_commitment import GIVE_UP_US
from meshpacs.operation.health.views import StatusView
from tests.dicom.running_server import (
    CT,
    MR,
    PLAIN,
    PRIVATE,
    FakeAeRegistry,
    RunningServer,
    running_server,
)
from tests.dicom.scp.test_c_store import data_set_of
from tests.interop.commitment_scu import Modality, request
from tests.mesh.fetching.fetch_nodes import STUDY, instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.whole_nodes import LocalNode, local_mesh

pytestmark = pytest.mark.timeout(120)

T = TypeVar("T")

ONE, TWO, THREE = (InstanceReference(CT, f"{STUDY}.1.{number}") for number in (1, 2, 3))
HERE = "127.0.0.1"
ACTION = action_request(1)
ASKED = write_commitment_request(CommitmentRequest("1.2.9", (ONE,)), explicit=True)


@pytest.fixture(autouse=True)
def _short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage_commitment, "IDLE_S", 0.05)
    monkeypatch.setattr(storage_commitment, "POLL_S", 0.01)
    monkeypatch.setattr(commitment_reporter, "POLL_S", 0.05)


@dataclass
class ModalityRegistry(FakeAeRegistry):
    """An AE registry with the modality, as soon as it listens."""

    modality: Modality
    services: frozenset[str] = frozenset()

    def prefers(self, title: str, host: str) -> str | None:
        return None

    def allows(self, title: str, host: str) -> frozenset[str]:
        return self.services if title == self.modality.title else frozenset()

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        listens = self.modality.port and title == self.modality.title
        return (RemoteAe(title, HERE, self.modality.port),) if listens else ()


@dataclass
class Setup:
    """A node with the first two instances, its DICOM server, and a modality."""

    nord: LocalNode
    server: RunningServer
    modality: Modality = field(default_factory=Modality)

    async def ask(self, *references: InstanceReference, **options: Any) -> tuple[int, str]:
        call = partial(
            self.modality.ask, self.server.host, self.server.port, *references, **options
        )
        return await in_thread(call)

    async def asked(self, *references: InstanceReference, **options: Any) -> dict[str, int]:
        """Request commitment and wait on the association; the failed instances."""
        assert await self.ask(*references, stay=True, **options) == (0, "")
        return self.modality.reports[-1].failed

    @asynccontextmanager
    async def listening(self, **how: bool | None) -> AsyncIterator[None]:
        with ExitStack() as stack:
            stack.enter_context(self.modality.listening(**how))
            try:
                yield
            finally:
                with trio.move_on_after(60, shield=True):
                    await in_thread(stack.close)

    async def wait_reported(self, count: int) -> None:
        await in_thread(partial(self.modality.wait_reports, count))


async def in_thread(work: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(work)


@asynccontextmanager
async def running_setup(
    folder: Path, services: frozenset[str] = frozenset()
) -> AsyncIterator[Setup]:
    async with local_mesh(folder) as nodes:
        nord = await nodes.founder()
        await nord.take_in(folder / "in", {"a": instance(1), "b": instance(2)})
        modality = Modality()
        async with running_server(
            nord.service, ae_registry=ModalityRegistry(modality, services)
        ) as server:
            yield Setup(nord, server, modality)


# ---------------------------------------------------------------- sending the report


async def test_a_requestor_that_waits_gets_the_report_on_the_same_association(
    tmp_path: Path,
) -> None:
    async with running_setup(tmp_path) as setup:
        assert await setup.asked(ONE, TWO, uid="1.2.1") == {}
        (report,) = setup.modality.reports
        assert (report.event_type, report.uid, report.retrieve_title) == (1, "1.2.1", "MESHPACS")
        assert report.committed == [ONE.sop_uid, TWO.sop_uid]
        view = (await setup.nord.service.status.report()).commitments
        assert (view.open, view.given_up, view.transactions) == (0, 0, ())


@pytest.mark.parametrize(
    ("scp_role", "associations"), [(True, [True]), (False, [True, None]), (None, [True])]
)
async def test_a_new_association_for_a_report_proposes_the_scp_role_first(
    tmp_path: Path, scp_role: bool | None, associations: list[bool | None]
) -> None:
    async with running_setup(tmp_path) as setup:
        async with setup.listening(scp_role=scp_role):
            assert await setup.ask(ONE, THREE) == (0, "")
            await setup.wait_reported(1)
        (report,) = setup.modality.reports
        assert (report.event_type, report.committed) == (2, [ONE.sop_uid])
        assert report.failed == {THREE.sop_uid: 0x0112}
        assert setup.modality.roles == associations


async def test_an_unknown_requestor_is_logged_once_and_shown_in_the_status(
    tmp_path: Path,
) -> None:
    async with running_setup(tmp_path) as setup:
        with structlog.testing.capture_logs() as logged:
            for number in (1, 2):
                assert await setup.ask(ONE, uid=f"1.2.{number}") == (0, "")
            status = await wait_for_unsent(setup, 2)
        (trouble,) = status.troubles
        assert trouble.level is Health.DEGRADED
        assert trouble.mend == f"meshpacs dicom ae add PYNET {HERE}:PORT"
        assert trouble.what.startswith("Each of 2 reports of storage commitment for PYNET waits")
        view = status.commitments
        assert [one.attempts for one in view.transactions] == [0, 0]
        unknown = [entry for entry in logged if entry["event"] == "commitment_requestor_unknown"]
        assert [entry["mend"] for entry in unknown] == [trouble.mend]
        async with setup.listening():  # now the registry has its port
            await setup.wait_reported(2)
        assert sorted(report.uid for report in setup.modality.reports) == ["1.2.1", "1.2.2"]


async def wait_for_unsent(setup: Setup, count: int) -> StatusView:
    """Wait until so many reports wait for a known reason, and return the status."""
    with trio.fail_after(30):
        while True:
            status = await setup.nord.service.status.report()
            if sum(bool(one.what) for one in status.commitments.transactions) == count:
                return status
            await trio.sleep(0.01)


async def test_a_refused_report_is_repeated_at_once_after_the_same_request(
    tmp_path: Path,
) -> None:
    async with running_setup(tmp_path) as setup:
        setup.modality.answer = 0x0110
        async with setup.listening():
            assert await setup.ask(ONE) == (0, "")
            status = await wait_for_unsent(setup, 1)
            (one,) = status.commitments.transactions
            assert one.what == "It answers the report with the status 0110."
            assert (one.attempts, one.state, one.transaction_uid) == (1, "open", "1.2.3.4")
            assert one.next_us - one.asked_us > 0
            setup.modality.answer = 0
            assert await setup.ask(ONE) == (0, "")  # a minute before the next attempt is due
            await setup.wait_reported(2)
        assert [report.uid for report in setup.modality.reports] == ["1.2.3.4", "1.2.3.4"]
        with trio.fail_after(30):
            while (await setup.nord.service.status.report()).commitments.open:
                await trio.sleep(0.01)


async def test_a_transaction_that_was_given_up_is_shown_in_the_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_setup(tmp_path) as setup:
        await setup.ask(ONE)
        await wait_for_unsent(setup, 1)
        kept = setup.nord.service.commitments
        (one,) = await kept.open_requests()
        monkeypatch.setattr(kept, "_wall", lambda: one.asked_us + GIVE_UP_US)
        with trio.fail_after(30):
            while (await setup.nord.service.status.report()).commitments.open:
                await trio.sleep(0.01)
        status = await setup.nord.service.status.report()
        assert (status.commitments.open, status.commitments.given_up) == (0, 1)
        (trouble,) = status.troubles
        assert "for PYNET was given up after a day. The AE registry" in trouble.what


async def test_the_status_names_an_ae_that_accepts_no_reports(tmp_path: Path) -> None:
    async with running_setup(tmp_path) as setup:
        async with setup.listening(serves=False):
            await setup.ask(ONE)
            status = await wait_for_unsent(setup, 1)
        assert "not storage commitment reports" in status.troubles[0].what


async def test_a_report_waits_until_the_association_is_idle(tmp_path: Path) -> None:
    store = StoreRequest(has_data=True, message_id=8, sop_class=CT, sop_uid=THREE.sop_uid)
    pairs = ((STORAGE_COMMITMENT, PLAIN), (CT, PLAIN))
    async with (
        running_setup(tmp_path) as setup,
        setup.server.associate(pairs=pairs, calling="RAW") as requestor,
    ):
        (asking,), (storing,) = (requestor.agreement.of(uid) for uid, _ in pairs)
        data = data_set_of(instance(3))
        await requestor.connection.send(asking.id, ACTION, ASKED)
        assert isinstance((await requestor.receive())[1], ActionResponse)
        pdus = encode_message(storing.id, store, data, 4096)
        await requestor.connection.send_all([pdus[:-10]])
        await trio.sleep(0.2)  # four times IDLE_S
        await requestor.connection.send_all([pdus[-10:]])
        assert isinstance((await requestor.receive())[1], StoreResponse)
        _, report, event = await requestor.receive()
        assert isinstance(report, EventReportRequest)
        assert read_commitment_report(event, explicit=True).committed == (ONE,)
        late = EventReportResponse(responded_id=report.message_id, status=0)
        await requestor.connection.send(asking.id, late)
        await requestor.connection.send(asking.id, late)  # a repetition is ignored
        assert isinstance(
            await requestor.ask(asking.id, replace(ACTION, message_id=9), ASKED), Response
        )


async def test_a_response_without_a_report_aborts_the_association(
    tmp_path: Path,
) -> None:
    pairs = ((STORAGE_COMMITMENT, PLAIN),)
    async with running_setup(tmp_path) as setup, setup.server.associate(pairs=pairs) as requestor:
        await requestor.connection.send(1, EventReportResponse(responded_id=1, status=0))
        assert isinstance(await requestor.connection.receive(), Abort)


# ---------------------------------------------------------------- result of each instance


async def test_failure_reasons_follow_the_standard(tmp_path: Path) -> None:
    other = InstanceReference(MR, TWO.sop_uid)
    unknown = InstanceReference("1.2.840.10008.1.9", "1.2.3")
    private = InstanceReference(PRIVATE, "1.2.4")
    async with running_setup(tmp_path) as setup:
        failed = await setup.asked(ONE, other, THREE, unknown, private)
        assert setup.modality.reports[-1].committed == [ONE.sop_uid]
        assert failed == {
            TWO.sop_uid: 0x0119,
            THREE.sop_uid: 0x0112,
            "1.2.3": 0x0122,
            "1.2.4": 0x0112,
        }


async def test_instances_in_conflict_are_not_committed(
    tmp_path: Path,
) -> None:
    async with running_setup(tmp_path) as setup:
        await setup.nord.take_in(tmp_path / "again", {"a": instance(1, variant=1)})
        assert await setup.asked(ONE, TWO, uid="1.2.1") == {ONE.sop_uid: 0x0110}
        await setup.nord.service.deletion.delete(STUDY, even_if_last=True, confirmed=True)
        assert await setup.asked(ONE, uid="1.2.2") == {ONE.sop_uid: 0x0112}
        await setup.nord.take_in(tmp_path / "right", {"a": instance(1, variant=1)})
        assert await setup.asked(ONE, uid="1.2.3") == {}


async def test_damaged_instances_are_not_committed(tmp_path: Path) -> None:
    async with running_setup(tmp_path) as setup:
        for path in (setup.nord.home.archive / "blobs").rglob("*.dcm"):
            if pydicom.dcmread(path).SOPInstanceUID == ONE.sop_uid:
                with path.open("r+b") as file:
                    file.seek(-1, os.SEEK_END)
                    file.write(b"\xff")
        assert await setup.asked(ONE, TWO) == {ONE.sop_uid: 0x0112}
        assert (
            (await setup.nord.service.status.report())
            .troubles[0]
            .what.startswith("Instances of these studies are missing")
        )


async def test_a_transaction_uid_with_other_instances_is_a_duplicate(tmp_path: Path) -> None:
    async with running_setup(tmp_path) as setup:
        assert await setup.asked(ONE, uid="1.2.1") == {}
        assert await setup.asked(ONE, TWO, uid="1.2.1") == {
            ONE.sop_uid: 0x0131,
            TWO.sop_uid: 0x0131,
        }
        assert await setup.asked(ONE, uid="1.2.1") == {}  # the first request, reported again
        setup.modality.title = "OTHER"
        assert await setup.asked(TWO, uid="1.2.1") == {}


# ---------------------------------------------------------------- refused requests


async def test_invalid_requests_get_the_status_of_the_standard(tmp_path: Path) -> None:
    lacking = request("1.2.3")
    async with running_setup(tmp_path) as setup:
        assert (await setup.ask(ONE, instance="1.2.3"))[0] == 0x0112
        assert (await setup.ask(ONE, action_type=2))[0] == 0x0123
        status, comment = await setup.ask(information=lacking)
        assert (status, "Referenced SOP Sequence" in comment) == (0x0115, True)
        assert (await setup.ask(ONE, information=None))[0] == 0x0114
        assert (await setup.nord.service.status.report()).commitments.open == 0


async def test_a_database_error_is_answered_without_file_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    mesh = FakeNodeService()
    file = Path("/srv/clinic/commitments.sqlite")
    faults = [
        (DiskFull(f"The disk that holds {file} is full."), 0x0213),
        (Unavailable(f"{file} could not be read or written: failing."), 0x0110),
        (IndexDamaged(f"The index {file} is damaged."), 0x0110),
    ]

    async with (
        running_server(mesh) as server,
        server.associate(pairs=((STORAGE_COMMITMENT, PLAIN),)) as requestor,
    ):
        for fault, status in faults:

            async def failing(_: object, fault: MeshError = fault) -> NoReturn:
                raise fault

            monkeypatch.setattr(mesh.commitments, "do", failing)
            answer = await requestor.ask(1, replace(ACTION, message_id=requestor.next_id()), ASKED)
            assert answer.status == status
            assert answer.comment
            assert "srv" not in answer.comment


async def test_a_limited_number_of_requests_is_parsed_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    callers = 5
    go, at_once = threading.Event(), COMMITMENT_DECODERS.total_tokens

    def read(data: bytes, *, explicit: bool) -> CommitmentRequest:
        assert go.wait(60)
        return protocol.read_commitment_request(data, explicit=explicit)

    monkeypatch.setattr(storage_commitment, "read_commitment_request", read)
    async with running_server(FakeNodeService()) as server, AsyncExitStack() as stack:
        answers: list[int] = []

        async def ask(requestor: Requestor) -> None:
            answers.append((await requestor.ask(1, ACTION, ASKED)).status)

        try:
            with trio.fail_after(60):
                async with trio.open_nursery() as nursery:
                    for _ in range(callers):
                        called = server.associate(pairs=((STORAGE_COMMITMENT, PLAIN),))
                        nursery.start_soon(ask, await stack.enter_async_context(called))
                    while COMMITMENT_DECODERS.statistics().tasks_waiting < callers - at_once:
                        await trio.sleep(0.01)
                    assert COMMITMENT_DECODERS.borrowed_tokens == at_once
                    go.set()
        finally:
            go.set()
        assert answers == [0] * callers


async def test_exceeded_limits_are_a_resource_limitation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_setup(tmp_path) as setup:
        with monkeypatch.context() as patch:
            patch.setattr(protocol, "BOUNDS", DataSetLimits(items=2))
            assert (await setup.ask(ONE, TWO, THREE))[0] == 0x0213
        async with setup.server.associate(pairs=((STORAGE_COMMITMENT, PLAIN),)) as requestor:
            with monkeypatch.context() as patch:  # in several fragments
                patch.setattr(storage_commitment, "MAX_COMMITMENT_BYTES", 50)
                await requestor.connection.send_all([encode_message(1, ACTION, ASKED, 64)])
                _, answer, _ = await requestor.receive()
            assert isinstance(answer, ActionResponse)
            assert answer.status == 0x0213
        with monkeypatch.context() as patch:
            patch.setattr(database, "MAX_OPEN_COMMITMENTS_PER_AE", 1)
            assert (await setup.ask(ONE, uid="1.2.1"))[0] == 0
            status, comment = await setup.ask(ONE, uid="1.2.2")
            assert (status, comment) == (0x0213, accepted_association.NO_ROOM)


async def test_a_database_that_cannot_be_written_is_a_processing_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fails(*_words: object) -> NoReturn:
        raise Unavailable("The disk does not answer.")

    async with running_setup(tmp_path) as setup:
        monkeypatch.setattr(database.CommitmentStore, "keep", fails)
        assert await setup.ask(ONE) == (0x0110, accepted_association.LATER)


async def test_storage_commitment_needs_its_own_permission(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.dicom.access_control.is_loopback", lambda _host: False)
    for services, accepted in ((frozenset({"store"}), 0), (frozenset({"commit"}), 1)):
        async with running_setup(tmp_path / str(accepted), services) as setup:
            pairs = ((STORAGE_COMMITMENT, PLAIN), (CT, PLAIN))
            async with setup.server.associate(pairs=pairs, calling="PYNET") as requestor:
                assert len(requestor.agreement.of(STORAGE_COMMITMENT)) == accepted
                assert len(requestor.agreement.of(CT)) == 1 - accepted
