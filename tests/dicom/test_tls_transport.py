"""DICOM over TLS: handshakes, refusals and what both sides learn of them (PS3.15 B.12)."""

import functools
import math
import random
import re
import shutil
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import structlog.testing
import trio
import trio.testing

from meshpacs.common.errors import Unavailable
from meshpacs.dataset.uids import VERIFICATION
from meshpacs.dicom.protocol.pdu import AssociateRequest, ProposedContext, UserInformation, encode
from meshpacs.dicom.scu import requestor as requestor_module
from meshpacs.dicom.scu.requestor import (
    AeEndpoint,
    NotAnswered,
    Requestor,
    explain_missing_answer,
    open_association,
)
from meshpacs.dicom.tls_key_store import CIPHERS, CredentialsWatcher, trusted_file
from meshpacs.dicom.tls_transport import CHUNK_BYTES, MAX_UNSENT_BYTES, TlsTransport
from meshpacs.node.core.home import Home
from tests.dicom.running_server import (
    PLAIN,
    RunningServer,
    run_dcmtk,
    run_failing_dcmtk,
    running_server,
)
from tests.dicom.test_server import echo, store
from tests.dicom.tls_files import HOST, KeyFiles, TlsFiles, credentials_of, make_tls_files
from tests.mesh.fetching.fetch_nodes import instance
from tests.node.fake_node_service import FakeNodeService
from tests.waiting import until

TLS_1_1, TLS_1_2 = ssl.TLSVersion.TLSv1_1, ssl.TLSVersion.TLSv1_2
TLS_1_3 = ssl.TLSVersion.TLSv1_3

REQUEST = encode(
    AssociateRequest(
        "MESHPACS",
        "TEST",
        (ProposedContext(1, VERIFICATION, PLAIN),),
        UserInformation(16384, "1.2.3"),
    )
)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> TlsFiles:
    return make_tls_files(tmp_path_factory.mktemp("tls"))


@asynccontextmanager
async def associated_by(
    server: RunningServer, context: ssl.SSLContext, *, calling: str = "TEST"
) -> AsyncIterator[Requestor]:
    """An association over TLS with this context."""
    async with open_association(
        AeEndpoint(server.host, server.port, "MESHPACS", calling, context), *server.pairs
    ) as requestor:
        yield requestor


async def refused(server: RunningServer, context: ssl.SSLContext) -> tuple[str, str]:
    """Why a connection with this context fails, as the client and as the server's log say."""
    with structlog.testing.capture_logs() as logs:
        with pytest.raises(Unavailable) as caught:
            async with associated_by(server, context):
                pass
        await until(lambda: any(line["event"] == "dicom_tls_refused" for line in logs))
    (line,) = [line for line in logs if line["event"] == "dicom_tls_refused"]
    assert line["mend"]
    return caught.value.what, line["why"]


# ---------------------------------------------------------------- accepted connections


async def test_dcmtk_stores_and_queries_over_tls(files: TlsFiles, tmp_path: Path) -> None:
    (tmp_path / "a.dcm").write_bytes(instance(1, size=400_000))
    mesh = FakeNodeService()
    options = ("+tls", str(files.ward.key), str(files.ward.chain), "+cf", str(files.authority))
    async with running_server(mesh, tls=files.home) as server:
        assert "Received Echo Response (Success)" in await run_dcmtk("echoscu", server, *options)
        output = await run_dcmtk("storescu", server, *options, str(tmp_path / "a.dcm"))
        assert "Received Store Response (Success)" in output
        keys = ("-S", "-k", "QueryRetrieveLevel=STUDY", "-k", "PatientName=*")
        output = await run_dcmtk("findscu", server, *options, *keys)
        assert "Received Final Find Response (Success)" in output
        anonymous = await run_failing_dcmtk("echoscu", server, "+tla", "+cf", str(files.authority))
        assert anonymous.returncode != 0
    assert len(mesh.arrived) == 1
    assert len(mesh.arrived[0]) > 400_000


