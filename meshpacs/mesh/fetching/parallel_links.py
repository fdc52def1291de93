"""Decides when a fetch opens parallel links to a holder without BBR (PROTOCOL 9.11).

Packet loss limits each TCP connection separately, so several are faster than one. A request cannot
move to another link. Therefore each link requests only as much as it receives in a short time.
"""

from collections import deque
from collections.abc import Iterable, Mapping

import trio

from meshpacs.common.ids import Digest
from meshpacs.common.instances import InstanceEntry
from meshpacs.common.limits import LEAF_BYTES
from meshpacs.mesh.fetching.bulk_client import Answer, BulkClient
from meshpacs.mesh.protocol.messages import Leaves, Missing

SLOW_BYTES_S = 1_500_000
"""A link is slow below 12 Mbit/s. With a round trip of 100 ms and no loss, TCP's slow start needs
about `PERIOD_S` to exceed that."""

PERIOD_S = 1.0
"""The time over which the speed of a link is measured."""


async def until_slow(client: BulkClient) -> None:
    """Wait until a link has been slow for a period that began and ended with open requests."""
    while True:
        await client.until_requested()
        before = client.received_bytes
        await trio.sleep(PERIOD_S)
        if client.is_waiting and 0 < client.received_bytes - before < SLOW_BYTES_S * PERIOD_S:
            return


class ParallelLinks:
    """Limits a link's open requests to the plain bytes that it received in the last period."""

    def __init__(self) -> None:
        self._ranges: deque[list[int]] = deque()
        """For each open range, the sizes of the chunks that have not arrived yet."""
        self._open_bytes = 0
        self._arrivals: deque[tuple[float, int]] = deque()
        self._arrived_bytes = 0

    def note_requested(
        self, ranges: Iterable[tuple[Digest, int, int]], entries: Mapping[Digest, InstanceEntry]
    ) -> None:
        for root, first, count in ranges:
            self._ranges.append([entries[root].leaf_bytes(first + n) for n in range(count)])
            self._open_bytes += sum(self._ranges[-1])

    def note_answer(self, answer: Answer) -> None:
        """Note an answer whose order `BulkClient` has checked."""
        if isinstance(answer, Missing):
            self._open_bytes -= sum(self._ranges.popleft())
        elif not isinstance(answer, Leaves):
            size = self._ranges[0].pop(0)
            if not self._ranges[0]:
                self._ranges.popleft()
            self._open_bytes -= size
            self._arrivals.append((trio.current_time(), size))
            self._arrived_bytes += size

    def free_bytes(self) -> int:
        """The bytes to request now. A window exceeds one chunk, so that the link is never idle."""
        while self._arrivals and self._arrivals[0][0] < trio.current_time() - PERIOD_S:
            self._arrived_bytes -= self._arrivals.popleft()[1]
        size = max(self._arrived_bytes, LEAF_BYTES + 1)
        free = size - self._open_bytes
        return free if free >= size // 4 or len(self._ranges) < 2 else 0  # few, larger requests
