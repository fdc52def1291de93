"""Two clinics behind a router in network namespaces get one fault at a time; `ping` names each."""

import argparse
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from time import monotonic

from testbed.namespaces import (
    DEVICE,
    Clinic,
    add_address,
    connect,
    inside,
    ip,
    namespace_of,
    namespaces,
    run_program,
    set_kernel,
)
from testbed.nodes import ending
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome

NETWORKS = {"North": "10.0.1", "South": "10.0.2"}
NORTH, SOUTH = (f"{network}.2" for network in NETWORKS.values())

CLOCK_AHEAD = """import runpy, time
real = time.time_ns
time.time_ns = lambda: real() + 120 * 10**9
time.time = lambda: time.time_ns() / 10**9
runpy.run_module("meshpacs.cli", run_name="__main__")"""

OTHER_PROGRAM = """import socket
server = socket.create_server(("", 7117))
print(flush=True)
while True:
    server.accept()[0].close()"""


class ClinicWithClock(Clinic):
    """A node that can be started with a clock that is two minutes ahead."""

    is_ahead = False

    def command(self, *arguments: str) -> list[str]:
        words = super().command(*arguments)
        if self.is_ahead:
            at = words.index("-m")
            words[at : at + 2] = "-c", CLOCK_AHEAD
        return words


@contextmanager
def _at_router(cause: str, remedy: str = "") -> Iterator[None]:
    """Run a command in the router's namespace, and undo it at the end."""
    run_program(*inside("router", *cause.split()))
    yield
    run_program(*inside("router", *(remedy or cause.replace(" add ", " del ")).split()))


def _shaped(name: str, limits: str) -> AbstractContextManager[None]:
    """Limit the traffic to a clinic. Packets larger than the burst vanish, without ICMP."""
    return _at_router(f"tc qdisc add dev {name} root tbf {limits}", f"tc qdisc del dev {name} root")


@contextmanager
def _stopped(south: Clinic) -> Iterator[None]:
    south.end()
    yield
    south.up()


@contextmanager
def _other_program(south: Clinic) -> Iterator[None]:
    words = inside(south.name, sys.executable, "-c", OTHER_PROGRAM)
    with _stopped(south), subprocess.Popen(words, stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout is not None
            program.stdout.readline()
            yield
        finally:
            program.kill()


@contextmanager
def _frozen(south: Clinic) -> Iterator[None]:
    assert south.process is not None
    south.process.send_signal(signal.SIGSTOP)
    yield
    south.process.send_signal(signal.SIGCONT)


@contextmanager
def _wrong_clock(south: ClinicWithClock) -> Iterator[None]:
    with _stopped(south):
        south.is_ahead = True
    yield
    south.is_ahead = False  # from its next start on


@contextmanager
def _unknown_name(south: Clinic) -> Iterator[None]:
    with _stopped(south):
        south.configure("mesh.advertise", ["south.invalid:7117"])
    yield


def _faults(south: ClinicWithClock) -> Iterator[tuple[str, AbstractContextManager[None], str, str]]:
    """Each fault with the step that must fail first, and words that the finding must have."""
    drop = "ip rule add to {} ipproto tcp dport 7117 blackhole".format
    mtu = "rate 10mbit burst 1416 limit 100kb"  # 1400 bytes, and Ethernet's header
    yield "node stopped", _stopped(south), "tcp out", "refuses connections"
    yield "firewall there", _at_router(drop(SOUTH)), "tcp out", "gets no answer"
    yield "firewall here", _at_router(drop(NORTH)), "tcp in", "gets no answer"
    no_route = _at_router(f"ip route add unreachable {SOUTH}")
    yield "no route", no_route, "tcp out", "has no route"
    yield "another program", _other_program(south), "handshake out", "has failed"
    yield "node frozen", _frozen(south), "handshake out", "does not answer"
    yield "MTU out", _shaped("South", mtu), "large_packets out", "1380 bytes pass"
    yield "MTU in", _shaped("North", mtu), "large_packets in", "1380 bytes pass"
    choked = _shaped("North", "rate 8kbit burst 24kb limit 2kb")
    yield "choked line", choked, "transfer in", "has stalled"
    yield "wrong clock", _wrong_clock(south), "clock out", "differ by 120 s"
    yield "unknown name", _unknown_name(south), "name out", "cannot resolve south.invalid"


def run(_options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Ping South from North without a fault, and with each one."""
    outcome = Outcome()
    north, south = nodes = [ClinicWithClock(name, context.folder / name) for name in NETWORKS]
    with namespaces(["router", *NETWORKS], ("tc",)), ending(nodes):
        set_kernel("router", "net.ipv4.ip_forward=1", "net.ipv4.icmp_ratelimit=0")
        for node in nodes:
            _connect(node.name)
            how = ("init",) if node is north else ("join", north.run("invite")["text"])
            listen = f"{NETWORKS[node.name]}.2:7117"
            node.run(*how, "--name", node.name, "--copies", "0", "--mesh-listen", listen)
            # Without relays, or a clinic would soon get around a closed port.
            for key, value in (("discover", False), ("map_port", False), ("relay.connections", 0)):
                node.configure(key, value)
            node.up()
        _check(north, "no fault", "", "works", outcome, context.say)
        for name, fault, step, words in _faults(south):
            with fault:
                _check(north, name, step, words, outcome, context.say)
    return outcome


def _connect(name: str) -> None:
    """Connect a clinic with the router, by a line that carries single packets."""
    connect(name, DEVICE, "router", name)
    for namespace, device, host in ((name, DEVICE, 2), ("router", name, 1)):
        add_address(namespace, device, f"{NETWORKS[name]}.{host}")
        ip("-n", namespace_of(namespace), "link", "set", device, "gso_max_segs", "1")
    ip("-n", namespace_of(name), "route", "add", "10.0.0.0/22", "via", f"{NETWORKS[name]}.1")


def _check(
    north: Clinic, fault: str, step: str, words: str, outcome: Outcome, say: Callable[[str], None]
) -> None:
    began_s = monotonic()
    view = north.run("ping", "South", codes=(0, 1))
    failed, what = view["failed"], view["finding"]["what"]
    named = f"{failed['step']} {failed['direction']}" if failed else ""
    say(f"{fault}, {monotonic() - began_s:.0f} s: {named or 'ok'}: {what}")
    outcome.check(named == step and words in what, f"{fault}: `ping` says {named}: {what}")


PING = Campaign(
    "ping",
    "Does `meshpacs ping` name each fault of a network? About a minute.",
    lambda _: None,
    run,
)
