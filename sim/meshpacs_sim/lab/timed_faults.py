"""The tables `[[faults]]` of a scenario: partitions, slow links and mass failures at given times.

A mass failure is cut out of the online times of the churn model, so that churn starts no failed
node, and the kernel sees it too. The other faults change the engine's network.

A slow link delays the messages of the protocol, but not the images of `[copies]`.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Literal

from msgspec import Meta

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import MILLISECOND, SECOND, Micros
from meshpacs.mesh.protocol.prng import draw, word
from meshpacs_sim.churn.schedule import FOREVER, Churn, Span, spans_of
from meshpacs_sim.simulation import faults
from meshpacs_sim.simulation.bandwidth import LimitedNetwork
from meshpacs_sim.simulation.world import World

_CHOSEN = word(b"timed fault")


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault of some nodes for some time. Faults may overlap."""

    kind: Literal["partition", "slow", "crash"]
    """`partition`: the nodes reach only each other. `slow`: their links have `delay_ms` or `bps`.
    `crash`: they lose power at once, and keep their disks. The kernel has only `crash`."""
    at_s: Annotated[float, Meta(ge=0, le=31_536_000)]
    """When it begins, from the start of the run, which includes `measure.warm_up_s`."""
    for_s: Annotated[float, Meta(ge=0, le=31_536_000)] = 0.0
    """How long it lasts; 0: until the end."""
    percent: Annotated[float, Meta(ge=0, le=100)] = 0.0
    """Share of all nodes, rounded up and drawn for each fault. A larger share includes a smaller
    one."""
    nodes: tuple[Annotated[int, Meta(ge=0)] | str, ...] = ()
    """Numbers of the nodes, from 0, or their names in a graph file; instead of `percent`."""
    delay_ms: Annotated[float, Meta(ge=0, le=3_600_000)] = 0.0
    """`slow`: additional one-way latency to and from the nodes."""
    bps: Annotated[int, Meta(ge=0)] = 0
    """`slow`: limit of the nodes' upload and download, in bits per second; needs `links.lines`."""

    def __post_init__(self) -> None:
        if self.percent and self.nodes:
            raise ValueError("has both percent and nodes; leave one out")
        if not self.percent and not self.nodes:
            raise ValueError(
                "needs either percent or nodes; for a run without the fault, give it an at_s "
                "after the end instead of percent = 0"
            )
        if self.kind == "slow" and not (self.delay_ms or self.bps):
            raise ValueError("needs delay_ms or bps")
        if self.kind != "slow" and (self.delay_ms or self.bps):
            raise ValueError('has delay_ms or bps, which take kind = "slow"')


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """A fault with the nodes that it hits."""

    fault: Fault
    nodes: frozenset[int]
    from_us: Micros
    until_us: Micros


def plan_faults(
    tables: Sequence[Fault], seed: int, size: int, index_of: Callable[[int | str], int] = int
) -> list[PlannedFault]:
    """Choose the nodes of each fault, and sort the faults by time.

    `index_of` translates the nodes that a fault names.

    Raises:
        LocalFault: a fault names a node that the mesh lacks.
    """
    planned = []
    for number, fault in enumerate(tables):
        nodes = [index_of(node) for node in fault.nodes]
        if not nodes:
            order = sorted((draw(seed, node, _CHOSEN, number), node) for node in range(size))
            count = -(-size * round(fault.percent * 10_000) // 1_000_000)
            nodes = [node for _, node in order[: max(1, count)]]
        if max(nodes) >= size:
            raise LocalFault(
                f"faults[{number}].nodes has {max(nodes)}, but the mesh has {size} nodes.",
                f"Name nodes from 0 to {size - 1}.",
            )
        from_us = round(fault.at_s * SECOND)
        until_us = from_us + max(1, round(fault.for_s * SECOND)) if fault.for_s else FOREVER
        planned.append(PlannedFault(fault, frozenset(nodes), from_us, until_us))
    return sorted(planned, key=lambda event: event.from_us)


def with_crashes(churn: Churn | None, planned: Sequence[PlannedFault]) -> Churn | None:
    """A churn model in which crashed nodes are offline; None means that all are always online."""
    crashes = tuple(event for event in planned if event.fault.kind == "crash")
    return _ChurnWithCrashes(churn, crashes) if crashes else churn


@dataclass(frozen=True, slots=True)
class _ChurnWithCrashes:
    churn: Churn | None
    crashes: tuple[PlannedFault, ...]

    def spans(self, seed: int, node: int) -> Iterator[Span]:
        crashes = [crash for crash in self.crashes if node in crash.nodes]
        for span in spans_of(self.churn, seed, node) if self.churn else [Span(0, FOREVER)]:
            up_us = span.up_us
            for crash in crashes:
                if crash.from_us < span.down_us and up_us < crash.until_us:
                    if up_us < crash.from_us:
                        yield Span(up_us, crash.from_us)
                    if crash.until_us == FOREVER:
                        return
                    up_us = crash.until_us
            if up_us < span.down_us:
                yield Span(up_us, span.down_us)


def schedule_faults(world: World, planned: Sequence[PlannedFault]) -> None:
    """Schedule the faults in a simulation, which must follow the churn of `with_crashes`."""
    network = world.network
    queues = [*network.up, *network.down] if isinstance(network, LimitedNetwork) else []
    usual_bps = [queue.bps for queue in queues]

    def cut_power(nodes: frozenset[int]) -> None:
        for node in sorted(nodes):
            if world.hosts[node].engine is not None:
                faults.crash(world, node, power_cut=True)

    def change_network() -> None:
        size = len(world.hosts)
        groups = [0] * size
        delays_us = [0] * size
        bps = list(usual_bps)
        for number, event in enumerate(planned):
            for node in event.nodes if event.from_us <= world.now < event.until_us else ():
                if event.fault.kind == "partition":
                    groups[node] |= 1 << number
                delays_us[node] += round(event.fault.delay_ms * MILLISECOND)
                for queue in (node, size + node) if event.fault.bps else ():
                    bps[queue] = min(bps[queue] or event.fault.bps, event.fault.bps)
        faults.partition(world, groups)
        network.delay(delays_us)
        for limited, limit in zip(queues, bps, strict=True):
            limited.bps = limit

    for event in planned:
        if event.fault.kind == "crash":
            world.at(event.from_us, partial(cut_power, event.nodes))
        else:
            world.at(event.from_us, change_network)
            if event.until_us < FOREVER:
                world.at(event.until_us, change_network)
