"""A node knows the condition of members that are not its neighbours."""

from functools import partial

import pytest
import trio

from meshpacs.archive.disk_monitor import DiskState
from meshpacs.common.errors import Unavailable
from meshpacs.mesh.protocol.messages import Condition, Hint, Hints, Ping
from meshpacs.mesh.transport.relay_quotas import Traffic
from meshpacs.operation.health import path_monitor
from meshpacs.operation.health.views import PeerState, Verdict
from tests.node.membership.test_relay_links import HIDDEN
from tests.node.whole_nodes import local_mesh
from tests.operation.health.monitored_nodes import cut_power, has_verdict, quick_checks  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.expensive


@pytest.fixture
async def chain(tmp_path):
    """A - B - C - D, which have all checked each other."""
    async with local_mesh(tmp_path, simulated=True) as mesh:
        nodes = [await mesh.founder("A")]
        nodes += [await mesh.member(name, nodes[0]) for name in "BCD"]
        ids = [node.context.node for node in nodes]
        await until(lambda: all(n.context.roster.record(i) for n in nodes for i in ids))
        for at, node in enumerate(nodes):
            await node.stop()
            node.only_neighbours = (*ids[:at][-1:], *ids[at + 1 :][:1])
        for node in nodes:
            await node.start()
        await until(lambda: sum(len(n.context.connections.neighbours()) for n in nodes) == 6)
        for node in nodes:
            await node.service.status.overlay()
        yield nodes


async def test_a_stop_is_known_far_away_also_to_a_node_that_starts_later(chain):
    a, _, _, d = chain
    await d.stop()
    await has_verdict(a, "D", Verdict.STOPPED, absent=True)
    await a.stop()
    await a.start()
    await has_verdict(a, "D", Verdict.STOPPED, absent=True)
    await d.start()
    await has_verdict(a, "D", Verdict.ONLINE)


async def test_a_member_is_missed_that_fails_together_with_all_its_neighbours(chain):
    a, _, c, d = chain
    await cut_power(c)
    await cut_power(d)
    await has_verdict(a, "D", Verdict.SILENT, absent=True)


async def test_a_full_disk_and_its_end_are_known_far_away(chain):
    a, _, _, d = chain
    for state, verdict in ((DiskState.FULL, Verdict.DISK_FULL), (DiskState.FINE, Verdict.ONLINE)):
        d.service.monitor.conditions._disk = type("Disk", (), {"state": state})
        await has_verdict(a, "D", verdict)


async def test_the_end_of_a_brief_fault_passes_a_node_that_has_missed_the_fault(chain):
    a, _, _, d = chain
    await trio.sleep(60)  # the checks after the start are over
    disk = d.service.monitor.conditions._disk = type("Disk", (), {"state": DiskState.FULL})
    await a.service.monitor.survey(0, 5)
    await has_verdict(a, "D", Verdict.DISK_FULL)
    disk.state = DiskState.FINE
    with trio.fail_after(30):
        await has_verdict(a, "D", Verdict.ONLINE)


async def test_searches_that_do_not_finish_are_known_to_a_node_that_has_not_searched(chain):
    a, _, c, d = chain
    answering, works = d.context.engine_driver.answering, trio.Event()

    async def withheld(*_):
        await works.wait()
        return ()

    answering.withheld = withheld
    await c.find()
    for node in (a, c):
        await has_verdict(node, "D", Verdict.HUNG)
    works.set()
    for node in (a, c):
        await has_verdict(node, "D", Verdict.ONLINE)


@pytest.mark.parametrize("firewalled", ["D", "AD"])
async def test_a_member_that_cannot_be_connected_is_not_silent_while_its_neighbour_hears_it(
    chain, firewalled
):
    a, _, _, d = chain
    await a.stop()
    await a.start()

    async def dial(real, member, *use):
        if member.name in firewalled:
            raise Unavailable("A firewall refuses.")
        return await real(member, *use)

    for connections in (a.context.connections, d.context.connections):
        connections._dial_link = partial(dial, connections._dial_link)
    await until(lambda: a.service.monitor._records.of(d.context.node).is_witnessed)
    await has_verdict(a, "D", Verdict.NO_TRANSFERS)
    await cut_power(d)
    await has_verdict(a, "D", Verdict.SILENT, absent=True)


