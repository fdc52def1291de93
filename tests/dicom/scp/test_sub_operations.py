"""C-MOVE to a destination that only another member can reach (PROTOCOL 12)."""

import io
from pathlib import Path

import pytest
import structlog.testing
import trio

from meshpacs.common.errors import LocalFault, PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_DELIVERIES_PER_MEMBER
from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.uids import PATIENT_ROOT_MOVE
from meshpacs.dicom.ae_registry import RemoteAe
from meshpacs.dicom.scp import c_get_move as module
from meshpacs.dicom.scp.accepted_association import LATER, NO_TLS, destination_comment
from meshpacs.dicom.scp.sub_operations import DeliverySender
from meshpacs.dicom.scu.requestor import NotReached
from meshpacs.mesh.protocol.messages import Ping
from meshpacs.node.core.clinic_names import duplicate_names
from meshpacs.node.delivery import DeliveryInterrupted
from meshpacs.query.delivery import DeliveryOrder, DeliveryResult, SubOperationCounts
from testbed.nodes import free_ports
from tests.dicom.running_server import FakeAeRegistry, run_dcmtk, run_failing_dcmtk, running_server
from tests.dicom.scp.retrieving_client import RetrieveResult, connected, counts
from tests.dicom.scp.test_c_get_move import (
    INSTANCES,
    MOVE_PAIRS,
    ONE,
    PATIENT_ID,
    SERIES_UID,
    SOP_UID,
    STUDY_UID,
    WANTED,
    KnownAes,
    entry,
    move,
    node_with,
    pixels,
    stop_during_fetch,
    storescp,
    study_of,
)
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.fake_node_service import FakeNodeService
from tests.node.sample_views import FOUND, NORD, STUDY, SUED
from tests.node.whole_nodes import LocalNode, local_mesh
from tests.waiting import until


def node_where_sued_shares(delivery_sender: object, **changes: object) -> FakeNodeService:
    """A node in whose mesh Süd shares the destination FAR and performs orders like this."""
    return replace(FakeNodeService(), sharing={"FAR": (SUED,)}, courier=delivery_sender, **changes)


# ---------------------------------------------------------------- the member that gives the order


