"""The process that asks the router by UPnP: `python -m meshpacs.node.membership.upnp_worker`.

miniupnpc is a C library that parses the answers of any device on the local network. It runs here,
so that a crash does not end the node. The process has the limits of `transcoding/worker.py`, but
may open connections.
"""

import signal
from contextlib import suppress
from functools import partial
from typing import Any

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.transcoding.worker import serve_jobs

DISCOVERY_MS = 2000
"""Milliseconds to wait for routers to answer."""


class Discover(Frozen, tag=True):
    """Choose the router for the following jobs. Fails if none answers."""


class GetAddress(Frozen, tag=True):
    """Ask for the router's public IP address."""


class AddMapping(Frozen, tag=True):
    """Have a TCP port forwarded to this host. The answer is the granted lease, in seconds."""

    port: int
    lease_s: int


class RemoveMapping(Frozen, tag=True):
    """End the forwarding of a TCP port."""

    port: int


Job = Discover | GetAddress | AddMapping | RemoveMapping


def serve() -> None:
    """Run jobs until the input ends."""
    import miniupnpc

    # Ctrl-C and systemd signal all processes, but the node still needs this one to remove its port.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    router: Any = None

    def run(job: Job, _data: bytes, _check: object) -> bytes:
        nonlocal router
        try:
            match job:
                case Discover():
                    router = miniupnpc.UPnP()
                    router.discoverdelay = DISCOVERY_MS
                    router.discover()
                    router.selectigd()
                case GetAddress():
                    return str(router.externalipaddress()).encode()
                case AddMapping(port, lease_s):
                    return str(_add_mapping(router, port, lease_s=lease_s)).encode()
                case RemoveMapping(port):
                    router.deleteportmapping(port, "TCP")
        except Exception as error:  # the library raises `Exception` with the router's message
            raise LocalFault(str(error)) from error
        return b""

    serve_jobs(Job, run, (), reads_data_sets=False, opens_connections=True)


def _add_mapping(router: Any, port: int, *, lease_s: int) -> int:
    """Request a mapping, and return the seconds that the router has granted."""
    add = partial(router.addportmapping, port, "TCP", router.lanaddr, port, "meshpacs", "")
    try:
        add(lease_s)
    except Exception:  # noqa: BLE001 - routers with only permanent leases answer 725, or 402
        try:
            add(0)
        except Exception as refusal:
            _check_conflict(router, port, refusal)
            raise
    with suppress(Exception):  # not all routers tell what they have granted
        return int(router.getspecificportmapping(port, "TCP")[4]) or lease_s
    return lease_s


def _check_conflict(router: Any, port: int, refusal: Exception) -> None:
    """Explain a refusal whose cause is a mapping to another host, or to this host's former address.

    Raises:
        LocalFault: that is the cause.
    """
    host = ""
    with suppress(Exception):  # some routers show a mapping only to its own host
        host = router.getspecificportmapping(port, "TCP")[0]
    if host and host != router.lanaddr:
        raise LocalFault(f"port {port} is mapped to another address, {host}")
    if not host and str(refusal) == "ConflictInMappingEntry":
        raise LocalFault(f"port {port} is mapped to another address")


if __name__ == "__main__":
    serve()
