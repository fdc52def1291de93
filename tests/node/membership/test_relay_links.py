"""Members that nobody can dial: called back, or reached through a relay."""

import math

import pytest
import structlog
import trio

from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.mesh.protocol.engine import Engine
from meshpacs.mesh.protocol.messages import Ask, Called
from meshpacs.mesh.transport import calls, dialer
from meshpacs.mesh.transport.relay import Relay
from meshpacs.mesh.transport.relay_quotas import Traffic
from meshpacs.node.membership.relay_links import RelayLinks, RelayTimes
from meshpacs.node.membership.views import ReachView
from meshpacs.operation.health import status_reporter as status
from meshpacs.operation.health.views import PeerState
from tests.node.whole_nodes import LocalNode, local_mesh, study
from tests.waiting import until

FAST = RelayTimes(start_s=0.05, retry_s=0.1, check_s=3600, ping_s=5)
HIDDEN = {"advertise": ("127.0.0.1:1",), "relay_times": FAST}
"""Nothing listens on that port, as on a router's."""


async def until_callable(node: LocalNode, *others: LocalNode) -> None:
    """Wait until the other nodes know a relay of this one."""
    with trio.fail_after(30):
        while any(not each.context.roster.members()[node.context.node].relays for each in others):
            await trio.sleep(0.02)


