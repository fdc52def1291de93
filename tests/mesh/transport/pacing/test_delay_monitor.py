"""A paced link, pings and the control law together, on a simulated internet connection."""

import math
from contextlib import asynccontextmanager
from statistics import median

import pytest
import trio

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.messages import Ping, Pong
from meshpacs.mesh.transport.pacing.delay_control import START_BYTES_S
from meshpacs.mesh.transport.pacing.delay_monitor import MAX_OPEN_PINGS, PING_S
from meshpacs.mesh.transport.pacing.pacer import CopyPacer, LinkPacer
from meshpacs.mesh.transport.pacing.token_bucket import SENT_PER_BYTE

BYTES_S = 250_000


class Queue:
    """One direction of a modem."""

    def __init__(self):
        self.empty_at_s = 0.0
        self.carried_bytes = 0

    def wait_s(self):
        return max(0.0, self.empty_at_s - trio.current_time())

    async def carry(self, size):
        """Add bytes, and wait while more than a second of them is queued."""
        self.carried_bytes += size
        self.empty_at_s = trio.current_time() + self.wait_s() + size * SENT_PER_BYTE / BYTES_S
        await trio.sleep(max(0.0, self.wait_s() - 1))


class Clinic:
    def __init__(self, nursery, limit):
        self.nursery = nursery
        self.pacer = CopyPacer(lambda: limit)
        self.delays = self.pacer.delays
        self.up, self.down = Queue(), Queue()
        self.pings = 0
        self.extra_s = {}
        """By neighbour, a delay that has nothing to do with this clinic's connection."""

    async def connect(self, peer, one_way_s=0.015):
        """Add a neighbour whose clock is an hour ahead, and answer the first keepalive."""

        async def answer(ping):
            await trio.sleep(self.up.wait_s() + one_way_s + self.extra_s.get(peer, 0))
            pong = Pong(ping.nonce, round((trio.current_time() + 3600) * SECOND))
            await trio.sleep(self.down.wait_s() + one_way_s)
            self.delays.note_pong(peer, pong)

        def post(ping):
            self.pings += 1
            self.nursery.start_soon(answer, ping)
            return True

        self.delays.add_neighbour(peer, post)
        self.delays.note_ping(peer, Ping(1))
        await answer(Ping(1))

    async def send(self, peer, pacer=None):
        link = LinkPacer(pacer or self.pacer, peer)
        while True:
            size = min(65_000, link.send_step_bytes())
            await link.wait_to_send(size)
            await self.up.carry(size)

    async def receive(self, peer):
        link = LinkPacer(self.pacer, peer)
        while True:
            await link.wait_to_read()
            size = min(65_000, link.read_step_bytes())
            await self.down.carry(size)
            link.note_read(size)


@asynccontextmanager
async def clinic_with(*neighbours, limit=math.inf):
    async with trio.open_nursery() as nursery:
        clinic = Clinic(nursery, limit)
        nursery.start_soon(clinic.delays.run)
        for peer in neighbours:
            await clinic.connect(peer)
        yield clinic
        nursery.cancel_scope.cancel()


async def wait_and_share(queue):
    """The median wait in a queue and the share of copies, from 20 s after they begin."""
    await trio.sleep(20)
    before = queue.carried_bytes
    waits_s = []
    for _ in range(40):
        await trio.sleep(0.25)
        waits_s.append(queue.wait_s())
    return median(waits_s), (queue.carried_bytes - before) * SENT_PER_BYTE / 10 / BYTES_S


@pytest.mark.parametrize("kind", ["copy", "prefetch", "copy to a member that is no neighbour"])
async def test_an_upload_keeps_the_queue_short_although_one_neighbour_is_busy(kind, autojump_clock):
    async with clinic_with(b"a", b"b") as clinic:
        clinic.extra_s[b"b"] = 0.3
        pacer = clinic.pacer.for_prefetches() if kind == "prefetch" else clinic.pacer
        clinic.nursery.start_soon(clinic.send, b"c" if "member" in kind else b"a", pacer)
        wait_s, share = await wait_and_share(clinic.up)
        assert wait_s < 0.05
        assert share > 0.8
        assert clinic.delays.upload.limit_bytes_s == pytest.approx(BYTES_S, rel=0.15)
        assert clinic.delays.download.limit_bytes_s is None
        assert clinic.pings < 1.1 * trio.current_time() / PING_S


