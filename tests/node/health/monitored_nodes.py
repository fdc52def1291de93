"""Helpers for tests of verdicts on real nodes."""

import pytest
import trio

from meshpacs.node.health import member_monitor
from meshpacs.node.health.views import PeerState
from tests.waiting import until


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    for name in ("LOOK_S", "SOON_S", "SWEEP_S", "PAUSE_S"):
        monkeypatch.setattr(member_monitor, name, 0.1)


async def cut_power(node):
    """Stop a node without a word to its neighbours."""
    node.context.connections.say_goodbye = trio.lowlevel.checkpoint
    await node.stop()


async def has_verdict(node, name, verdict, *, absent=False):
    """Wait until a node has this verdict on a member."""

    async def found():
        peer = next(each for each in await node.service.status.peers() if each.name == name)
        return (peer.verdict, peer.state is PeerState.UNREACHABLE) == (verdict, absent) and peer

    return await until(found)
