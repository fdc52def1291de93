"""Malicious members that a scenario can add to a mesh: how many, of which kind, and from when.

All kinds choose members in the same random order, so a larger share includes the smaller one, and
runs with different adversaries can be compared.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from meshpacs.common.ids import SECOND
from meshpacs.mesh.protocol.messages import Ask, Closed, Message, Part, Receipts
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.byzantine import Flooder, LyingMember
from meshpacs_sim.simulation.network import OwnMessage
from meshpacs_sim.simulation.world import World
from meshpacs_sim.units import Bounded, NonNegative, Percent, Positive


@dataclass(frozen=True, slots=True)
class NoAdversaries:
    """All members are honest."""

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:  # noqa: ARG002
        """Choose nobody."""
        return ()


class Dropper:
    """Acknowledges and closes queries but drops all queries and answers, even its own answer."""

    def incoming(self, src: int, message: Message) -> None:
        """Ignore incoming messages."""

    def outgoing(self, dst: int, message: Message) -> Sequence[Message]:  # noqa: ARG002
        """Drop Asks, Parts, receipts and the messages of own protocols."""
        if isinstance(message, Closed):
            return (Closed(message.token, message.unreached),)
        return () if isinstance(message, Ask | Part | Receipts | OwnMessage) else (message,)


@dataclass(frozen=True)
class _Share(Bounded, ABC):
    percent: Percent = 10
    """Percentage of all members, rounded up."""
    from_us: NonNegative = 0
    """When the members begin to attack."""

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:
        size = len(world.hosts)
        order = sorted(range(size), key=lambda host: draw(world.seed, host, _ROLE, 0))
        chosen = [host for host in order if host not in excluded][: -(-size * self.percent // 100)]
        for host in chosen:
            world.at(self.from_us, self._attack(world, host))
        return tuple(chosen)

    @abstractmethod
    def _attack(self, world: World, host: int) -> Callable[[], None]:
        """The function that makes a member malicious."""


class Droppers(_Share):
    """Members that accept queries and answers but forward none."""

    def _attack(self, world: World, host: int) -> Callable[[], None]:
        return partial(faults.start_lying, world, host, Dropper())


class Liars(_Share):
    """Members that drop, forge, reorder, repeat and invent messages, each in other ways."""

    def _attack(self, world: World, host: int) -> Callable[[], None]:
        return partial(faults.start_lying, world, host, LyingMember(world, host, 0))


@dataclass(frozen=True)
class Flooders(_Share):
    """Members that regularly send more queries than they may."""

    percent: Percent = 5
    queries: Positive = 110
    """Queries in one burst. Members accept 80 at once (PROTOCOL 4.6)."""
    every_us: Positive = 60 * SECOND
    """Time between two bursts of a member."""

    def _attack(self, world: World, host: int) -> Callable[[], None]:
        return partial(self._burst, world, host, Flooder(world, host))

    def _burst(self, world: World, host: int, flooder: Flooder) -> None:
        if world.hosts[host].running:
            faults.flood(world, host, flooder, self.queries)
        world.at(world.now + self.every_us, partial(self._burst, world, host, flooder))


Adversaries = NoAdversaries | _Share

ADVERSARIES: dict[str, type[Droppers | Liars | Flooders]] = {
    "drop": Droppers,
    "lie": Liars,
    "flood": Flooders,
}
"""The kinds of adversaries, by the names that scenarios use."""

ADVERSARY_TABLES: Mapping[str, type] = {"none": NoAdversaries, **ADVERSARIES}
"""All values of `adversaries.kind`."""

_ROLE = word(b"adversary")
