"""Dials members: tries their addresses in order, without waiting for the previous one to fail.

This is "Happy Eyeballs" (RFC 8305), for all ways to a member instead of the addresses of one name.

A host name is dialled after the IP address to which it last led, so that no fetch waits for a slow
or failing name server.
"""

import os
import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import trio

from meshpacs.common.addresses import ip_version, is_address, parse_address
from meshpacs.common.connection_limits import peer_address
from meshpacs.common.errors import MeshError, PeerFault, Unavailable
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import HANDSHAKE_TIMEOUT_S
from meshpacs.common.members import Member
from meshpacs.common.phrases import joined, phrase
from meshpacs.common.structs import Component
from meshpacs.mesh.membership.authentication import Authenticator
from meshpacs.mesh.membership.invite import Invite
from meshpacs.mesh.membership.keys import Identity
from meshpacs.mesh.protocol.messages import LinkPurpose
from meshpacs.mesh.transport.handshake import TooOld, joiner_handshake, member_handshake
from meshpacs.mesh.transport.link import Link

STAGGER_S = 0.25
"""Seconds until the next address is tried too. RFC 8305, section 8."""

SLOW_HANDSHAKE_S = 2.0
"""Further seconds for a handshake over a connection that is open, before the same name is dialled
again. A long round trip would otherwise cost two connections for each link."""

Handshake = Callable[[trio.SocketStream, str], Awaitable[Link]]
"""Performs a handshake over a connection to this address."""

Opened = TypeVar("Opened", bound=Link | trio.SocketStream)

Ways = Sequence[Callable[[], Awaitable[Link]]]
"""Alternative functions that each connect to the same member, best first."""


class Dialer(Component):
    """Dials the addresses of members, and authenticates as this node.

    `_further` returns a node's addresses that are not in its record. `_own` returns the addresses
    at which this node itself answers.
    """

    _authenticator: Authenticator
    _further: Callable[[NodeId], Sequence[str]] = lambda _: ()
    _own: Callable[[], Sequence[str]] = tuple

    def __post_init__(self) -> None:
        self._errors: dict[NodeId, dict[str, MeshError]] = {}
        """The last error at each address of a member, since a dial of it last succeeded."""
        self._answered: dict[NodeId, dict[str, list[str]]] = {}
        """For each address of a member that has a host name, the IP addresses at which the member
        last answered: at most one of each version of IP, the latest first."""

    async def __call__(self, member: Member, purpose: LinkPurpose, version: int = 4) -> Link:
        """Connect to this member, handshake and `Hello` included.

        A link of purpose RELAY prefers this `version` of IP, which a punch then uses, too.

        Raises:
            Unavailable: none of its addresses could be reached, or none answered.
            PeerFault: another node answered.
        """
        return await first_link(self.ways(member, purpose, version), member.name)

    def ways(self, member: Member, purpose: LinkPurpose, version: int = 4) -> Ways:
        """For each address of this member, a function that connects to it."""
        addresses = self.addresses(member)
        punch_version = version if purpose is LinkPurpose.RELAY else None
        if punch_version is not None:
            addresses.sort(key=lambda address: _version_of(address) not in (version, None))
        return [
            partial(self._dial, member, purpose, address, punch_version) for address in addresses
        ]

    async def _dial(
        self, member: Member, purpose: LinkPurpose, address: str, punch_version: int | None
    ) -> Link:
        # Taken first, so that a slow failure does not count after another dial has succeeded.
        errors = self._errors.setdefault(member.node, {})
        handshake = partial(self.handshake, member, purpose)
        try:
            if _version_of(address) is None:
                answered = self._answered_at(member, address)
                link = await _NameDial(address, answered, handshake, punch_version).connect()
            else:
                link = await _connect(address, handshake, punch_version=punch_version)
        except MeshError as error:
            for former in errors.keys() - self.addresses(member):
                del errors[former]
            errors[address] = error
            raise
        self._errors.pop(member.node, None)
        return link

    def _answered_at(self, member: Member, address: str) -> list[str]:
        """The list in `_answered` for one address. Those of former addresses are removed."""
        answered = self._answered.setdefault(member.node, {})
        for former in answered.keys() - self.addresses(member):
            del answered[former]
        return answered.setdefault(address, [])

    def last_error(self, member: Member) -> MeshError | None:
        """The error at a member's best address, if the last dials of all its addresses failed."""
        errors = self._errors.get(member.node, {})
        addresses = self.addresses(member) if errors else []
        return errors[addresses[0]] if addresses and errors.keys() >= set(addresses) else None

    def addresses(self, member: Member) -> list[str]:
        """The addresses at which a member is dialled, best first.

        Members in different local networks can have the same private address. This node does not
        dial its own.
        """
        addresses = dict.fromkeys((*self._further(member.node), *member.addresses))
        own = self._own()
        return [address for address in addresses if address not in own]

    async def handshake(
        self, member: Member, purpose: LinkPurpose, stream: trio.SocketStream, address: str
    ) -> Link:
        """Perform the handshake over a connection to one address; raises as `__call__` does."""
        try:
            return await member_handshake(
                stream, self._authenticator, member.node, purpose, address
            )
        except TooOld:
            raise
        except Unavailable as error:
            raise Unavailable(
                "{address} was reached but does not answer this node.",
                "Perhaps another node has this address now, or {name} does not know this node "
                "yet, or knows that it was revoked: its log has the reason.",
            ).format(address=address, name=member.name) from error


