"""`meshpacs handover` says who owns the studies now, and what to type next."""

import json
from dataclasses import dataclass, field

import pytest

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import replace
from meshpacs.node.ownership.handovers import HandoverState, HandoverView
from tests.cli.served_node import served
from tests.node.fake_node_service import FakeNodeService

OLD, NEW = NodeId(b"\xaa" * 32), NodeId(b"\xbb" * 32)
OFFER = HandoverView(OLD, "Sued", NEW, "West", HandoverState.OFFERED, 0, 0, ("Alt",))


class FakeHandovers:
    async def offer(self, who, to):
        return replace(OFFER, name=who, successor_name=to)

    async def accept(self, who):
        return replace(
            OFFER, state=HandoverState.ACCEPTED, stoppable_until_us=1_000_036_800 * 10**6
        )

    async def stop(self, who):
        return replace(OFFER, state=HandoverState.STOPPED)

    def all(self):
        return (replace(OFFER, state=HandoverState.FINAL),)


@dataclass
class Node(FakeNodeService):
    handovers: FakeHandovers = field(default_factory=FakeHandovers)


@pytest.fixture
def node(tmp_path):
    with served(tmp_path / "home", Node()) as running:
        yield running


def test_each_step_says_the_state_and_the_next_command(node):
    assert "meshpacs handover " in node.run("revoke", "Sued", "--yes").stdout
    offered = node.run("handover", "Sued", "--to", "Ost").stdout
    assert "At Ost, run: meshpacs handover aaaaaaaa --accept" in offered
    assert "An older version runs at Alt" in offered
    accepted = node.run("handover", "Sued", "--accept").stdout
    assert "can be stopped until Sunday, 2001-09-09" in accepted
    assert "fetch --own" in accepted
    assert node.run("handover", "Sued", "--stop").stdout.endswith("to West is stopped.\n")
    assert "West has taken over the studies of Sued." in node.run("handover", "--list").stdout
    (listed,) = json.loads(node.run("handover", "--list", "--json").stdout)["handovers"]
    assert (listed["state"], listed["successor"]) == ("final", NEW.hex())


@pytest.mark.parametrize("words", [("Sued",), ("--accept",), ("Sued", "--accept", "--stop")])
def test_a_command_has_one_step(node, words):
    assert "Give OLD with" in str(node.run("handover", *words).exception)
