"""C-GET and C-MOVE as SCP: responses and their counts, destinations (PS3.4 C.4.2, C.4.3)."""

import io
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pydicom
import pytest
import trio
import trio.testing

from meshpacs.common.errors import Unavailable
from meshpacs.common.fetch_results import NoHolderFound, StudyLost
from meshpacs.common.instances import InstanceEntry, content_root
from meshpacs.dataset.attributes import Level, Value
from meshpacs.dataset.uids import (
    EXPLICIT_LITTLE,
    PATIENT_ROOT_GET,
    PATIENT_ROOT_MOVE,
    STUDY_ROOT_GET,
    STUDY_ROOT_MOVE,
)
from meshpacs.dicom import ae_registry
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.protocol.identifiers import write_request_identifier
from meshpacs.dicom.protocol.messages import (
    CancelRequest,
    Command,
    GetResponse,
    MoveRequest,
    StoreRequest,
    StoreResponse,
    decode,
    encode,
)
from meshpacs.dicom.scp import c_get_move as module
from meshpacs.dicom.scp.accepted_association import LATER
from meshpacs.dicom.scp.sub_operations import LOST
from meshpacs.dicom.scu.requestor import Requestor
from testbed.nodes import free_ports
from tests.dicom.running_server import (
    CT,
    MR,
    PLAIN,
    FakeAeRegistry,
    RunningServer,
    run_dcmtk,
    run_failing_dcmtk,
    running_server,
)
from tests.dicom.scp.retrieving_client import (
    GET_PAIRS,
    ROLES,
    RetrieveResult,
    connected,
    counts,
    get,
    send_get,
    store_response,
)
from tests.mesh.fetching.fetch_nodes import instance
from tests.node import fake_node_service
from tests.node.fake_node_service import FakeInstanceReceiver, FakeNodeService, FakeRetrieving
from tests.node.sample_views import STUDY
from tests.node.whole_nodes import LocalNode, local_mesh
from tests.waiting import until

PATIENT_ID, STUDY_UID, SERIES_UID, SOP_UID = 0x0010_0020, 0x0020_000D, 0x0020_000E, 0x0008_0018
JPEG = "1.2.840.10008.1.2.4.50"
MOVE_PAIRS = ((STUDY_ROOT_MOVE, PLAIN), (PATIENT_ROOT_MOVE, PLAIN))
ONE = [(STUDY_UID, (STUDY,))]


def entry(
    number: int, size: int, *, sop_class: str = CT, syntax: str = EXPLICIT_LITTLE
) -> InstanceEntry:
    size += size % 2  # one of odd length would be converted
    return InstanceEntry(
        f"{STUDY}.{number}", sop_class, STUDY, "CT", syntax, size, content_root(size, b"")
    )


def node_with(*sizes: int) -> FakeNodeService:
    return FakeNodeService(
        held={entry(n, size): bytes([n]) * size for n, size in enumerate(sizes, 1)}
    )


async def move(
    requestor: Requestor,
    destination: str,
    keys: Sequence[tuple[int, Value]] = ONE,
    *,
    level: Level = Level.STUDY,
    root: str = STUDY_ROOT_MOVE,
    cancel: trio.Event | None = None,
    result: RetrieveResult | None = None,
) -> RetrieveResult:
    """Perform a C-MOVE; send a C-CANCEL when `cancel` is set. Responses are noted in `result`."""
    context = requestor.agreement.of(root)[0]
    request = MoveRequest(has_data=True, message_id=3, sop_class=root, destination=destination)
    identifier = write_request_identifier(level, keys, explicit=True)
    await requestor.connection.send(context.id, request, identifier)
    if cancel is not None:
        await cancel.wait()
        await requestor.connection.send(context.id, CancelRequest(responded_id=3))
    result = result or RetrieveResult()
    while True:
        _, response, data = await requestor.receive()
        if result.take(response, data):
            return result


