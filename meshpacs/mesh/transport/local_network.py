"""`LocalNetwork`: finds nodes of the same mesh on the local network by mDNS (RFC 6762).

Nodes announce their port, and keyed digests of mesh and node: who does not know their ids learns
only that meshpacs runs there, and recognizes the same node again.
"""

import hashlib
import random
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from math import inf

import structlog
import trio

from meshpacs.common.addresses import write_address
from meshpacs.common.ids import MeshId, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.transport import mdns

log = structlog.get_logger()

GROUP, PORT = "224.0.0.251", 5353

PACKET_BYTES = 9000
"""RFC 6762 17."""

ANSWER_S = (0.02, 0.12)
"""An answer waits for a random time in this range, so that not all nodes send at once (6)."""

PAUSE_S = 1.0
"""Least time between two announcements (6), and the first between two queries, which doubles."""

QUERY_S = 1200.0
"""Longest time between two queries. Two can be lost before an announcement expires."""

MAX_ADDRESSES = 16
"""Addresses of one node."""

MAX_FOUND = 1000
"""Nodes that are remembered, because anybody on the local network can announce some."""


def mesh_tag(mesh: MeshId) -> str:
    """The tag that nodes of this mesh announce."""
    return hashlib.sha256(b"meshpacs/mdns/1\0" + mesh).hexdigest()[:16]


def node_tag(mesh: MeshId, node: NodeId) -> str:
    """The tag that this node announces in its mesh."""
    return hashlib.sha256(b"meshpacs/mdns/1\0" + mesh + node).hexdigest()[:16]


class LocalNetwork:
    """Addresses of a mesh's nodes on the local network, by their tags."""

    def __init__(self, mesh: MeshId) -> None:
        self._mesh = mesh
        self._found: dict[bytes, tuple[tuple[str, ...], float]] = {}
        """By tag: the addresses, and when they expire."""
        self._asked = trio.Event()
        """Set when another host has asked for this node."""
        self.changed = trio.Event()
        """Set, and replaced, when a node has been found."""

    def addresses(self, node: NodeId) -> tuple[str, ...]:
        """Where this node is on the local network."""
        return self._found.get(node_tag(self._mesh, node).encode(), ((), 0))[0]

    def all_addresses(self) -> tuple[str, ...]:
        """Addresses of all nodes that were found."""
        return tuple(address for found, _ in self._found.values() for address in found)

    async def run(self, node: NodeId | None, port: int, own: Sequence[str]) -> None:
        """Look for nodes until cancelled, over the interfaces with these own IPv4 addresses.

        Announce this node with its port, unless it is None.
        """
        service = None
        if node is not None:
            label = node_tag(self._mesh, node).encode()
            service = mdns.Service(label, port, (self._text,), own[:MAX_ADDRESSES])
        try:
            sock = _open_socket(own)
        except OSError as error:
            log.info("local_network_not_searched", cause=str(error))
            return
        with sock:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._query, sock, own)
                    if service is not None:
                        nursery.start_soon(self._announce, sock, own, service)
                    await self._listen(sock, service)
            finally:
                self._found.clear()
                if service is not None:
                    _send(sock, own, mdns.write_announcement(replace(service, ttl_s=0)))

    @property
    def _text(self) -> bytes:
        return f"mesh={mesh_tag(self._mesh)}".encode()

    async def _query(self, sock: socket.socket, own: Sequence[str]) -> None:
        pause_s = PAUSE_S
        while True:
            _send(sock, own, mdns.write_query())
            await trio.sleep(pause_s)
            pause_s, now_s = min(2 * pause_s, QUERY_S), trio.current_time()
            self._found = {tag: found for tag, found in self._found.items() if found[1] > now_s}

    async def _announce(
        self, sock: socket.socket, own: Sequence[str], service: mdns.Service
    ) -> None:
        """Announce the node twice (8.3), and then whenever it is asked for."""
        packet, wait_s = mdns.write_announcement(service), 0.0
        while True:
            self._asked = trio.Event()
            _send(sock, own, packet)
            await trio.sleep(PAUSE_S)
            with trio.move_on_after(wait_s):
                await self._asked.wait()
            wait_s = inf
            await trio.sleep(random.uniform(*ANSWER_S))  # noqa: S311

    async def _listen(self, sock: socket.socket, service: mdns.Service | None) -> None:
        names = {mdns.SERVICE, service.name, service.host} if service else set()
        while True:
            await trio.lowlevel.wait_readable(sock)
            try:
                packet, (_, port) = sock.recvfrom(PACKET_BYTES)
            except OSError:  # it was too long, or had a wrong checksum
                continue
            if port == PORT:  # others are no full responders, and are ignored (6)
                message = mdns.read_message(packet)
                if names.intersection(message.questions):
                    self._asked.set()
                for found in message.services:
                    self._note(found)

    def _note(self, service: mdns.Service) -> None:
        """Keep the addresses of a node of this mesh, or forget one that has left."""
        if service.ttl_s and self._text not in service.text:
            return
        before, _ = self._found.pop(service.label, ((), 0))
        hosts = service.addresses[:MAX_ADDRESSES] if service.ttl_s else ()
        addresses = tuple(write_address(host, service.port) for host in hosts)
        if addresses and len(self._found) < MAX_FOUND:
            ttl_s = min(service.ttl_s, mdns.SERVICE_TTL_S)
            self._found[service.label] = addresses, trio.current_time() + ttl_s
        if addresses != before:
            self.changed.set()
            self.changed = trio.Event()


def _open_socket(own: Sequence[str]) -> socket.socket:
    """A socket in the group on these interfaces. It shares its port with the system's responder."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if hasattr(socket, "SO_REUSEPORT"):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        # Bound to the group, it gets no unicast from the internet. Only Linux can then also send.
        sock.bind((GROUP if sys.platform == "linux" else "", PORT))
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 255)  # RFC 6762 11
        for address in own:
            with suppress(OSError):  # the interface has joined by another address, or is gone
                membership = socket.inet_aton(GROUP) + socket.inet_aton(address)
                sock.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
    except BaseException:
        sock.close()
        raise
    return sock


def _send(sock: socket.socket, own: Sequence[str], packet: bytes) -> None:
    for address in own:
        with suppress(OSError):  # a firewall refuses it, or the interface is down
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
            sock.sendto(packet, (GROUP, PORT))
