"""Turns a request from a reverse proxy into the one that its client has made."""

from collections.abc import Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import urlsplit

from starlette.types import Scope

PUBLIC_URL = "meshpacs.public_url"
"""Key in a request's ASGI scope: the setting `web.public_url`, if there is one."""

PROXY = "meshpacs.proxy"
"""Key in a request's ASGI scope: the proxy's address, if `client` was set to the real client."""


class ReverseProxies:
    """The proxies in front of this node. Those on this host are always trusted."""

    def __init__(self, public_url: str, trusted: Sequence[str]) -> None:
        """`trusted` are the addresses or networks of proxies on other hosts."""
        self._public_url = public_url.rstrip("/")
        self._prefix = urlsplit(self._public_url).path
        self._trusted = [ip_network(network, strict=False) for network in trusted]

    def original(self, scope: Scope) -> Scope:
        """The request with the proxy's path in front of its own, and with the client's address."""
        if self._public_url:
            below = {"root_path": self._prefix, "path": self._prefix + scope.get("path", "")}
            scope = {**scope, **below, PUBLIC_URL: self._public_url}
        forwarded = [text for name, text in scope.get("headers", ()) if name == b"x-forwarded-for"]
        peer = _address(scope["client"][0]) if forwarded and scope.get("client") else None
        if peer is None or not (peer.is_loopback or self._is_trusted(peer)):
            return scope
        # Each proxy appends its caller. Entries before the first untrusted one may be forged.
        client = peer
        for text in reversed(b",".join(forwarded).decode("latin-1").split(",")):
            if (address := _address(text)) is None:
                break
            client = address
            if not self._is_trusted(client):
                break
        return {**scope, "client": (str(client), 0), PROXY: str(peer)}

    def _is_trusted(self, address: IPv4Address | IPv6Address) -> bool:
        return any(address in network for network in self._trusted)


def _address(text: str) -> IPv4Address | IPv6Address | None:
    """The address in a text that may have a port, as IIS writes it; None if there is none."""
    host = text.strip()
    if host.startswith("[") or host.count(":") == 1:
        host = host.lstrip("[").rpartition("]" if "]" in host else ":")[0]
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return None
    return (isinstance(address, IPv6Address) and address.ipv4_mapped) or address
