"""The DICOM server over real sockets: associations, limits, protocol errors and C-STORE."""

import functools
import subprocess

import pytest
import structlog
import trio
import trio.testing

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.dataset.uids import VERIFICATION
from meshpacs.dicom import server as server_module
from meshpacs.dicom.ae_registry import AeRegistry, RemoteAe, write_ae_registry
from meshpacs.dicom.protocol.messages import (
    ActionRequest,
    CancelRequest,
    EchoRequest,
    EchoResponse,
    GetResponse,
    Response,
    StoreRequest,
    StoreResponse,
    command_pdus,
)
from meshpacs.dicom.protocol.pdu import (
    Abort,
    AssociateAccept,
    AssociateReject,
    AssociateRequest,
    ContextResult,
    ProposedContext,
    ReleaseReply,
    ReleaseRequest,
    RoleSelection,
    UserInformation,
    data_pdu_header,
    encode,
)
from meshpacs.dicom.protocol.pdu_reader import PduReader
from meshpacs.dicom.scp.accepted_association import NO_ROOM, NOT_STORED
from meshpacs.dicom.scu.requestor import AeEndpoint, Requestor, open_association
from tests.dicom.running_server import (
    CT,
    MR,
    PLAIN,
    PRIVATE,
    FakeAeRegistry,
    RunningServer,
    run_dcmtk,
    run_failing_dcmtk,
    running_server,
)
from tests.node.fake_node_service import FakeNodeService
from tests.waiting import until

REQUEST = AssociateRequest(
    "MESHPACS", "TEST", (ProposedContext(1, VERIFICATION, PLAIN),), UserInformation(16384, "1.2.3")
)


async def echo(requestor: Requestor) -> int:
    (context,) = requestor.agreement.of(VERIFICATION)
    request = EchoRequest(message_id=requestor.next_id(), sop_class=VERIFICATION)
    answer = await requestor.ask(context.id, request)
    assert isinstance(answer, EchoResponse)
    return answer.status


async def answers(stream: trio.SocketStream) -> list[object]:
    """All PDUs until the server closes the connection."""
    reader = PduReader()
    found: list[object] = []
    with trio.fail_after(30):
        while data := await stream.receive_some():
            found += list(reader.feed(memoryview(bytearray(data))))
    return found


async def test_dcmtk_and_pynetdicom_verify_the_connection() -> None:
    async with running_server(FakeNodeService()) as server:
        assert "Received Echo Response (Success)" in await run_dcmtk("echoscu", server)
        assert await trio.to_thread.run_sync(echo_by_pynetdicom, server) == 0


def echo_by_pynetdicom(server: RunningServer) -> int:
    from pynetdicom import AE

    ae = AE(ae_title="PYNET")
    ae.add_requested_context(VERIFICATION)
    association = ae.associate(server.host, server.port, ae_title="MESHPACS", max_pdu=0)
    assert association.is_established
    status = int(association.send_c_echo().Status)
    association.release()
    return status


async def test_an_unknown_called_ae_title_is_rejected_with_its_reason() -> None:
    async with running_server(FakeNodeService(), "ONE", "TWO") as server:
        done = await run_failing_dcmtk("echoscu", server)
        assert done.returncode != 0
        assert "Called AE Title Not Recognized" in done.stdout
        async with server.associate(called="TWO") as requestor:
            assert await echo(requestor) == 0
        with pytest.raises(Unavailable, match="called AE title not recognized"):
            async with server.associate():
                pass


async def test_an_unknown_application_context_is_rejected_with_its_reason() -> None:
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        request = AssociateRequest(
            REQUEST.called, REQUEST.calling, REQUEST.contexts, REQUEST.user, "1.2.3"
        )
        await stream.send_all(encode(request))
        await stream.send_eof()
        assert await answers(stream) == [AssociateReject(1, 1, 2)]


