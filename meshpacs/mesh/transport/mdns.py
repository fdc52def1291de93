"""The messages of mDNS (RFC 6762) by which one service is announced and found (RFC 6763).

The usual library, zeroconf, would add 4.6 MB to the installation for this.
"""

import struct
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address

from meshpacs.common.structs import Frozen, Mutable, field

Name = tuple[bytes, ...]
"""The labels of a name, in lower case."""

SERVICE: Name = (b"_meshpacs", b"_tcp", b"local")

A, PTR, TXT, SRV = 1, 12, 16, 33
IN = 1
CACHE_FLUSH = 0x8000
"""In the class of a record that only one host has (RFC 6762 10.2)."""

RESPONSE = 0x8000
AUTHORITATIVE = 0x0400

HOST_TTL_S, SERVICE_TTL_S = 120, 4500
"""RFC 6762 10."""

MAX_STEPS = 32
"""Labels and pointers of one name. Pointers can form a loop."""

_HEADER = struct.Struct(">6H")
_RECORD = struct.Struct(">HHIH")


class Service(Frozen):
    """One node's announcement."""

    label: bytes
    port: int
    text: tuple[bytes, ...]
    addresses: Sequence[str]
    ttl_s: int = SERVICE_TTL_S
    """0 when the node says goodbye."""

    @property
    def name(self) -> Name:
        return self.label, *SERVICE

    @property
    def host(self) -> Name:
        return self.label, b"local"


class Message(Mutable):
    questions: list[Name] = field(default_factory=list)
    """Those of a query."""
    services: list[Service] = field(default_factory=list)
    """Those of a response. One that says goodbye may have only its label."""


def write_query() -> bytes:
    return _HEADER.pack(0, 0, 1, 0, 0, 0) + _write_name(SERVICE) + struct.pack(">HH", PTR, IN)


def write_announcement(service: Service) -> bytes:
    """All records of a service: also the answer to any question about it."""
    ttl_s, host_ttl_s = service.ttl_s, min(service.ttl_s, HOST_TTL_S)
    place = struct.pack(">HHH", 0, 0, service.port) + _write_name(service.host)
    records = [
        (SERVICE, PTR, ttl_s, _write_name(service.name)),
        (service.name, SRV, host_ttl_s, place),
        (service.name, TXT, ttl_s, _write_strings(service.text)),
        *((service.host, A, host_ttl_s, IPv4Address(each).packed) for each in service.addresses),
    ]
    return _HEADER.pack(0, RESPONSE | AUTHORITATIVE, 0, len(records), 0, 0) + b"".join(
        _write_name(name)
        + _RECORD.pack(kind, IN if kind == PTR else IN | CACHE_FLUSH, ttl, len(data))
        + data
        for name, kind, ttl, data in records
    )


def _write_strings(strings: Sequence[bytes]) -> bytes:
    return b"".join(bytes((len(each),)) + each for each in strings)


def _write_name(name: Name) -> bytes:
    return _write_strings((*name, b""))


def read_message(packet: bytes) -> Message:
    """What a packet says. A malformed one says nothing."""
    try:
        return _read_message(packet)
    except (struct.error, IndexError, ValueError):
        return Message()


def _read_message(packet: bytes) -> Message:
    _, flags, questions, *sections = _HEADER.unpack_from(packet)
    at, asked = _HEADER.size, []
    for _ in range(questions):
        name, at = _read_name(packet, at)
        asked.append(name)
        at += 4  # type and class
    if not flags & RESPONSE:
        return Message(questions=asked)
    ttls: dict[Name, int] = {}
    places: dict[Name, tuple[int, Name]] = {}
    texts: dict[Name, tuple[bytes, ...]] = {}
    addresses: dict[Name, list[str]] = {}
    for _ in range(sum(sections)):
        name, at = _read_name(packet, at)
        kind, _, ttl_s, size = _RECORD.unpack_from(packet, at)
        start, at = at + _RECORD.size, at + _RECORD.size + size
        if kind == PTR and name == SERVICE:
            ttls[_read_name(packet, start)[0]] = ttl_s
        elif kind == SRV:
            (port,) = struct.unpack_from(">H", packet, start + 4)
            places[name] = port, _read_name(packet, start + 6)[0]
        elif kind == TXT:
            texts[name] = tuple(_read_strings(packet[start:at]))
        elif kind == A and ttl_s:
            addresses.setdefault(name, []).append(str(IPv4Address(packet[start:at])))
    found = Message()
    for name, ttl_s in ttls.items():
        port, host = places.get(name, (0, ()))
        if name[1:] == SERVICE and (host in addresses or not ttl_s):
            text = texts.get(name, ())
            found.services.append(Service(name[0], port, text, addresses.get(host, ()), ttl_s))
    return found


def _read_name(packet: bytes, at: int) -> tuple[Name, int]:
    """A name, which may be compressed (RFC 1035 4.1.4), and the offset after it."""
    labels: list[bytes] = []
    after = 0
    for _ in range(MAX_STEPS):
        size = packet[at]
        if not size:
            return tuple(labels), after or at + 1
        if size >= 0xC0:
            after, at = after or at + 2, (size & 0x3F) << 8 | packet[at + 1]
        else:
            labels.append(packet[at + 1 : at + 1 + size].lower())
            at += 1 + size
    raise ValueError


def _read_strings(data: bytes) -> Iterator[bytes]:
    at = 0
    while at < len(data):
        yield data[at + 1 : at + 1 + data[at]]
        at += 1 + data[at]
