"""Rebuilds GE's compound values.

A value that cannot be read raises an error (see `../private.py`).
"""

import gzip
import re
import struct
import zlib

from meshpacs.common import limits
from meshpacs.deidentification.vendors.lists import Rule, lists
from meshpacs.deidentification.vendors.values import Identifiers, Kept, checked_text

_LINE = re.compile(r'^(\w+) +"(.*)"', re.MULTILINE)

_POINTER = 24
"""The offset of the pointer to the raw header in user data."""

_NEW_START = 32
"""The offset of the new header."""

_HEADER_BYTES = 1024
"""The size of the new header."""


def protocol(raw: bytes, own: Identifiers) -> Kept:
    """The protocol data block (0025,xx1B): a length, and gzipped `KEY "value"` lines."""
    stream = zlib.decompressobj(wbits=31)
    text = stream.decompress(raw[4:], limits.MAX_VENDOR_HEADER_BYTES).decode("latin_1")
    if not stream.eof or not (found := _LINE.findall(text)):
        raise ValueError("an unknown format")
    lines = ["\n"]  # dcm2niix finds a key by the line break before it
    dropped = set[Rule]()
    for key, value in found:
        if rule := lists().ge_protocol.get(key):
            try:
                lines.append(f'{key} "{checked_text(rule.form, value, own)}"\n')
            except ValueError:
                dropped.add(rule)
    packed = gzip.compress("".join(lines).encode(), compresslevel=0, mtime=0)
    return Kept(struct.pack("<L", len(packed)) + packed, frozenset(dropped))


def user_data(raw: bytes, _: Identifiers) -> Kept:
    """Rebuild user data (0043,xx2A) as zeros, except for the raw header's version and EPI flags."""
    (start,) = struct.unpack_from("<H", raw, _POINTER)
    (version,) = struct.unpack_from("<f", raw, start)
    if not 5 <= version <= 40:
        raise ValueError("an unknown version")
    new = bytearray(_NEW_START + _HEADER_BYTES)
    struct.pack_into("<H", new, _POINTER, _NEW_START)
    struct.pack_into("<f", new, _NEW_START, round(version, 3))
    polarity, is_epi, line_order = (0x7C, 0x86, 0x354) if version >= 25.002 else (0x30, 0x3A, 0x394)
    for at, mask in ((polarity, 0x4), (is_epi, 0x800), (line_order, 0x7)):
        (flags,) = struct.unpack_from("<H", raw, start + at)
        struct.pack_into("<H", new, _NEW_START + at, flags & mask)
    return Kept(bytes(new))


def b_value(raw: bytes, own: Identifiers) -> Kept:
    """(0043,xx39): the b-value, to which some releases add 10**9, and three other numbers."""
    first, *others = raw.strip(b"\0").split(b"\\")[:4]
    offset, value = divmod(int(first), 10**9)
    if offset not in {0, 1}:
        raise ValueError("out of bounds")
    checked_text("1e5", str(value), own)
    return Kept(b"\\".join([b"%d" % int(first), *map(_small, others)]))


def factors(raw: bytes, own: Identifiers) -> Kept:
    """An acceleration factor, and the two numbers after it. Further values may be text."""
    first, *others = raw.strip(b"\0").split(b"\\")[:3]
    factor = checked_text("18", first.decode("latin_1"), own)
    return Kept(b"\\".join([factor.encode(), *map(_small, others)]))


def _small(number: bytes) -> bytes:
    """Keep a number of one or two digits; anything else becomes zero."""
    number = number.strip()
    return number if number.isdigit() and len(number) <= 2 else b"0"
