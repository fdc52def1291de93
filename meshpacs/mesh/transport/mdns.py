"""mDNS (RFC 6762) on one network interface, by zeroconf, which runs in threads of its own.

A node announces only its address on that interface, and listens only to that subnet.
"""

import asyncio
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Interface
from typing import Any, cast

import ifaddr
from zeroconf import Error, IPVersion, ServiceInfo, ServiceListener, Zeroconf

from meshpacs.common.addresses import write_address

SERVICE = "_meshpacs._tcp.local."


class Interface(ServiceListener):
    """Finds the nodes of one mesh on one local address, and announces only that address (6.2).

    `found` is called in another thread, with a node's name and its addresses. These are empty once
    the node has left.
    """

    def __init__(
        self, own: str, mesh: str, node: str, port: int, found: Callable[[str, list[str]], None]
    ) -> None:
        """`mesh` and `node` are tags. Without `node`, nothing is announced."""
        self._mesh = mesh
        self._found = found
        listed = (address for adapter in ifaddr.get_adapters() for address in adapter.ips)
        prefix = next((address.network_prefix for address in listed if address.ip == own), 32)
        self._zeroconf = Zeroconf(interfaces=[own])
        loop = self._zeroconf.loop
        assert loop is not None
        address = IPv4Interface((own, prefix))
        asyncio.run_coroutine_threadsafe(self._hear_only(address), loop).result()
        announce = self._announce(address, node, port)
        self._announcing = asyncio.run_coroutine_threadsafe(announce, loop)
        self._zeroconf.add_service_listener(SERVICE, self)

    async def _hear_only(self, own: IPv4Interface) -> None:
        """Drop the packets of other networks, and forget the records that have arrived so far.

        A record from another network would stay until it expires, since its goodbye is dropped.
        """
        await self._zeroconf.async_wait_for_start()
        for reader in self._zeroconf.engine.readers:
            reader.transport.set_protocol(_SubnetFilter(own, reader.transport.get_protocol()))
        cache = self._zeroconf.cache
        for name in cache.names():
            cache.async_remove_records(cache.entries_with_name(name))

    async def _announce(self, own: IPv4Interface, node: str, port: int) -> None:
        """Probe for the node's name (8.1) and announce it; with `-2` appended if it is taken."""
        if node:
            service = ServiceInfo(
                SERVICE,
                f"{node}.{SERVICE}",
                port,
                properties={"mesh": self._mesh},
                server=f"{node}.local.",
                addresses=[own.packed],
            )
            await (await self._zeroconf.async_register_service(service, allow_name_change=True))

    def close(self) -> None:
        """Say goodbye, and end the threads."""
        self._announcing.cancel()
        self._zeroconf.close()

    def add_service(self, zc: Zeroconf, type_: str, name: str) -> None:
        """Report a node of this mesh. Its announcement has all DNS records, so none is queried."""
        try:
            info = ServiceInfo(type_, name)
        except Error:  # a malformed name must not end the thread that reports all others
            return
        if info.load_from_cache(zc) and info.properties.get(b"mesh") == self._mesh.encode():
            hosts = info.parsed_addresses(IPVersion.V4Only)
            self._found(name, [write_address(host, info.port or 0) for host in hosts])

    update_service = add_service

    def remove_service(self, zc: Zeroconf, type_: str, name: str) -> None:  # noqa: ARG002
        """Report a node that has said goodbye, or whose announcement has expired."""
        self._found(name, [])


class _SubnetFilter(asyncio.DatagramProtocol):
    """Drops packets from the internet (5.5, 11) and other interfaces: zeroconf listens on all.

    IP_MULTICAST_ALL cannot do this: Linux then gives a packet to any socket that shares the port.
    """

    def __init__(self, own: IPv4Interface, receiver: asyncio.BaseProtocol) -> None:
        self._subnet = own.network
        self._receiver = cast("asyncio.DatagramProtocol", receiver)

    def datagram_received(self, data: bytes, addr: tuple[Any, int]) -> None:
        if IPv4Address(addr[0]) in self._subnet:
            self._receiver.datagram_received(data, addr)