async def test_pynetdicom_verifies_over_tls(files: TlsFiles) -> None:
    def work(server: RunningServer) -> int:
        from pynetdicom import AE

        ae = AE(ae_title="PYNET")
        ae.add_requested_context(VERIFICATION)
        association = ae.associate(
            server.host, server.port, ae_title="MESHPACS", tls_args=(files.client(files.ward), HOST)
        )
        assert association.is_established
        status = int(association.send_c_echo().Status)
        association.release()
        return status

    async with running_server(FakeNodeService(), tls=files.home) as server:
        assert await trio.to_thread.run_sync(work, server) == 0


@pytest.mark.parametrize(("version", "name"), [(TLS_1_2, "TLS 1.2"), (TLS_1_3, "TLS 1.3")])
async def test_both_versions_transfer_large_messages(
    files: TlsFiles, version: ssl.TLSVersion, name: str
) -> None:
    mesh = FakeNodeService()
    data = random.Random(7).randbytes(3_000_000)
    async with (
        running_server(mesh, tls=files.home) as server,
        associated_by(server, files.client(files.ward, version=version)) as requestor,
    ):
        assert requestor.tls == name
        assert (await store(requestor, data)).status == 0
        assert await echo(requestor) == 0
    assert mesh.arrived == [data]


async def test_a_node_connects_to_itself_by_the_name_in_its_certificate(files: TlsFiles) -> None:
    context = credentials_of(files.home).client_context("MESHPACS")
    async with (
        running_server(FakeNodeService(), tls=files.home) as server,
        associated_by(server, context) as requestor,
    ):
        assert await echo(requestor) == 0
        assert requestor.tls == "TLS 1.3"


def test_only_recommended_cipher_suites_are_enabled(files: TlsFiles) -> None:
    credentials = credentials_of(files.home)
    for context in (credentials.server_context, credentials.client_context("X")):
        names = {suite["name"] for suite in context.get_ciphers()}
        assert names == {
            *CIPHERS,
            "TLS_AES_128_GCM_SHA256",
            "TLS_AES_256_GCM_SHA384",
            "TLS_CHACHA20_POLY1305_SHA256",
        }


@pytest.mark.parametrize("version", [TLS_1_2, TLS_1_3])
async def test_no_session_is_resumed(files: TlsFiles, version: ssl.TLSVersion) -> None:
    context = files.client(files.ward, version=version)
    async with running_server(FakeNodeService(), tls=files.home) as server:

        def connect(earlier: ssl.SSLSession | None) -> tuple[ssl.SSLSession | None, bool]:
            with (
                socket.create_connection((server.host, server.port)) as raw,
                context.wrap_socket(raw, server_hostname=HOST, session=earlier) as connection,
            ):
                connection.sendall(REQUEST)
                assert connection.recv(1) == b"\2"
                return connection.session, bool(connection.session_reused)

        session, _ = await trio.to_thread.run_sync(connect, None)
        assert session is None or not session.has_ticket
        _, reused = await trio.to_thread.run_sync(connect, session)
    assert not reused


# ---------------------------------------------------------------- refused connections


async def test_old_versions_of_tls_are_refused(files: TlsFiles) -> None:
    for version in (ssl.TLSVersion.TLSv1, TLS_1_1):
        with pytest.warns(DeprecationWarning, match="deprecated"):
            context = files.client(files.ward, version=version)
        async with running_server(FakeNodeService(), tls=files.home) as server:
            error, logged = await refused(server, context)
        assert "It refuses TLS 1.2 and 1.3" in error  # as a node explains the alert
        assert logged == "It supports no TLS version from 1.2 on."


async def test_cipher_suites_that_are_not_recommended_are_refused(files: TlsFiles) -> None:
    context = files.client(files.ward, version=TLS_1_2)
    context.set_ciphers("AES256-SHA256:AES128-GCM-SHA256:DHE-RSA-AES128-GCM-SHA256")
    async with running_server(FakeNodeService(), tls=files.home) as server:
        error, logged = await refused(server, context)
    assert "no cipher suite in common" in error
    assert logged == "It offers none of the cipher suites that BCP 195 recommends."


