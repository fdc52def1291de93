"""C-GET and C-MOVE as SCU (PS3.4 C.4.2, C.4.3)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pydicom
import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_PRESENTATION_CONTEXTS
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.uids import LITTLE_ENDIAN_SYNTAXES, STUDY_ROOT_GET, SYNTAX_KEYWORDS
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.scp import acceptor
from meshpacs.dicom.scu import c_get_move as module
from meshpacs.dicom.scu.c_get_move import (
    IMAGES,
    RetrieveOrder,
    RetrieveResult,
    get,
    move,
    proposals,
)
from meshpacs.dicom.scu.requestor import AeEndpoint
from meshpacs.node.incoming.receiver import TemporaryArchive, open_temporary_archive
from meshpacs.node.incoming.views import InstanceNotStored, NotStoredReason
from tests.dicom.running_server import CT, RunningServer, running_server
from tests.dicom.scp.test_c_get_move import (
    JPEG,
    PATIENT_ID,
    STUDY_UID,
    KnownAes,
    entry,
    node_with,
)
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import STUDY
from tests.node.whole_nodes import local_mesh

REPORT = "1.2.840.10008.5.1.4.1.1.88.11"
J2K = "1.2.840.10008.1.2.4.90"
ONE = RetrieveOrder(Level.STUDY, ((STUDY_UID, (STUDY,)),))


def machine(server: RunningServer) -> AeEndpoint:
    return AeEndpoint(server.host, server.port, "MESHPACS", "TEST")


def ignore_progress(_: RetrieveResult) -> None:
    pass


async def test_a_get_receives_all_bytes() -> None:
    holder, receiver = node_with(1, 2_500_000), FakeNodeService()
    async with running_server(holder) as server:
        result = await get(
            machine(server), ONE, receiver.receive_instance, ignore_progress, trio.Event()
        )
    assert (result.status, result.completed, result.failed) == (0, 2, 0)
    assert receiver.arrived == list(holder.held.values())
    assert receiver.asked[0] == ("arrival", CT, f"{STUDY}.1", "1.2.840.10008.1.2.1", "MESHPACS")
    assert result.stored == {f"{STUDY}.1", f"{STUDY}.2"}


async def test_failed_instances_are_requested_again_compressed() -> None:
    holder, receiver = node_with(1), FakeNodeService()
    holder.held[entry(9, 1, syntax=JPEG)] = b"j"
    async with running_server(holder) as server:
        result = await get(
            machine(server), ONE, receiver.receive_instance, ignore_progress, trio.Event()
        )
    assert result.stored == {f"{STUDY}.1", f"{STUDY}.9"}
    assert receiver.arrived == [b"\1", b"j"]
    assert len([asked for asked in holder.asked if isinstance(asked, tuple)]) < 7


async def test_refused_instances_are_not_requested_again() -> None:
    fault = Unavailable("The disk is full.")
    holder, receiver = (
        node_with(1, 2),
        FakeNodeService(not_kept=InstanceNotStored(NotStoredReason.NO_ROOM, fault)),
    )
    async with running_server(holder) as server:
        result = await get(
            machine(server), ONE, receiver.receive_instance, ignore_progress, trio.Event()
        )
    assert (result.status, result.completed, result.failed) == (0xA702, 0, 2)
    assert result.refused == {f"{STUDY}.{n}": "The disk is full." for n in (1, 2)}
    assert [asked[0] for asked in holder.asked if isinstance(asked, tuple)] == ["find", "retrieve"]


async def test_a_cancelled_get_keeps_the_received_instances() -> None:
    holder, receiver, cancel = node_with(1), FakeNodeService(), trio.Event()
    holder.held[entry(2, 1)] = None
    holder.hang = trio.Event()

    def first_has_come(_: RetrieveResult) -> None:
        cancel.set()

    async with running_server(holder) as server:
        with trio.fail_after(30):
            result = await get(
                machine(server), ONE, receiver.receive_instance, first_has_come, cancel
            )
    assert (result.status, result.remaining, result.completed) == (0xFE00, 1, 1)
    assert receiver.arrived == [b"\1"]


async def test_an_archive_without_the_storage_scu_role_is_an_error() -> None:
    from pynetdicom import AE

    ae = AE("MESHPACS")  # it does not accept the SCP role for storage
    ae.add_supported_context(STUDY_ROOT_GET)
    ae.add_supported_context(CT)
    server = ae.start_server(("127.0.0.1", 0), block=False)
    assert server is not None
    assert server.socket is not None
    try:
        peer = AeEndpoint("127.0.0.1", server.socket.getsockname()[1], "MESHPACS", "TEST")
        with pytest.raises(Unavailable, match="has not agreed to the role"):
            await get(peer, ONE, FakeNodeService().receive_instance, ignore_progress, trio.Event())
    finally:
        server.shutdown()
        server.server_close()


async def test_an_archive_that_answers_no_roles_may_send_nevertheless(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real = acceptor.negotiate

    def without_roles(*arguments: Any) -> Any:
        answer, agreement = real(*arguments)
        return replace(answer, user=replace(answer.user, roles=())), agreement

    monkeypatch.setattr(acceptor, "negotiate", without_roles)
    receiver = FakeNodeService()
    async with running_server(node_with(1)) as server:
        result = await get(
            machine(server), ONE, receiver.receive_instance, ignore_progress, trio.Event()
        )
    assert (result.status, receiver.arrived) == (0, [b"\1"])


async def test_a_silent_archive_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RESPONSE_S", 0.1)
    monkeypatch.setattr("meshpacs.dicom.scu.c_find.CLASSES_S", 0.1)
    async with running_server(FakeNodeService(silent=True)) as server:
        with pytest.raises(BaseExceptionGroup) as raised:
            await get(
                machine(server),
                ONE,
                FakeNodeService().receive_instance,
                ignore_progress,
                trio.Event(),
            )
    assert raised.group_contains(Unavailable, match=r"sent nothing for 0 s")


async def test_a_move_returns_status_and_counts() -> None:
    holder, ward = node_with(1, 2), FakeNodeService()
    async with running_server(ward, "WARD") as ward_server:
        registry = KnownAes(RemoteAe("WARD", ward_server.host, ward_server.port))
        async with running_server(holder, ae_registry=registry) as server:
            result = await move(machine(server), ONE, "WARD", ignore_progress, trio.Event())
            unknown = await move(machine(server), ONE, "NOBODY", ignore_progress, trio.Event())
    assert (result.status, result.completed) == (0, 2)
    assert sorted(ward.arrived) == sorted(holder.held.values())
    assert unknown.status == 0xA801


async def test_a_patient_is_requested_in_the_patient_root() -> None:
    holder = node_with(1)
    order = RetrieveOrder(Level.PATIENT, ((PATIENT_ID, ("12345678",)),))
    async with running_server(holder) as server:
        result = await get(
            machine(server),
            order,
            FakeNodeService().receive_instance,
            ignore_progress,
            trio.Event(),
        )
    assert (result.status, result.completed) == (0, 1)


NOT_IMAGES = (
    "88.11", "88.22", "88.33", "88.59", "88.67", "11.1", "66.4", "66.1", "104.1", "481.2", "481.3",
    "481.5", "9.1.1", "9.1.2", "9.4.1",
)  # fmt: skip
"""SRs, key objects, dose, presentation states, segmentations, registrations, PDF, radiotherapy,
ECG and dictation."""


def test_the_first_association_proposes_all_frequent_classes() -> None:
    # Orthanc 1.10 ends a C-GET at the first instance without a context (C000), so instances whose
    # class is proposed on another association are never sent together with the rest.
    first = {sop_class for sop_class, _ in next(proposals())}
    common = {f"1.2.840.10008.5.1.4.1.1.{end}" for end in (*NOT_IMAGES, "2", "4", "7", "20")}
    assert common - first == set()


def test_proposals_do_not_exceed_the_limit_of_contexts() -> None:
    known = proposals([CT, REPORT, "1.2.840.10008.1.1", CT])
    assert next(known)[:3] == (
        (CT, LITTLE_ENDIAN_SYNTAXES),
        (REPORT, LITTLE_ENDIAN_SYNTAXES),
        (CT, (J2K,)),
    )
    every = list(known)
    assert every == list(proposals())
    assert len(next(proposals(IMAGES))) == MAX_PRESENTATION_CONTEXTS - 1
    assert all(len(pairs) < MAX_PRESENTATION_CONTEXTS for pairs in every)
    assert every[0][0] == (CT, ("1.2.840.10008.1.2.1", "1.2.840.10008.1.2"))
    assert len({pair for pairs in every for pair in pairs}) == sum(map(len, every))


@asynccontextmanager
async def temporary_archive(folder: Path) -> AsyncIterator[TemporaryArchive]:
    folder.mkdir()
    async with open_temporary_archive(folder) as one:
        yield one


@pytest.mark.timeout(120)
async def test_a_temporary_archive_checks_and_exports_instances(tmp_path: Path) -> None:
    name = Path(pydicom.__file__).parent / "data" / "test_files" / "MR_small_RLE.dcm"
    study = pydicom.dcmread(name).StudyInstanceUID
    async with local_mesh(tmp_path) as nodes, temporary_archive(tmp_path / "spool") as coming:
        nord = await nodes.founder()
        await nord.take_in(tmp_path / "n", {"a": name.read_bytes(), "b": instance(1)})
        async with running_server(nord.service) as server:
            order = RetrieveOrder(Level.STUDY, ((STUDY_UID, (study, "1.2.826.0.1.7")),))
            result = await get(
                machine(server), order, coming.receive_instance, ignore_progress, trio.Event()
            )
        assert len(result.stored) == 2
        assert sum([await coming.export(uid, tmp_path / "out") for uid in result.studies]) == 2
    received = [pydicom.dcmread(path) for path in (tmp_path / "out").rglob("*.dcm")]
    (rle,) = [data for data in received if data.StudyInstanceUID == study]
    assert rle.file_meta.TransferSyntaxUID == pydicom.uid.RLELossless
    assert rle.PixelData == pydicom.dcmread(name).PixelData


def test_missing_instances_are_counted_with_and_without_a_list() -> None:
    result = RetrieveResult(completed=0, failed=2, stored={"1.1"}, refused={"1.2": "no room"})
    assert result.missing == 0
    result.failed = 3
    assert result.missing == 1
    result.failed_uids = ("1.2", "1.3", "1.4")
    assert result.missing == 2
    result.failed_uids = ("1.1",)
    assert result.missing == 0


def test_every_transfer_syntax_that_can_be_stored_is_proposed() -> None:
    proposed = {(uid, one) for pairs in proposals() for uid, syntaxes in pairs for one in syntaxes}
    label_map = "1.2.840.10008.5.1.4.1.1.66.7"
    for syntax in SYNTAX_KEYWORDS.values():
        assert {(CT, syntax), (label_map, syntax)} <= proposed
