"""Clinics that nobody can dial have each other as neighbours, through a rented relay."""

import pytest
import trio

from meshpacs.common.members import Role
from tests.node.membership.test_relay_links import HIDDEN
from tests.node.whole_nodes import local_mesh
from tests.waiting import until

pytestmark = pytest.mark.expensive

SETTLE_S = 30


async def behind_routers(mesh, count):
    """Return a relay, and clinics with default times that have started together."""
    hidden = {"advertise": HIDDEN["advertise"]}
    founder = await mesh.founder("Clinic 0")
    relay = mesh.new_node("Relay")
    await relay.join(founder.service.membership.invite(Role.RELAY, local=True).text)
    await relay.start()
    await until(lambda: founder.context.roster.members()[relay.context.node].addresses)
    others = [mesh.new_node(f"Clinic {number}", **hidden) for number in range(1, count)]
    for clinic in others:
        await clinic.join(await founder.invite())
    await founder.stop()
    founder.flags |= hidden | {"mesh_listen": ("127.0.0.1:0",)}  # the others know its old port
    clinics = [founder, *others]
    async with trio.open_nursery() as nursery:
        for clinic in clinics:
            nursery.start_soon(clinic.start)
    await trio.sleep(SETTLE_S)
    return relay, clinics


def called_links(clinic):
    connections = clinic.context.connections
    links = map(connections.control, connections.neighbours())
    return [link for link in links if link.outbound and link.called_through]


def are_connected(clinics):
    """Whether control links connect all clinics, not counting those with the relay."""
    left = {clinic.context.node: clinic for clinic in clinics[1:]}
    reached = clinics[:1]
    for clinic in reached:
        reached += (left.pop(n) for n in clinic.context.connections.neighbours() if n in left)
    return not left


async def restart_after_outage(relay, clinics):
    await relay.stop()
    await trio.sleep(60)
    assert not any(clinic.context.connections.neighbours() for clinic in clinics)
    await relay.start()
    await trio.sleep(20)


async def test_five_clinics_have_each_other_as_neighbours_also_after_an_outage(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, clinics = await behind_routers(mesh, 5)
        assert sum(len(called_links(clinic)) for clinic in clinics) == 10
        await restart_after_outage(relay, clinics)
        assert all(len(clinic.context.connections.neighbours()) == 5 for clinic in clinics)


async def test_twelve_clinics_are_connected_by_at_most_three_called_links_each(tmp_path):
    async with local_mesh(tmp_path, simulated=True) as mesh:
        relay, clinics = await behind_routers(mesh, 12)
        assert are_connected(clinics)
        assert all(len(called_links(clinic)) <= 3 for clinic in clinics)
        await restart_after_outage(relay, clinics)
        assert are_connected(clinics)
        assert all(len(called_links(clinic)) <= 3 for clinic in clinics)
        assert (await clinics[0].find()).report.complete