@pytest.mark.parametrize(
    ("sent", "title", "answer"),
    [
        (b"MESH\xffACS", b"MESHPACS", AssociateReject(1, 1, 7)),
        (b"TE\nT", b"TEST", AssociateReject(1, 1, 3)),
        (b"    ", b"TEST", AssociateReject(1, 1, 3)),
    ],
)
async def test_an_invalid_ae_title_is_rejected_with_its_reason(
    sent: bytes, title: bytes, answer: AssociateReject
) -> None:
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        await stream.send_all(encode(REQUEST).replace(title, sent))
        await stream.send_eof()
        assert await answers(stream) == [answer]


async def test_bytes_after_the_null_of_an_ae_title_are_ignored() -> None:
    sent = encode(REQUEST).replace(b"MESHPACS        ", b"MESHPACS\0\xde\xad\xbe\xef\0\1\2")
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        await stream.send_all(sent + encode(Abort(0)))
        await stream.send_eof()
        (answer,) = await answers(stream)
        assert isinstance(answer, AssociateAccept)


@pytest.mark.parametrize("max_length", [1, 6, 4095])
async def test_a_tiny_maximum_length_is_rejected(max_length: int) -> None:
    # Six bytes are a PDV's head: no message would ever end.
    request = AssociateRequest(
        "MESHPACS", "TEST", REQUEST.contexts, UserInformation(max_length, "1.2.3")
    )
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        await stream.send_all(encode(request))
        await stream.send_eof()
        assert await answers(stream) == [AssociateReject(1, 1, 1)]


@pytest.mark.parametrize("max_length", [0, 4096])
async def test_an_unlimited_or_sufficient_maximum_length_is_accepted(max_length: int) -> None:
    request = AssociateRequest(
        "MESHPACS", "TEST", REQUEST.contexts, UserInformation(max_length, "1.2.3")
    )
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        await stream.send_all(encode(request) + encode(Abort(0)))
        await stream.send_eof()
        (answer,) = await answers(stream)
        assert isinstance(answer, AssociateAccept)


async def test_a_release_that_both_sides_request_at_once_is_answered() -> None:
    """PS3.8 table 9-10, actions AR-8 and AR-9."""
    accept = AssociateAccept(
        "A", "B", (ContextResult(1, 0, PLAIN[0]),), UserInformation(16384, "1.2")
    )
    received: list[object] = []
    async with trio.open_nursery() as nursery:

        async def answer(stream: trio.SocketStream) -> None:
            reader = PduReader()
            for sent in (accept, ReleaseRequest(), ReleaseReply()):
                data = await stream.receive_some()
                received.extend(reader.feed(memoryview(bytearray(data))))
                await stream.send_all(encode(sent))
            received.append(await stream.receive_some())

        serve = functools.partial(trio.serve_tcp, answer, 0, host="127.0.0.1")
        (listener,) = await nursery.start(serve)
        _, port = listener.socket.getsockname()
        with trio.fail_after(30):
            async with open_association(
                AeEndpoint("127.0.0.1", port, "A", "B"), (VERIFICATION, PLAIN)
            ):
                pass
            while len(received) < 4:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert received[1:] == [ReleaseRequest(), ReleaseReply(), b""]


async def test_an_acceptor_with_a_tiny_maximum_length_is_not_used() -> None:
    accept = AssociateAccept("A", "B", (ContextResult(1, 0, PLAIN[0]),), UserInformation(6, "1.2"))
    async with trio.open_nursery() as nursery:

        async def answer(stream: trio.SocketStream) -> None:
            await stream.receive_some()
            await stream.send_all(encode(accept))
            await stream.receive_some()

        serve = functools.partial(trio.serve_tcp, answer, 0, host="127.0.0.1")
        (listener,) = await nursery.start(serve)
        _, port = listener.socket.getsockname()
        with pytest.raises(Unavailable, match="accepts only 6 bytes"):
            async with open_association(
                AeEndpoint("127.0.0.1", port, "A", "B"), (VERIFICATION, PLAIN)
            ):
                pass
        nursery.cancel_scope.cancel()


async def test_an_association_beyond_the_limit_is_rejected_until_another_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_module, "MAX_ASSOCIATIONS", 1)
    async with running_server(FakeNodeService()) as server:
        async with server.associate() as first:
            with pytest.raises(Unavailable, match="transient: local limit exceeded"):
                async with server.associate():
                    pass
            assert await echo(first) == 0
        with trio.fail_after(30):
            while server.dicom_server._admitted:
                await trio.testing.wait_all_tasks_blocked(0.01)
        async with server.associate() as second:
            assert await echo(second) == 0


