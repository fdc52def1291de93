"""Builds Siemens' CSA headers and protocols anew, from the listed entries.

A CSA header is a list of named entries, each with items that are text. Both generations are read,
and the second (`SV10`) is written. See https://nipy.org/nibabel/dicom/siemens_csa.html.
"""

import re
import struct
from collections.abc import Iterator
from functools import lru_cache

from meshpacs.common import limits
from meshpacs.deidentification.vendors.lists import Rule, lists
from meshpacs.deidentification.vendors.values import Identifiers, Kept, checked_text, checked_texts

_HEAD = struct.Struct("<2L")
_ENTRY = struct.Struct("<64sL4s3L")
_ITEM = struct.Struct("<4L")
_FILLED = 77
_EMPTY = 205
_SYNGO_TYPES = {"UN": 0, "DS": 3, "FD": 4, "IS": 6, "US": 10, "CS": 16, "LO": 19, "SH": 22}

_BEGIN = b"### ASCCONV BEGIN"
_END = b"### ASCCONV END"
_FLAGS = re.compile("0x[0-9a-fA-F]{1,2}")
_INDEX = re.compile(r"\[[0-9]{1,3}\]")


def csa(raw: bytes, own: Identifiers) -> Kept:
    """A new CSA header. Raises `ValueError` or `struct.error` if the old one is malformed."""
    entries: dict[str, bytes] = {}
    dropped: frozenset[Rule] = frozenset()
    for name, rule, items in _listed_entries(raw):
        try:
            if rule.form == "ascconv" and items:
                protocol, lost = ascconv(items[0], own)
                entries[name] = _entry(name, rule, [protocol or b""])
                dropped |= lost
            else:
                entries[name] = _checked_entry(name, rule, tuple(items), own)
        except ValueError:
            dropped |= {rule}
    head = b"SV10\4\3\2\1" + _HEAD.pack(len(entries), _FILLED)
    return Kept(head + b"".join(entries.values()) if entries else None, dropped)


def _listed_entries(raw: bytes) -> Iterator[tuple[str, Rule, list[bytes]]]:
    is_second = raw.startswith(b"SV10")
    rules = lists().csa
    at = 8 if is_second else 0
    count, _ = _HEAD.unpack_from(raw, at)
    if not count:
        raise ValueError("no CSA header")
    at += _HEAD.size
    # The first generation adds the number of the first entry's items to each length.
    field, excess = (1, 0) if is_second else (0, _ENTRY.unpack_from(raw, at)[4])
    for _ in range(count):
        padded, _, _, _, item_count, _ = _ENTRY.unpack_from(raw, at)
        at += _ENTRY.size
        name = padded.partition(b"\0")[0].decode("latin_1")
        rule = rules.get(name)
        items = []
        for _ in range(item_count):
            length = _ITEM.unpack_from(raw, at)[field] - excess
            at += _ITEM.size
            if rule:
                items.append(raw[at : at + length].partition(b"\0")[0])
            if length > 0:
                at += (length + 3) & ~3
        if at > len(raw) + 3:
            raise ValueError("cut short")
        if rule:
            while items and not items[-1].strip():
                items.pop()
            yield name, rule, items


@lru_cache(maxsize=limits.CACHED_VENDOR_ENTRIES)
def _checked_entry(name: str, rule: Rule, items: tuple[bytes, ...], own: Identifiers) -> bytes:
    texts = checked_texts(rule, [item.decode("latin_1") for item in items], own)
    return _entry(name, rule, [text.encode() for text in texts])


def _entry(name: str, rule: Rule, items: list[bytes]) -> bytes:
    """Encode a CSA entry.

    Its items are padded to a multiple of six, as a scanner does, because readers rely on that.
    """
    padded = items + [b""] * (-len(items) % 6)
    kind = (rule.vr.encode(), _SYNGO_TYPES[rule.vr])
    mark = _FILLED if items else _EMPTY
    parts = [_ENTRY.pack(name.encode(), len(items), *kind, len(padded), mark)]
    for item in padded:
        size, mark = (len(item) + 1, _FILLED) if item else (0, _EMPTY)
        parts += [_ITEM.pack(size, size, mark, size), item.ljust((size + 3) & ~3, b"\0")]
    return b"".join(parts)


def ascconv(raw: bytes, own: Identifiers) -> Kept:
    """A new protocol, of the listed `key = value` lines. Raises `ValueError` if there is none."""
    return _protocol(raw[raw.index(_BEGIN) :].partition(_END)[0], own)


@lru_cache(maxsize=limits.CACHED_VENDOR_HEADERS)
def _protocol(raw: bytes, own: Identifiers) -> Kept:
    lines = []
    dropped = set[Rule]()
    rules = lists().ascconv
    for line in raw.decode("latin_1").split("\n"):
        key, _, value = line.partition("=")
        if rule := rules.get(_INDEX.sub("[]", key := key.strip())):
            value = value.partition("#")[0].strip()
            quote = "" if rule.vr == "DS" else '""' if value.startswith('""') else '"'
            try:
                if not _are_flags(value):
                    value = checked_text(rule.form, value.strip(quote), own)
                lines.append(f"{key} = {quote}{value}{quote}\n")
            except ValueError:
                dropped |= {rule}
    # dcm2niix searches from the second byte on.
    protocol = b"\n%b ###\n%b%b ###\n" % (_BEGIN, "".join(lines).encode(), _END)
    return Kept(protocol, frozenset(dropped))


def _are_flags(value: str) -> bool:
    """Whether a value is a byte in hexadecimal, or a large number of which few bits are set."""
    is_large = re.fullmatch("[1-9][0-9]{7,9}", value)
    return bool(_FLAGS.fullmatch(value) or (is_large and int(value).bit_count() <= 4))
