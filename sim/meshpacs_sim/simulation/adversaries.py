"""Malicious members that a scenario can add to a mesh: how many, of which kind, and from when.

All kinds choose members in the same random order, so a larger share includes the smaller one, and
runs with different adversaries can be compared.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from meshpacs.common.ids import SECOND, Micros
from meshpacs.mesh.protocol.messages import Ask, Closed, Message, Part, Receipts
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.byzantine import Flooder, LyingMember
from meshpacs_sim.simulation.hosts import MessageFilter
from meshpacs_sim.simulation.network import OwnMessage
from meshpacs_sim.simulation.world import World


class Adversaries(Protocol):
    """A kind of adversaries: a frozen dataclass whose fields are the keys of `[adversaries]`."""

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:
        """Choose members, but none of `excluded`, and schedule when they become malicious."""
        ...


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


@dataclass(frozen=True, slots=True)
class Droppers:
    """Members that accept queries and answers but forward none."""

    percent: int = 10
    """Percentage of all members, rounded up."""
    from_us: Micros = 0
    """When they begin."""

    def __post_init__(self) -> None:
        _check(self.percent, self.from_us)

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:
        return _start_lying(world, self, excluded, lambda _: Dropper())


@dataclass(frozen=True, slots=True)
class Liars:
    """Members that drop, forge, reorder, repeat and invent messages, each in other ways."""

    percent: int = 10
    """Percentage of all members, rounded up."""
    from_us: Micros = 0
    """When they begin."""

    def __post_init__(self) -> None:
        _check(self.percent, self.from_us)

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:
        return _start_lying(world, self, excluded, lambda host: LyingMember(world, host, 0))


@dataclass(frozen=True, slots=True)
class Flooders:
    """Members that regularly send more queries than they may."""

    percent: int = 5
    """Percentage of all members, rounded up."""
    from_us: Micros = 0
    """When they begin."""
    queries: int = 110
    """Queries in one burst. Members accept 80 at once (PROTOCOL 4.6)."""
    every_us: Micros = 60 * SECOND
    """Time between two bursts of a member."""

    def __post_init__(self) -> None:
        _check(self.percent, self.from_us)
        if self.queries < 1 or self.every_us < 1:
            raise ValueError("queries, every_us: are less than 1")

    def add_to(self, world: World, excluded: Collection[int] = ()) -> tuple[int, ...]:
        chosen = _chosen(world, self.percent, excluded)
        for host in chosen:
            world.at(self.from_us, partial(self._burst, world, host, Flooder(world, host)))
        return chosen

    def _burst(self, world: World, host: int, flooder: Flooder) -> None:
        if world.hosts[host].running:
            faults.flood(world, host, flooder, self.queries)
        world.at(world.now + self.every_us, partial(self._burst, world, host, flooder))


ADVERSARIES: dict[str, type[Droppers | Liars | Flooders]] = {
    "drop": Droppers,
    "lie": Liars,
    "flood": Flooders,
}
"""The kinds of adversaries, by the names that scenarios use."""

ADVERSARY_TABLES: Mapping[str, type] = {"none": NoAdversaries, **ADVERSARIES}
"""All values of `adversaries.kind`."""

_ROLE = word(b"adversary")


def _start_lying(
    world: World,
    adversaries: Droppers | Liars,
    excluded: Collection[int],
    new_filter: Callable[[int], MessageFilter],
) -> tuple[int, ...]:
    chosen = _chosen(world, adversaries.percent, excluded)
    for host in chosen:
        start = partial(faults.start_lying, world, host, new_filter(host))
        world.at(adversaries.from_us, start)
    return chosen


def _check(percent: int, from_us: Micros) -> None:
    if not 0 <= percent <= 100:
        raise ValueError(f"percent: {percent} is not between 0 and 100")
    if from_us < 0:
        raise ValueError(f"from_us: {from_us} is less than 0")


def _chosen(world: World, percent: int, excluded: Collection[int]) -> tuple[int, ...]:
    size = len(world.hosts)
    order = sorted(range(size), key=lambda host: draw(world.seed, host, _ROLE, 0))
    free = [host for host in order if host not in excluded]
    return tuple(free[: -(-size * percent // 100)])
