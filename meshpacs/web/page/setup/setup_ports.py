"""Finds free ports for `meshpacs setup`, and those of a home that another program has taken."""

import errno
import socket
from collections.abc import Collection
from contextlib import suppress

from meshpacs.common.addresses import parse_address, write_address
from meshpacs.node.core.config import SETTINGS, Config, Value
from meshpacs.web.listeners import THIS_HOST

PORTS_TRIED = 20
"""Consecutive ports to try, starting at the default, before the system may choose any port."""

LISTENING = "mesh_listen", "http_listen", "dicom_listen", "dicom_tls_listen"
"""The settings without whose ports a node does not start."""


def reserved_port(first: int, avoided: Collection[int] = ()) -> socket.socket:
    """A socket that listens on the first free port that is not `avoided`."""
    for port in range(first, min(first + PORTS_TRIED, 2**16)):
        if port not in avoided:
            with suppress(OSError):
                return socket.create_server((THIS_HOST, port))
    return socket.create_server((THIS_HOST, 0))


def taken_ports(config: Config, own: Collection[int]) -> tuple[list[int], dict[str, Value]]:
    """The ports that are in use, other than the `own` ones, and settings with free ones instead."""
    taken: list[int] = []
    changes: dict[str, Value] = {}

    def usable(address: str) -> str:
        host, port = parse_address(address, any_port=True)
        if port in own or not _is_in_use(host, port):
            return address
        taken.append(port)
        with reserved_port(port + 1) as free:
            return write_address(host, free.getsockname()[1])

    for name in LISTENING:
        old = getattr(config, name)
        new = old and (usable(old) if isinstance(old, str) else tuple(map(usable, old)))
        changes |= {SETTINGS[name].key: new} if new != old else {}
    return taken, changes


def _is_in_use(host: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        socket.create_server((host, port), family=family).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
