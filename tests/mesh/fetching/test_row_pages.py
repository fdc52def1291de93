"""A long list of a holder comes over bulk links, in order."""

from collections.abc import Awaitable, Callable

import pytest
import trio
import trio.testing

from meshpacs.archive.index.search import START
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.ids import Digest
from meshpacs.mesh.fetching.bulk_server import PackedPage, answer_requests
from meshpacs.mesh.fetching.row_pages import ReceivedPage, RowPages
from meshpacs.mesh.protocol.answers import Rows
from meshpacs.mesh.protocol.codec import pack
from meshpacs.mesh.protocol.messages import Message, Missing, Unsupported
from meshpacs.query.query import Level, Query, Row
from tests.mesh.fetching.memory_link import End, SampleSource, pipe

QUERY = Query(Level.STUDY)
ROWS = [Row({0x0020_000D: (f"1.{number}",)}, ()) for number in range(3)]


def dialling(*links: End) -> Callable[[], Awaitable[End]]:
    """Returns one link after another."""
    left = list(links)

    async def dial() -> End:
        return left.pop(0)

    return dial


async def test_pages_come_until_the_last_even_if_the_link_is_closed_between_them() -> None:
    (mine, theirs), (mine_2, theirs_2) = pipe(), pipe()
    source = SampleSource()
    first, second, third = (pack(Rows((row,))) for row in ROWS)
    source.pages[START] = PackedPage((first, second), ("1.1", 2), truncated=False)
    source.pages["1.1", 2] = PackedPage((), ("1.2", 3), truncated=True)
    source.pages["1.2", 3] = PackedPage((third,), START, truncated=False)

    async def serve(end: End) -> None:
        with pytest.raises(Unavailable):
            await answer_requests(end, source)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, theirs)
        nursery.start_soon(serve, theirs_2)
        pages = RowPages(dialling(mine, mine_2), QUERY)
        assert await pages.next() == ReceivedPage(tuple(ROWS[:2]), last=False, truncated=False)
        theirs.cut()
        assert await pages.next() == ReceivedPage((), last=False, truncated=True)
        assert await pages.next() == ReceivedPage((ROWS[2],), last=True, truncated=False)
        mine.cut()
        mine_2.cut()


@pytest.mark.parametrize(
    ("answer", "fault"),
    [
        (Unsupported(29), Unavailable),
        (Missing(1, Digest(bytes(32))), PeerFault),
        (None, Unavailable),
    ],
)
async def test_a_holder_without_a_list_is_an_error(
    answer: Message | None, fault: type[Exception], autojump_clock: trio.testing.MockClock
) -> None:
    mine, theirs = pipe()
    if answer is not None:
        await theirs.send(answer)
    with pytest.raises(fault):
        await RowPages(dialling(mine), QUERY).next()
