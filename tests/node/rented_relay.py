"""A mesh in which no clinic can be dialled, around a node of the role relay."""

from meshpacs.common.members import Role
from meshpacs.common.structs import replace
from meshpacs.node.core.joining import join
from meshpacs.operation.health.views import Verdict
from tests.node.membership.test_relay_links import HIDDEN, until_callable
from tests.node.whole_nodes import LocalMesh, LocalNode
from tests.operation.health.monitored_nodes import has_verdict
from tests.waiting import until


async def rent_relay(mesh: LocalMesh, founder: LocalNode, name: str, address: str) -> LocalNode:
    """A running relay that the founder has linked with. The mesh must be simulated."""
    relay = mesh.new_node(name, mesh_listen=(address,))
    invite = founder.service.membership.invite(Role.RELAY, local=True).text
    await join(relay.home, invite, replace(relay.config, advertise=(address,)))
    await relay.start()
    await until(lambda: founder.context.connections.control(relay.context.node))
    return relay


async def relayed_mesh(mesh: LocalMesh) -> tuple[LocalNode, LocalNode, LocalNode]:
    """The relay, the founder North, and South."""
    north = await mesh.founder("North", **HIDDEN)
    relay = await rent_relay(mesh, north, "Relay", "127.0.0.1:7117")
    south = mesh.new_node("South", **HIDDEN)
    await south.join(await north.invite())
    await south.start()
    await until(lambda: south.context.node in north.context.roster.members())
    await until_callable(south, north)
    await until_callable(north, south)
    await has_verdict(north, "South", Verdict.RELAYED)
    await has_verdict(south, "North", Verdict.RELAYED)
    return relay, north, south
