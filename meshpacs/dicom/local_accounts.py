"""Finds out which account of this host has opened a connection over loopback.

Only Linux reveals that to a process without privileges, by sock_diag(7). `/proc/net/tcp` has the
same information, but takes milliseconds to read, and can skip a line while other connections end.
"""

import os
import socket
import struct
import sys
from enum import Enum, auto

import trio

NETLINK_SOCK_DIAG = 4
SOCK_DIAG_BY_FAMILY = 20
NLM_F_REQUEST = 1
TCP_LISTEN = 10

_REQUEST = struct.Struct("=IHH8x BB2xi HH16s16s4xq")
"""`nlmsghdr`, and `inet_diag_req_v2` with its `inet_diag_sockid`."""

_REPLY = struct.Struct("=4xH10x xB62xII")
"""The type of `nlmsghdr`, and state, user and inode of `inet_diag_msg`."""


class Account(Enum):
    """The account that a caller runs as."""

    OWN = auto()
    """The node's own account, or root. Both can read the archive's files anyway."""
    OTHER = auto()
    UNKNOWN = auto()
    """The operating system does not tell."""


def account_of(accepted: trio.socket.SocketType) -> Account:
    """The account at the other end of an accepted connection. It does not block."""
    try:
        here = accepted.getsockname()
        there = accepted.getpeername()
    except OSError:
        return Account.OTHER
    if (found := _owner(accepted.family, there, here)) is not None:
        return found
    # A caller must gain nothing by hanging up: a system that knows this end would know that one.
    return Account.UNKNOWN if _owner(accepted.family, here, there) is None else Account.OTHER


def _owner(family: int, local: tuple[str, int], remote: tuple[str, int]) -> Account | None:
    """The owner of the socket with these addresses; None if the system names no such socket."""
    if sys.platform != "linux":
        return None
    try:
        request = _REQUEST.pack(
            *(_REQUEST.size, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, family, socket.IPPROTO_TCP, -1),
            *(socket.htons(address[1]) for address in (local, remote)),
            *(socket.inet_pton(family, address[0]) for address in (local, remote)),
            -1,  # INET_DIAG_NOCOOKIE
        )
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
            kernel.send(request)
            kind, state, user, inode = _REPLY.unpack_from(kernel.recv(4096, socket.MSG_DONTWAIT))
    except (OSError, struct.error):
        return None
    if kind != SOCK_DIAG_BY_FAMILY:
        return None
    # A closed socket has no inode, and is listed as root's. For a missing one, a listener answers.
    is_own = inode and state != TCP_LISTEN and user in (0, os.geteuid())
    return Account.OWN if is_own else Account.OTHER
