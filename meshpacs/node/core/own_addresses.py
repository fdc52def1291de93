"""The addresses at which this node can be reached, and from which networks."""

import ipaddress
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import trio

from meshpacs.common.addresses import (
    is_loopback,
    is_private,
    is_wildcard,
    parse_address,
    write_address,
)
from meshpacs.common.limits import MAX_ADDRESSES
from meshpacs.common.structs import Frozen
from meshpacs.common.workers import RETRY_S, Worker

PROBES = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Documentation addresses (RFC 5737, RFC 3849). Connecting a datagram socket to one sends nothing,
but reveals this host's address for other networks."""

ADDRESS_CHECK_S = 15.0
"""Poll interval in seconds for this host's addresses."""


class ListenerView(Frozen):
    """One listener, and a text that says from where it can be reached."""

    purpose: str
    """`mesh`, `http`, `web`, `dicom` or `dicom_tls`."""
    address: str
    words: str


def own_addresses() -> tuple[str, ...]:
    """The addresses that this host uses for other networks; none without a network."""
    found: list[str] = []
    for family, probe in PROBES.items():
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe_socket:
                probe_socket.connect((probe, 9))
                host = str(probe_socket.getsockname()[0])
        except OSError:
            continue
        if not ipaddress.ip_address(host.partition("%")[0]).is_link_local:
            found.append(host)
    # Without a default gateway, as in a network of modalities, no probe has a route.
    return tuple(found) or _interface_addresses()


def _interface_addresses() -> tuple[str, ...]:
    """The IPv4 addresses of this host's interfaces that other hosts can use."""
    import ifaddr

    found: list[ipaddress.IPv4Address] = []
    with suppress(OSError):
        listed = (address.ip for adapter in ifaddr.get_adapters() for address in adapter.ips)
        found = [ipaddress.IPv4Address(address) for address in listed if isinstance(address, str)]
    return tuple(
        str(address) for address in found if not (address.is_loopback or address.is_link_local)
    )


def is_own_address(host: str) -> bool:
    """Whether an IP address is a loopback address, or one of this host's interfaces."""
    import ifaddr

    if is_loopback(host):
        return True
    with suppress(OSError):
        listed = (address.ip for adapter in ifaddr.get_adapters() for address in adapter.ips)
        return host.partition("%")[0] in {ip if isinstance(ip, str) else ip[0] for ip in listed}
    return False


def advertised(listening: Sequence[str], configured: Sequence[str]) -> tuple[str, ...]:
    """Addresses that other members connect to: the configured ones, else the listening ones."""
    if configured:
        return tuple(configured)
    addresses: dict[str, None] = {}
    for address in listening:
        host, port = parse_address(address)
        if not is_wildcard(host):
            addresses[address] = None
            continue
        version = ipaddress.ip_address(host).version
        for own in own_addresses():
            # trio's IPv6 wildcard sockets do not accept IPv4.
            if ipaddress.ip_address(own.partition("%")[0]).version == version:
                addresses[write_address(own, port)] = None
    return tuple(addresses)[:MAX_ADDRESSES]


def on_this_host(listening: Sequence[str]) -> tuple[str, ...]:
    """Addresses that other nodes on this host connect to, even without a network."""
    addresses: list[str] = []
    for address in listening:
        host, port = parse_address(address)
        if is_wildcard(host):
            host = "127.0.0.1" if ipaddress.ip_address(host).version == 4 else "::1"
        addresses.append(write_address(host, port))
    return tuple(addresses)


def local_port(listening: Sequence[str]) -> tuple[int, tuple[str, ...]]:
    """The port that is open to local networks, and this host's IPv4 addresses on them.

    The port is 0 and there are no addresses if the node listens on loopback only.
    """
    for host, port in (parse_address(address, any_port=True) for address in listening):
        own = own_addresses() if is_wildcard(host) else (host,)
        found = tuple(address for address in own if is_private(address))
        if found:
            return port, found
    return 0, ()


def local_port_worker(
    name: str, listening: Sequence[str], work: Callable[[int, tuple[str, ...]], Awaitable[None]]
) -> Worker:
    """A worker that runs `work` with the result of `local_port` while there is one.

    It restarts when this host's addresses change: a node can start before its network.
    """

    async def until_changed() -> None:
        used = port, own = local_port(listening)
        async with trio.open_nursery() as nursery:
            if port:
                nursery.start_soon(work, port, own)
            while local_port(listening) == used:
                await trio.sleep(ADDRESS_CHECK_S)
            nursery.cancel_scope.cancel()

    return Worker(name, until_changed, 0, retry_s=RETRY_S)


def only_loopback(addresses: Sequence[str]) -> bool:
    """Whether these addresses can be used from this host only."""
    return all(is_loopback(parse_address(address)[0]) for address in addresses)


def only_private(addresses: Sequence[str]) -> bool:
    """Whether these are all addresses of local networks. A name may stand for any address."""
    return all(is_private(host) or is_loopback(host) for host, _ in map(parse_address, addresses))


def reach(purpose: str, address: str) -> ListenerView:
    """Describe from where a listening address can be reached."""
    host, port = parse_address(address)
    if is_loopback(host):
        words = "from this host only"
    elif is_wildcard(host):
        words = f"from every network this host is on, where firewalls let port {port} through"
    else:
        words = f"from networks that reach {host}, where firewalls let port {port} through"
    return ListenerView(purpose, address, words)
