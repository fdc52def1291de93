"""Recognizes a home that runs twice: its folder was copied, and both are in use (PROTOCOL 2.6).

Both processes have the same identity, so the mesh takes the later one for a restart, and does not
find studies that the other one receives any more. But after a restart nobody answers over the old
link.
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
"""The nonce of the ping. The engine counts its own from 1."""

ANSWER_S = 3.0
"""Seconds in which a process answers over the old link, if there is one."""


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
    """Members whose home runs twice, and this node if its own does."""

    def __init__(self, node: NodeId, wall: Callable[[], Micros]) -> None:
        """`node` is this node; `wall` gives Unix microseconds."""
        self._node = node
        self._wall = wall
        self._asked: dict[NodeId, trio.Event] = {}
        self.found: dict[NodeId, Duplicate] = {}

    def note_start(self, peer: NodeId, boot: int) -> None:
        """Forget a duplicate whose later process was started again, perhaps to end this."""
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
            old_host, new_host = _host(old), _host(new)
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
    """Where a process runs; empty if it is reached through a relay."""
    try:
        return parse_address(link.address)[0]
    except LocalFault:
        return ""
