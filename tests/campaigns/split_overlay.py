"""Sixteen nodes start in two network namespaces that cannot reach each other, and join later."""

import argparse
from time import monotonic, sleep

from testbed.namespaces import (
    DEVICE,
    add_address,
    connect,
    entered,
    inside,
    ip,
    namespace_of,
    namespaces,
)
from testbed.nodes import NodeProcess, ending
from tests.campaigns.campaign import Campaign, CampaignContext, Outcome

SIDES = {"east": "10.0.0.1", "west": "10.0.0.2"}

HEALED_S = 120


class SideNode(NodeProcess):
    """A node in the namespace with which its name begins."""

    def command(self, *arguments: str) -> list[str]:
        return inside(self.name[:4], *super().command(*arguments))


def run(_options: argparse.Namespace, context: CampaignContext) -> Outcome:
    """Revoke a member on one side, connect both, and send no query until they have healed."""
    outcome = Outcome()
    names = [*(f"{side}{number}" for side in SIDES for number in range(8)), "east8"]
    everybody = [SideNode(name, context.folder / name) for name in names]
    (*nodes, revoked), founder = everybody, everybody[0]
    with namespaces([*SIDES], ()), ending(everybody):
        connect("east", DEVICE, "west", DEVICE)
        for side, address in SIDES.items():
            add_address(side, DEVICE, address)
        for number, node in enumerate(everybody):
            how = ("join", founder.run("invite")["text"]) if number else ("init",)
            listen = ["--mesh-listen", f"{SIDES[node.name[:4]]}:{7200 + number}"]
            for kind in ("http", "dicom", "web"):
                listen += f"--{kind}-listen", "127.0.0.1:0"
            node.run(*how, "--name", node.name, "--copies", "0", *listen)
            node.configure("mesh.discover", value=False)
            node.configure("mesh.map_port", value=False)
            node.up()
        for node in everybody:
            node.down()
        ip("-n", namespace_of("west"), "route", "add", "blackhole", SIDES["east"])
        for node in nodes:
            node.up()
        founder.run("revoke", revoked.name, "--yes", codes=(0, 1))
        sleep(60)
        outcome.check(_state(nodes) == (8, 2), "the partition has not split overlay and roster")
        ip("-n", namespace_of("west"), "route", "del", "blackhole", SIDES["east"])
        began_s = monotonic()
        while (state := _state(nodes)) != (len(nodes), 1) and monotonic() < began_s + HEALED_S:
            sleep(2)
        found = f"{state[0]} nodes and {state[1]} rosters after {monotonic() - began_s:.0f} s"
        outcome.check(state == (len(nodes), 1), found)
        outcome.notes.append(found)
        report = founder.run("find", "--ttl", "16", "PatientID=*", codes=range(5))["report"]
        answered = sum(each["status"] == "answered" for each in report["members"])
        outcome.check(answered == len(nodes), f"a flood with TTL 16 reaches {answered}")
    return outcome


def _state(nodes: list[SideNode]) -> tuple[int, int]:
    """The size of the first node's component, and the number of different lists of members."""
    peers = {}
    for node in nodes:
        with entered(node.name[:4]):
            peers[node.name] = node.client().get("/v1/peers")["peers"]
    reached = [nodes[0].name]
    for name in reached:
        reached += {each["name"] for each in peers[name] if each["state"] == "linked"} - {*reached}
    rosters = {frozenset((name, *(each["name"] for each in its))) for name, its in peers.items()}
    return len(reached), len(rosters)


SPLIT = Campaign(
    "split",
    "Does an overlay that has started in two parts join again? About 4 minutes.",
    lambda _: None,
    run,
)
