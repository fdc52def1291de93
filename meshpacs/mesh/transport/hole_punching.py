"""TCP hole punching: a direct connection between two members behind routers (PROTOCOL 14.8).

A router lets packets in only from where its host has sent some. Most routers also give a local port
the same public port for every destination. So a relay, which sees the public addresses of both
members, tells each the other's, and both dial from the port of their connection with the relay.
Their SYNs open both routers, and TCP makes one connection of the two dials (RFC 5128, section 3.4).

A provider that shares an IPv4 address among many customers usually chooses ports at random, which
defeats this. Such customers often have IPv6, whose firewalls open in the same way. So after a
failed punch, the next call reaches the relay by the other version of IP.

A single dial never passed two Linux routers that reject unexpected packets, and a first packet with
a low TTL did not help.
"""

import ipaddress
import socket
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress

import trio

from meshpacs.common.addresses import is_address, parse_address
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Frozen, Mutable, field
from meshpacs.mesh.transport.dialer import connect_from

HEAD_START_S = 0.45
"""Seconds that a caller gives a punch before it also begins the handshake through the relay."""

PUNCH_S = 2.0
"""Seconds for which a member dials at most. The target of a call begins before the caller."""

AGAIN_S = 0.001
"""Shortest time in seconds between two dials.

A router that rejects a SYN ends the dial, but the dialer's own router stays open. If the other
member's SYN then finds no socket, the host resets it, and this pair of ports is spoilt. So a
rejected dial is repeated at once, and the round trip limits the rate.
"""

MAX_DIALS = 200
"""Maximum dials of one member in one punch: a second at a round trip of 5 ms."""

PAUSE_S = 600.0
"""Seconds after repeated failures in which no user waits for another punch to that member."""

UNLUCKY_FAILURES = 1
"""Failures after which a version of IP that has worked is still preferred."""

IP_VERSIONS = 4, 6
"""In the order of preference."""

FIRST_PORT = 1024
"""A dishonest relay can name a false address, which then gets at most a first handshake message.
So lower ports and private addresses are never dialled."""

TEST_NETWORK = ipaddress.IPv4Network("198.18.0.0/15")
"""Addresses for test networks (RFC 2544), which stand for the internet there."""

GLOBAL_IPV6 = ipaddress.IPv6Network("2000::/3")


class PublicAddress(Frozen):
    """The address from which a relay has seen a member connect."""

    host: str
    port: int

    @property
    def version(self) -> int:
        """The version of IP."""
        return ipaddress.ip_address(self.host).version


def public_address(seen: str | None) -> PublicAddress | None:
    """Read an address that a relay has named; None if it must not be dialled.

    A relay can name any address, and must not make a member dial into its own network.
    """
    if seen is None or not is_address(seen):
        return None
    host, port = parse_address(seen)
    try:
        address = ipaddress.ip_address(host)
    except ValueError:  # a host name
        return None
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    if port < FIRST_PORT or not _is_global_unicast(address):
        return None
    return PublicAddress(str(address), port)


def _is_global_unicast(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    if isinstance(address, ipaddress.IPv4Address):
        return address in TEST_NETWORK or (address.is_global and not address.is_multicast)
    if address.scope_id or address.sixtofour:  # 6to4 can wrap a private IPv4 address
        return False
    return address in GLOBAL_IPV6 and address.is_global


class Hole(Frozen):
    """Both ends of the connection that a punch tries to make."""

    family: socket.AddressFamily
    local: tuple[str, int]
    remote: PublicAddress

    @classmethod
    def beside(cls, relayed: trio.SocketStream, remote: PublicAddress) -> "Hole":
        """The hole that shares its local port with this connection to a relay."""
        return cls(relayed.socket.family, relayed.socket.getsockname()[:2], remote)

    @property
    def version(self) -> int:
        """The version of IP by which this member has reached the relay."""
        return 6 if self.family == socket.AF_INET6 else 4

    async def punch(self, within_s: float) -> trio.SocketStream:
        """Dial until the other member's dial meets this one.

        Raises:
            Unavailable: a router does not let it through.
        """
        remote = self.remote
        # One member may have reached the relay by IPv4, and the other by IPv6.
        if remote.version != self.version:
            raise Unavailable("The routers do not allow a direct connection.")
        with trio.move_on_after(within_s):
            for _ in range(MAX_DIALS):
                again_s = trio.current_time() + AGAIN_S
                with suppress(OSError):
                    return await connect_from(self.family, self.local, (remote.host, remote.port))
                if trio.current_time() < again_s:
                    await trio.sleep_until(again_s)
        raise Unavailable("The routers do not allow a direct connection.")


class _History(Mutable):
    """The punches to one member."""

    worked: int | None = None
    """The version of IP by which the last successful punch went."""
    failures: Counter[int] = field(default_factory=Counter)
    """The failures since then, by the version that their calls have preferred."""
    failed_s: float = 0.0
    """When the last of them was, in trio's clock."""


class Punches(Component):
    """Whether this node punches holes, and how that has worked with each member."""

    is_enabled: Callable[[], bool]

    def __post_init__(self) -> None:
        self._histories: defaultdict[NodeId, _History] = defaultdict(_History)

    def note_success(self, member: NodeId, version: int) -> None:
        """Note a punch that has worked by this version of IP."""
        self._histories[member] = _History(worked=version)

    def note_failure(self, member: NodeId, preferred: int) -> None:
        """Note a failed punch, whose call has preferred this version of IP."""
        history = self._histories[member]
        history.failures[preferred] += 1
        history.failed_s = trio.current_time()

    def next_version(self, member: NodeId) -> int:
        """The version of IP that the next call of a member should prefer."""
        history = self._histories[member]
        if history.worked and history.failures[history.worked] <= UNLUCKY_FAILURES:
            return history.worked
        return min(IP_VERSIONS, key=lambda version: history.failures[version])

    def has_just_failed(self, member: NodeId) -> bool:
        """Whether the last punch to a member has failed, at most `PAUSE_S` ago."""
        history = self._histories[member]
        return history.failures.total() > 0 and trio.current_time() < history.failed_s + PAUSE_S

    def is_paused(self, member: NodeId) -> bool:
        """Whether no user should wait for a punch, because both versions of IP have just failed.

        Without IPv6, a call that prefers it is a second try by IPv4. The number of failures would
        not do: calls come in bursts, which fail together.
        """
        failures = self._histories[member].failures
        return all(failures[version] for version in IP_VERSIONS) and self.has_just_failed(member)