@pytest.mark.parametrize("version", [TLS_1_2, TLS_1_3])
@pytest.mark.parametrize(
    ("who", "error", "logged"),
    [
        (None, "certificate|cipher suite", "It presents no certificate."),
        ("outsider", "does not trust our certificate", "Its certificate is not trusted: "),
        ("expired", "our certificate has expired", "Its certificate has expired."),
    ],
)
async def test_a_client_without_a_valid_certificate_is_refused_and_told_why(
    files: TlsFiles, version: ssl.TLSVersion, who: str | None, error: str, logged: str
) -> None:
    key_files: KeyFiles | None = getattr(files, who) if who else None
    mesh = FakeNodeService()
    async with running_server(mesh, tls=files.home) as server:
        what, why = await refused(server, files.client(key_files, version=version))
    assert re.search(error, what), what
    assert why.startswith(logged)
    assert not mesh.asked


async def test_only_the_certificate_trusted_for_an_ae_title_may_use_it(files: TlsFiles) -> None:
    async with running_server(FakeNodeService(), tls=files.home) as server:
        async with associated_by(server, files.client(files.ct1), calling="CT1") as requestor:
            assert await echo(requestor) == 0
        with (
            structlog.testing.capture_logs() as logs,
            pytest.raises(Unavailable, match="calling AE title not recognized"),
        ):
            async with associated_by(server, files.client(files.ward), calling="CT1"):
                pass
        (line,) = [line for line in logs if line["event"] == "dicom_caller_refused"]
        assert "meshpacs dicom tls trust CT1 FILE" in line["mend"]


async def test_without_a_key_connections_are_refused_and_the_log_says_how_to_make_one(
    files: TlsFiles, tmp_path: Path
) -> None:
    async with running_server(FakeNodeService(), tls=Home(tmp_path)) as server:
        with structlog.testing.capture_logs() as logs, pytest.raises(Unavailable):
            async with associated_by(server, files.client(files.ward)):
                pass
    assert "meshpacs dicom tls init" in logs[0]["mend"]


