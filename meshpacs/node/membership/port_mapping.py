"""`PortMapping`: asks the router to forward the mesh port to this node.

It asks by NAT-PMP (RFC 6886), and then by UPnP. A node that listens on loopback only asks nobody.
Nor does one that has `mesh.advertise` without `mesh.map_advertised_port`.

PCP is not supported. Some routers grant only permanent mappings, which stay behind after a crash.
"""

import ipaddress
import socket
import struct
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import trio

from meshpacs.common.addresses import is_private, parse_address, write_address
from meshpacs.common.backoff import Backoff
from meshpacs.common.errors import LocalFault, Unavailable
from meshpacs.common.logger import log
from meshpacs.common.structs import Frozen
from meshpacs.node.membership import upnp_worker
from meshpacs.transcoding.worker_pool import EXIT_TIMEOUT_S, DecoderPool

LEASE_S = 3600
"""The requested lease time. A mapping is renewed after half of the granted time (RFC 6886)."""

RENEW_S = 5.0, 300.0
"""Minimum and maximum seconds between renewals. Each restores a mapping that a router has lost."""

EPOCH_S = 60.0
"""Poll interval in seconds for detecting a restart of a NAT-PMP router."""

RETRY_S = 600.0
"""Seconds until a retry if the router refused or was silent. Less after a mapping was lost."""

NAT_PMP_PORT = 5351
MAP_TCP = 2
OK = 0
FIRST_WAIT_S = 0.25
"""Seconds of the first wait for a NAT-PMP answer. Each wait is twice the previous one."""

ATTEMPTS = 4
"""The number of NAT-PMP attempts. RFC 6886 says 9, which take two minutes."""

UPNP_COMMAND = (sys.executable, "-P", "-m", upnp_worker.__name__)

REMOVE_S = 1.0
"""Seconds that a stop of the node waits for the router."""

REFUSALS = {
    1: "does not support this version of NAT-PMP",
    2: "does not allow it",
    3: "has no public address: it is behind another router, or offline",
    4: "has no space for another mapping",
}

PROVIDER_NETWORK = ipaddress.ip_network("100.64.0.0/10")
"""Addresses of routers that share the provider's public address (RFC 6598)."""

ROUTES = Path("/proc/net/route")
"""The routing table of Linux. Elsewhere the router is asked by UPnP alone."""


class _NoAnswer(Unavailable):
    """No router has answered in this protocol."""


class _NoUpnp(Unavailable):
    """The library for UPnP is not installed."""


class _Mapping(Frozen):
    """A port of the router that is forwarded to this node."""

    address: str
    """The public `host:port`, as the router reports it."""
    remove: Callable[[], Awaitable[object]]
    lease_s: float
    """The lease duration that the router has granted."""
    until_lost: Callable[[], Awaitable[None]] = trio.sleep_forever
    """A coroutine function that returns once the router shows that it has lost the mapping."""


class PortMapping:
    """Keeps one port of the router mapped while it runs."""

    def __init__(self, on_change: Callable[[str], Awaitable[None]]) -> None:
        """`on_change` gets the mapped address, or "" once there is none."""
        self._on_change = on_change
        self._address = ""
        """The address that `on_change` got last."""
        self.answer = ""
        """The router's answer, as a sentence. Empty: it was not asked."""

    async def run(self, port: int, _own: tuple[str, ...]) -> None:
        """Keep the port mapped until cancelled, then remove the mapping."""
        mapping: _Mapping | None = None
        retry_s = RETRY_S
        outside = port
        upnp = _UpnpClient()
        try:
            while True:
                address = ""
                try:
                    mapping = await _map(port, outside, upnp)
                except Unavailable as refused:
                    mapping = None
                    self._note(refused.what)
                else:
                    host, outside = parse_address(mapping.address)
                    if _is_public(host):
                        address = mapping.address
                        self._note(f"The router forwards {address} to this node.")
                    else:
                        self._note(
                            f"The router forwards a port to this node, but its own address {host} "
                            "is not public: it is behind another router. If that one is yours, let "
                            f"it forward TCP port {port} to {mapping.address}."
                        )
                if address != self._address:
                    self._address = address
                    await self._on_change(address)
                if mapping is None:
                    await upnp.end_process()
                    await trio.sleep(retry_s)
                    retry_s = Backoff(RENEW_S[0], RETRY_S).after(retry_s)
                else:
                    retry_s, most_s = RENEW_S
                    with trio.move_on_after(min(max(mapping.lease_s / 2, retry_s), most_s)):
                        await mapping.until_lost()
        finally:
            if mapping is not None:
                with trio.move_on_after(REMOVE_S, shield=True), suppress(Unavailable):
                    await mapping.remove()
            with trio.move_on_after(EXIT_TIMEOUT_S, shield=True):
                await upnp.end_process()

    def _note(self, answer: str) -> None:
        """Keep the router's answer, and log it if it is new."""
        if answer != self.answer:
            self.answer = answer
            log.info("port_mapping", answer=answer)


async def _map(port: int, outside: int, upnp: "_UpnpClient") -> _Mapping:
    """Request a mapping by NAT-PMP, then by UPnP. `outside` is the previously granted port.

    Raises:
        Unavailable: it refused, or did not answer.
    """
    gateway = _gateway()
    if not gateway and ROUTES.exists():
        # UPnP would ask everybody on the local network.
        raise Unavailable("This host's network has no router.")
    refusal: Unavailable | None = None
    if gateway:
        try:
            return await _map_by_nat_pmp(gateway, port, outside)
        except Unavailable as refused:
            refusal = refused
    try:
        return await upnp.map(port)
    except _NoAnswer as silent:
        raise (refusal or silent) from silent
    except _NoUpnp as missing:
        if refusal is None or isinstance(refusal, _NoAnswer):
            raise  # few routers know NAT-PMP, so its silence says little
        raise Unavailable(f"{refusal.what} {missing.what}") from missing


