"""A simulation stopped in the middle of a query, to test single rules."""

from typing import TypeVar

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.messages import Ask
from meshpacs.query.query import Ball
from meshpacs_sim.graphs import topologies
from meshpacs_sim.simulation.observers import Observer
from meshpacs_sim.simulation.world import World
from meshpacs_sim.verification.safety import Checker

C = TypeVar("C", bound=Checker)


class SentAsks(Observer):
    """Records each Ask as (src, dst, message, link serial)."""

    def __init__(self) -> None:
        self.asks: list[tuple[int, int, Ask, int]] = []

    def sent(self, now, src, dst, message, serial) -> None:
        if isinstance(message, Ask):
            self.asks.append((src, dst, message, serial))


def stopped(rule: type[C]) -> tuple[C, World, SentAsks]:
    """A ring of four in which host 0 has just sent a ball query, with a checker of this rule."""
    checker, sent = rule(), SentAsks()
    world = World(1, topologies.ring(4), observers=[checker, sent])
    world.run(SECOND)
    world.ask(0, scope=Ball(2))
    return checker, world, sent