async def test_a_change_of_trust_takes_effect_without_a_restart(
    files: TlsFiles, tmp_path: Path, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.rate = 20
    home = Home(tmp_path / "home")
    shutil.copytree(files.home.dicom_tls, home.dicom_tls)
    keeper = CredentialsWatcher(home)
    trusted = trusted_file(home, "S")

    async def logged(event: str, logs: list[Any]) -> None:
        with trio.fail_after(1000):
            while not any(line["event"] == event for line in logs):
                await trio.sleep(0.1)
        logs.clear()

    with structlog.testing.capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            await keeper.refresh()
            await nursery.start(keeper.worker.run)
            await logged("dicom_tls_in_force", logs)
            assert keeper.current is not None
            assert "S" not in keeper.current.trusted
            shutil.copy(files.outsider.chain, trusted)
            await logged("dicom_tls_in_force", logs)
            assert "S" in keeper.current.trusted
            trusted.write_bytes(b"-----BEGIN nothing")
            await logged("dicom_tls_kept_out", logs)
            assert "S" in keeper.current.trusted
            trusted.unlink()
            await logged("dicom_tls_in_force", logs)
            assert "S" not in keeper.current.trusted
            nursery.cancel_scope.cancel()


# ---------------------------------------------------------------- other protocols, garbage, silence


def client_hello(context: ssl.SSLContext) -> bytes:
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(incoming, outgoing, server_hostname=HOST).do_handshake()
    return outgoing.read()


async def send_until_closed(server: RunningServer, data: bytes) -> None:
    async with server.socket() as stream:
        with trio.fail_after(60):
            try:
                await stream.send_all(data)
                await stream.send_eof()
                while await stream.receive_some():
                    pass
            except trio.BrokenResourceError:
                pass


async def test_the_log_says_what_a_client_speaks_instead_of_tls(files: TlsFiles) -> None:
    async with running_server(FakeNodeService(), tls=files.home) as server:
        with structlog.testing.capture_logs() as logs:
            for data in (REQUEST, b"GET / HTTP/1.1\r\n\r\n", b""):
                await send_until_closed(server, data)
            with pytest.raises(Unavailable, match="hung up") as caught:
                async with server.associate():
                    pass
    assert [line["why"] for line in logs if line["event"] == "dicom_tls_refused"] == [
        "It speaks DICOM without TLS to the port for TLS.",
        "It speaks neither TLS nor DICOM.",
        "It has hung up without sending anything.",
    ]
    assert isinstance(caught.value, NotAnswered)


async def test_tls_at_the_port_without_tls_is_named_by_both_sides(files: TlsFiles) -> None:
    async with running_server(FakeNodeService()) as server:
        with structlog.testing.capture_logs() as logs:
            with pytest.raises(Unavailable, match="It speaks DICOM without TLS on that port"):
                async with associated_by(server, files.client(files.ward)):
                    pass
            await until(lambda: any(line["event"] == "dicom_no_association" for line in logs))
    (line,) = [line for line in logs if line["event"] == "dicom_no_association"]
    assert line["why"] == "It speaks TLS to a port for DICOM without TLS."


@pytest.mark.expensive
async def test_a_malformed_client_hello_ends_only_its_own_connection(files: TlsFiles) -> None:
    seed = 11
    chance = random.Random(seed)
    valid = client_hello(files.client(files.ward))
    async with (
        running_server(FakeNodeService(), tls=files.home) as server,
        associated_by(server, files.client(files.ward)) as other,
    ):
        with structlog.testing.capture_logs() as logs:
            for _ in range(150):
                broken = bytearray(valid)
                for _ in range(chance.randrange(1, 8)):
                    broken[chance.randrange(1, len(broken))] = chance.randrange(256)
                await send_until_closed(
                    server, bytes(broken[: chance.randrange(1, len(broken) + 1)])
                )
            assert await echo(other) == 0, f"seed {seed}"
        await until(lambda: not server.dicom_server._callers._unidentified)
    assert not [line for line in logs if line["log_level"] == "error"], f"seed {seed}"


async def test_garbage_inside_tls_is_answered_with_an_abort(files: TlsFiles) -> None:
    async with (
        running_server(FakeNodeService(), tls=files.home) as server,
        server.socket() as stream,
    ):
        client = TlsTransport(stream.socket, files.client(files.ward), host=HOST)
        await client.handshake()
        await client.send(memoryview(b"\x99" * 100))
        answer = bytearray(100)
        with trio.fail_after(60):
            assert await client.recv_into(memoryview(answer)) == 10
        assert answer[0] == 7


async def test_a_handshake_must_end_in_time(
    files: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshpacs.dicom.server.TLS_HANDSHAKE_TIMEOUT_S", 0.5)

    async def send_slowly(stream: trio.SocketStream, data: bytes) -> None:
        try:
            for byte in data:
                await stream.send_all(bytes((byte,)))
                await trio.sleep(0.05)
        except trio.BrokenResourceError:
            pass

    async with running_server(FakeNodeService(), tls=files.home) as server:
        with structlog.testing.capture_logs() as logs:
            for data in (b"", client_hello(files.client(files.ward))):
                began_s = trio.current_time()
                async with server.socket() as stream:
                    with trio.fail_after(30):
                        await send_slowly(stream, data)
                        while await stream.receive_some():
                            pass
                assert trio.current_time() - began_s >= 0.5, "not earlier; later on a slow machine"
    # Logged once for each AE and reason.
    assert [line["why"] for line in logs] == ["It has not completed its TLS handshake in time."]


async def test_silence_after_the_handshake_ends_with_artim(
    files: TlsFiles, mock_clock: trio.testing.MockClock
) -> None:
    mock_clock.rate = 1
    async with (
        running_server(FakeNodeService(), tls=files.home) as server,
        server.socket() as stream,
    ):
        client = TlsTransport(stream.socket, files.client(files.ward), host=HOST)
        await client.handshake()
        await trio.testing.wait_all_tasks_blocked(0.05)  # until the server's handshake is over too
        mock_clock.rate = 300
        with trio.fail_after(3000):
            assert await client.recv_into(memoryview(bytearray(10))) == 0


# ---------------------------------------------------------------- as a client


@asynccontextmanager
async def tls_machine(context: ssl.SSLContext) -> AsyncIterator[int]:
    """The port of an AE that does the handshake, reads once and hangs up."""

    def accept(handle: int) -> None:
        raw = socket.socket(fileno=handle)
        raw.settimeout(60)
        try:
            with context.wrap_socket(raw, server_side=True) as connection:
                connection.recv(1000)
        except OSError:
            raw.close()

    async def serve(stream: trio.SocketStream) -> None:
        await trio.to_thread.run_sync(accept, stream.socket.detach())

    async with trio.open_nursery() as nursery:
        listen = functools.partial(trio.serve_tcp, serve, 0, host=HOST)
        (listener,) = await nursery.start(listen)
        yield listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def test_the_error_says_why_an_ae_cannot_be_used_over_tls(files: TlsFiles) -> None:
    credentials = credentials_of(files.home)

    def machine(key_files: KeyFiles) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(key_files.chain, key_files.key)
        return context

    async def error(context: ssl.SSLContext, title: str, host: str = HOST) -> str:
        async with tls_machine(context) as port:
            with pytest.raises(Unavailable) as caught:
                async with open_association(
                    AeEndpoint(host, port, title, "US", credentials.client_context(title)),
                    (VERIFICATION, PLAIN),
                ):
                    pass
        assert caught.value.mend
        return caught.value.what

    assert "not trusted" in await error(machine(files.outsider), "PACS")
    assert "has expired" in await error(machine(files.expired), "PACS")
    # For CT1 one certificate is trusted: no other is accepted, although its signer is trusted.
    assert "not trusted" in await error(machine(files.ward), "CT1")
    assert "hung up instead" in await error(machine(files.ct1), "CT1", "localhost")
    assert "not valid for the name" in await error(machine(files.ward), "WARD", "localhost")
    assert "hung up instead" in await error(machine(files.ward), "WARD")
    old = machine(files.ward)
    old.set_ciphers("ALL:@SECLEVEL=0")
    with pytest.warns(DeprecationWarning, match="deprecated"):
        old.minimum_version = TLS_1_1
    with pytest.warns(DeprecationWarning, match="deprecated"):
        old.maximum_version = TLS_1_1
    assert "refuses TLS 1.2 and 1.3" in await error(old, "WARD")
    for version in (TLS_1_2, TLS_1_3):
        distrustful = machine(files.ward)
        distrustful.verify_mode = ssl.CERT_REQUIRED
        distrustful.load_verify_locations(files.outsider.chain)
        distrustful.maximum_version = version
        assert "does not trust our certificate" in await error(distrustful, "WARD")


async def test_an_ae_that_does_not_answer_is_probed_for_the_other_protocol(
    files: TlsFiles,
) -> None:
    fault = NotAnswered("It has hung up.")
    async with (
        running_server(FakeNodeService(), tls=files.home) as tls,
        running_server(FakeNodeService()) as plain,
    ):
        found = await explain_missing_answer(
            fault, AeEndpoint(tls.host, tls.port, "MESHPACS", "US")
        )
        assert "speaks TLS on that port" in found.what
        found = await explain_missing_answer(
            fault,
            AeEndpoint(
                plain.host, plain.port, "MESHPACS", "US", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            ),
        )
        assert "speaks DICOM without TLS" in found.what
        assert (
            await explain_missing_answer(
                fault,
                AeEndpoint(
                    tls.host, tls.port, "MESHPACS", "US", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                ),
            )
            is fault
        )
        assert (
            await explain_missing_answer(
                fault, AeEndpoint(plain.host, plain.port, "MESHPACS", "US")
            )
            is fault
        )
    assert await explain_missing_answer(fault, AeEndpoint(HOST, 1, "MESHPACS", "US")) is fault


async def test_a_peer_that_does_not_read_does_not_delay_a_stop(
    files: TlsFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(requestor_module, "GOODBYE_S", 0.05)
    monkeypatch.setattr(requestor_module, "RELEASE_S", math.inf)
    monkeypatch.setattr(TlsTransport, "close_notify", lambda _: trio.sleep_forever())
    async with running_server(FakeNodeService(), tls=files.home) as server:
        with trio.CancelScope() as stop:
            async with associated_by(server, files.client(files.ward)):
                stop.cancel()
                await trio.sleep_forever()
    assert stop.cancelled_caught


# ---------------------------------------------------------------- the transport


async def test_both_sides_may_send_before_they_read(files: TlsFiles) -> None:
    # More than the system buffers in each direction: reading must not wait for writing.
    data = random.Random(6).randbytes(8_000_000)

    async def exchange(transport: TlsTransport) -> None:
        await transport.handshake()
        received = bytearray()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, transport)
            buffer = memoryview(bytearray(100_000))
            while len(received) < len(data):
                received += buffer[: await transport.recv_into(buffer)]
        assert received == data

    async def send(transport: TlsTransport) -> None:
        view = memoryview(data)
        while view:
            view = view[await transport.send(view) :]

    async def serve(stream: trio.SocketStream) -> None:
        await exchange(TlsTransport(stream.socket, credentials_of(files.home).server_context))

    async with trio.open_nursery() as nursery:
        listen = functools.partial(trio.serve_tcp, serve, 0, host=HOST)
        (listener,) = await nursery.start(listen)
        async with await trio.open_tcp_stream(*listener.socket.getsockname()) as stream:
            with trio.fail_after(30):
                await exchange(TlsTransport(stream.socket, files.client(files.ward), host=HOST))
        nursery.cancel_scope.cancel()


async def test_the_rest_of_a_cancelled_send_is_sent_by_the_next(files: TlsFiles) -> None:
    data = random.Random(5).randbytes(40 * CHUNK_BYTES)
    received = bytearray()
    may_read, done = trio.Event(), trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        transport = TlsTransport(stream.socket, credentials_of(files.home).server_context)
        await transport.handshake()
        await may_read.wait()
        buffer = memoryview(bytearray(100_000))
        while size := await transport.recv_into(buffer):
            received.extend(buffer[:size])
        done.set()

    async with trio.open_nursery() as nursery:
        listen = functools.partial(trio.serve_tcp, serve, 0, host=HOST)
        (listener,) = await nursery.start(listen)
        async with await trio.open_tcp_stream(*listener.socket.getsockname()) as stream:
            transport = TlsTransport(stream.socket, files.client(files.ward), host=HOST)
            await transport.handshake()
            stream.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_SNDBUF, CHUNK_BYTES)
            cancelled = 0
            for start in range(0, len(data), CHUNK_BYTES):
                with trio.move_on_after(0.05) as scope:
                    await transport.send(memoryview(data)[start : start + CHUNK_BYTES])
                if scope.cancelled_caught:  # the chunk is encrypted already, and will be sent
                    cancelled += 1
                    may_read.set()
            may_read.set()
            await transport.close_notify()
            await done.wait()
        nursery.cancel_scope.cancel()
    assert cancelled
    assert bytes(received) == data


class KeyUpdatingPeer:
    """SSL context, SSL object and socket of a peer that sends KeyUpdates and never reads.

    OpenSSL answers each KeyUpdate that requests one (RFC 8446 4.6.3) with one of 27 bytes.
    """

    def wrap_bio(self, _incoming: object, outgoing: ssl.MemoryBIO, **_: object) -> Any:
        self.outgoing = outgoing
        return self

    def read(self, *_: object) -> int:
        self.outgoing.write(bytes(27))
        raise ssl.SSLWantReadError

    def write(self, data: memoryview) -> int:
        self.outgoing.write(data)
        return len(data)

    async def send(self, _: memoryview) -> int:
        await trio.sleep_forever()

    async def recv_into(self, _: memoryview) -> int:
        await trio.lowlevel.checkpoint()
        return 1


async def test_a_peer_that_requests_new_keys_without_reading_is_disconnected() -> None:
    peer: Any = KeyUpdatingPeer()
    transport = TlsTransport(peer, peer)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(transport.send, memoryview(b"an instance"))
        await trio.testing.wait_all_tasks_blocked()
        with trio.fail_after(30), pytest.raises(ConnectionAbortedError, match="keys"):
            await transport.recv_into(memoryview(bytearray(10)))
        assert peer.outgoing.pending < 2 * MAX_UNSENT_BYTES
        nursery.cancel_scope.cancel()
