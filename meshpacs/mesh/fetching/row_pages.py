"""Requests the rows of one holder that match a query, over bulk links (PROTOCOL 5.7)."""

from collections.abc import Awaitable, Callable

import trio

from meshpacs.archive.index.search import START
from meshpacs.common.errors import PeerFault, Unavailable
from meshpacs.common.limits import MAX_ROW_PAGE_BYTES
from meshpacs.common.structs import Component, Frozen
from meshpacs.mesh.fetching.bulk_server import STALL_S
from meshpacs.mesh.protocol.answers import Rows
from meshpacs.mesh.protocol.codec import unpack
from meshpacs.mesh.protocol.messages import FoundRows, Unsupported, WantRows
from meshpacs.mesh.transport.link import MessageChannel
from meshpacs.mesh.transport.stalls import unless_stalled
from meshpacs.query.query import Query, Row


class ReceivedPage(Frozen):
    """Some rows, in the order of their unique keys."""

    rows: tuple[Row, ...]
    last: bool
    truncated: bool
    """Whether the holder has left rows out."""


class RowPages(Component):
    """The rows of one holder, page by page."""

    _dial: Callable[[], Awaitable[MessageChannel]]
    """Opens a link for this object's exclusive use."""
    _query: Query
    _stall_s: float = STALL_S

    def __post_init__(self) -> None:
        self._link: MessageChannel | None = None
        self._after = START
        self._request = 0

    async def next(self) -> ReceivedPage:
        """Request the next page.

        Raises:
            Unavailable: the member cannot be reached, or its version sends no lists.
            PeerFault: the answer is another one, or too large.
        """
        if self._link is not None:
            try:
                return await self._receive(self._link)
            except Unavailable:
                pass  # Members close links that were idle while other members' rows were merged.
        self._link = await self._dial()
        return await self._receive(self._link)

    async def _receive(self, link: MessageChannel) -> ReceivedPage:
        self._request += 1
        packed: list[bytes] = []
        size = 0
        async with unless_stalled(link, self._stall_s):
            await link.send(WantRows(self._request, self._query, self._after))
            while True:
                message = await link.receive()
                if isinstance(message, Unsupported):
                    raise Unavailable(
                        "The other clinic's version of meshpacs cannot send long lists of results.",
                        "Ask that clinic to update meshpacs.",
                    )
                if not isinstance(message, FoundRows) or message.request != self._request:
                    raise PeerFault(f"A {type(message).__name__} came instead of rows.")
                size += len(message.rows)
                if size > MAX_ROW_PAGE_BYTES:
                    raise PeerFault(f"A page of rows is larger than {MAX_ROW_PAGE_BYTES} bytes.")
                packed.append(message.rows)
                if not message.more:
                    break
        rows: list[Row] = []
        for data in packed:
            rows += (await trio.to_thread.run_sync(unpack, Rows, data)).rows
        self._after = message.end
        return ReceivedPage(tuple(rows), message.end == START, message.truncated)
