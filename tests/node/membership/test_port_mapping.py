"""The router is asked to forward the mesh port: a NAT-PMP server in a network of its own."""

import ctypes
import os
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing
from trio._core import _thread_cache

from meshpacs.common.errors import Unavailable
from meshpacs.node.core import own_addresses as reachability
from meshpacs.node.core.own_addresses import local_port_worker
from meshpacs.node.membership import port_mapping
from meshpacs.node.membership.port_mapping import NAT_PMP_PORT, PortMapping

CLONE_NEWNET = 0x4000_0000
ROUTER = "10.0.0.1"
ROUTES = """\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask
eth0\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF
eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000
"""


def in_own_network(work):
    """Run a coroutine function in a thread that sees only a network of its own."""

    def run():
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            pytest.skip("Network namespaces cannot be created here.")
        for words in (("link", "set", "lo", "up"), ("addr", "add", ROUTER, "dev", "lo")):
            subprocess.run(["ip", *words], check=True, timeout=30)
        trio.run(work)

    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("Network namespaces need Linux and root.")
    # A thread has the network of the one that started it, and trio keeps idle worker threads for
    # the whole process: other tests must not get these, nor this one theirs.
    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(1) as thread:
        patch.setattr(_thread_cache, "THREAD_CACHE", _thread_cache.ThreadCache())
        thread.submit(run).result()


@pytest.fixture(autouse=True)
def only_nat_pmp(monkeypatch, tmp_path):
    """Never ask by UPnP, which `test_upnp_worker.py` tests."""

    async def absent(_client, _port):
        raise port_mapping._NoAnswer("No router answers that could forward a port.")

    routes = tmp_path / "route"
    routes.write_text(ROUTES)
    monkeypatch.setattr(port_mapping, "ROUTES", routes)
    monkeypatch.setattr(port_mapping._UpnpClient, "map", absent)
    monkeypatch.setattr(reachability, "own_addresses", lambda: (ROUTER,))
    monkeypatch.setattr(port_mapping, "FIRST_WAIT_S", 0.5)


async def serve(requests, result, outside="203.0.113.9", *, task_status):
    """A router that forwards port 40000 to whatever port is asked for."""
    with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as router:
        await router.bind((ROUTER, NAT_PMP_PORT))
        task_status.started()
        while True:
            request, sender = await router.recvfrom(64)
            if request[1] == 0:
                answer = struct.pack("!BBHI4s", 0, 128, 0, 1, socket.inet_aton(outside))
            else:
                _, _, _, inside, wanted, lease_s = struct.unpack("!BBHHHI", request)
                requests.append((inside, wanted, lease_s))
                answer = struct.pack("!BBHIHHI", 0, 130, result, 1, inside, 40_000, lease_s)
            await router.sendto(answer, sender)


def test_an_address_of_a_router_behind_another_router_is_not_published():
    published, answers = [], []

    async def work():
        async with trio.open_nursery() as nursery:
            await nursery.start(serve, [], 0, "100.64.0.9")
            mapping = PortMapping(published.append)
            nursery.start_soon(mapping.run, 7117, (ROUTER,))
            with trio.fail_after(30):
                while not mapping.answer:
                    await trio.sleep(0.01)
            answers.append(mapping.answer)
            nursery.cancel_scope.cancel()

    in_own_network(work)
    assert not published
    assert "100.64.0.9 is not public: it is behind another router" in answers[0]
    assert answers[0].endswith("let it forward TCP port 7117 to 100.64.0.9:40000.")


def test_the_mapped_port_is_published_and_given_back_at_the_end():
    published, requests = [], []

    async def work():
        async with trio.open_nursery() as nursery:
            await nursery.start(serve, requests, 0)
            changed = trio.Event()

            async def change(address):
                published.append(address)
                changed.set()

            mapping = PortMapping(change)
            with trio.CancelScope() as scope:
                async with trio.open_nursery() as running:
                    running.start_soon(mapping.run, 7117, (ROUTER,))
                    await changed.wait()
                    scope.cancel()
            assert mapping.answer == "The router forwards 203.0.113.9:40000 to this node."
            nursery.cancel_scope.cancel()

    in_own_network(work)
    assert published == ["203.0.113.9:40000"]
    assert requests == [(7117, 7117, 3600), (7117, 0, 0)]


@pytest.mark.parametrize(
    ("router", "answer"),
    [
        ((2,), "The router does not allow it."),
        ((0, "0.0.0.0"), "The router has no public address"),
        (None, "The router does not answer."),
    ],
)
def test_it_is_said_why_the_router_forwards_no_port(router, answer, monkeypatch):
    monkeypatch.setattr(port_mapping, "FIRST_WAIT_S", 0.5 if router else 0.001)

    async def work():
        async with trio.open_nursery() as nursery:
            if router:
                await nursery.start(serve, [], *router)
            with pytest.raises(Unavailable) as refused:
                await port_mapping._map(7117, 7117, port_mapping._UpnpClient())
            assert answer in refused.value.what
            nursery.cancel_scope.cancel()

    in_own_network(work)


@pytest.mark.parametrize(
    ("granted_s", "off", "expected"),
    [
        (200, None, [0, 100, 200, 300]),
        (3600, None, [0, 300]),
        (3600, (70, 100), [0, 120]),  # the epoch shows the restart
        (200, (90, 130), [0, 135, 235, 335]),  # a renewal has failed
        (0, None, list(range(0, 350, 5))),
    ],
)
async def test_a_mapping_is_renewed_before_its_lease_ends_and_after_a_restart_of_the_router(
    granted_s, off, expected, monkeypatch, autojump_clock
):
    mapped = []

    async def router(_gateway, request):
        now_s = int(trio.current_time())
        if off and off[0] <= now_s < off[1]:
            raise port_mapping._NoAnswer("The router does not answer.")
        epoch_s = now_s - off[1] if off and now_s >= off[1] else now_s + 5000
        if request[1] == 0:
            return struct.pack("!BBHI4s", 0, 128, 0, epoch_s, socket.inet_aton("203.0.113.9"))
        _, _, _, inside, wanted, lease_s = struct.unpack("!BBHHHI", request)
        if lease_s:
            assert wanted == (40_000 if mapped else 7117)
            mapped.append(now_s)
        return struct.pack("!BBHIHHI", 0, 130, 0, epoch_s, inside, 40_000, granted_s)

    async def in_place(work, *arguments, **_):
        return work(*arguments)

    monkeypatch.setattr(port_mapping, "_request", router)
    monkeypatch.setattr(trio.to_thread, "run_sync", in_place)  # the clock does not wait for threads
    with trio.move_on_after(349):
        await PortMapping(AsyncMock()).run(7117, ())
    assert mapped == expected


async def test_nobody_is_asked_in_a_network_without_a_router(monkeypatch):
    port_mapping.ROUTES.write_text("".join(ROUTES.splitlines(keepends=True)[:2]))
    monkeypatch.setattr(port_mapping, "_map_by_nat_pmp", None)
    monkeypatch.setattr(port_mapping._UpnpClient, "map", None)
    with pytest.raises(Unavailable, match="has no router"):
        await port_mapping._map(7117, 7117, port_mapping._UpnpClient())


@pytest.mark.parametrize("listening", ["127.0.0.1:7117", "[::1]:7117", "8.8.8.8:7117"])
async def test_nothing_is_sent_for_a_port_that_is_open_to_no_private_network(listening, nursery):
    nursery.start_soon(local_port_worker("test", (listening,), None).run)
    await trio.testing.wait_all_tasks_blocked()
