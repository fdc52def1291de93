"""Direct connections between a browser and a clinic, in a network namespace without other machines.

Chrome's implementation of WebRTC sends multicast DNS as soon as a connection is made.
"""

import asyncio
import json
import math
import os
import shutil
import subprocess
import sys
from importlib.util import find_spec

import pytest
import trio

from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ice_server import IceServer
from meshpacs.web.sharing import shared_study
from meshpacs.web.sharing.direct_channels import DirectChannel, with_safe_candidates
from meshpacs.web.sharing.http_tunnel import Kind, pack, unpack

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # pydicom warns of several files

ALONE = "MESHPACS_TEST_ALONE"
"""Set within the namespace."""

alone = pytest.mark.skipif(ALONE not in os.environ, reason="runs in a namespace")

DEVICES = """
ip link set lo up
ip link add one type veth peer name other
ip address add 192.88.99.1/24 dev one
ip link set one up
ip link set other up
exec "$@"
"""


@pytest.mark.slow
@pytest.mark.no_fork
@pytest.mark.live
@pytest.mark.skipif(ALONE in os.environ, reason="runs the other tests")
def test_direct_connections_work_in_a_network_of_their_own() -> None:
    namespace = ["unshare", "--map-root-user", "--net", "sh", "-ec", DEVICES, "sh"]
    if find_spec("webrtc") is None or shutil.which("unshare") is None:
        pytest.skip("needs the extra `browser`, and the program unshare")
    if subprocess.run([*namespace, "true"], check=False, capture_output=True).returncode:
        pytest.skip("this machine lets nobody create a network namespace, or lacks the program ip")
    tests = [sys.executable, "-m", "pytest", "-n", "0", "-p", "no:cacheprovider", __file__]
    done = subprocess.run(
        [*namespace, *tests],
        env=os.environ | {ALONE: "1"},
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
    )
    assert done.returncode == 0, done.stdout + done.stderr


