"""A slow line with a delay between two network namespaces.

Many kernels have no `netem`. So each namespace gets a TUN device, and a process forwards the
packets between them. TCP sees what it would see behind a router: the speed, the round trip, random
losses, and those when the router's queue is full. Both ends default to CUBIC, as most hosts do.

    python -m testbed.line DEVICE DEVICE MBIT QUEUE_S    forwards; reads "ROUND_TRIP_MS LOSS" lines
"""

import json
import os
import random
import select
import struct
import subprocess
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic, sleep

from testbed.namespaces import DEVICE, add_address, entered, ip, namespace_of, namespaces
from testbed.nodes import NotHere

ADDRESSES = ("198.18.0.1", "198.18.0.2")
"""Of the two ends. They are for benchmarks (RFC 2544), and not routed."""

QUEUE_S = 0.1
"""The default length of the queue. A packet that would wait longer for the line is dropped."""

TICK_S = 0.001
"""The forwarder wakes no more often, to leave the processor to what is measured."""

PACKET_BYTES = 2048

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
"""From linux/if_tun.h."""


@dataclass(frozen=True, slots=True)
class Line:
    """A running line."""

    ends: tuple[str, str]
    """The names of the namespaces, in the order of `ADDRESSES`."""
    mbit: float
    forwarder: subprocess.Popen[bytes]

    def set_quality(self, round_trip_ms: float, loss: float = 0.0) -> None:
        """From now on delay packets by half of this time, and lose this share in each direction."""
        assert self.forwarder.stdin is not None
        self.forwarder.stdin.write(f"{round_trip_ms} {loss}\n".encode())

    def carried_bytes(self) -> int:
        """The bytes of all IP packets that have reached the second end."""
        received, _ = device_bytes(self.ends[1])
        return received


def device_bytes(namespace: str) -> tuple[int, int]:
    """The bytes of the IP packets that a namespace has received and sent on its line."""
    (device,) = json.loads(ip("-n", namespace_of(namespace), "-j", "-s", "link", "show", DEVICE))
    return device["stats64"]["rx"]["bytes"], device["stats64"]["tx"]["bytes"]


@contextmanager
def slow_line(
    name: str,
    mbit: float,
    round_trip_ms: float,
    *,
    queue_s: float = QUEUE_S,
    only_cubic: bool = False,
) -> Iterator[Line]:
    """Two new namespaces, and a line between them with this speed in each direction.

    With `only_cubic`, programs cannot choose another congestion control.

    Raises:
        NotHere: this host cannot do that.
    """
    ends = f"{name}-north", f"{name}-south"
    with namespaces(ends, ()), ExitStack() as stack:
        devices = []
        for end, address, other in zip(ends, ADDRESSES, ADDRESSES[::-1], strict=True):
            devices.append(stack.enter_context(tun_device(end)))
            add_address(end, DEVICE, address)
            ip("-n", namespace_of(end), "link", "set", DEVICE, "up")
            cubic = ("lock", "cubic") if only_cubic else ("cubic",)
            ip("-n", namespace_of(end), "route", "add", other, "dev", DEVICE, "congctl", *cubic)
        command = sys.executable, "-m", "testbed.line", *map(str, (*devices, mbit, queue_s))
        with subprocess.Popen(
            command, 0, stdin=subprocess.PIPE, pass_fds=devices, cwd=Path(__file__).parents[1]
        ) as forwarder:  # it ends with its stdin
            line = Line(ends, mbit, forwarder)
            line.set_quality(round_trip_ms)
            yield line


@contextmanager
def tun_device(namespace: str) -> Iterator[int]:
    """Give a namespace its `DEVICE`. Yields the descriptor through which its packets pass."""
    import fcntl

    with ExitStack() as stack:
        try:
            with entered(namespace):
                device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            stack.callback(os.close, device)
            request = struct.pack("16sH22x", DEVICE.encode(), IFF_TUN | IFF_NO_PI)
            fcntl.ioctl(device, TUNSETIFF, request)
        except OSError as error:
            raise NotHere(f"It needs TUN devices; /dev/net/tun: {error.strerror}.") from error
        yield device


# ---------------------------------------------------------------- the forwarder


@dataclass(slots=True)
class Direction:
    """The packets on their way from one end to the other."""

    bytes_per_s: float
    queue_s: float = QUEUE_S
    delay_s: float = 0.0
    loss: float = 0.0
    draw: random.Random = field(default_factory=lambda: random.Random(1))
    free_s: float = 0.0
    """When the line has sent all that it has accepted."""
    packets: deque[tuple[float, bytes]] = field(default_factory=deque)
    """Each with the time of its arrival."""

    def send(self, packet: bytes, now_s: float) -> None:
        """Accept a packet, unless the queue is full. A lost one takes its time on the line, too."""
        if self.free_s <= now_s + self.queue_s:
            self.free_s = max(self.free_s, now_s) + len(packet) / self.bytes_per_s
            if self.draw.random() >= self.loss:
                self.packets.append((self.free_s + self.delay_s, packet))

    def arrived(self, now_s: float) -> Iterator[bytes]:
        """Take the packets that have reached the other end."""
        while self.packets and self.packets[0][0] <= now_s:
            yield self.packets.popleft()[1]


def forward(one: int, other: int, mbit: float, queue_s: float) -> None:
    """Forward packets between two devices until stdin ends."""
    ways = [(Direction(mbit * 1e6 / 8, queue_s), *ends) for ends in ((one, other), (other, one))]
    while True:
        due = [way.packets[0][0] for way, _, _ in ways if way.packets]
        wait_s = max(min(due) - monotonic(), 0) if due else None
        readable, _, _ = select.select((0, one, other), (), (), wait_s)
        if 0 in readable:
            if not (words := os.read(0, PACKET_BYTES).split()):
                return
            for way, _, _ in ways:
                way.delay_s, way.loss = float(words[-2]) / 2000, float(words[-1])
        now_s = monotonic()
        for way, source, destination in ways:
            with suppress(BlockingIOError):
                while source in readable:
                    way.send(os.read(source, PACKET_BYTES), now_s)
            for packet in way.arrived(now_s):
                os.write(destination, packet)
        if sum(len(way.packets) for way, _, _ in ways) > 4:  # a single packet is not held up
            sleep(TICK_S)


def take_priority() -> None:
    """Let this process run before all others: a real connection does not wait for a processor."""
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))


if __name__ == "__main__":
    take_priority()
    with suppress(KeyboardInterrupt):
        forward(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4]))
