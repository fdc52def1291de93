"""A world in which no clinic can be dialled, so that all links between clinics pass one relay."""

from functools import cached_property
from pathlib import Path

from meshpacs.common.structs import replace
from meshpacs.node.core.joining import join
from tests.campaigns.lifecycle.clinic import Clinic
from tests.campaigns.lifecycle.hosts import on
from tests.campaigns.lifecycle.steps import step
from tests.campaigns.lifecycle.world import RECONNECT_S, World

RELAY_NUMBER = 999


class RoutersWorld(World):
    """The relay has no images, so the model does not count it as a member."""

    @cached_property
    def relay(self) -> Clinic:
        return Clinic("Relay", RELAY_NUMBER, self.folder / "relay", self.simulation, self._say)

    def add(self, name: str) -> Clinic:
        clinic = super().add(name)
        clinic.host.is_behind_router = True
        return clinic

    async def join(self, name: str) -> Clinic:
        if self.relay.service is None:
            await self._rent_relay()
        return await super().join(name)

    async def _rent_relay(self) -> None:
        relay = self.relay
        founder = self.founder
        invite = await founder.api("/v1/invite", {"local": True, "role": "relay"})
        config = replace(relay.config, advertise=relay.config.mesh_listen, relay_connections=128)
        founder.host.is_behind_router = False  # as through a tunnel
        with on(relay.host):
            await join(relay.home, invite["text"], config)
        founder.host.is_behind_router = True
        await relay.start(self.nursery)
        await self.simulation.jump(*RECONNECT_S)

    async def start(self, template: Path, size: int) -> None:
        await super().start(template, size)
        await self.relay.start(self.nursery)
        await self.settle(*RECONNECT_S)
        assert all(
            self.founder.service.context.roster.members()[c.node].relays for c in self.running
        )

    async def stop(self) -> None:
        await super().stop()
        await self.relay.stop()

    def connected(self, clinic: Clinic) -> list[Clinic]:
        has_relay = clinic.host.side == self.relay.host.side
        return [other for other in super().connected(clinic) if has_relay or other is clinic]

    def end_partition(self) -> None:
        super().end_partition()
        self.relay.host.side = 0


@step(1, subject="routers")
async def toggle_relay(world: RoutersWorld) -> None:
    """The relay goes to the other side of a partition, where there is usually no clinic."""
    world.relay.host.side ^= 1
    world.simulation.cut_connections()
    await world.settle(*RECONNECT_S)
