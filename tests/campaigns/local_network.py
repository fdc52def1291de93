"""Nodes on one local network join by mDNS, and by address where multicast is blocked.

Each node has a network namespace, and a bridge connects them. The first invites have an address
that nobody has any more, as after a restart of the clinic's router.
"""

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic, sleep

from testbed.namespaces import (
    DEVICE,
    Clinic,
    connect,
    inside,
    ip,
    namespace_of,
    namespaces,
    run_program,
)
from testbed.nodes import Broken, ending
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome, check_log

ADDRESSES = {"North": "10.0.0.1", "South": "10.0.0.2", "East": "10.0.0.3", "West": "10.0.0.4"}
NEW_ADDRESS = "10.0.0.11"
"""Of North, after it has made invites."""

SWITCH, ROUTER = "switch", "10.0.0.254"

JOINED_S = 10.0
"""Until a node on the local network has joined."""

LINKED_S = 60.0
"""Until it is a neighbour."""

NO_MULTICAST = """
table inet switch {
    chain input {
        type filter hook input priority 0
        ip daddr 224.0.0.0/4 drop
    }
}
"""


def add_options(_parser: argparse.ArgumentParser) -> None:
    """It has no options."""


def run(_options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Let two nodes join by mDNS, and a third one by address."""
    outcome = Outcome()
    nodes = {name: Clinic(name, context.folder / name.lower()) for name in ADDRESSES}
    north, *others = nodes.values()
    listen = "--mesh-listen", "0.0.0.0:7117", "--copies", "0"
    with _local_network(), ending(list(nodes.values())):
        north.run("init", "--name", "North", *listen)
        north.up()
        invites = {node.name: north.run("invite")["text"] for node in others}
        north.down()
        _set_address("North", NEW_ADDRESS)
        north.up()
        for node in others:
            if node.name == "West":
                for name in nodes:
                    run_program(*inside(name, "nft", "-f", "-"), stdin=NO_MULTICAST)
                invites["West"] = north.run("invite")["text"]
            began_s = monotonic()
            node.run("join", invites[node.name], "--name", node.name, *listen)
            took_s = monotonic() - began_s
            way = "address" if node.name == "West" else "mDNS"
            outcome.notes.append(f"{node.name} has joined by {way} in {took_s:.1f} s")
            outcome.check(took_s < JOINED_S, f"{node.name} needed {took_s:.0f} s to join by {way}")
            node.up()
            _wait_linked(north, node.name)
            outcome.counts[f"joined by {way}"] += 1
        for node in nodes.values():
            node.down()
            check_log(node.log, node.name, outcome)
    return outcome


def _wait_linked(node: Clinic, name: str) -> None:
    """Wait until a node has a member as its neighbour."""
    end_s = monotonic() + LINKED_S
    while True:
        peers = node.run("peers", codes=(0, 1))["peers"]
        if any(peer["name"] == name and peer["state"] == "linked" for peer in peers):
            return
        if monotonic() > end_s:
            raise Broken(f"{node.name} has no link with {name}.")
        sleep(0.5)


@contextmanager
def _local_network() -> Iterator[None]:
    """Connect all namespaces to one switch.

    Raises:
        NotHere: this host cannot do that.
    """
    with namespaces((SWITCH, *ADDRESSES), ("nft",)):
        middle = ("-n", namespace_of(SWITCH))
        ip(*middle, "link", "add", "bridge", "type", "bridge")
        ip(*middle, "link", "set", "bridge", "up")
        for name, address in ADDRESSES.items():
            connect(name, DEVICE, SWITCH, f"to-{name}")
            ip(*middle, "link", "set", f"to-{name}", "master", "bridge")
            _set_address(name, address)
        yield


def _set_address(name: str, address: str) -> None:
    """Give a node its only address, and a router that does not answer."""
    place = ("-n", namespace_of(name))
    ip(*place, "addr", "flush", "dev", DEVICE)
    ip(*place, "addr", "add", f"{address}/24", "dev", DEVICE)
    ip(*place, "route", "add", "default", "via", ROUTER)


LOCAL_NETWORK = Campaign(
    "localnetwork",
    "Do nodes on one local network join and find each other without addresses? About a minute.",
    add_options,
    run,
)