async def test_a_get_sends_all_bytes_and_counts_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshpacs.dicom.scu.requestor.MAX_IDENTIFIER_BYTES", 10_000_000)
    holder = node_with(0, 10, 3_000_001)
    async with connected(holder) as requestor:
        result = await get(requestor, ONE)
    assert result.end.status == 0
    assert result.counts == (None, 3, 0, 0)
    assert result.instances == {e.sop_uid: data for e, data in holder.held.items()}
    assert holder.asked == [("retrieve", STUDY, frozenset(), frozenset())]


async def test_series_and_instances_are_selected() -> None:
    holder = node_with(1)
    async with connected(holder) as requestor:
        series = [*ONE, (SERIES_UID, ("1.2", "1.3"))]
        await get(requestor, series, level=Level.SERIES)
        image = [*ONE, (SERIES_UID, ("1.2",)), (SOP_UID, ("1.4",))]
        await get(requestor, image, level=Level.IMAGE)
    assert holder.asked == [
        ("retrieve", STUDY, frozenset({"1.2", "1.3"}), frozenset()),
        ("retrieve", STUDY, frozenset({"1.2"}), frozenset({"1.4"})),
    ]


async def test_a_patient_without_issuer_is_searched_only_in_this_archive() -> None:
    holder = node_with(1)
    async with connected(holder) as requestor:
        keys = [(PATIENT_ID, ("12345678",))]
        result = await get(requestor, keys, level=Level.PATIENT, root=PATIENT_ROOT_GET)
    assert result.counts == (None, 1, 0, 0)
    found, retrieved = holder.asked
    assert isinstance(found, tuple)
    assert found[3] is True  # local only
    assert retrieved == ("retrieve", STUDY, frozenset(), frozenset())


async def test_failed_instances_are_counted_and_listed() -> None:
    holder = node_with(1)
    lost, other, packed = entry(7, 1), entry(8, 1, sop_class=MR), entry(9, 1, syntax=JPEG)
    damaged = entry(6, 5)
    holder.held |= {lost: None, other: b"m", packed: b"j", damaged: b""}
    # MR is proposed without the role of its SCP, JPEG not at all.
    async with connected(holder) as requestor:
        result = await get(requestor, ONE)
    assert result.end.status == 0xB000
    assert result.counts == (None, 1, 4, 0)
    assert sorted(result.failed) == sorted(e.sop_uid for e in (lost, other, packed, damaged))


@pytest.mark.parametrize("syntax", ["1.2.840.10008.1.2", "1.2.840.10008.1.2.2"])
async def test_instances_are_converted_to_an_accepted_transfer_syntax(syntax: str) -> None:
    holder = FakeNodeService(held={entry(1, 3, syntax=syntax): b"abc"})
    async with connected(holder) as requestor:
        result = await get(requestor, ONE)
    assert result.counts == (None, 1, 0, 0)
    assert result.instances == {f"{STUDY}.1": f"{STUDY}.1 in {EXPLICIT_LITTLE}".encode()}


async def test_an_instance_of_odd_length_is_converted_to_even_length() -> None:
    """A fragment has an even length (PS3.8 E.1)."""
    odd = InstanceEntry(f"{STUDY}.1", CT, STUDY, "CT", EXPLICIT_LITTLE, 3, content_root(3, b""))
    async with connected(FakeNodeService(held={odd: b"abc"})) as requestor:
        result = await get(requestor, ONE)
    assert result.instances == {f"{STUDY}.1": f"{STUDY}.1 in {EXPLICIT_LITTLE}".encode()}


async def test_a_corrected_instance_is_sent_with_its_new_values(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fake_node_service.FakeRetrieving, "has_correction", True)
    async with connected(FakeNodeService(held={entry(1, 4): b"abcd"})) as requestor:
        result = await get(requestor, ONE)
    assert result.instances == {f"{STUDY}.1": f"{STUDY}.1 in {EXPLICIT_LITTLE}".encode()}