async def test_the_counts_of_the_sending_member_are_passed_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "PENDING_S", 0.01)
    result = RetrieveResult()

    async def work(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await until(lambda: result.pending)  # 1 remains as long as the total is unknown
        tally.total, tally.completed = 5, 1
        await until(lambda: result.pending[-1].completed)
        tally.completed, tally.warning = 2, 1
        tally.fail("1.2.3", "Refused.")
        tally.fail("1.2.4", "Refused.")
        return DeliveryResult(0)

    holder = node_where_sued_shares(work)
    async with (
        running_server(holder) as server,
        server.associate(pairs=MOVE_PAIRS, calling="VIEWER") as requestor,
    ):
        keys = [*ONE, (SERIES_UID, ("1.5",)), (SOP_UID, ("1.6",))]
        await move(requestor, "FAR", keys=keys, level=Level.IMAGE, result=result)
    assert holder.asked == [
        ("deliver", SUED, DeliveryOrder("FAR", (STUDY,), ("1.5",), ("1.6",), "VIEWER", 3, 0))
    ]
    reported = list(dict.fromkeys(map(counts, result.pending)))
    assert reported[:2] == [(1, 0, 0, 0), (4, 1, 0, 0)]
    assert reported[2:] in ([], [(0, 2, 2, 1)]), "one may be due just before the final response"
    assert result.end.status == 0xB000
    assert result.counts == (None, 2, 2, 1)
    assert result.failed == ("1.2.3", "1.2.4")


async def test_the_clinics_that_the_sending_member_has_missed_are_passed_on() -> None:
    async def work(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await trio.lowlevel.checkpoint()
        tally.total = tally.completed = 5
        return DeliveryResult(0, "INCOMPLETE 2/3")

    strict = FakeAeRegistry()
    strict.entries_for = lambda title, host: (RemoteAe(title, host, incomplete_fails=True),)
    node = node_where_sued_shares(work)
    async with connected(node, pairs=MOVE_PAIRS, ae_registry=strict) as requestor:
        result = await move(requestor, "FAR")
    assert (result.end.status, result.end.comment) == (0xB000, "INCOMPLETE 2/3")


async def test_instances_of_a_lost_member_count_as_failed() -> None:
    async def midway(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await trio.lowlevel.checkpoint()
        tally.total, tally.completed = 5, 2
        tally.failed.append("1.2.3")
        raise DeliveryInterrupted("The link has ended.")

    async def never(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await trio.lowlevel.checkpoint()
        raise Unavailable("It cannot be dialled.")

    async with connected(node_where_sued_shares(midway), pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR")
    assert (result.end.status, result.end.comment) == (0xA702, "Sud WAS LOST MIDWAY")
    assert result.counts == (None, 2, 3, 0)
    assert result.failed == ("1.2.3",)

    async def foul(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await trio.lowlevel.checkpoint()
        raise PeerFault("A Ping came.")

    async with connected(node_where_sued_shares(foul), pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR")
    assert (result.end.status, result.end.comment) == (0xA702, "Sud WAS LOST MIDWAY")
    async with connected(node_where_sued_shares(never), pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR")
    assert (result.end.status, result.end.comment) == (0xA702, "Sud CANNOT BE REACHED")
    assert result.counts == (None, 0, 0, 0)


async def test_a_cancel_is_passed_on_to_the_sending_member() -> None:
    sending = trio.Event()

    async def work(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        tally.total, tally.completed = 9, 4
        sending.set()
        await stop.wait()
        return DeliveryResult(0xFE00)

    async with connected(node_where_sued_shares(work), pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR", cancel=sending)
    assert result.end.status == 0xFE00
    assert result.counts == (5, 4, 0, 0)


@pytest.mark.parametrize(
    ("ending", "total", "done", "status", "comment"),
    [
        (DeliveryResult(0), 0, 0, 0x0000, ""),
        (DeliveryResult(0), 3, 3, 0x0000, ""),
        (DeliveryResult(0), 3, 2, 0xA702, "Sud: STOPPED MIDWAY"),
        (DeliveryResult(0xFE00), 3, 2, 0xA702, "Sud: STOPPED MIDWAY"),
        (DeliveryResult(0xA702, "FAR is off"), 0, 0, 0xA702, "Sud: FAR is off"),
        (DeliveryResult(0xA801, "NOT SHARED ANY MORE"), 0, 0, 0xA801, "Sud: NOT SHARED ANY MORE"),
        (DeliveryResult(0xFF00, "a\x1bb"), 0, 0, 0xA702, "Sud: STOPPED MIDWAY"),
    ],
)
async def test_the_result_of_the_sending_member_is_checked(
    ending: DeliveryResult, total: int, done: int, status: int, comment: str
) -> None:
    async def work(
        order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
    ) -> DeliveryResult:
        await trio.lowlevel.checkpoint()
        tally.total, tally.completed = total, done
        return ending

    async with connected(node_where_sued_shares(work), pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR")
    assert (result.end.status, result.end.comment) == (status, comment)
    assert result.counts == (None, done, total - done, 0)


async def test_an_ambiguous_destination_is_refused_and_logged() -> None:
    holder = node_with(1)
    holder.sharing = {"TWO": (SUED, NORD)}
    with structlog.testing.capture_logs() as logs:
        async with connected(holder, pairs=MOVE_PAIRS) as requestor:
            for title in ("TWO", "NONE"):
                assert (await move(requestor, title)).end.status == 0xA801
    unknown = [line for line in logs if line["event"] == "dicom_move_destination_unknown"]
    assert [line["candidates"] for line in unknown] == [["through Süd", "through Nord"], []]
    assert not holder.asked


async def test_the_own_registry_precedes_shared_destinations() -> None:
    holder, receiver = node_with(5), FakeNodeService()
    holder.sharing = {"WARD": (SUED,)}
    async with running_server(receiver, "WARD") as ward:
        registry = KnownAes(RemoteAe("WARD", ward.host, ward.port))
        async with connected(holder, ae_registry=registry, pairs=MOVE_PAIRS) as requestor:
            result = await move(requestor, "WARD")
    assert result.end.status == 0
    assert len(receiver.arrived) == 1
    assert "deliver" not in [what[0] for what in holder.asked]


async def test_a_patient_without_studies_causes_no_order() -> None:
    nobody = node_where_sued_shares(DeliverySender, found=replace(FOUND, matches=(), report=None))
    async with connected(nobody, pairs=MOVE_PAIRS) as requestor:
        keys = [(PATIENT_ID, ("12345678",))]
        result = await move(
            requestor, "FAR", keys=keys, level=Level.PATIENT, root=PATIENT_ROOT_MOVE
        )
    assert result.end.status == 0
    assert [what[0] for what in nobody.asked] == ["find"]


async def test_more_uids_than_an_order_allows_are_a701() -> None:
    holder = node_where_sued_shares(DeliverySender)
    keys = [(STUDY_UID, tuple(f"1.2.{n}" for n in range(4097)))]
    async with connected(holder, pairs=MOVE_PAIRS) as requestor:
        result = await move(requestor, "FAR", keys=keys)
    assert result.end.status == 0xA701
    assert "4097 UIDs" in result.end.comment
    assert not holder.asked


# ---------------------------------------------------------------- the member that sends


def delivery_sender(holder: FakeNodeService, *known: RemoteAe) -> DeliverySender:
    return DeliverySender(holder, KnownAes(*known), lambda: ("SUED", "OTHER"), lambda: None)


ORDER = DeliveryOrder("WARD", (STUDY,), originator="VIEWER", originator_id=7)


async def test_an_order_sends_the_selected_instances_from_the_first_own_title() -> None:
    holder, receiver, tally = node_with(5, 70), FakeNodeService(), SubOperationCounts(0)
    holder.held[entry(9, 1)] = None  # never arrives
    async with running_server(receiver, "WARD") as ward:
        send = delivery_sender(holder, RemoteAe("WARD", ward.host, ward.port, shared=True))
        order = replace(ORDER, series=("1.2",), instances=("1.3",))
        assert await send(order, tally, trio.Event()) == DeliveryResult(0)
    assert tally == SubOperationCounts(
        3, 2, 0, [f"{STUDY}.9"], reasons={"No member could send it to this node.": 1}
    )
    assert holder.asked == [("retrieve", STUDY, frozenset({"1.2"}), frozenset({"1.3"}))]
    assert receiver.asked[0][4] == "SUED"


async def test_an_order_without_studies_only_tests_the_destination() -> None:
    holder, tally = node_with(5), SubOperationCounts(0)
    async with running_server(FakeNodeService(), "WARD") as ward:
        send = delivery_sender(
            holder,
            RemoteAe("WARD", ward.host, ward.port, shared=True),
            RemoteAe("GONE", "127.0.0.1", 1, shared=True),
            RemoteAe("OURS", ward.host, ward.port),
            RemoteAe("SAFE", ward.host, ward.port, shared=True, tls=True),
            RemoteAe("TWO", ward.host, ward.port, shared=True),
            RemoteAe("TWO", ward.host, 1, shared=True),
        )
        assert await send(DeliveryOrder("WARD"), tally, trio.Event()) == DeliveryResult(0)
        gone = await send(DeliveryOrder("GONE"), tally, trio.Event())
        assert gone.status == 0xA702
        assert gone.comment == "GONE cannot be reached", "where it is concerns nobody else"
        safe = await send(DeliveryOrder("SAFE"), tally, trio.Event())
        assert safe == DeliveryResult(0xA702, NO_TLS)
        assert (
            await send(replace(ORDER, destination="SAFE"), SubOperationCounts(0), trio.Event())
            == safe
        )
        for title in ("OURS", "TWO", "NOBODY"):  # not shared, ambiguous, unknown
            assert (await send(DeliveryOrder(title), tally, trio.Event())).status == 0xA801
    assert not holder.asked
    assert tally == SubOperationCounts(0)


async def test_comments_for_other_members_have_no_addresses() -> None:
    holder = node_with(5)
    holder.late_fault = Unavailable("What is at ward.clinic.example has said so.")
    send = delivery_sender(holder, RemoteAe("WARD", "ward.clinic.example", 104, shared=True))
    ending = await send(ORDER, SubOperationCounts(0), trio.Event())
    assert ending == DeliveryResult(0xA701, LATER)
    for what, comment in (
        ("WARD cannot be reached at ward.clinic.example:104: refused.", "WARD cannot be reached"),
        ("WARD, which is ward.clinic.example, has hung up.", LATER),
        ("WARD has hung up.", "WARD has hung up."),
    ):
        fault = (NotReached if "reached" in what else Unavailable)(what)
        assert destination_comment(fault, "WARD", "ward.clinic.example") == comment


async def test_a_stopped_order_ends_between_two_instances() -> None:
    holder, receiver, tally, stop = (
        node_with(5, 70),
        FakeNodeService(),
        SubOperationCounts(0),
        trio.Event(),
    )
    holder.held[entry(9, 1)] = None
    holder.hang = trio.Event()
    async with running_server(receiver, "WARD") as ward, trio.open_nursery() as nursery:

        async def later() -> None:
            assert holder.hang is not None
            await holder.hang.wait()
            stop.set()

        nursery.start_soon(later)
        send = delivery_sender(holder, RemoteAe("WARD", ward.host, ward.port, shared=True))
        assert await send(ORDER, tally, stop) == DeliveryResult(0xFE00)
    assert tally == SubOperationCounts(3, 2)
    assert tally.remaining == 1


async def test_a_programming_error_ends_only_one_order() -> None:
    class Broken(FakeNodeService):
        def retrieve(self, *args: object, **options: object) -> None:
            raise KeyError(args)

    send = delivery_sender(Broken(), RemoteAe("WARD", "127.0.0.1", 1, shared=True))
    with structlog.testing.capture_logs() as logs:
        ending = await send(ORDER, SubOperationCounts(0), trio.Event())
    assert ending == DeliveryResult(0xA702, "INTERNAL ERROR")
    assert [line["event"] for line in logs] == ["delivery_failed"]


async def test_an_order_for_too_many_instances_is_a701(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scp.sub_operations.MAX_DELIVERY_INSTANCES", 1)
    send = delivery_sender(node_with(5, 70), RemoteAe("WARD", "127.0.0.1", 1, shared=True))
    assert (await send(ORDER, SubOperationCounts(0), trio.Event())).status == 0xA701


# ---------------------------------------------------------------- DCMTK with real nodes


async def share(node: LocalNode, title: str, host: str, port: int) -> None:
    """Share a destination of this node."""
    registry = KnownAes(RemoteAe(title, host, port, shared=True))
    send = DeliverySender(node.service, registry, lambda: ("SUED",), lambda: None)
    await node.service.delivery.share((title,), send)


async def wait_for_sharers(node: LocalNode, title: str, *sharers: LocalNode) -> None:
    """Wait until a node knows exactly these sharing members."""
    nodes: tuple[NodeId, ...] = tuple(sorted(sharer.service.node for sharer in sharers))
    with trio.fail_after(60):
        while node.service.delivery.sharers(title) != nodes:
            await trio.sleep(0.01)


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_movescu_sends_through_another_member_the_study_of_a_third(
    tmp_path: Path,
) -> None:
    (port,) = free_ports(1)
    files = study_of(7)
    async with local_mesh(tmp_path) as nodes, storescp(tmp_path / "received", port):
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        ost = await nodes.member("Ost", nord)
        await ost.take_in(tmp_path / "o", files)
        await share(sued, "WARD", "127.0.0.1", port)
        for node in (nord, ost):
            await wait_for_sharers(node, "WARD", sued)
        async with running_server(nord.service) as server:
            output = await run_dcmtk("movescu", server, "-aem", "WARD", *WANTED)
            assert "Received Final Move Response (Success)" in output
            nobody = await run_failing_dcmtk("movescu", server, "-aem", "NOBODY", *WANTED)
            assert "MoveDestinationUnknown" in nobody.stdout
            # Two members share a destination with this title.
            await share(ost, "WARD", "127.0.0.1", port)
            await wait_for_sharers(nord, "WARD", sued, ost)
            several = await run_failing_dcmtk("movescu", server, "-aem", "WARD", *WANTED)
            assert "MoveDestinationUnknown" in several.stdout
            # A newer record withdraws it.
            await ost.service.delivery.share(
                (), DeliverySender(ost.service, KnownAes(), lambda: ("OST",), lambda: None)
            )
            await wait_for_sharers(nord, "WARD", sued)
        # After a restart it is still shared, before the registry is read.
        await sued.stop()
        await sued.start()
        await wait_for_sharers(nord, "WARD", sued)
        record = sued.context.roster.record(sued.service.node)
        assert record is not None
        assert record.record.destinations == ("WARD",)
        async with running_server(nord.service) as server:
            early = await run_failing_dcmtk("movescu", server, "-d", "-aem", "WARD", *WANTED)
            assert "IT HAS NOT STARTED YET" in early.stdout
    received = sorted(pixels(path) for path in (tmp_path / "received").iterdir())
    assert received == sorted(pixels(io.BytesIO(data)) for data in files.values())


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_a_sending_member_that_stops_is_named(tmp_path: Path) -> None:
    files = {f"{n}.dcm": instance(n, size=1_200_000) for n in range(INSTANCES)}
    receiver = FakeNodeService()
    async with local_mesh(tmp_path) as nodes, running_server(receiver, "WARD") as ward:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await nord.take_in(tmp_path / "n", files)
        await share(sued, "WARD", ward.host, ward.port)
        await wait_for_sharers(nord, "WARD", sued)
        async with (
            running_server(nord.service) as server,
            server.associate(pairs=MOVE_PAIRS) as requestor,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(stop_during_fetch, sued, sued)
            keys = [(STUDY_UID, ("1.2.826.0.1.7",))]
            result = await move(requestor, "WARD", keys)
        assert result.end.status == 0xA702
        assert result.end.comment == "Sud WAS LOST MIDWAY"
        completed = result.end.completed or 0
        assert completed < INSTANCES
        assert completed <= len(receiver.arrived)
        # The next C-MOVE fails at once.
        async with connected(nord.service, pairs=MOVE_PAIRS) as requestor:
            result = await move(requestor, "WARD", keys)
        assert (result.end.status, result.end.comment) == (0xA702, "Sud CANNOT BE REACHED")


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_a_cancelled_move_stops_the_other_member(tmp_path: Path) -> None:
    files = {f"{n}.dcm": instance(n, size=1_200_000) for n in range(INSTANCES)}
    receiver = FakeNodeService()
    async with local_mesh(tmp_path) as nodes, running_server(receiver, "WARD") as ward:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await nord.take_in(tmp_path / "n", files)
        await share(sued, "WARD", ward.host, ward.port)
        await wait_for_sharers(nord, "WARD", sued)
        sending = trio.Event()

        async def watch() -> None:
            while not receiver.arrived:
                await trio.sleep(0.001)
            sending.set()

        async with (
            running_server(nord.service) as server,
            server.associate(pairs=MOVE_PAIRS) as requestor,
            trio.open_nursery() as nursery,
        ):
            nursery.start_soon(watch)
            keys = [(STUDY_UID, ("1.2.826.0.1.7",))]
            result = await move(requestor, "WARD", keys, cancel=sending)
    assert result.end.status == 0xFE00
    remaining, completed = result.end.remaining or 0, result.end.completed or 0
    assert remaining > 0
    assert remaining + completed == INSTANCES
    assert len(receiver.arrived) == completed


@pytest.mark.expensive
@pytest.mark.timeout(180)
async def test_the_sharing_member_decides_who_may_use_its_destinations(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    async with local_mesh(tmp_path) as nodes, storescp(tmp_path / "received", port):
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        ost = await nodes.member("Ost", nord)
        await nord.take_in(tmp_path / "n", study_of(1))
        await share(sued, "WARD", "127.0.0.1", port)
        for node in (nord, ost):
            await wait_for_sharers(node, "WARD", sued)

        async def asked(node: LocalNode) -> DeliveryResult:
            order = DeliveryOrder("WARD")
            sender = sued.service.node
            return await node.service.delivery.deliver(
                sender, order, SubOperationCounts(0), trio.Event()
            )

        config = sued.context.config
        refused = DeliveryResult(0xA702, "THIS MEMBER MAY NOT USE ITS DESTINATIONS")
        hexadecimal = ost.service.node.hex()
        for allowed, of_nord, of_ost in (
            (("*",), DeliveryResult(0), DeliveryResult(0)),
            ((), refused, refused),
            ((" ost",), refused, DeliveryResult(0)),
            ((hexadecimal.upper(),), refused, DeliveryResult(0)),
            ((hexadecimal[:8],), refused, DeliveryResult(0)),
            ((hexadecimal[:7], "Nord"), DeliveryResult(0), refused),
        ):
            config.config = replace(config.config, shared_for=allowed)
            assert (await asked(nord), await asked(ost)) == (of_nord, of_ost), allowed
        # With two members called Ost, the name allows neither.
        namesake = nodes.new_node("OST")
        await namesake.join(await nord.invite(), issuer="FORMER")
        await namesake.start()
        await wait_for_sharers(namesake, "WARD", sued)
        with trio.fail_after(60):
            while duplicate_names(sued.context.roster) == {}:
                await trio.sleep(0.01)
        config.config = replace(config.config, shared_for=("Ost",))
        assert (await asked(namesake), await asked(ost)) == (refused, refused)
        config.config = replace(config.config, shared_for=("*",))
        # Relays neither order deliveries nor perform them.
        relay = nodes.new_node("Relais")
        await relay.join(nord.service.membership.invite(Role.RELAY, local=True).text)
        await relay.start()
        await wait_for_sharers(relay, "WARD", sued)
        with trio.fail_after(60):
            while relay.service.node not in sued.context.roster.members():
                await trio.sleep(0.01)
        assert await asked(relay) == DeliveryResult(0xA702, "NOT OF ROLE MEMBER")
        await share(relay, "RELAYED", "127.0.0.1", port)
        with trio.fail_after(60):
            while not nord.context.roster.members()[relay.service.node].destinations:
                await trio.sleep(0.01)
        assert nord.service.delivery.sharers("RELAYED") == ()
        assert [view.title for view in nord.service.delivery.shared()] == ["WARD"]
        with pytest.raises(LocalFault, match="No member shares RELAYED"):
            await nord.service.delivery.check("RELAYED")
        # The number of simultaneous orders is limited.
        async with trio.open_nursery() as nursery:
            enough, begun = trio.Event(), []

            async def slow(
                order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
            ) -> DeliveryResult:
                begun.append(order)
                await stop.wait()
                return DeliveryResult(0xFE00)

            await sued.service.delivery.share(("WARD",), slow)

            async def one() -> None:
                ending = await ost.service.delivery.deliver(
                    sued.service.node, DeliveryOrder("WARD"), SubOperationCounts(0), enough
                )
                assert ending == DeliveryResult(0xFE00)

            for _ in range(MAX_DELIVERIES_PER_MEMBER):
                nursery.start_soon(one)
            with trio.fail_after(60):
                while len(begun) < MAX_DELIVERIES_PER_MEMBER:
                    await trio.sleep(0.01)
            assert await asked(ost) == DeliveryResult(0xA702, "TOO MANY ORDERS AT ONCE")
            enough.set()


@pytest.mark.timeout(180)
async def test_a_check_names_the_ae_or_the_member_at_fault(
    tmp_path: Path,
) -> None:
    async with local_mesh(tmp_path) as nodes, running_server(FakeNodeService(), "WARD") as ward:
        nord = await nodes.founder()
        sued = await nodes.member("Süd", nord)
        await share(sued, "WARD", ward.host, ward.port)
        await wait_for_sharers(nord, "WARD", sued)
        assert (await nord.service.delivery.check("WARD")).name == "Süd"
        await share(sued, "WARD", ward.host, free_ports(1)[0])
        with pytest.raises(Unavailable, match=r"Süd, which says: WARD cannot be reached\. "):
            await nord.service.delivery.check("WARD")
        blamed = sued.context.connections.meters.of(nord.service.node)
        async with nord.context.connections.delivery(sued.service.node) as link:
            await link.send(Ping(1))
            with trio.fail_after(60):
                while not blamed.blamed:
                    await trio.sleep(0.01)

        async def lying(
            order: DeliveryOrder, tally: SubOperationCounts, stop: trio.Event
        ) -> DeliveryResult:
            await trio.lowlevel.checkpoint()
            tally.total, tally.completed = 1, 2
            return DeliveryResult(0)

        await sued.service.delivery.share(("WARD",), lying)
        with pytest.raises(Unavailable, match="which cannot be reached: A delivery counts 2 of 1"):
            await nord.service.delivery.check("WARD")
        assert nord.context.connections.meters.of(sued.service.node).blamed == 1
        await sued.stop()
        with pytest.raises(Unavailable, match="is reached through Süd, which cannot be reached"):
            await nord.service.delivery.check("WARD")