class _NameDial(Component):
    """One dial of an address that has a host name.

    `_answered` has the IP addresses at which the member last answered, and is kept up to date.
    """

    _address: str
    _answered: list[str]
    _handshake: Handshake
    _punch_version: int | None

    def __post_init__(self) -> None:
        self._name, _ = parse_address(self._address)
        self._is_connected = False
        self._has_failed = trio.Event()
        self._errors: dict[str, MeshError] = {}

    async def connect(self) -> Link:
        """Dial the last IP address and then the name. The first completed handshake wins."""
        try:
            return await first_link([partial(self._try, host) for host in self._hosts()], "")
        except MeshError:
            # A former IP address can belong to anybody now, so its error says nothing.
            raise self._errors[self._name] from None

    def _hosts(self) -> list[str]:
        """The name, and at most one IP address, in the order of their dials."""
        suitable = [ip for ip in self._answered if self._punch_version in (None, ip_version(ip))]
        if suitable:
            return [suitable[0], self._name]
        return [self._name, *self._answered[:1]]  # the name may lead to the other version of IP

    async def _try(self, host: str) -> Link:
        if self._is_connected:
            with trio.move_on_after(SLOW_HANDSHAKE_S):
                await self._has_failed.wait()
        try:
            return await _connect(
                self._address, self._greet, host=host, punch_version=self._punch_version
            )
        except MeshError as error:
            self._errors[host] = error
            self._has_failed.set()
            raise

    async def _greet(self, stream: trio.SocketStream, address: str) -> Link:
        """Perform the handshake. Remember the IP address if it succeeds, and forget it if not.

        An address that only refuses connections is kept, because its member may be restarting.
        """
        self._is_connected = True
        reached = peer_address(stream)
        ip = parse_address(reached)[0] if is_address(reached) else ""
        try:
            link = await self._handshake(stream, address)
        except MeshError:
            if ip in self._answered:
                self._answered.remove(ip)
            raise
        if ip:
            others = [other for other in self._answered if ip_version(other) != ip_version(ip)]
            self._answered[:] = [ip, *others]
        return link


def _version_of(address: str) -> int | None:
    """The version of IP in an address with a port; None if it has a host name."""
    host, _ = parse_address(address)
    return ip_version(host)


async def dial_invite(invite: Invite, identity: Identity, version: str, further: Ways = ()) -> Link:
    """Connect to a member by the addresses in an invite, or by one of the further ways.

    Raises:
        Unavailable: none of the addresses could be reached, or none answered.
        PeerFault: a node answered that is no member of the mesh.
    """

    async def handshake(stream: trio.SocketStream, address: str) -> Link:
        try:
            return await joiner_handshake(stream, invite, identity, version, address)
        except TooOld:
            raise
        except Unavailable as error:
            raise Unavailable(
                "{address} was reached but does not respond to this invite.",
                "Perhaps it was used before or withdrawn, or has expired by the clock there, whose "
                "log has the reason. Ask for a new invite.",
            ).format(address=address) from error

    ways = [partial(_connect, address, handshake) for address in dict.fromkeys(invite.addresses)]
    return await first_link([*ways, *further], phrase("the mesh"))


class RelayBusy(Unavailable):
    """A relay has reached one of its limits, which says nothing about the called member."""