async def test_a_failure_beside_an_instance_with_a_warning_ends_with_a_warning() -> None:
    holder = node_with(1)
    holder.held[entry(2, 1)] = None  # never arrives
    async with connected(holder) as requestor:
        result = await get(requestor, ONE, answer=0xB007)
    assert (result.end.status, result.counts) == (0xB000, (None, 0, 1, 1))


async def test_a_move_proposes_the_stored_transfer_syntax_first() -> None:
    implicit = "1.2.840.10008.1.2"
    receiver = FakeNodeService()
    holder = FakeNodeService(held={entry(1, 3, syntax=implicit): b"abc"})
    async with running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            assert (await move(requestor, "WARD")).end.status == 0
    assert receiver.asked == [("arrival", CT, f"{STUDY}.1", implicit, "MESHPACS")]
    assert receiver.arrived == [b"abc"]


@pytest.mark.parametrize(
    ("answer", "status", "counted"),
    [
        (0, 0x0000, (None, 2, 0, 0)),
        (0xB007, 0xB000, (None, 0, 0, 2)),
        (0xA700, 0xA702, (None, 0, 2, 0)),
        (0xFE00, 0xA702, (None, 0, 2, 0)),  # a C-STORE has no such status
    ],
)
async def test_the_final_status_follows_from_the_sub_operations(
    answer: int, status: int, counted: tuple[int | None, ...]
) -> None:
    async with connected(node_with(1, 1)) as requestor:
        result = await get(requestor, ONE, answer=answer)
    assert result.end.status == status
    assert result.counts == counted
    assert len(result.failed) == counted[2]


@pytest.mark.parametrize(
    ("fault", "status", "comment"),
    [
        (NoHolderFound("Nobody.", "", silent=0), 0x0000, ""),
        (NoHolderFound("Nobody.", "", silent=2), 0xA702, "NOT FOUND, AND 2 MEMBERS ARE SILENT"),
        (StudyLost("Lost.", "", silent=1), 0xA702, LOST),
        (Unavailable("Asked too often."), 0xA701, LATER),
    ],
)
async def test_a_retrieval_without_matches_fails_if_members_are_silent(
    fault: Exception, status: int, comment: str
) -> None:
    async with connected(FakeNodeService(late_fault=fault)) as requestor:
        result = await get(requestor, ONE)
    assert (result.end.status, result.end.comment) == (status, comment)
    assert result.counts == (None, 0, 0, 0)


async def test_a_lost_study_whose_instances_are_still_listed_is_said_to_be_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(FakeRetrieving, "is_lost", True)
    async with connected(FakeNodeService(held={entry(1, 1): None})) as requestor:
        result = await get(requestor, ONE)
    assert (result.end.status, result.end.comment, len(result.failed)) == (0xA702, LOST, 1)


async def test_invalid_identifiers_of_a_get_are_refused() -> None:
    async with connected(node_with(1)) as requestor:
        result = await get(requestor, [], level=Level.STUDY)
        assert (result.end.status, result.end.offending) == (0xA900, (STUDY_UID,))
        assert (await get(requestor, [], raw=b"\1\2\3")).end.status == 0xC001
        assert (await get(requestor, [], raw=bytes(4_000_000))).end.status == 0xC001
        assert (await get(requestor, ONE)).counts == (None, 1, 0, 0)


async def test_a_cancelled_get_ends_between_two_instances_and_counts_the_remaining() -> None:
    holder = node_with(1, 1, 1)
    async with connected(holder) as requestor:
        result = await get(requestor, ONE, cancel_after=1)
    assert result.end.status == 0xFE00
    remaining, completed, *_ = result.counts
    assert (remaining or 0) + (completed or 0) == 3
    assert remaining
    assert holder.left.is_set()


async def test_a_get_can_be_cancelled_during_the_search() -> None:
    async with connected(FakeNodeService(silent=True)) as requestor:
        result = await get(requestor, ONE, cancel_after=0)
    assert result.end.status == 0xFE00