@pytest.mark.usefixtures("elsewhere")
async def test_the_number_of_associations_of_one_ae_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_module, "MAX_ASSOCIATIONS", 3)
    monkeypatch.setattr(server_module, "MAX_ASSOCIATIONS_PER_ADDRESS", 2)
    hosts = iter(["192.0.2.7"] * 3 + ["192.0.2.8", "192.0.2.9"])
    monkeypatch.setattr(server_module, "_host", lambda _: next(hosts))
    with structlog.testing.capture_logs() as logs:
        async with (
            running_server(
                FakeNodeService(),
                ae_registry=FakeAeRegistry(RemoteAe("TEST", "*", services=("echo",))),
            ) as server,
            server.associate() as first,
            server.associate(),
        ):
            with pytest.raises(Unavailable, match="transient: local limit exceeded"):
                async with server.associate():
                    pass
            async with server.associate() as other:  # of another AE
                assert await echo(other) == 0
                with pytest.raises(Unavailable, match="transient: local limit exceeded"):
                    async with server.associate():
                        pass
            assert await echo(first) == 0
    refused = [line["host"] for line in logs if line["event"] == "dicom_too_many_associations"]
    assert refused == ["192.0.2.7", "192.0.2.9"]


async def test_this_host_itself_may_use_all_associations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_module, "MAX_ASSOCIATIONS_PER_ADDRESS", 1)
    async with (
        running_server(FakeNodeService()) as server,
        server.associate() as first,
        server.associate() as second,
    ):
        assert await echo(first) == await echo(second) == 0


async def test_a_connection_without_an_association_is_closed_for_a_newer_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.common.connection_limits.MAX_UNIDENTIFIED_DICOM_CALLERS", 2)
    async with (
        running_server(FakeNodeService()) as server,
        server.associate() as known,
        server.socket() as first,
        server.socket(),
    ):
        await until(lambda: len(server.dicom_server._callers._unidentified) == 2)
        async with server.associate() as newcomer:
            with trio.fail_after(60):
                assert await first.receive_some() in (b"", encode(Abort(0)))
            assert await echo(newcomer) == 0
            assert await echo(known) == 0


@pytest.mark.parametrize(
    ("stream_data", "answer"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", Abort(0, 0)),
        (data_pdu_header(1, command=True, last=True, size=0), Abort(0, 0)),
        (encode(REQUEST) + b"\x99\0\0\0\0\0", Abort(2, 1)),
        (encode(REQUEST) + b"\4\0\0\0\0\0", Abort(2, 6)),
        (encode(REQUEST) + encode(REQUEST), Abort(2, 2)),
        (encode(REQUEST) + data_pdu_header(3, command=True, last=True, size=0), Abort(0, 0)),
        (
            encode(REQUEST) + data_pdu_header(1, command=True, last=True, size=4) + b"abcd",
            Abort(0, 0),
        ),
    ],
)
async def test_a_protocol_error_aborts_only_its_own_association(
    stream_data: bytes, answer: Abort
) -> None:
    async with (
        running_server(FakeNodeService()) as server,
        server.associate() as other,
        server.socket() as stream,
    ):
        await stream.send_all(stream_data)
        await stream.send_eof()
        *_, last = await answers(stream)
        assert last == answer
        assert await echo(other) == 0


@pytest.mark.expensive
async def test_a_silent_peer_is_disconnected_in_every_state(
    mock_clock: trio.testing.MockClock,
) -> None:
    async with running_server(FakeNodeService()) as server:
        for data in (
            b"",
            encode(REQUEST)[:20],
            encode(REQUEST),
            encode(REQUEST) + data_pdu_header(1, command=True, last=False, size=4) + b"abcd",
        ):
            mock_clock.rate = 0
            async with server.socket() as stream:
                if data:
                    await stream.send_all(data)
                await trio.testing.wait_all_tasks_blocked()  # closing with unread data is a reset
                mock_clock.rate = 300  # ARTIM's 30 s in a tenth of a second
                with trio.fail_after(3000):
                    while await stream.receive_some():
                        pass
        with trio.fail_after(3000):
            while server.dicom_server._callers._unidentified or server.dicom_server._admitted:
                await trio.sleep(1)


