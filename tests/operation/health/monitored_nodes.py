"""Helpers for tests of verdicts on real nodes."""

import pytest
import trio

from meshpacs.mesh.protocol.messages import AskEcho, Echo
from meshpacs.mesh.transport.link import Link
from meshpacs.operation.health import (
    member_conditions,
    member_monitor,
    member_records,
    path_monitor,
    path_probe,
)
from meshpacs.operation.health.views import PeerState
from tests.waiting import until


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(member_conditions, "POLL_S", 0.1)
    for name in ("POLL_S", "SWEEP_S"):
        monkeypatch.setattr(member_monitor, name, 0.1)
    for name in ("SOON_S", "PAUSE_S"):
        monkeypatch.setattr(member_records, name, 0.1)
    for name in ("POLL_S", "PAUSE_S"):
        monkeypatch.setattr(path_monitor, name, 0.1)


async def cut_power(node):
    """Stop a node without a word to its neighbours."""
    node.context.connections.say_goodbye = trio.lowlevel.checkpoint
    await node.stop()


def drop_large_packets(patch, node, most_bytes=1330):
    """Let a node's probes and echoes vanish if they have more padding than fits into a packet."""
    patch.setattr(path_probe, "LARGE_S", 0.5)

    async def send(link, *messages, real=Link.send):
        is_large = isinstance(messages[0], AskEcho | Echo) and len(messages[0].padding) > most_bytes
        if not (is_large and link in node.context.connections.links()):
            await real(link, *messages)

    patch.setattr(Link, "send", send)


async def has_verdict(node, name, verdict, *, absent=False):
    """Wait until a node has this verdict on a member."""

    async def found():
        peer = next(each for each in await node.service.status.peers() if each.name == name)
        return (peer.verdict, peer.state is PeerState.UNREACHABLE) == (verdict, absent) and peer

    return await until(found)