async def test_pending_responses_are_sent_while_an_instance_is_awaited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PENDING_S", 0.01)
    holder = node_with(1)
    holder.held[entry(2, 1)] = None
    holder.hang = trio.Event()
    async with connected(holder) as requestor:
        await send_get(requestor, ONE)
        pending: list[Command] = []
        while len(pending) < 3:
            number, command, _ = await requestor.receive()
            if isinstance(command, StoreRequest):
                await requestor.connection.send(number, store_response(command, 0))
            elif holder.hang.is_set():
                pending.append(command)
        last = pending[-1]
        assert isinstance(last, GetResponse)
        assert counts(last) == (1, 1, 0, 0)


async def test_a_response_to_an_unknown_sub_operation_aborts_the_association() -> None:
    async with connected(node_with(1)) as requestor:
        await send_get(requestor, ONE)
        number, command, _ = await requestor.receive()
        assert isinstance(command, StoreRequest)
        wrong = StoreResponse(responded_id=command.message_id + 1, status=0)
        await requestor.connection.send(number, wrong)
        with pytest.raises(Unavailable):
            await requestor.receive()


async def test_an_unanswered_sub_operation_aborts_the_association(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "SUB_OPERATION_S", 0.05)
    async with connected(node_with(1)) as requestor:
        await send_get(requestor, ONE)
        await requestor.receive()
        with trio.fail_after(30), pytest.raises(Unavailable):
            await requestor.receive()


