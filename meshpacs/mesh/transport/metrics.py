"""Counts since the start of this node: messages by purpose and type, and traffic by peer.

The counts of ended links are kept too, because the message counts in PROTOCOL 4.7 are sums over
all links of all nodes.
"""

from collections.abc import Callable, Iterable
from math import inf

from cachetools import FIFOCache

from meshpacs.common.ids import Micros, NodeId
from meshpacs.common.limits import MAX_MEMBERS
from meshpacs.common.structs import Frozen, Mutable, replace
from meshpacs.mesh.protocol.messages import MESSAGES, LinkPurpose
from meshpacs.mesh.transport.frames import LENGTH_BYTES
from meshpacs.mesh.transport.link import Connection, Link

NAMES: dict[int, str] = {kind.TYPE: kind.__name__ for kind in MESSAGES.values()}


class CounterView(Frozen):
    """Messages of one type on all links of one purpose, since this node started."""

    purpose: str
    """The purpose of the links, such as `control`, `bulk`, `direct` or `join`."""
    message: str
    """The type's name in docs/protocol.md."""
    messages_in: int
    bytes_in: int
    """Size of the received frames without encryption, including their length fields."""
    messages_out: int
    bytes_out: int


def is_logged(count: int) -> bool:
    """Whether to log this occurrence of an event: the 1st, 2nd, 4th, 8th and so on.

    So nobody can fill the log by repeating something.
    """
    return count & (count - 1) == 0


class MessageCounts(Mutable):
    """Messages of one type on links of one purpose, and the bytes of their frames."""

    messages_in: int = 0
    bytes_in: int = 0
    messages_out: int = 0
    bytes_out: int = 0


Kind = tuple[int, int]
"""A counter's key: purpose and message type. Unknown types are not counted, so there are few."""


class Counters:
    """Message counts by purpose and type. It keeps the counts of links that have ended."""

    def __init__(self) -> None:
        self._ended: dict[Kind, MessageCounts] = {}

    def ended(self, link: Link) -> None:
        """Add the counts of a link that has ended."""
        _add(self._ended, link)

    def views(self, links: Iterable[Link]) -> tuple[CounterView, ...]:
        """The counts of all ended links and these present ones, sorted by purpose and type."""
        total = {kind: replace(traffic) for kind, traffic in self._ended.items()}
        for link in links:
            _add(total, link)
        return tuple(
            CounterView(
                LinkPurpose(purpose).name.lower(),
                NAMES[number],
                t.messages_in,
                t.bytes_in,
                t.messages_out,
                t.bytes_out,
            )
            for (purpose, number), t in sorted(total.items())
        )


def _add(total: dict[Kind, MessageCounts], link: Link) -> None:
    # A link counts payloads. A frame also has a length (PROTOCOL 3.1).
    for number, count in link.meter.by_type_in.items():
        traffic = total.setdefault((link.purpose, number), MessageCounts())
        traffic.messages_in += count.messages
        traffic.bytes_in += count.bytes + LENGTH_BYTES * count.messages
    for number, count in link.meter.by_type_out.items():
        traffic = total.setdefault((link.purpose, number), MessageCounts())
        traffic.messages_out += count.messages
        traffic.bytes_out += count.bytes + LENGTH_BYTES * count.messages


class Meter(Mutable):
    """Traffic counters and last error of one peer, over all its links."""

    bytes_in: int = 0
    bytes_out: int = 0
    messages_in: int = 0
    messages_out: int = 0
    dropped: int = 0
    blamed: int = 0
    last_seen_us: Micros = 0
    """When the peer was last heard, in Unix microseconds; 0 for never."""
    connection: Connection | None = None
    """The way of the newest link."""
    last_error: str = ""
    last_error_us: Micros = 0
    mend: str = ""
    unreached_s: float = -inf
    """When the last failed dial began, or when keepalives last failed, in trio's clock."""
    is_unreached: bool = False
    """Whether a dial has failed since the peer was last seen on a link."""

    def unreached(self, at_s: float) -> None:
        """Note that the peer did not answer at this time."""
        self.unreached_s = max(self.unreached_s, at_s)
        self.is_unreached = True

    def set_error(self, what: str, remedy: str, wall_us: Micros) -> None:
        """Store the last error with this peer, and the remedy."""
        self.last_error = what
        self.last_error_us = wall_us
        self.mend = remedy

    def clear_error(self) -> None:
        """Forget the last error because a link is up.

        It stays if the peer ever broke the protocol.
        """
        if not self.blamed:
            self.last_error = self.mend = ""

    def seen(self, wall_us: Micros) -> None:
        """Note that a message came from this peer."""
        self.last_seen_us = max(self.last_seen_us, wall_us)
        self.is_unreached = False


class Meters:
    """The meters of all peers. Only members have one, so their number is limited."""

    def __init__(self, wall: Callable[[], Micros]) -> None:
        """`wall` gives Unix microseconds."""
        self.wall = wall
        self.counters = Counters()
        self._meters: FIFOCache[NodeId, Meter] = FIFOCache(MAX_MEMBERS)

    def of(self, peer: NodeId) -> Meter:
        """This peer's meter, created if needed. Beyond the limit the oldest is removed."""
        meter = self._meters.get(peer)
        if meter is None:
            meter = self._meters[peer] = Meter()
        return meter