async def test_a_download_keeps_its_queue_short_and_leaves_the_upload_alone(autojump_clock):
    async with clinic_with(b"a") as clinic:
        clinic.nursery.start_soon(clinic.receive, b"a")
        wait_s, share = await wait_and_share(clinic.down)
        assert wait_s < 0.05
        assert share > 0.8
        assert clinic.delays.upload.control.bytes_s == START_BYTES_S


async def test_the_shown_speed_leaves_out_the_time_without_copies(autojump_clock):
    async with clinic_with(b"a") as clinic:
        clinic.nursery.start_soon(clinic.receive, b"a")
        for seconds in (20, 1):
            await trio.sleep(15)
            with trio.move_on_after(seconds):
                await clinic.send(b"a")
        assert clinic.delays.upload.limit_bytes_s == pytest.approx(BYTES_S, rel=0.2)


async def test_a_lower_limit_holds_and_the_delay_is_not_said_to_limit(autojump_clock):
    async with clinic_with(b"a", limit=BYTES_S / 4) as clinic:
        clinic.nursery.start_soon(clinic.send, b"a")
        _, share = await wait_and_share(clinic.up)
        assert share == pytest.approx(0.25, rel=0.05)
        assert clinic.delays.upload.limit_bytes_s is None


async def test_a_neighbour_in_the_same_building_is_neither_pinged_nor_waited_for(autojump_clock):
    async with clinic_with(b"far") as clinic:
        await clinic.connect(b"near", one_way_s=0.001)
        link = LinkPacer(clinic.pacer, b"near")
        began_s = trio.current_time()
        for _ in range(100):
            await link.wait_to_send(65_000)
        assert trio.current_time() == began_s
        await trio.sleep(10)
        assert clinic.pings == 0


async def test_nobody_is_pinged_without_copies_or_while_a_user_waits(autojump_clock):
    async with clinic_with(b"a") as clinic:
        await trio.sleep(100)
        with clinic.pacer.slowed(), trio.move_on_after(10):
            await clinic.send(b"a")
        assert clinic.pings == 0
        with trio.move_on_after(10):
            await clinic.send(b"a")
        await trio.sleep(1)
        pings = clinic.pings
        await trio.sleep(100)
        assert clinic.pings == pings > 0
        assert clinic.delays.upload.limit_bytes_s is None


async def test_a_silent_neighbour_gets_a_limited_number_of_pings(autojump_clock):
    async with clinic_with(b"a") as clinic:
        clinic.extra_s[b"a"] = math.inf
        with trio.move_on_after(30):
            await clinic.send(b"a")
        assert clinic.pings == MAX_OPEN_PINGS


async def test_the_nodes_own_stalls_are_no_queue(autojump_clock):
    async with clinic_with(b"a") as clinic:
        clinic.nursery.start_soon(clinic.send, b"a")
        await trio.sleep(20)
        for _ in range(20):
            pings = clinic.pings
            while clinic.pings == pings:
                await trio.sleep(0.005)
            autojump_clock.jump(0.3)
        assert clinic.delays.upload.control.bytes_s > 0.7 * BYTES_S


@pytest.mark.parametrize("direction", ["send", "read"])
async def test_the_limit_also_holds_for_small_messages(direction, autojump_clock):
    link = LinkPacer(CopyPacer(lambda: 10_000), b"a")
    for _ in range(100):
        if direction == "send":
            await link.wait_to_send(1000)
        else:
            link.note_read(1000)
            await link.wait_to_read()
    assert trio.current_time() == pytest.approx(10, rel=0.1)


async def test_the_receive_buffer_holds_more_than_a_long_round_trip(autojump_clock):
    async with clinic_with(limit=BYTES_S) as clinic:
        await clinic.connect(b"a", one_way_s=0.15)
        assert LinkPacer(clinic.pacer, b"a").receive_buffer_bytes() > 0.3 * BYTES_S
