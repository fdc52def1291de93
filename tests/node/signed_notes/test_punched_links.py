"""Requests about notes on punched control links (PROTOCOL 11.5)."""

from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from meshpacs.common.errors import Unavailable
from meshpacs.common.limits import MAX_CONTROL_FRAME_BYTES
from meshpacs.mesh.protocol.messages import CompareNotes, ExchangeNotes, NoteNames
from meshpacs.node.signed_notes.punched_links import PunchedLinks

REQUEST = CompareNotes((b"",))


@pytest.fixture
def links():
    return PunchedLinks(Mock(), Mock(), Mock())


async def test_a_late_answer_is_not_taken_for_the_next_one(links, nursery, autojump_clock):
    link = Mock()
    with trio.move_on_after(1):
        await links.ask(link, REQUEST)
    with pytest.raises(Unavailable):
        await links.ask(link, REQUEST)
    links.receive(link, NoteNames(()))
    current = NoteNames(((0, bytes(16)),))

    async def answer():
        await wait_all_tasks_blocked()
        links.receive(link, current)

    nursery.start_soon(answer)
    assert await links.ask(link, REQUEST) == current


async def test_a_message_that_would_end_the_link_is_not_sent(links):
    link = Mock()
    with pytest.raises(Unavailable):
        await links.ask(link, ExchangeNotes((bytes(MAX_CONTROL_FRAME_BYTES),), ()))
    link.post.assert_not_called()
