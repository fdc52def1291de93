"""New notes reach every feature."""

import pytest
import trio

from meshpacs.common.errors import PeerFault
from meshpacs.mesh.signed_notes.study_notes import Act
from tests.node.whole_nodes import local_mesh


async def test_notes_are_applied_also_if_their_link_ends_meanwhile(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        exchange = (await mesh.founder()).service.erasures._exchange
        link, applied = trio.CancelScope(), trio.Event()

        async def end_link():
            link.cancel()
            await trio.lowlevel.checkpoint()

        async def apply():
            applied.set()

        for listener in (end_link, apply):
            exchange.on_new([Act.REMOVE], listener)
        with link:
            await exchange.announce([Act.REMOVE])
        with trio.fail_after(30):
            await applied.wait()


@pytest.mark.expensive
async def test_notes_are_applied_also_if_their_sender_breaks_the_protocol_afterwards(tmp_path):
    async with local_mesh(tmp_path) as mesh:
        nord = await mesh.founder()
        sued = await mesh.member("Sued", nord)
        exchange, applied = nord.service.erasures._exchange, trio.Event()

        async def compare(*_):
            await exchange.store.write(Act.REMOVE, exchange.store.digest("a user"))
            raise PeerFault("A list of notes is invalid.")

        async def apply():
            applied.set()

        exchange.on_new([Act.REMOVE], apply)
        exchange._compare = compare
        exchange.contact([sued.context.node])
        with trio.fail_after(30):
            await applied.wait()
