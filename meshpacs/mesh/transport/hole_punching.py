"""TCP hole punching: a direct connection between two members behind routers (PROTOCOL 14.8).

A router lets packets in only from where its host has sent some. Most routers also give a local port
the same public port for every destination. So a relay, which sees the public addresses of both
members, tells each the other's, and both dial from the port of their connection with the relay.
Their SYNs open both routers, and TCP makes one connection of the two dials (RFC 5128, section 3.4).
"""

import ipaddress
import math
import socket
from collections.abc import Callable
from contextlib import suppress

import trio

from meshpacs.common.addresses import is_address, parse_address
from meshpacs.common.errors import Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, Frozen
from meshpacs.mesh.transport.dialer import connect_from

HEAD_START_S = 0.45
"""Seconds that a caller gives a punch before it also begins the handshake through the relay."""

PUNCH_S = 2.0
"""Seconds for which a member dials at most. The target of a call begins before the caller."""

AGAIN_S = 0.02
"""Shortest time in seconds between two dials.

If both routers reject an unexpected SYN, the SYNs must cross on their way. So this is less than
most round trips, and one SYN is nearly always under way.
"""

PAUSE_S = 600.0
"""Seconds after a failed punch in which no user waits for another one to that member."""

FIRST_PORT = 1024

TEST_NETWORK = ipaddress.IPv4Network("198.18.0.0/15")
"""Addresses for test networks (RFC 2544), which stand for the internet there."""

GLOBAL_IPV6 = ipaddress.IPv6Network("2000::/3")


class PublicAddress(Frozen):
    """The address from which a relay has seen a member connect."""

    host: str
    port: int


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

    async def punch(self, within_s: float) -> trio.SocketStream:
        """Dial until the other member's dial meets this one.

        Raises:
            Unavailable: a router does not let it through.
        """
        remote = self.remote
        # One member may have reached the relay by IPv4, and the other by IPv6.
        is_same_family = (":" in remote.host) == (self.family == socket.AF_INET6)
        with trio.move_on_after(within_s):
            while is_same_family:
                began_s = trio.current_time()
                with suppress(OSError):
                    return await connect_from(self.family, self.local, (remote.host, remote.port))
                await trio.sleep_until(began_s + AGAIN_S)
        raise Unavailable("The routers do not allow a direct connection.")


class Punches(Component):
    """Whether this node punches holes, and to which members that has failed lately."""

    is_enabled: Callable[[], bool]

    def __post_init__(self) -> None:
        self._failed_s: dict[NodeId, float] = {}
        """When the last punch to each member has failed, in trio's clock."""

    def note_result(self, member: NodeId, *, has_worked: bool) -> None:
        if has_worked:
            self._failed_s.pop(member, None)
        else:
            self._failed_s[member] = trio.current_time()

    def has_just_failed(self, member: NodeId) -> bool:
        return trio.current_time() < self._failed_s.get(member, -math.inf) + PAUSE_S
