"""How a relay shares its connections, bandwidth and daily volume among calls (PROTOCOL 14.4).

Queries have a quota of their own, so that images cannot keep them out. Fetches and copies share
the configured limits, and copies always leave a part of each limit to the users who wait. A relay
counts its days from the start of its node, not from midnight.

Relayed traffic has about 6 % of overhead, and each byte enters and leaves the server.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum

import trio

from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.limits import KIB, MAX_RELAYED_QUERY_LINKS
from meshpacs.common.structs import Frozen
from meshpacs.mesh.transport.pacing.token_bucket import TokenBucket

QUERY_BYTES_S = 2_500_000
"""Bandwidth of all relayed queries together: 20 Mbit/s."""

QUERY_VOLUME = 0.1
"""The daily volume for queries, as a share of the one for images, and in addition to it."""

COPY_VOLUME = 0.8
"""The share of the daily volume after which only fetches are relayed."""


FULL_S = 600.0
"""Seconds for which the connections count as used up after a fetch was refused."""

CONNECTIONS_SETTING = "relay.connections"
VOLUME_SETTING = "relay.day_gib"


class Traffic(StrEnum):
    """What a call is for. The caller states it, because a relay cannot read the link."""

    QUERIES = "queries"
    """Queries, and other small messages: notes, leases, checks and health reports."""
    FETCHES = "fetches"
    """Images for a user, and all transfers of releases that do not mark their copies."""
    COPIES = "copies"


PIECE_BYTES = {Traffic.QUERIES: 16 * KIB, Traffic.FETCHES: 256 * KIB, Traffic.COPIES: 16 * KIB}
"""Maximum bytes per read; each direction of a connection has such a buffer."""


class RelayLimits(Frozen):
    """The limits of a node's service as a relay."""

    connections: int
    """Maximum connections relayed at the same time; 0: none."""
    day_bytes: int
    """Maximum bytes relayed per day. Beyond it connections are closed and new ones refused."""


class ReachedLimit(Frozen):
    """A setting because of which a relay refuses calls."""

    traffic: Traffic
    setting: str


class RelayQuotas:
    """The use of a relay's limits by each kind of traffic."""

    def __init__(self, limits: Callable[[], RelayLimits], speed: Callable[[], float]) -> None:
        """`speed` returns the bytes per second that fetches and copies together may use now."""
        self._limits = limits
        self._query_bucket = TokenBucket(lambda: QUERY_BYTES_S)
        self._image_bucket = TokenBucket(speed)
        self._copy_turn = trio.Lock()
        self._callers: dict[Traffic, Counter[NodeId]] = {kind: Counter() for kind in Traffic}
        """The members whose calls are relayed now, and how many each has."""
        self._day_began_s = trio.current_time()
        self._day_bytes: Counter[Traffic] = Counter()
        self._full_s = -math.inf
        """When a fetch was last refused for lack of a connection, in trio's clock."""
        self._full_limit = 0
        """The limit of connections at that time."""

    @property
    def connections(self) -> int:
        """Number of connections that are relayed now."""
        return sum(callers.total() for callers in self._callers.values())

    def refusal(self, caller: NodeId, traffic: Traffic) -> str | None:
        """The setting that forbids this member another relayed connection; None if none does.

        It must have fewer connections than are still free. So one member alone can use half of
        them, and others are still served ("dynamic thresholds", Choudhury and Hahne 1998).
        """
        if not self.has_volume(traffic):
            return VOLUME_SETTING
        if self._callers[traffic][caller] < self._free_connections(traffic):
            return None
        if traffic is Traffic.FETCHES:
            self._full_s = trio.current_time()
            self._full_limit = self._limits().connections
        return CONNECTIONS_SETTING

    def _free_connections(self, traffic: Traffic) -> int:
        most = self._limits().connections
        if traffic is Traffic.QUERIES:
            return MAX_RELAYED_QUERY_LINKS - self._callers[traffic].total() if most else 0
        copies = self._callers[Traffic.COPIES].total()
        free = most - copies - self._callers[Traffic.FETCHES].total()
        if traffic is Traffic.COPIES:
            return min(free, max(1, most // 2) - copies)
        return free

    @contextmanager
    def connection(self, caller: NodeId, traffic: Traffic) -> Iterator[None]:
        """Count one of this member's connections during the block."""
        callers = self._callers[traffic]
        callers[caller] += 1
        try:
            yield
        finally:
            callers[caller] -= 1
            if not callers[caller]:
                del callers[caller]

    def has_volume(self, traffic: Traffic) -> bool:
        """Whether some of today's volume is left for this traffic."""
        now_s = trio.current_time()
        if now_s - self._day_began_s >= DAY_S:
            self._day_began_s = now_s
            self._day_bytes.clear()
        most = self._limits().day_bytes
        if traffic is Traffic.QUERIES:
            return self._day_bytes[traffic] < QUERY_VOLUME * most
        used = self._day_bytes[Traffic.FETCHES] + self._day_bytes[Traffic.COPIES]
        return used < (COPY_VOLUME * most if traffic is Traffic.COPIES else most)

    def count(self, traffic: Traffic, size_bytes: int) -> None:
        """Add relayed bytes to today's volume."""
        self._day_bytes[traffic] += size_bytes

    async def wait_for_bandwidth(self, traffic: Traffic, size_bytes: int) -> None:
        """Wait until this number of bytes may be passed on.

        Connections take turns, but all copies together get one turn, and their pieces are small.
        So they use the bandwidth that fetches leave, and a seventeenth beside one at full speed.
        """
        match traffic:
            case Traffic.QUERIES:
                await self._query_bucket.take(size_bytes)
            case Traffic.FETCHES:
                await self._image_bucket.take(size_bytes)
            case Traffic.COPIES:
                async with self._copy_turn:
                    await self._image_bucket.take(size_bytes)

    def reached(self) -> tuple[ReachedLimit, ...]:
        """The limits that keep calls out. Copies that only wait for a connection do not count."""
        limits = self._limits()
        if not (limits.connections and limits.day_bytes):  # it is not meant to relay
            return ()
        spent = [traffic for traffic in Traffic if not self.has_volume(traffic)]
        reached = [ReachedLimit(traffic, VOLUME_SETTING) for traffic in spent]
        if trio.current_time() < self._full_s + FULL_S and limits.connections <= self._full_limit:
            reached.append(ReachedLimit(Traffic.FETCHES, CONNECTIONS_SETTING))
        return tuple(reached)