@pytest.mark.parametrize("condition", [Condition.STOPPED, 99])
async def test_a_wrong_hint_is_checked_and_not_believed(chain, condition):
    a, b, _, d = chain
    record, began_s = a.service.monitor._records.of(d.context.node), trio.current_time()
    hints = tuple(Hint(node, condition, 2**62) for node in (bytes(32), d.context.node))
    a.service.monitor.receive_hints(b.context.node, Hints(hints))
    assert {peer.verdict for peer in await a.service.status.peers()} == {Verdict.ONLINE}
    await until(lambda: record.checked_s > began_s)
    assert {peer.verdict for peer in await a.service.status.peers()} == {Verdict.ONLINE}


async def test_the_overlay_has_the_links_of_others_and_shows_a_split(chain):
    a, b, c, d = (node.context.node for node in chain)
    view = await chain[0].service.status.overlay()
    assert (view.links, view.split) == (((a, b), (b, c), (c, d)), False)
    await chain[1].stop()
    await has_verdict(chain[2], "B", Verdict.STOPPED, absent=True)
    view = await chain[0].service.status.overlay()
    assert (view.components, view.split) == (((a,), (c, d)), True)
    (problem,) = view.troubles
    assert problem.what.endswith(": A | C, D.")
    for report in (chain[0].service.status.report, chain[0].service.health.report):
        assert problem in (await report()).troubles


async def test_an_open_page_draws_a_split_but_gives_it_time_to_heal(chain):
    a, b, c, _ = chain
    await b.stop()
    await has_verdict(c, "B", Verdict.STOPPED, absent=True)
    await has_verdict(a, "B", Verdict.STOPPED, absent=True)
    view = await a.service.status.overlay(valid_s=120)
    assert (view.split, view.troubles) == (True, ())
    await trio.sleep(path_monitor.SPLIT_S)
    await until(a.service.status.mesh_problems)


async def test_a_split_is_found_without_a_command_and_ends_with_its_cause(chain, monkeypatch):
    monkeypatch.setattr(path_monitor, "SPLIT_S", 0)
    a, b, _, _ = chain
    await b.stop()

    async def problems():
        await a.service.paths.worker.catch_up()
        return await a.service.status.mesh_problems()

    async def is_healed():
        return not await problems()

    await until(problems)
    await b.start()
    await until(is_healed)


async def test_a_link_that_is_closed_on_purpose_is_no_fault_at_either_end(chain):
    a, b, _, _ = chain
    for node in (a, b):  # one of the two links is inbound
        assert all(peer.address in peer.addresses for peer in await node.service.status.peers())
    a.context.connections.disconnect(b.context.node, "replaced", everything=False)
    await until(lambda: not b.context.connections.control(a.context.node))
    for node in (a, b):
        peer = (await node.service.status.peers())[0]
        assert (peer.verdict, peer.last_error) == (Verdict.ONLINE, "")


async def test_a_frozen_neighbour_is_unreachable_after_a_search_and_after_its_keepalives(chain):
    a, b, c, _ = chain
    node = b.context.node
    b.context.connections._post = lambda *_: None
    for other in (a, c):
        other.context.connections._dial_link = lambda *_: trio.sleep_forever()
    b.context.connections._dial_link = lambda *_: trio.sleep_forever()
    assert not (await a.find()).report.complete
    assert (await a.service.status.peers())[0].state is PeerState.UNREACHABLE
    for _ in range(3):
        c.context.connections.post(node, Ping(1))
    c.context.connections.disconnect(node, "keepalives", everything=False)
    await c.context.engine_driver.tell(lambda engine, now: engine.unlinked(node, now))
    assert (await c.service.status.peers())[1].verdict is Verdict.SILENT


async def test_a_member_behind_a_full_relay_is_judged_all_the_same(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        relay = await mesh.founder()
        relay.service.network.relay.quotas.count(Traffic.FETCHES, 2**60)
        west, east = [await mesh.member(name, relay, **HIDDEN) for name in ("West", "Ost")]
        await until(lambda: west.context.roster.record(east.context.node))
        await has_verdict(west, "Ost", Verdict.RELAYED)
        await east.stop()
        await has_verdict(west, "Ost", Verdict.STOPPED, absent=True)


async def test_an_earlier_call_through_a_third_member_does_not_hide_a_silence(chain):
    a, b, _, d = chain
    monitor = a.service.monitor
    silent = d.context.node
    await cut_power(d)
    await has_verdict(a, "D", Verdict.SILENT, absent=True)
    monitor._connector.through[silent] = b.context.node

    async def hang(*_call):
        await trio.sleep_forever()

    a.context.connections._dial_link = hang
    await monitor._checks.start(silent).wait()
    (peer,) = (peer for peer in await a.service.status.peers() if peer.name == "D")
    assert peer.verdict is Verdict.SILENT
