"""Network addresses, written `host:port` with IPv6 in brackets, AE titles, and ICE servers."""

import ipaddress
import re

from meshpacs.common.errors import LocalFault

PRIVATE_NETWORKS = tuple(
    map(ipaddress.ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"))
)

EXAMPLE = "Write HOST:PORT, such as 192.0.2.7:7117 or [2001:db8::7]:7117."


def parse_address(text: str, *, any_port: bool = False) -> tuple[str, int]:
    """Split `host:port`. The host has no brackets; port 0 is allowed only with `any_port`.

    Raises:
        LocalFault: the text is not `host:port`.
    """
    host, colon, digits = text.rpartition(":")
    if not colon or not digits.isascii() or not digits.isdigit():
        raise LocalFault("{text!r} has no port.", EXAMPLE).format(text=text)
    port = int(digits)
    if port > 65_535 or (port == 0 and not any_port):
        raise LocalFault("{text!r} has a port that is not within 1 to 65535.", EXAMPLE).format(
            text=text
        )
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if not _is_ipv6(host):
            raise LocalFault("{text!r} has no IPv6 address within its brackets.", EXAMPLE).format(
                text=text
            )
    elif ":" in host:
        raise LocalFault("{text!r} needs brackets around its IPv6 address.", EXAMPLE).format(
            text=text
        )
    if not host or any(character.isspace() or character in "/@[]?#" for character in host):
        raise LocalFault("{text!r} has no host.", EXAMPLE).format(text=text)
    return plain_host(host), port


def is_address(text: str) -> bool:
    """Whether the text is `host:port`."""
    try:
        parse_address(text)
    except LocalFault:
        return False
    return True


def plain_host(host: str) -> str:
    """Remove leading zeros from an IPv4 address or network; other hosts are unchanged.

    Some modalities show such zeros. The operating system would read 192.168.010.020 as octal
    numbers, and connect to 192.168.8.16.
    """
    is_ipv4 = re.fullmatch(r"[0-9]{1,3}(?:\.[0-9]{1,3}){3}(?:/[0-9]+)?", host)
    return re.sub(r"\b0+(?=[0-9])", "", host) if is_ipv4 else host


def write_address(host: str, port: int) -> str:
    """Join host and port, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def ip_version(host: str) -> int | None:
    """4 or 6 for an IP address; None for a host name."""
    try:
        return ipaddress.ip_address(host).version
    except ValueError:
        return None


def is_loopback(host: str) -> bool:
    """Whether `host` is a loopback address. Among host names, only localhost counts."""
    if host.lower() == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def is_private(host: str) -> bool:
    """Whether `host` is a private IPv4 address (RFC 1918). A host name never counts as one."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return any(address in network for network in PRIVATE_NETWORKS)


def subscriber_network(host: str) -> str:
    """The address or network that belongs to one subscriber, to count connections by.

    That is an IPv4 address or an IPv6 /64 network (RFC 6177). Anything else is returned unchanged.
    """
    try:
        found = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if isinstance(found, ipaddress.IPv4Address):
        return str(found)
    if found.ipv4_mapped is not None:  # from a listener for both address families
        return str(found.ipv4_mapped)
    return str(ipaddress.ip_network((int(found), 64), strict=False))


def is_wildcard(host: str) -> bool:
    """Whether `host` is a wildcard address such as 0.0.0.0, to which nobody can connect."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True


AE_TITLE_RULE = (
    "It must have 1 to 16 ASCII characters, no backslash, and no leading or trailing spaces."
)


def is_ae_title(text: str) -> bool:
    """Whether the text is a valid AE title (PS3.5 6.2)."""
    plain = text.isascii() and text.isprintable() and text == text.strip()
    return plain and "\\" not in text and 1 <= len(text) <= 16