async def first_link(
    ways: Sequence[Callable[[], Awaitable[Opened]]], name: str, stagger_s: float | None = None
) -> Opened:
    """Try several ways to connect, return the first link that is ready, and close the others.

    Each way begins when the previous one has failed, or `stagger_s` after that one began (default:
    `STAGGER_S`).

    Raises:
        Unavailable: no way leads to a member that answers.
        PeerFault: another node answered.
    """
    links: list[Opened] = []
    errors: dict[int, MeshError] = {}

    async def attempt(place: int, failed: trio.Event) -> None:
        try:
            links.append(await ways[place]())
        except MeshError as error:
            errors[place] = error
            failed.set()
        else:
            nursery.cancel_scope.cancel()

    try:
        async with trio.open_nursery() as nursery:
            for place in range(len(ways)):
                failed = trio.Event()
                nursery.start_soon(attempt, place, failed)
                with trio.move_on_after(STAGGER_S if stagger_s is None else stagger_s):
                    await failed.wait()
    except BaseException:
        # Cancelled at the moment in which a link was ready, so nobody else will close it.
        with trio.CancelScope(shield=True):  # closing a socket does not wait
            for link in links:
                await link.aclose()
        raise
    for link in links[1:]:  # several were ready at the same moment
        await link.aclose()
    if not links:
        raise _combined_error([errors[place] for place in sorted(errors)], name)
    return links[0]


async def _connect(
    address: str, handshake: Handshake, *, host: str = "", punch_version: int | None = None
) -> Link:
    """Connect to one address and perform the handshake, within the deadline.

    `host` is dialled instead of the address's own. With `punch_version`, that version of IP is
    preferred, and hole punching can dial from the connection's local port later.
    """
    own_host, port = parse_address(address)
    host = host or own_host
    with trio.move_on_after(HANDSHAKE_TIMEOUT_S):
        try:
            if punch_version is not None:
                stream = await open_with_shared_port(host, port, version=punch_version)
            else:
                stream = await trio.open_tcp_stream(host, port, happy_eyeballs_delay=STAGGER_S)
        except OSError as error:
            raise Unavailable(
                "{address} cannot be reached: {cause}.",
                "Is the node up, and is its port open in the firewall?",
            ).format(address=address, cause=_cause(error)) from error
        except UnicodeError as error:  # only IDNA checks the names that members publish
            raise Unavailable(
                "{address} is not a name that can be resolved.",
                "Set mesh.advertise at that member to a name or an IP address.",
            ).format(address=address) from error
        try:
            return await handshake(stream, address)
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
    raise Unavailable(
        "{address} did not answer within {seconds} s.",
        "Is the node up, and is its port open in the firewall?",
    ).format(address=address, seconds=HANDSHAKE_TIMEOUT_S)


async def open_with_shared_port(host: str, port: int, *, version: int) -> trio.SocketStream:
    """Like `trio.open_tcp_stream`, which cannot set an option before its socket has a port.

    The addresses of this `version` of IP are tried first.

    Raises:
        OSError: the host's name cannot be resolved, or none of its addresses can be reached.
    """
    errors: list[OSError] = []

    async def attempt(family: socket.AddressFamily, remote: tuple[Any, ...]) -> trio.SocketStream:
        try:
            return await connect_from(family, ("", 0), remote)
        except OSError as error:
            errors.append(error)
            raise Unavailable(_cause(error)) from error

    targets = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    preferred = socket.AF_INET6 if version == 6 else socket.AF_INET
    targets.sort(key=lambda target: target[0] != preferred)
    ways = [partial(attempt, family, remote) for family, *_, remote in targets]
    try:
        return await first_link(ways, host)
    except Unavailable:
        raise errors[0] from None


async def connect_from(
    family: socket.AddressFamily, local: tuple[str, int], remote: tuple[Any, ...]
) -> trio.SocketStream:
    """Connect from a local port that other connections may share.

    Never use it for the mesh port: on Windows, `SO_REUSEADDR` lets other programs take the port.
    """
    connection = trio.socket.socket(family)
    try:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        await connection.bind(local)
        await connection.connect(remote)
    except BaseException:
        connection.close()
        raise
    return trio.SocketStream(connection)


def _cause(error: OSError) -> str:
    """The first cause, if several IP addresses of one name have failed."""
    cause: BaseException | None = error.__cause__
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    chosen = cause if isinstance(cause, OSError) else error
    # If a name cannot be resolved, the number is an EAI code, which `os.strerror` does not know.
    if chosen.errno is None or isinstance(chosen, socket.gaierror):
        return chosen.strerror or str(chosen)
    return phrase(os.strerror(chosen.errno))


def _combined_error(errors: Sequence[MeshError], name: str) -> MeshError:
    """Combine the errors of all ways into one. The answer of a wrong or outdated node wins."""
    if not errors:
        return Unavailable(
            "No address of {name} is known.",
            "It may still dial this node; otherwise set mesh.advertise there.",
        ).format(name=name)
    for error in errors:
        if isinstance(error, PeerFault | TooOld):
            return error
    remedy = next((error.mend for error in reversed(errors) if error.mend), "")
    kind = RelayBusy if any(isinstance(error, RelayBusy) for error in errors) else Unavailable
    return kind(joined(*(error.what for error in errors)), remedy)