@pytest.mark.expensive
async def test_two_members_that_nobody_can_dial_fetch_from_each_other_through_a_third(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte", relay_times=FAST)
        west = await mesh.member("West", middle, **HIDDEN)
        east = await mesh.member("Ost", middle, **HIDDEN)
        await east.take_in(tmp_path / "files", {"1.dcm": study(1)})
        await until_callable(east, west, middle)
        assert (await west.fetch("1.2.826.0.1.1")).partial is False
        assert (await middle.service.status.report()).reached.relayed_bytes > 1000
        await until(lambda: west.context.connections.control(east.context.node))
        states = {peer.name: peer.state for peer in await west.service.status.peers()}
        assert states["Ost"] is PeerState.LINKED
        assert (await west.service.status.report()).troubles == ()


@pytest.mark.expensive
@pytest.mark.parametrize("checked", [False, True])
async def test_a_member_whose_firewall_has_just_closed_is_fetched_from(
    tmp_path, monkeypatch, checked
):
    """Its links stay, and new connections get no answer. No periodic check comes to its aid."""
    times = RelayTimes(start_s=0.05 if checked else 3600, retry_s=3600, urgent_s=0.2)
    monkeypatch.setattr(calls, "SLOW_DIAL_S", 0.05)
    monkeypatch.setattr("meshpacs.mesh.transport.relay.TRY_S", 3600)
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte")
        west = await mesh.member("West", middle)
        east = await mesh.member("Ost", middle, relay_times=times)
        await east.take_in(tmp_path / "files", {"1.dcm": study(1)})
        await until(lambda: west.context.connections.control(east.context.node))
        links, connect = east.service.status._relay_links, dialer._connect
        await until(lambda: not checked or (links.view().dialled and not links._links))

        async def drop(address, handshake, **options):
            if address in east.context.listening:
                await trio.sleep_forever()
            return await connect(address, handshake, **options)

        monkeypatch.setattr(dialer, "_connect", drop)
        with trio.fail_after(60):
            assert (await west.fetch("1.2.826.0.1.1")).instances == 1


async def test_a_relay_that_is_slow_to_dial_a_node_corrects_its_first_verdict(
    tmp_path, monkeypatch
):
    may_try, try_addresses = trio.Event(), Relay._try_addresses

    async def slow(relay, link):
        await may_try.wait()
        return await try_addresses(relay, link)

    monkeypatch.setattr(Relay, "_try_addresses", slow)
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte", relay_times=replace(FAST, start_s=3600))
        east = await mesh.member("Ost", middle, relay_times=replace(FAST, urgent_s=0.05))
        await until_callable(east, middle)
        may_try.set()
        await until(lambda: not middle.context.roster.members()[east.context.node].relays)


async def test_a_node_that_nobody_can_connect_to_says_so(tmp_path, monkeypatch):
    async with local_mesh(tmp_path) as mesh:
        west = await mesh.founder("West")
        await mesh.member("Ost", west)
        monkeypatch.setattr(RelayLinks, "view", lambda _: ReachView(dialled=False))
        monkeypatch.setattr(status, "only_loopback", lambda _: False)
        (trouble,) = (await west.service.status.report()).troubles
        assert "Other members cannot connect to this node" in trouble.what
        assert "firewall" in trouble.mend


async def test_a_node_does_not_dial_its_own_address_for_a_member_that_has_the_same(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        west = await mesh.founder("West")
        east = await mesh.member("Ost", west, advertise=west.context.listening)
        with structlog.testing.capture_logs() as logs:
            async with west.context.connections.bulk(east.context.node) as link:
                assert link.called_through == west.context.node, "its neighbour calls back"
        assert not any(line["event"] == "dialer_refused" for line in logs)


@pytest.mark.expensive
async def test_a_restarted_relay_is_used_again_and_no_record_is_published(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte", relay_times=FAST)
        times = replace(FAST, redial_s=0.05)
        east = await mesh.member("Ost", middle, **HIDDEN | {"relay_times": times})
        await until_callable(east, middle)
        east.service.status._relay_links._worker._pause_s = 3600  # so only a redial finds it
        published = east.context.roster.record(east.context.node)
        await middle.stop()
        with trio.fail_after(30):
            while (await east.service.status.report()).reached.relays:
                await trio.sleep(0.02)
            assert east.context.connections.callable_since_s is None
            await middle.start()
            while not (await east.service.status.report()).reached.relays:
                await trio.sleep(0.02)
        assert east.context.roster.record(east.context.node) == published


@pytest.mark.expensive
async def test_a_member_accepts_calls_while_the_relay_still_tries_to_dial_it(tmp_path, monkeypatch):
    async def call_first(relay, link):
        """The relay answers only when the member has accepted a call."""
        with relay.expect(link.peer, b"token") as call:
            await relay.notify(link.peer, Called(middle.context.node, b"token"))
            await call.accepted.wait()
        return ""

    monkeypatch.setattr(Relay, "_try_addresses", call_first)
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte", relay_times=FAST)
        east = await mesh.member("Ost", middle, **HIDDEN)
        await until_callable(east, middle)


async def test_a_relay_that_answers_with_no_address_is_blamed(tmp_path, monkeypatch):
    async def answer(_relay, _link):
        return "nowhere"

    monkeypatch.setattr(Relay, "_try_addresses", answer)
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte")
        east = await mesh.member("Ost", middle, **HIDDEN)
        with trio.fail_after(30):
            while not east.context.connections.meters.of(middle.context.node).blamed:
                await trio.sleep(0.02)
        record = east.context.roster.record(east.context.node)
        assert record.record.addresses == HIDDEN["advertise"]


async def test_a_node_publishes_relays_only_when_a_second_check_fails_too(tmp_path, monkeypatch):
    monkeypatch.setattr("meshpacs.mesh.transport.relay.TRY_AGAIN_S", 0)
    async with local_mesh(tmp_path) as mesh:
        middle = await mesh.founder("Mitte")
        east = await mesh.member("Ost", middle, relay_times=replace(FAST, ping_s=0.1))
        links = east.service.status._relay_links
        with trio.fail_after(30):
            while not links.view().dialled or links._links:
                await trio.sleep(0.02)
        failing, tries = 1, 0
        try_addresses = Relay._try_addresses

        async def fail(relay, link):
            nonlocal tries
            if link.peer != east.context.node:
                return await try_addresses(relay, link)
            tries += 1
            return "" if tries <= failing else await try_addresses(relay, link)

        monkeypatch.setattr(Relay, "_try_addresses", fail)
        published = east.context.roster.record(east.context.node)
        with trio.fail_after(30):
            links._checked_s = -math.inf
            while tries < 2 or links._doubtful or links._links:
                await trio.sleep(0.02)
            assert east.context.roster.record(east.context.node) == published
            failing, tries = math.inf, 0
            links._checked_s = -math.inf
            while not east.context.roster.members()[east.context.node].relays:
                await trio.sleep(0.02)
        assert tries >= 2


@pytest.mark.expensive
async def test_five_clinics_that_nobody_can_dial_answer_through_a_full_relay_that_gets_no_query(
    tmp_path, monkeypatch
):
    asked = []
    receive = Engine.receive

    def record(engine, peer, message, now, **options):
        if isinstance(message, Ask):
            asked.append(engine._member_list.node)
        return receive(engine, peer, message, now, **options)

    monkeypatch.setattr(Engine, "receive", record)

    async def search(node):
        report = (await node.find()).report
        assert report.complete, [each.status for each in report.members]

    async with local_mesh(tmp_path) as mesh:
        first = await mesh.founder("0", relay_times=FAST)
        relay = mesh.new_node("Relay", relay_connections=1)
        clinics = [first, *(mesh.new_node(name, **HIDDEN) for name in "1234")]
        await relay.join(first.service.membership.invite(Role.RELAY, local=True).text)
        await relay.start()
        await until(lambda: first.context.roster.members()[relay.context.node].addresses)
        await first.stop()
        first.flags |= {"advertise": HIDDEN["advertise"]}
        await first.start()
        for each in clinics[1:]:
            await each.join(await first.invite())
        for each in clinics[1:]:
            await each.start()
        await until(lambda: all(len(each.context.roster.members()) == 6 for each in clinics))
        for each in clinics:
            await until_callable(each, *clinics)
        relay.service.status._relay_links._relay.quotas.count(Traffic.FETCHES, 2**60)
        await until(lambda: all(len(c.context.connections.neighbours()) == 5 for c in clinics))
        async with trio.open_nursery() as nursery:
            for each in clinics:
                nursery.start_soon(search, each)
        assert (await relay.service.status.report()).reached.relayed_connections >= 10
        last = clinics.pop()
        gone = last.context.node
        await last.stop()
        assert not (await first.find()).report.complete
        await last.start()
        await until(lambda: first.context.connections.links_with(gone))
        await search(first)
        assert asked
        assert relay.context.node not in asked


@pytest.mark.expensive
async def test_a_dedicated_relay_that_joins_or_returns_replaces_one_of_two_clinics(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("Nord", relay_times=FAST)
        south = await mesh.member("Süd", north, relay_times=FAST)
        east = await mesh.member("Ost", north, **HIDDEN)
        clinics = {north.context.node, south.context.node}

        def published():
            return north.context.roster.members()[east.context.node].relays

        async def until_used():
            await until(lambda: published()[0] == relay.context.node)
            await until(lambda: east.service.status._relay_links._links.keys() == set(published()))
            assert len(published()) == 2

        await until(lambda: set(published()) == clinics)
        relay = mesh.new_node("Relay")
        await relay.join(north.service.membership.invite(Role.RELAY, local=True).text)
        await relay.start()
        await until_used()
        await relay.stop()
        await until(lambda: set(published()) == clinics)
        await relay.start()
        await until_used()


@pytest.mark.expensive
async def test_a_node_that_waits_at_two_clinics_asks_no_third(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        north = await mesh.founder("Nord", relay_times=FAST)
        await mesh.member("Süd", north, relay_times=FAST)
        await mesh.member("West", north, relay_times=FAST)
        east = await mesh.member("Ost", north, **HIDDEN)
        links = east.service.status._relay_links
        await until(lambda: len(links._links) == 2 and links._candidates())
        assert not links._is_check_due()


@pytest.mark.parametrize(
    ("flags", "is_mapped"),
    [
        ({"map_port": True}, False),
        ({"map_port": True, "map_advertised_port": True}, True),
        ({"map_port": False, "map_advertised_port": True}, False),
    ],
)
async def test_only_its_own_setting_maps_a_port_beside_advertise(tmp_path, flags, is_mapped):
    async with local_mesh(tmp_path) as mesh:  # on loopback, so no router is asked
        north = await mesh.founder(advertise=("127.0.0.1:1",), **flags)
        workers = [worker.name for worker in north.service.status._relay_links.workers()]
        assert ("port_mapping" in workers) is is_mapped