async def test_a_peer_that_aborts_or_hangs_up_is_no_longer_counted() -> None:
    async with running_server(FakeNodeService()) as server:
        for last in (encode(Abort(0)), b""):
            async with server.socket() as stream:
                await stream.send_all(encode(REQUEST) + last)
                await stream.receive_some()
        with trio.fail_after(30):
            while server.dicom_server._callers._unidentified or server.dicom_server._admitted:
                await trio.testing.wait_all_tasks_blocked(0.01)


async def test_an_unsupported_request_is_answered_with_unrecognized_operation() -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        (context,) = requestor.agreement.of(VERIFICATION)
        request = ActionRequest(
            message_id=5, requested_sop_class="1.2", requested_sop_uid="1.3", action_type=1
        )
        answer = await requestor.ask(context.id, request)
        assert answer.status == 0x0211
        assert await echo(requestor) == 0


async def test_an_unexpected_response_ends_the_association() -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        (context,) = requestor.agreement.of(VERIFICATION)
        await requestor.connection.send(context.id, GetResponse(responded_id=1, status=0))
        with pytest.raises(Unavailable, match="has ended"):
            await requestor.receive()


async def test_a_cancel_without_an_operation_is_ignored() -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        (context,) = requestor.agreement.of(VERIFICATION)
        await requestor.connection.send(context.id, CancelRequest(responded_id=9))
        assert await echo(requestor) == 0


async def test_a_server_without_addresses_runs_until_it_is_stopped() -> None:
    stop = trio.Event()
    async with running_server(FakeNodeService()) as server, trio.open_nursery() as nursery:
        other = server_module.DicomServer(server.dicom_server._context)
        assert await nursery.start(other.serve, (), stop) == ()
        stop.set()


async def test_the_error_names_an_address_that_is_in_use() -> None:
    async with running_server(FakeNodeService()) as server:
        other = server_module.DicomServer(server.dicom_server._context)
        address = f"{server.host}:{server.port}"
        with pytest.raises(LocalFault, match=address) as caught:
            await other.serve(("127.0.0.1:0", address), trio.Event())
        assert "--dicom-listen" in caught.value.mend


# ---------------------------------------------------------------- C-STORE


async def store(
    requestor: Requestor,
    data: bytes,
    *,
    sop_class: str = CT,
    kind: type[Response] = StoreResponse,
) -> Response:
    (context,) = requestor.agreement.of(CT)
    request = StoreRequest(
        has_data=True, message_id=requestor.next_id(), sop_class=sop_class, sop_uid="1.2.3"
    )
    answer = await requestor.ask(context.id, request, data)
    assert isinstance(answer, kind)
    return answer


async def test_a_data_set_is_received_unchanged() -> None:
    mesh = FakeNodeService()
    async with running_server(mesh) as server, server.associate() as requestor:
        for data in (b"", b"x", bytes(range(256)) * 9000):
            assert (await store(requestor, data)).status == 0
            assert mesh.arrived[-1] == data
    assert mesh.asked[0] == ("arrival", CT, "1.2.3", PLAIN[0], "TEST")