async def test_counts_are_limited_to_what_their_element_can_hold(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read = decode(encode(GetResponse(failed=module.COUNT_LIMIT)))
    assert isinstance(read, GetResponse)
    assert read.failed == 65_535, "it is a US (PS3.7 E.1)"
    # With a smaller number, because 65,540 instances would take 24 s.
    monkeypatch.setattr(module, "COUNT_LIMIT", 4)
    holder = FakeNodeService(held={entry(n, 1): None for n in range(1, 7)})
    async with connected(holder) as requestor:
        result = await get(requestor, ONE)
    assert result.end.status == 0xA702
    assert result.counts == (None, 0, 4, 0)
    assert len(result.failed) == 6, "the list says more than the count can"


async def test_a_limited_number_of_studies_is_searched_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scp.sub_operations.STUDIES_AT_ONCE", 2)
    holder = node_with(1)
    holder.hang = trio.Event()
    wanted = [(STUDY_UID, tuple(f"1.2.{n}" for n in range(5)))]
    holder.silent = True
    async with connected(holder) as requestor:
        await send_get(requestor, wanted)
        await until(lambda: len(holder.asked) >= 2)
        await trio.testing.wait_all_tasks_blocked()
        assert len(holder.asked) == 2
    holder.silent, holder.hang = False, None
    async with connected(holder) as requestor:
        await get(requestor, wanted)
    assert len(holder.asked) == 2 + 5


# ---------------------------------------------------------------- C-MOVE


class KnownAes(FakeAeRegistry):
    """An AE registry with these AEs."""

    def __init__(self, *known: RemoteAe) -> None:
        self.known = known

    def destination(self, title: str) -> tuple[RemoteAe, ...]:
        return tuple(known for known in self.known if known.title == title)


async def test_a_move_sends_to_the_ae_with_the_destination_title() -> None:
    holder, receiver = node_with(5, 2_000_000), FakeNodeService()
    holder.held[entry(9, 1, syntax=JPEG)] = b"j"
    async with running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            result = await move(requestor, "WARD")
    assert result.end.status == 0
    assert result.counts == (None, 3, 0, 0)
    assert sorted(receiver.arrived) == sorted(data for data in holder.held.values() if data)
    assert receiver.asked[0] == ("arrival", CT, f"{STUDY}.1", EXPLICIT_LITTLE, "MESHPACS")


async def test_an_unknown_or_ambiguous_destination_is_a801() -> None:
    twice = KnownAes(RemoteAe("TWO", "127.0.0.1", 1), RemoteAe("TWO", "127.0.0.1", 2))
    holder = node_with(1)
    async with connected(holder, ae_registry=twice, pairs=MOVE_PAIRS) as requestor:
        for title in ("NONE", "TWO"):
            assert (await move(requestor, title)).end.status == 0xA801
    assert not holder.asked  # the mesh is not searched


async def test_a_move_to_the_callers_own_title_never_goes_to_another_host(monkeypatch) -> None:
    monkeypatch.setattr(ae_registry, "is_own_address", lambda _: False)
    holder, receiver = node_with(2, 3), FakeNodeService()
    async with running_server(receiver, "TEST", "MESHPACS") as caller:
        registry = FakeAeRegistry(RemoteAe("TEST", "127.0.0.9", caller.port))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            assert (await move(requestor, "TEST")).end.status == 0
    assert len(receiver.arrived) == 2


async def test_a_move_to_the_callers_own_title_is_not_passed_to_a_clinic(monkeypatch) -> None:
    holder = node_with(1)
    monkeypatch.setattr(holder.delivery, "sharers", lambda _: (bytes(32),))
    async with connected(holder, pairs=MOVE_PAIRS) as requestor:
        assert (await move(requestor, "TEST")).end.status == 0xA801
    assert not holder.asked


async def test_an_unreachable_or_refusing_destination_is_a702_and_named() -> None:
    async with running_server(FakeNodeService(), "OTHER") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port), RemoteAe("OFF", "127.0.0.1", 1))
        async with connected(node_with(1, 2), ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            refused = (await move(requestor, "WARD")).end
            off = (await move(requestor, "OFF")).end
    assert refused.status == 0xA702
    assert "WARD rejects the association" in refused.comment
    assert off.status == 0xA702
    assert "OFF cannot be reached" in off.comment


class AbortingNode(FakeNodeService):
    """Aborts the association at the C-STORE requests with these numbers."""

    def __init__(self, *cut: int) -> None:
        super().__init__()
        self.cut = cut

    def receive_instance(
        self, sop_class: str, sop_uid: str, transfer_syntax: str, calling_ae: str, **_: bool
    ) -> FakeInstanceReceiver:
        arriving = super().receive_instance(sop_class, sop_uid, transfer_syntax, calling_ae)
        if len(self.asked) in self.cut:
            raise Unavailable("The association is gone.")
        return arriving


@pytest.mark.parametrize(
    ("cut", "counted", "tried"),
    [((2, 4), (None, 5, 0, 0), 7), ((1, 2), (None, 4, 1, 0), 6), (range(9), (None, 0, 5, 0), 4)],
)
async def test_a_destination_that_aborts_gets_a_new_association(
    cut: Iterable[int], counted: tuple[int | None, ...], tried: int
) -> None:
    receiver = AbortingNode(*cut)
    async with running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(
            node_with(1, 2, 3, 4, 5), ae_registry=registry, pairs=MOVE_PAIRS
        ) as requestor:
            assert (await move(requestor, "WARD")).counts == counted
        assert len(receiver.asked) == tried


async def test_more_presentation_contexts_than_fit_need_more_associations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scu.c_store.MAX_PRESENTATION_CONTEXTS", 1)
    holder, receiver = node_with(1), FakeNodeService()
    holder.held |= {entry(8, 1, sop_class=MR): b"m", entry(9, 1, syntax=JPEG): b"j"}
    async with running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            assert (await move(requestor, "WARD")).counts == (None, 3, 0, 0)
    assert sorted(receiver.arrived) == [b"\1", b"j", b"m"]


# ------------------------------------------------------------- DCMTK and pynetdicom with real nodes


def study_of(count: int) -> dict[str, bytes]:
    return {f"{n}.dcm": instance(n, size=200_000) for n in range(count)}


def pixels(data: Any) -> bytes:
    return bytes(pydicom.dcmread(data)[0x7FE0_0010].value)


WANTED = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k", "StudyInstanceUID=1.2.826.0.1.7")


@pytest.mark.timeout(180)
async def test_getscu_receives_a_study_of_another_member(tmp_path: Path) -> None:
    files = study_of(12)
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await sued.take_in(tmp_path / "s", files)
        (tmp_path / "received").mkdir()
        async with running_server(nord.service) as server:
            await run_dcmtk("getscu", server, *WANTED, "-od", str(tmp_path / "received"))
    received = sorted(pixels(path) for path in (tmp_path / "received").iterdir())
    assert received == sorted(pixels(io.BytesIO(data)) for data in files.values())


SYNTAXES = (
    ("MR_small_implicit.dcm", ()),
    ("MR_small.dcm", ()),
    ("MR_small_bigendian.dcm", ()),
    ("image_dfl.dcm", ()),
    ("image_dfl.dcm", ("+xi",)),
    ("JPEG2000.dcm", ("+xw",)),
    ("SC_rgb_jpeg_gdcm.dcm", ("+xs",)),
    ("MR_small_jp2klossless.dcm", ("+xv",)),
    ("MR_small_jpeg_ls_lossless.dcm", ("+xt",)),
    ("SC_rgb_jpeg_dcmtk.dcm", ("+xy",)),
    ("MR_small_RLE.dcm", ("+xr",)),
)
"""Files of many transfer syntaxes, and what getscu proposes: by default uncompressed ones."""


@pytest.mark.timeout(180)
@pytest.mark.parametrize(("name", "options"), SYNTAXES)
async def test_getscu_receives_a_transfer_syntax_that_it_accepts(
    tmp_path: Path, name: str, options: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.transcoding.worker_pool.installed", lambda: False)
    source = Path(pydicom.__file__).parent / "data" / "test_files" / name
    before = pydicom.dcmread(source)
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        await nord.take_in(tmp_path / "n", {name: source.read_bytes()})
        (tmp_path / "received").mkdir()
        study = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k")
        uid = f"StudyInstanceUID={before.StudyInstanceUID}"
        async with running_server(nord.service) as server:
            await run_dcmtk(
                "getscu", server, *options, *study, uid, "-od", str(tmp_path / "received")
            )
    (path,) = (tmp_path / "received").iterdir()
    after = pydicom.dcmread(path)
    assert after.SOPInstanceUID == before.SOPInstanceUID
    if name == "MR_small_bigendian.dcm":
        before = pydicom.dcmread(source.with_name("MR_small.dcm"))
    assert after.PixelData.rstrip(b"\0") == before.PixelData.rstrip(b"\0")
    compressed = options not in ((), ("+xi",))
    assert after.file_meta.TransferSyntaxUID.is_encapsulated is compressed


@asynccontextmanager
async def storescp(folder: Path, port: int, *options: str) -> AsyncIterator[None]:
    """Run DCMTK's storescp as WARD."""
    from tests.dicom.running_server import tool

    folder.mkdir()
    async with trio.open_nursery() as nursery:
        words = [tool("storescp"), "-aet", "WARD", *options, "-od", str(folder), str(port)]
        await nursery.start(
            lambda task_status: trio.run_process(
                words, task_status=task_status, check=False, deliver_cancel=kill
            )
        )
        with trio.fail_after(30):
            while True:
                try:
                    stream = await trio.open_tcp_stream("127.0.0.1", port)
                except OSError:
                    await trio.sleep(0.05)
                else:
                    await stream.aclose()
                    break
        yield
        nursery.cancel_scope.cancel()


async def kill(process: trio.Process) -> None:
    process.kill()
    await trio.lowlevel.checkpoint()


@pytest.mark.timeout(180)
async def test_movescu_sends_a_study_of_another_member(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    files = study_of(7)
    async with local_mesh(tmp_path) as nodes, storescp(tmp_path / "received", port):
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await sued.take_in(tmp_path / "s", files)
        registry = KnownAes(RemoteAe("WARD", "127.0.0.1", port))
        async with running_server(nord.service, ae_registry=registry) as server:
            output = await run_dcmtk("movescu", server, "-aem", "WARD", *WANTED)
            assert "Received Final Move Response (Success)" in output
            unknown = await run_failing_dcmtk("movescu", server, "-aem", "NOBODY", *WANTED)
            assert "MoveDestinationUnknown" in unknown.stdout
    received = sorted(pixels(path) for path in (tmp_path / "received").iterdir())
    assert received == sorted(pixels(io.BytesIO(data)) for data in files.values())


INSTANCES = 24


@pytest.mark.journey
@pytest.mark.timeout(180)
@pytest.mark.parametrize("who", ["get", "move"])
async def test_a_holder_that_stops_during_a_retrieval_is_replaced_by_another(
    tmp_path: Path, who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scu.requestor.MAX_IDENTIFIER_BYTES", 10_000_000)
    # Otherwise one commit can have all instances, and the holder would stop too late.
    monkeypatch.setattr("meshpacs.mesh.fetching.stage_writer.COMMIT_INSTANCES", 1)
    files = {f"{n}.dcm": instance(n, size=1_200_000) for n in range(INSTANCES)}
    receiver = FakeNodeService()
    async with local_mesh(tmp_path) as nodes, running_server(receiver, "WARD") as ward:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        ost = await nodes.member("Ost", nord)
        await sued.take_in(tmp_path / "s", files)
        await ost.take_in(tmp_path / "o", files)
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with running_server(nord.service, ae_registry=registry) as server:
            pairs = (*GET_PAIRS, *MOVE_PAIRS)
            async with (
                server.associate(pairs=pairs, roles=ROLES) as requestor,
                trio.open_nursery() as nursery,
            ):
                nursery.start_soon(stop_during_fetch, sued, nord)
                study = [(STUDY_UID, ("1.2.826.0.1.7",))]
                if who == "get":
                    result = await get(requestor, study)
                else:
                    result = await move(requestor, "WARD", study)
    assert result.end.status == 0
    assert result.counts == (None, INSTANCES, 0, 0)


async def stop_during_fetch(holder: LocalNode, asker: LocalNode) -> None:
    """Stop a holder as soon as the first instance of a fetch has arrived from any."""
    under_way = asker.service.retrievals._fetcher._fetches
    with trio.fail_after(30):
        while not any(fetch.stored for fetch in under_way.values()):
            await trio.sleep(0.001)
    assert any(len(fetch.stored) < INSTANCES for fetch in under_way.values())
    await holder.stop()


@pytest.mark.timeout(180)
async def test_pynetdicom_receives_a_series(tmp_path: Path) -> None:
    async with local_mesh(tmp_path) as nodes:
        nord = await nodes.founder()
        await nord.take_in(tmp_path / "n", study_of(3) | {"o": instance(9, series="2")})
        async with running_server(nord.service) as server:
            received, statuses = await trio.to_thread.run_sync(get_by_pynetdicom, server)
    assert received == [f"1.2.826.0.1.7.1.{n}" for n in range(3)]
    assert statuses[-1] == 0


def get_by_pynetdicom(server: RunningServer) -> tuple[list[str], list[int]]:
    from pydicom.dataset import Dataset
    from pynetdicom import AE, build_role, evt

    received: list[str] = []

    def keep(event: Any) -> int:
        received.append(str(event.request.AffectedSOPInstanceUID))
        return 0

    ae = AE(ae_title="PYNET")
    ae.add_requested_context(STUDY_ROOT_GET)
    ae.add_requested_context(CT, EXPLICIT_LITTLE)
    association = ae.associate(
        server.host,
        server.port,
        ae_title="MESHPACS",
        ext_neg=[build_role(CT, scp_role=True)],
        evt_handlers=[(evt.EVT_C_STORE, keep)],
    )
    assert association.is_established
    wanted = Dataset()
    wanted.QueryRetrieveLevel = "SERIES"
    wanted.StudyInstanceUID = "1.2.826.0.1.7"
    wanted.SeriesInstanceUID = "1.2.826.0.1.7.1"
    statuses = [int(s.Status) for s, _ in association.send_c_get(wanted, STUDY_ROOT_GET)]
    association.release()
    return sorted(received), statuses
