"""Faults between members that answer: `ping`, third members, and causes at this node."""

from html import unescape

import pytest
import trio

from meshpacs.cli.commands.ping import ping_lines
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.ids import SECOND
from meshpacs.node.core.view_json import to_json
from meshpacs.node.membership.relay_links import RelayTimes
from meshpacs.operation.health import path_probe
from meshpacs.operation.health.outages import DROPOUTS
from meshpacs.operation.health.views import Route, Step, StepResult, Verdict
from tests.node.whole_nodes import local_mesh, study
from tests.operation.health.monitored_nodes import (
    cut_power,
    drop_large_packets,
    has_verdict,
    quick_checks,  # noqa: F401
)
from tests.waiting import until
from tests.web.page.browser import Browser

pytestmark = pytest.mark.expensive


@pytest.fixture
async def clinics(tmp_path):
    """North, East and West, which are all linked, and seek no relays."""
    options = {"relay_times": RelayTimes(start_s=3600, retry_s=3600)}
    async with local_mesh(tmp_path) as mesh:
        nodes = [await mesh.founder("North", **options)]
        nodes += [await mesh.member(name, nodes[0], **options) for name in ("East", "West")]
        await until(lambda: all(len(n.context.connections.neighbours()) == 2 for n in nodes))
        await until(
            lambda: all(m.addresses for n in nodes for m in n.context.roster.members().values())
        )
        yield nodes


def _block(one, other):
    """Let a firewall refuse the dials of one node to another, and end their link."""
    dialer, node = one.service.network.dialer, other.context.node

    async def handshake(member, *rest, real=dialer.handshake):
        if member.node == node:
            raise Unavailable("A firewall refuses.")
        return await real(member, *rest)

    dialer.handshake = handshake
    for each in one.context.connections.links_with(node):
        each.close("firewall")


async def _troubles(node):
    return [each.what for each in (await node.service.health.report()).troubles]


async def test_a_healthy_path_passes_all_steps_in_the_command_and_on_the_page(clinics, tmp_path):
    north, east, _ = clinics
    view = await north.service.pinger.ping("east")
    assert {each.result for each in view.steps} == {StepResult.OK}
    assert (view.failed, view.route) == (None, Route.DIRECT)
    assert list(ping_lines(to_json(view)))[-1][0] == "The path to East works."
    browser = Browser(north.service, tmp_path)
    await browser.sign_in()
    details = await browser.get(f"/mesh?clinic={east.context.node.hex()}")
    assert "Check the connection" in details.body.decode()
    page = await browser.post("/mesh/ping", {"node": east.context.node.hex()})
    assert "The path to East works." in unescape(page.body.decode())
    with pytest.raises(LocalFault, match="this node itself"):
        await north.service.pinger.ping("North")


async def test_ping_names_a_closed_port(clinics):
    north, east, _ = clinics
    await east.stop()
    view = await north.service.pinger.ping("East")
    assert (view.failed.step, view.failed.direction, view.route) == (Step.TCP, "out", None)


async def test_ping_names_small_packets_that_get_no_answer(clinics, monkeypatch):
    north, east, _ = clinics
    monkeypatch.setattr(path_probe, "STEP_S", 1)
    drop_large_packets(monkeypatch, east, most_bytes=-1)
    assert (await north.service.pinger.ping("East")).failed.step is Step.SMALL


async def test_a_failed_transfer_reveals_lost_packets_once_at_each_clinic(clinics, monkeypatch):
    north, east, west = clinics
    with monkeypatch.context() as patch:
        drop_large_packets(patch, east)
        north.service.paths.note_failed_transfer(east.context.node)
        peer = await has_verdict(north, "East", Verdict.NO_TRANSFERS)
        assert peer.failed_transfers == 1
        assert "mtu 1400" in peer.finding.mend
        for name in ("North", "West"):
            await has_verdict(east, name, Verdict.NO_TRANSFERS)
        (what,) = await _troubles(east)
        assert what.startswith("This node's internet connection drops large packets")
        await has_verdict(north, west.name, Verdict.ONLINE)
    await north.service.status.overlay()
    assert await _troubles(north), "the hosts may only have learnt a smaller size for some minutes"
    view = await north.service.pinger.ping("East")
    assert (view.failed, view.notes[-1][-23:]) == (None, "check again after that.")
    assert await _troubles(north) == []


async def test_two_members_that_cannot_reach_each_other_use_a_third(clinics, tmp_path):
    north, east, west = clinics
    await west.take_in(tmp_path / "files", {"1.dcm": study(1)})
    _block(east, west)
    _block(west, east)
    peer = await has_verdict(east, "West", Verdict.RELAYED)
    assert "called through North" in peer.finding.what
    async with east.context.connections.copies(west.context.node) as copies:
        assert (copies.called_through, copies.connection) == (north.context.node, "relayed")
    assert (await east.fetch("1.2.826.0.1.1")).partial is False
    view = await east.service.pinger.ping("West")
    assert (view.failed.step, view.route, view.relay) == (Step.HANDSHAKE, Route.RELAYED, "North")
    await cut_power(west)
    await has_verdict(east, "West", Verdict.SILENT, absent=True)


async def test_a_wrong_clock_here_is_one_problem(clinics, monkeypatch):
    north, east, _ = clinics
    monkeypatch.setattr(
        north.context.clock, "_wall", lambda: east.context.clock.wall() + 90 * SECOND
    )
    await north.service.status.overlay()
    assert await _troubles(north) == [
        "This node's clock is 90 s ahead of those of all other clinics that answer."
    ]


async def test_a_lost_connection_here_is_one_problem(clinics):
    north, *others = clinics
    for node in others:
        _block(north, node)
        _block(node, north)
    for node in others:
        await has_verdict(north, node.name, Verdict.SILENT, absent=True)
    (what,) = await _troubles(north)
    assert what.startswith("This node's internet connection seems to be down")


@pytest.mark.parametrize("crashes", [True, False])
async def test_only_crashes_make_a_clinic_unstable_which_outlasts_a_restart(clinics, crashes):
    north, east, _ = clinics
    for _ in range(DROPOUTS):
        await (cut_power(east) if crashes else east.stop())
        await has_verdict(
            north, "East", Verdict.SILENT if crashes else Verdict.STOPPED, absent=True
        )
        await east.start()
        await until(lambda: north.context.connections.control(east.context.node))
        await north.service.status.peers()
    await north.service.history._write()
    await north.stop()
    await (await north.start()).history.load()
    await has_verdict(north, "East", Verdict.UNSTABLE if crashes else Verdict.ONLINE)


@pytest.mark.parametrize("is_clean", [True, False])
async def test_a_transfer_that_a_clean_stop_broke_off_causes_no_probe(tmp_path, is_clean):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        north = await mesh.founder("North")
        east = await mesh.member("East", north)
        node = east.context.node
        await trio.sleep(5)
        await (east.stop() if is_clean else cut_power(east))
        await trio.sleep(5)
        north.service.paths.note_failed_transfer(node)
        await trio.sleep(1)
        await east.start()
        await trio.sleep(10)
        peer = await has_verdict(north, "East", Verdict.ONLINE)
        assert (peer.bytes_out < path_probe.BLOCKS[1]) is is_clean
