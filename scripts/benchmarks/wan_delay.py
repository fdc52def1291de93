"""The delay that a transfer causes for other packets, such as a telephone's. It is a part of `wan`.

Replication, rsync and Orthanc each send a study over a line of their own, at the same time. The
line's modem has a long queue. Small UDP packets go there and back meanwhile.

The delay is the time above the idle round trip; lost packets do not count. The nodes lack `pixel`
and ask for BBR, while the others use CUBIC. Orthanc compresses each image before it sends it, and
the queue drains meanwhile. At 20 Mbit/s it cannot fill the line, and is left out.
"""

import select
import socket
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from time import monotonic, sleep

from benchmarks.measurement import (
    BenchmarkContext,
    Figure,
    Unmeasurable,
    at_least,
    percentile,
    under,
)
from benchmarks.wan_ways import (
    PEERS,
    ROUND_TRIP_MS,
    RSYNC,
    Sample,
    Send,
    Way,
    installed_ways,
    replication,
)
from testbed.images import Study
from testbed.line import ADDRESSES, Line, slow_line
from testbed.namespaces import entered

COPIES = "copies"

IMAGES_PER_MBIT = 36
"""CT images for each Mbit/s of the line. Compressed, they take about 50 s."""

SKIPPED_S, MEASURED_S = 20, 25
"""A transfer finds its speed in the first of these times, and is measured in the second."""

BEGUN_BYTES = 50_000
"""A transfer has begun when the line has carried so much."""

PROBE_S = 0.05
"""Seconds between two probes."""

PROBE = struct.Struct("d")
"""A probe's content: the time at which it was sent."""


@dataclass(frozen=True, slots=True)
class Row:
    """A line, and the programs that are compared with replication on it."""

    mbit: int
    queue_s: float
    peers: Sequence[str]

    @property
    def name(self) -> str:
        """The text that `--only` searches."""
        return f"telephone at {self.mbit} Mbit/s"


# At 20 Mbit/s, the processor limits Orthanc's gzip, so it would leave no queue.
ROWS = Row(mbit=2, queue_s=1.0, peers=PEERS), Row(mbit=20, queue_s=0.5, peers=(RSYNC,))


@dataclass(frozen=True, slots=True)
class Load:
    """The measurement of a line during one transfer."""

    delays_ms: Sequence[float]
    """Of each probe, above the idle round trip."""
    share: float
    """The part of the bandwidth that IP packets have used."""


def bench(context: BenchmarkContext) -> list[Figure]:
    """Send a CT over each line, by replication and by the peers."""
    rows = [row for row in ROWS if context.wants(row.name)]
    if not rows:
        return []
    installed = installed_ways(context)
    figures: list[Figure] = []
    for row in rows:
        ways: dict[str, Way] = {COPIES: replication}
        ways |= {peer: installed[peer] for peer in row.peers if peer in installed}
        rounds = []
        for number in range(context.rounds):
            context.say(f"{row.name}, round {number + 1}")
            with context.temporary_folder("telephone") as folder:
                rounds.append(_round(context, row, ways, folder))
        for way in ways:
            figures += figures_of(row, way, [loads[way] for loads in rounds])
    return figures


def _round(
    context: BenchmarkContext, row: Row, ways: Mapping[str, Way], folder: Path
) -> dict[str, Load]:
    """Start all programs anew, because a node remembers the speed of its last copy."""
    ct = context.series[0]
    sample = Sample(ct.name, Study(1), folder / "study", goals={})
    ct.write(sample.study, ct.count(row.mbit * context.size(IMAGES_PER_MBIT, 4)), sample.folder)
    with ExitStack() as stack, ThreadPoolExecutor(len(ways)) as pool:
        started = {}
        for number, (way, start) in enumerate(ways.items()):
            line = stack.enter_context(
                slow_line(f"telephone{number}", row.mbit, ROUND_TRIP_MS, queue_s=row.queue_s)
            )
            started[way] = line, stack.enter_context(start(line, folder / way, [sample]))
        loads = {
            way: pool.submit(_measure, context, line, send, sample)
            for way, (line, send) in started.items()
        }
        return {way: load.result() for way, load in loads.items()}


def _measure(context: BenchmarkContext, line: Line, send: Send, sample: Sample) -> Load:
    """Probe the idle line, and then again while it carries the sample."""
    idle_s = median(_round_trips_s(line, duration_s=1))
    with ThreadPoolExecutor(1) as thread:
        before_bytes = line.carried_bytes()
        transfer = thread.submit(send, sample)
        while line.carried_bytes() < before_bytes + BEGUN_BYTES and not transfer.done():
            sleep(0.2)
        sleep(context.size(SKIPPED_S, 1))
        began_s, before_bytes = monotonic(), line.carried_bytes()
        round_trips_s = _round_trips_s(line, context.size(MEASURED_S, 3), transfer.done)
        mbit = (line.carried_bytes() - before_bytes) * 8 / 1e6 / (monotonic() - began_s)
        transfer.result()
    if not round_trips_s:
        raise Unmeasurable(f"{sample.name} compresses too well for a long transfer; give a CT.")
    delays_ms = [1000 * max(0.0, seconds - idle_s) for seconds in round_trips_s]
    return Load(delays_ms, share=mbit / line.mbit)


def figures_of(row: Row, way: str, loads: Sequence[Load]) -> Iterator[Figure]:
    """The figures of one program in a row. Only those of replication have goals."""
    medians_ms = tuple(median(load.delays_ms) for load in loads)
    highs_ms = tuple(percentile(load.delays_ms, 0.95) for load in loads)
    percents = tuple(100 * load.share for load in loads)
    line = f"above the idle {ROUND_TRIP_MS} ms; the queue holds {row.queue_s:g} s"
    for name, unit, values, how, goal in (
        ("median delay", "ms", medians_ms, line, under(50)),
        ("95th percentile", "ms", highs_ms, "of the probes that return", under(200)),
        ("share of the line", "%", percents, "IP bytes", at_least(80)),
    ):
        yield Figure(
            f"{row.name}: {way}, {name}", unit, values, how, goal if way == COPIES else None
        )


# ---------------------------------------------------------------- the probes


def _round_trips_s(
    line: Line, duration_s: float, has_ended: Callable[[], bool] = lambda: False
) -> list[float]:
    """Probe the line for this time, or until a transfer has ended. Lost probes do not count."""
    round_trips_s: list[float] = []
    with _udp_socket(line, end=0) as north, _udp_socket(line, end=1) as south:
        due_s = monotonic()
        until_s = due_s + duration_s
        while monotonic() < until_s and not has_ended():
            if monotonic() >= due_s:
                north.sendto(PROBE.pack(monotonic()), south.getsockname())
                due_s += PROBE_S
            readable, _, _ = select.select((north, south), (), (), max(0.0, due_s - monotonic()))
            if south in readable:
                south.sendto(*south.recvfrom(PROBE.size))
            if north in readable:
                (sent_s,) = PROBE.unpack(north.recv(PROBE.size))
                round_trips_s.append(monotonic() - sent_s)
    return round_trips_s


def _udp_socket(line: Line, end: int) -> socket.socket:
    with entered(line.ends[end]):
        udp = socket.socket(type=socket.SOCK_DGRAM)
    udp.bind((ADDRESSES[end], 0))
    return udp
