"""Links for copies are used again, and their users never get answers of others."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import Digest, NodeId
from meshpacs.mesh.fetching.bulk_client import BulkClient
from meshpacs.mesh.protocol.messages import Leaves, WantLeaves
from meshpacs.node.replication.link_pool import IDLE_S, LinkPool

PEER = NodeId(b"p" * 32)
ROOT = Digest(b"r" * 32)


class Dialled:
    """Counts links. Each answers requests in their order, as many as a test lets through."""

    def __init__(self):
        self.open = self.count = 0
        self.fault = None

    @asynccontextmanager
    async def __call__(self, peer):
        await trio.lowlevel.checkpoint()
        if self.fault:
            raise self.fault
        self.count += 1
        self.open += 1
        answer, answers = trio.open_memory_channel(10)

        async def send(*messages):
            for message in messages:
                await answer.send(Leaves(message.request, ROOT, b""))

        try:
            yield SimpleNamespace(peer=peer, send=send, receive=answers.receive)
        finally:
            self.open -= 1


@pytest.fixture
async def links(nursery):
    dialled = Dialled()
    links = LinkPool(dialled, dialled)
    links.dialled = dialled
    await nursery.start(links.worker.run)
    return links


async def test_a_link_is_used_again_and_drops_answers_that_nobody_has_waited_for(links):
    async with links.transfer(PEER) as link:
        await link.send(WantLeaves(1, (ROOT,)))
        await link.send(WantLeaves(2, (ROOT,)))
        assert (await link.receive()).request == 1
    async with links.transfer(PEER) as link:
        await link.send(WantLeaves(1, (ROOT,)))
        assert (await link.receive()).request == 1
        async with links.transfer(PEER):  # the first is in use
            assert links.dialled.count == 2
    assert links.dialled.open == 2


async def test_an_unused_link_is_closed(links, autojump_clock):
    async with links.transfer(PEER):
        pass
    await trio.sleep(2 * IDLE_S)
    assert links.dialled.open == 0


async def test_a_member_that_cannot_be_reached_is_an_error_of_the_caller_alone(links):
    links.dialled.fault = Unavailable("It is off.")
    with pytest.raises(Unavailable, match="It is off"):
        async with links.transfer(PEER):
            pass
    links.dialled.fault = None
    async with links.transfer(PEER):
        pass


async def test_who_still_uses_links_when_copies_are_switched_off_gets_an_error():
    dialled = Dialled()
    links = LinkPool(dialled, dialled)
    async with trio.open_nursery() as nursery:
        await nursery.start(links.worker.run)
        nursery.cancel_scope.cancel()
    with pytest.raises(Unavailable, match="no longer makes copies"):
        async with links.transfer(PEER):
            pass


async def test_a_link_that_has_stalled_is_never_used_again(links, autojump_clock):
    async def stall():
        async with links.transfer(PEER) as link:
            link.link.send = lambda _: trio.lowlevel.checkpoint()
            await BulkClient(link).manifests(["1.1"])

    with pytest.raises(Unavailable, match="No data"):
        await stall()
    async with links.transfer(PEER):
        assert (links.dialled.count, links.dialled.open) == (2, 1)
