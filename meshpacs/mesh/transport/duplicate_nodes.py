"""Recognizes a home that runs twice: its folder was copied, and both are in use (PROTOCOL 2.6).

Both processes have the same identity. So the mesh mistakes the later one for a restart, and no
longer finds the studies that the earlier one receives. A ping over the old link tells the cases
apart: after a real restart nobody answers it.
"""

import ipaddress
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol

import trio

from meshpacs.common.addresses import parse_address
from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros, NodeId, short
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import LinkPurpose, Message, Ping, Pong, RunsTwice

NONCE = 2**63 - 1
"""The nonce of this check's ping. It cannot collide, as the engine's nonces start at 1."""

ANSWER_S = 3.0
"""Seconds within which a process that still runs answers the ping over the old link."""


class PeerLink(Protocol):
    """The part of a link that is used here."""

    peer: NodeId
    boot: int
    address: str
    purpose: LinkPurpose

    def post(self, message: Message) -> bool:
        """Put a message into the outbox."""


class Duplicate(Frozen):
    """A home that runs twice."""

    seen_us: Micros
    hosts: tuple[str, ...]
    """The hosts on which the home runs; for this node, only the host of the other process."""
    boot: int = 0
    """The boot number of the later process."""


class DuplicateNodes:
    """The nodes, possibly including this one, whose home runs twice."""

    def __init__(self, node: NodeId, wall: Callable[[], Micros]) -> None:
        """`node` is this node; `wall` gives Unix microseconds."""
        self._node = node
        self._wall = wall
        self._asked: dict[NodeId, trio.Event] = {}
        self.found: dict[NodeId, Duplicate] = {}

    def note_start(self, peer: NodeId, boot: int) -> None:
        """Forget a duplicate when the member starts again, as that may have fixed the problem."""
        if peer in self.found and boot > self.found[peer].boot:
            del self.found[peer]

    async def check(self, old: PeerLink, new: PeerLink) -> None:
        """Ping over the old link of a member that seems to have restarted."""
        peer = old.peer
        answered = self._asked.setdefault(peer, trio.Event())
        try:
            old.post(Ping(NONCE))
            with trio.move_on_after(ANSWER_S):
                await answered.wait()
        finally:
            self._asked.pop(peer, None)
        if answered.is_set():
            old_host = _host(old)
            new_host = _host(new)
            hosts = tuple(host for host in (old_host, new_host) if host)
            self.found[peer] = Duplicate(self._wall(), hosts, new.boot)
            log.warning("home_runs_twice", peer=short(peer), hosts=hosts)
            old.post(RunsTwice(new_host))
            if new.purpose in (LinkPurpose.CONTROL, LinkPurpose.DIRECT):
                new.post(RunsTwice(old_host))

    def receive(self, peer: NodeId, message: Message) -> bool:
        """Handle a message that belongs to the duplicate check; False for any other."""
        if isinstance(message, Pong) and message.nonce == NONCE:
            if peer in self._asked:
                self._asked[peer].set()
            return True
        if isinstance(message, RunsTwice):
            hosts: tuple[str, ...] = ()
            with suppress(ValueError):
                hosts = (str(ipaddress.ip_address(message.host)),)
            self.found[self._node] = Duplicate(self._wall(), hosts)
            log.warning("this_home_runs_twice", hosts=hosts)
            return True
        return False


def _host(link: PeerLink) -> str:
    """The host at the other end of a link; empty if the link passes through a relay."""
    try:
        return parse_address(link.address)[0]
    except LocalFault:
        return ""