def _is_public(host: str) -> bool:
    """Whether this address of a router can be reached from the internet."""
    return not is_private(host) and ipaddress.ip_address(host) not in PROVIDER_NETWORK


def _check_online(host: str) -> None:
    """Check a router's public address: some routers report "" or 0.0.0.0 while they are offline.

    Raises:
        Unavailable: it has none.
    """
    with suppress(ValueError):
        if not ipaddress.ip_address(host).is_unspecified:
            return
    raise Unavailable(f"The router {REFUSALS[3]}.")


# ---------------------------------------------------------------- NAT-PMP


def _gateway() -> str:
    """The address of the router, as the default route says; empty if there is none."""
    with suppress(OSError, ValueError, IndexError):
        for line in ROUTES.read_text().splitlines()[1:]:
            fields = line.split()
            if fields[1] == "00000000" and int(fields[3], 16) & 2:
                return socket.inet_ntoa(struct.pack("<I", int(fields[2], 16)))
    return ""


async def _map_by_nat_pmp(
    gateway: str, port: int, outside: int, lease_s: int = LEASE_S
) -> _Mapping:
    epoch_s, host = await _epoch_and_host(gateway)
    request = struct.pack("!BBHHHI", 0, MAP_TCP, 0, port, outside, lease_s)
    answer = await _request(gateway, request)
    _check_online(host)
    mapped, granted_s = (int.from_bytes(part, "big") for part in (answer[10:12], answer[12:16]))
    return _Mapping(
        write_address(host, mapped),
        partial(_map_by_nat_pmp, gateway, port, 0, 0),
        granted_s,
        partial(_until_restart, gateway, epoch_s, host),
    )


async def _until_restart(gateway: str, epoch_s: int, host: str) -> None:
    """Wait until the router has another address, or its epoch shows a restart (RFC 6886, 3.6)."""
    since_s = trio.current_time()
    while True:
        await trio.sleep(EPOCH_S)
        with suppress(Unavailable):  # it may be restarting
            now_s, now_host = await _epoch_and_host(gateway)
            if now_host != host or now_s < epoch_s + (trio.current_time() - since_s) * 7 / 8 - 2:
                return


async def _epoch_and_host(gateway: str) -> tuple[int, str]:
    answer = await _request(gateway, struct.pack("!BB", 0, 0))
    return int.from_bytes(answer[4:8], "big"), socket.inet_ntoa(answer[8:12])


async def _request(gateway: str, request: bytes) -> bytes:
    try:
        with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asking:
            await asking.connect((gateway, NAT_PMP_PORT))
            return await _ask(asking, request)
    except OSError as error:
        raise _NoAnswer("The router does not answer.") from error


async def _ask(asking: trio.socket.SocketType, request: bytes) -> bytes:
    """Send a request until it is answered, and return an answer of at least 12 bytes."""
    for attempt in range(ATTEMPTS):
        await asking.send(request)
        with trio.move_on_after(FIRST_WAIT_S * 2**attempt):
            while True:
                answer = await asking.recv(64)
                if len(answer) >= 12 and answer[1] == request[1] + 128:
                    result = int.from_bytes(answer[2:4], "big")
                    if result == OK:
                        return answer
                    reason = REFUSALS.get(result, f"refused it with the code {result}")
                    raise Unavailable(f"The router {reason}.")
    raise _NoAnswer("The router does not answer.")


# ---------------------------------------------------------------- UPnP


class _UpnpClient:
    """Asks the router through a worker process.

    The process stays while the port is mapped, so that a stop need not discover the router again.
    """

    def __init__(self) -> None:
        self._pool = DecoderPool(UPNP_COMMAND)

    async def map(self, port: int) -> _Mapping:
        """Request or renew a mapping.

        Raises:
            Unavailable: the router refused or did not answer, or the process failed.
        """
        if find_spec("miniupnpc") is None:
            raise _NoUpnp("UPnP is not installed: the Python package miniupnpc is missing.")
        try:
            await self._run(upnp_worker.Discover())
        except LocalFault as error:
            raise _NoAnswer("No router answers that could forward a port.") from error
        try:
            host = await self._run(upnp_worker.GetAddress())
            _check_online(host)
            lease_s = int(await self._run(upnp_worker.AddMapping(port=port, lease_s=LEASE_S)))
        except LocalFault as error:
            raise Unavailable(f"The router refused to forward a port: {error}.") from error
        return _Mapping(write_address(host, port), partial(self._remove, port), lease_s)

    async def end_process(self) -> None:
        """Free the process's memory. The next request starts another one."""
        with trio.move_on_after(EXIT_TIMEOUT_S, shield=True):
            await self._pool.close()
        self._pool = DecoderPool(UPNP_COMMAND)

    async def _remove(self, port: int) -> None:
        with suppress(LocalFault):  # a lease ends by itself
            await self._run(upnp_worker.RemoveMapping(port))

    async def _run(self, job: upnp_worker.Job) -> str:
        try:
            answer = await self._pool.run(job, [])
        except Unavailable as error:
            raise Unavailable("The process that asks the router by UPnP has failed.") from error
        return answer.decode(errors="replace")
