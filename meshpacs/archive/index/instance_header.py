"""Reads the attributes of an instance that the index stores."""

import math
from collections.abc import Iterable
from functools import cache
from os import SEEK_END
from typing import BinaryIO, cast

import msgpack

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_FILE_META_BYTES, MAX_SCANNED_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset import attributes
from meshpacs.dataset.attributes import Level, Record, element, first_text
from meshpacs.dataset.byte_stream import Read, file_reader, window_for
from meshpacs.dataset.header_scanner import HeaderScanner, Wanted
from meshpacs.dataset.part10 import FileMeta, check_uid, file_meta_of

SOP_CLASS_UID = 0x0008_0016
MODALITY = 0x0008_0060
PRELIMINARY_FLAG = 0x0040_A496
TEXT_LIMIT = 64
"""Maximum characters of the Modality in an `InstanceEntry`.

CS allows 16, but some real files have more.
"""


def _items(tags: Iterable[int]) -> Wanted:
    wanted: dict[int, str | Wanted] = {}
    for tag in tags:
        known = element(tag)
        assert known is not None, f"{tag:08X} is in a sequence's items but not in the table"
        wanted[tag] = _items(known.items) if known.vr == "SQ" else known.vr
    return wanted


WANTED: Wanted = {
    a.tag: _items(a.items) if a.vr == "SQ" else a.vr for a in attributes.ATTRIBUTES if not a.counted
} | {PRELIMINARY_FLAG: "CS"}
"""All attributes that a query can have and the index does not count, and the Preliminary Flag."""

TAGS: dict[Level, frozenset[int]] = {
    level: frozenset(a.tag for a in attributes.ATTRIBUTES if a.level is level) for level in Level
}


class Header(Frozen):
    """The attributes of one instance."""

    sop_class: str
    sop_uid: str
    study_uid: str
    series_uid: str
    modality: str
    record: Record
    """All attributes, of all levels."""

    def part(self, *levels: Level) -> Record:
        """The attributes of these levels, and the time zone of their times."""
        wanted = _tags_of(levels)
        return {tag: value for tag, value in self.record.items() if tag in wanted}


@cache
def _tags_of(levels: tuple[Level, ...]) -> frozenset[int]:
    return frozenset({attributes.TIMEZONE_OFFSET}).union(*(TAGS[level] for level in levels))


def scan_file(file: BinaryIO, default: str) -> tuple[FileMeta, int, Header]:
    """A file's meta information, the size of its data set, and the header; see `scan`."""
    meta = file_meta_of(file.read(MAX_FILE_META_BYTES + 140))
    size = file.seek(0, SEEK_END) - meta.offset
    read = file_reader(file, meta.offset, size)
    syntax = meta.transfer_syntax
    header = scan(read, size, syntax, default, sop_class=meta.media_class, sop_uid=meta.media_uid)
    return meta, size, header


def scan(
    read: Read,
    size: int,
    transfer_syntax: str,
    default: str,
    *,
    sop_class: str = "",
    sop_uid: str = "",
    is_new: bool = False,
) -> Header:
    """Read the header of a data set of `size` bytes.

    `read(offset, count)` counts from the data set's first byte. `default` is the codec for bytes
    beyond ASCII whose character set is not declared. `sop_class` and `sop_uid` are those of the
    file meta information or the C-STORE request, for a data set that lacks them.
    `MAX_SCANNED_BYTES` applies only to a data set that `is_new` to the mesh, because older releases
    have stored larger ones.

    Raises:
        Refused: the data set is truncated, malformed, or lacks one of the four UIDs.
    """
    window = window_for(transfer_syntax, read, size)
    limit = MAX_SCANNED_BYTES if is_new else math.inf
    record = HeaderScanner(window, default, scanned_limit=limit).run(WANTED, transfer_syntax)
    for tag, uid in ((SOP_CLASS_UID, sop_class), (attributes.SOP_INSTANCE_UID, sop_uid)):
        if uid and not record.get(tag):
            record[tag] = (uid,)
    return header_of(record)


def header_of(record: Record) -> Header:
    """Build the header of an instance from its record.

    Raises:
        Refused: one of the four UIDs is missing or malformed.
    """
    return Header(
        check_uid(_one(record, SOP_CLASS_UID), "SOP Class UID"),
        check_uid(_one(record, attributes.SOP_INSTANCE_UID), "SOP Instance UID"),
        check_uid(_one(record, attributes.STUDY_INSTANCE_UID), "Study Instance UID"),
        check_uid(_one(record, attributes.SERIES_INSTANCE_UID), "Series Instance UID"),
        " ".join(first_text(record, MODALITY)[:TEXT_LIMIT].split()),
        record,
    )


def _one(record: Record, tag: int) -> str:
    values = record.get(tag, ())
    if len(values) > 1:
        raise Refused(Reason.BAD_UID, "Its ({n:04X},{m:04X}) has two values.").format(
            n=tag >> 16, m=tag & 65535
        )
    return first_text(record, tag)


def pack(record: Record) -> bytes:
    """Serialize a record for the index."""
    return cast("bytes", msgpack.packb(record))


def unpack(packed: bytes) -> Record:
    """Deserialize a record of the index."""
    return cast("Record", msgpack.unpackb(packed, use_list=False, strict_map_key=False))