class Browser:
    """The side of `direct.js`, in a thread with an event loop of its own."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()

    def work(self) -> None:
        self._loop.run_forever()
        self._loop.close()

    async def _run(self, coroutine):
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        return await trio.to_thread.run_sync(future.result, 20)

    async def offer(self) -> str:
        return await self._run(self._offer())

    async def _offer(self) -> str:
        from webrtc import RTCDataChannelInit, RTCPeerConnection

        self._messages: asyncio.Queue[bytes] = asyncio.Queue()
        self.connection = RTCPeerConnection()
        both = RTCDataChannelInit(negotiated=True, id=0)
        self.channel = self.connection.create_data_channel("requests", both)
        await self.connection.set_local_description()
        return self.connection.local_description.sdp

    async def connect(self, answer: str) -> None:
        await self._run(self._connect(answer))

    async def _connect(self, answer: str) -> None:
        from webrtc import RTCSessionDescriptionInit

        opened, messages = asyncio.Event(), self._messages
        self.channel.on("open", lambda _: opened.set())
        self.channel.on("message", lambda event: messages.put_nowait(event.data))
        self.channel.on("close", lambda _: messages.put_nowait(b""))
        await self.connection.set_remote_description(RTCSessionDescriptionInit("answer", answer))
        await opened.wait()

    async def send(self, message: bytes) -> None:
        async def send() -> None:
            self.channel.send(message)

        await self._run(send())

    async def receive(self) -> bytes:
        """The next message; empty if the clinic has closed the channel."""
        return await self._run(self._messages.get())

    def leave(self) -> None:
        self._loop.call_soon_threadsafe(self.connection.close)
        self._loop.call_soon_threadsafe(self._loop.stop)


@pytest.fixture
async def browser(nursery):
    browser = Browser()
    nursery.start_soon(trio.to_thread.run_sync, browser.work)
    await browser.offer()
    yield browser
    browser.leave()


@alone
async def test_many_messages_arrive_in_their_order(browser, nursery) -> None:
    async def serve(channel) -> None:
        assert await channel.receive() == b"a question"
        for number in range(100):
            await channel.send(bytes([number]) * 65_536)
        with pytest.raises(Unavailable):
            await channel.receive()
        with pytest.raises(Unavailable):
            await channel.send(b"")
        ended.set()

    ended = trio.Event()
    channel = DirectChannel(await browser.offer(), ())
    nursery.start_soon(channel.run, serve)
    await browser.connect(await channel.answer())
    await browser.send(b"a question")
    for number in range(100):
        assert await browser.receive() == bytes([number]) * 65_536
    browser.connection.close()
    await ended.wait()


@alone
async def test_a_channel_ends_with_its_task(browser, monkeypatch) -> None:
    monkeypatch.setattr("meshpacs.web.sharing.direct_channels.OPENED_S", math.inf)
    async with trio.open_nursery() as nursery:
        channel = DirectChannel(await browser.offer(), ())
        nursery.start_soon(channel.run, lambda _: trio.sleep_forever())
        await browser.connect(await channel.answer())
        nursery.cancel_scope.cancel()
    assert await browser.receive() == b""


@alone
@pytest.mark.parametrize(
    ("offer", "ice"), [("not SDP", ()), (None, (IceServer("turn:192.88.99.1"),))]
)
async def test_a_wrong_offer_or_server_is_refused(browser, nursery, offer, ice) -> None:
    channel = DirectChannel(offer or await browser.offer(), ice)
    nursery.start_soon(channel.run, lambda _: trio.sleep_forever())
    with pytest.raises(LocalFault, match="direct connection"):
        await channel.answer()


@alone
async def test_an_open_study_can_be_requested_directly(browser, clinic) -> None:
    viewer = await clinic.opened()
    for _ in range(2):  # the second connection replaces the first
        body = {"offer": await browser.offer()}
        answer = (await viewer.ask("/direct", method="POST", body=body)).json["answer"]
        await browser.connect(answer)
        await browser.send(pack(Kind.REQUEST, 7, b'{"path": "/contents"}'))
        kind, number, head = unpack(await browser.receive())
        assert (kind, number, json.loads(head)["status"]) == (Kind.RESPONSE, 7, 200)
        kind, _, body = unpack(await browser.receive())
        assert (kind, len(json.loads(body)["series"])) == (Kind.PIECE, 2)
        assert unpack(await browser.receive())[0] == Kind.END
    viewer.pipe.leave()
    assert await browser.receive() == b""


# ---------------------------------------------------------------- without a connection


async def test_a_clinic_without_the_extra_has_no_answer(clinic, monkeypatch) -> None:
    monkeypatch.setattr(shared_study, "is_installed", lambda: False)
    viewer = await clinic.viewer(await clinic.share())
    assert (await viewer.ask("/direct", method="POST", body={})).status == 403
    await viewer.open()
    assert (await viewer.ask("/direct", method="POST", body={})).status == 404


def test_a_clinic_sends_nothing_to_local_addresses_that_a_browser_names() -> None:
    def line(transport: str, host: str) -> str:
        return f"a=candidate:1 1 {transport} 1677729535 {host} 3478 typ srflx\r\n"

    good = line("udp", "192.88.99.1") + line("UDP", "2a00::1")
    bad = "".join(
        line("udp", host)
        for host in (
            "10.0.0.1",
            "127.0.0.1",
            "169.254.169.254",
            "224.0.0.251",
            "fe80::1",
            "x.local",
        )
    )
    bad += line("tcp", "192.88.99.1") + "a=candidate:1\r\n"
    assert with_safe_candidates(f"v=0\r\n{bad}{good}a=mid:0\r\n") == f"v=0\r\n{good}a=mid:0\r\n"
    many = "".join(line("udp", f"192.88.99.{number}") for number in range(100))
    assert with_safe_candidates(many).count("candidate") == 16