async def test_a_large_data_set_is_sent_within_a_small_maximum_length(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshpacs.dicom.scu.requestor.MAX_PDU_BYTES", 4096)
    mesh = FakeNodeService()
    async with running_server(mesh) as server, server.associate() as requestor:
        assert len(server.dicom_server._admitted) == 1
        assert (await store(requestor, b"y" * 100_000)).status == 0


@pytest.mark.parametrize(
    ("why", "status", "comment", "noted"),
    [
        # The error of an instance is sent; that of the node may name files and is not.
        ("NO_ROOM", 0xA700, NO_ROOM, "disk_full"),
        ("MISMATCH", 0xA900, "So it is.", "image"),
        ("UNREADABLE", 0xC000, "So it is.", "image"),
        ("FAILED", 0xA700, NOT_STORED, "failed"),
    ],
)
async def test_a_refused_instance_gets_its_status_and_the_next_is_stored(
    why: str, status: int, comment: str, noted: str
) -> None:
    from meshpacs.node.incoming.views import InstanceNotStored, NotStoredReason

    mesh = FakeNodeService(
        not_kept=InstanceNotStored(NotStoredReason[why], Unavailable("So it is."))
    )
    async with running_server(mesh) as server, server.associate() as requestor:
        answer = await store(requestor, b"z" * 3_000_000)
        assert (answer.status, answer.comment) == (status, comment)
        mesh.not_kept = None
        assert (await store(requestor, b"z")).status == 0
        await echo(requestor)  # the stores are noted before the next request is served
        (caller,) = server.dicom_server._context.access_control.recent.all()
        assert caller.refusal == noted
        assert caller.failures["store"].attempts == (0 if noted == "disk_full" else 1)


async def test_only_an_association_that_stores_all_its_images_ends_a_failure() -> None:
    from meshpacs.node.incoming.views import InstanceNotStored, NotStoredReason

    invalid = InstanceNotStored(NotStoredReason.UNREADABLE, Unavailable("So it is."))
    mesh = FakeNodeService()
    async with running_server(mesh) as server:
        recent = server.dicom_server._context.access_control.recent
        for attempts in (1, 2, 3):
            async with server.associate() as requestor:
                for mesh.not_kept in (None, invalid, invalid, None):
                    await store(requestor, b"z")
                    await echo(requestor)
                assert recent.all()[0].failures["store"].attempts == attempts
        async with server.associate() as requestor:
            await store(requestor, b"z")
        await until(lambda: not recent.all()[0].failures)


async def test_a_release_within_a_data_set_is_aborted_at_once() -> None:
    command = StoreRequest(has_data=True, message_id=1, sop_class=CT, sop_uid="1.2.3")
    request = AssociateRequest(
        "MESHPACS", "TEST", (ProposedContext(1, CT, PLAIN),), UserInformation(16384, "1.2.3")
    )
    async with running_server(FakeNodeService()) as server, server.socket() as stream:
        await stream.send_all(
            encode(request) + command_pdus(1, command, 1000) + encode(ReleaseRequest())
        )
        reader = PduReader()
        found: list[object] = []
        with trio.fail_after(30):
            while Abort(0) not in found:
                data = await stream.receive_some()
                assert data, found
                found += list(reader.feed(memoryview(bytearray(data))))


async def test_an_instance_of_another_sop_class_than_negotiated_is_refused() -> None:
    async with running_server(FakeNodeService()) as server, server.associate() as requestor:
        assert (await store(requestor, b"z", sop_class="1.2.3")).status == 0x0122


async def test_a_presentation_context_serves_only_its_own_service() -> None:
    # Who may only verify could otherwise store what says that it is of the class Verification.
    mesh = FakeNodeService()
    async with running_server(mesh) as server, server.associate() as requestor:
        (context,) = requestor.agreement.of(VERIFICATION)
        request = StoreRequest(has_data=True, message_id=1, sop_class=VERIFICATION, sop_uid="1.2.3")
        answer = await requestor.ask(context.id, request, b"x" * 5000)
        assert answer.status == 0x0211
        assert await echo(requestor) == 0
    assert mesh.asked == []


async def test_a_requestor_in_the_scp_role_alone_cannot_store() -> None:
    mesh = FakeNodeService()
    roles = (RoleSelection(CT, scu=False, scp=True),)
    async with running_server(mesh) as server, server.associate(roles=roles) as requestor:
        assert (await store(requestor, b"z", kind=Response)).status == 0x0211
    assert mesh.asked == []


async def test_only_contexts_of_known_sop_classes_are_accepted_and_others_logged() -> None:
    async with running_server(FakeNodeService()) as server:
        pairs = ((CT, ("1.2.840.10008.1.2.4.50",)), ("1.2.3.4", PLAIN))
        with structlog.testing.capture_logs() as logged:
            async with server.associate(pairs=pairs) as requestor:
                assert [c.abstract_syntax for c in requestor.agreement.contexts.values()] == [CT]
    (line,) = [line for line in logged if line["event"] == "dicom_classes_not_supported"]
    assert line["classes"] == ["1.2.3.4"]
    assert "dicom.private_classes" in line["mend"]


async def test_a_configured_private_sop_class_is_stored() -> None:
    mesh = FakeNodeService()
    pairs = ((PRIVATE, PLAIN), ("1.2.276.0.7", PLAIN))
    async with running_server(mesh) as server, server.associate(pairs=pairs) as requestor:
        (context,) = requestor.agreement.contexts.values()
        assert context.abstract_syntax == PRIVATE
        request = StoreRequest(has_data=True, message_id=1, sop_class=PRIVATE, sop_uid="1.2.3")
        assert (await requestor.ask(context.id, request, b"abc")).status == 0
    assert mesh.arrived == [b"abc"]


@pytest.fixture
def elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """Connections from this host are treated like those of others."""
    monkeypatch.setattr("meshpacs.dicom.access_control.is_loopback", lambda _: False)


@pytest.mark.usefixtures("elsewhere")
async def test_a_caller_that_may_only_retrieve_gets_storage_contexts_as_scp_alone() -> None:
    mesh = FakeNodeService()
    roles = (RoleSelection(CT, scu=True, scp=True),)
    async with (
        running_server(
            mesh, ae_registry=FakeAeRegistry(RemoteAe("TEST", "*", services=("get",)))
        ) as server,
        server.associate(pairs=((CT, PLAIN), (MR, PLAIN)), roles=roles) as requestor,
    ):
        (context,) = requestor.agreement.contexts.values()
        assert (context.abstract_syntax, context.scu, context.scp) == (CT, False, True)
        assert (await store(requestor, b"z")).status == 0x0211
        assert not mesh.asked


@pytest.mark.usefixtures("elsewhere")
async def test_a_service_that_was_refused_is_logged_with_the_command_that_allows_it() -> None:
    registry = FakeAeRegistry(RemoteAe("TEST", "*", services=("echo", "store")))
    with structlog.testing.capture_logs() as logged, trio.fail_after(60):
        async with running_server(FakeNodeService(), ae_registry=registry) as server:
            async with server.associate():
                pass
            while not [line for line in logged if line["event"] == "dicom_association_ended"]:
                await trio.sleep(0.01)
    (line,) = [line for line in logged if line["event"] == "dicom_association_ended"]
    assert line["refused_services"] == ("find",)
    assert line["mend"] == "meshpacs dicom ae add TEST '*' --service find"


@pytest.mark.usefixtures("elsewhere")
@pytest.mark.parametrize(
    ("allowed", "denied"), [(("echo",), {"find", "store"}), (("store",), set())]
)
async def test_an_association_for_nothing_but_refused_services_is_counted(allowed, denied):
    registry = FakeAeRegistry(RemoteAe("TEST", "*", services=allowed))
    async with (
        running_server(FakeNodeService(), ae_registry=registry) as server,
        server.associate(),
    ):
        (caller,) = server.dicom_server._context.access_control.recent.all()
    assert caller.failures.keys() == denied


@pytest.mark.usefixtures("elsewhere")
async def test_an_ae_that_was_added_a_moment_ago_is_known_at_its_next_association(tmp_path):
    registry = AeRegistry(tmp_path / "aes.toml")
    await registry.load()
    async with running_server(FakeNodeService(), ae_registry=registry) as server:
        write_ae_registry(tmp_path / "aes.toml", (RemoteAe("TEST", "*"),))
        async with server.associate() as requestor:
            assert requestor.agreement.contexts


def test_a_missing_dcmtk_program_skips_its_test() -> None:
    from tests.dicom.running_server import tool

    with pytest.raises(pytest.skip.Exception, match="apt-get install dcmtk"):
        tool("no-such-program-of-dcmtk")
    assert subprocess.run([tool("echoscu"), "--version"], check=False, capture_output=True).stdout
