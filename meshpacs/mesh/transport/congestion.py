"""Chooses TCP's congestion control for connections that carry images (PROTOCOL 9.11).

CUBIC and Reno take each lost packet for congestion: with a round trip of 100 ms and 1 % loss they
reach about 1.5 Mbit/s on any connection (Mathis and others 1997). BBR measures the bandwidth
instead. Only the sender's choice matters, and only Linux lets a program make it.
"""

import trio


def ask_for_bbr(stream: trio.abc.Stream) -> bool:
    """Send with BBR from now on if the system allows it, and return whether it does."""
    option = getattr(trio.socket, "TCP_CONGESTION", None)
    if option is None or not isinstance(stream, trio.SocketStream):
        return False
    try:
        stream.setsockopt(trio.socket.IPPROTO_TCP, option, b"bbr")
    except OSError:  # the kernel's module is not loaded, or an administrator has forbidden it
        return False
    return True
