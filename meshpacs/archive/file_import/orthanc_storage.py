"""Reads the files that Orthanc stores with `StorageCompression`.

Such a file has the size of its content in 8 bytes, little endian, and then a zlib stream. Beside
each image Orthanc then also stores its header as a file of its own. That is a well-formed instance
with the same UID and without pixels, and must not take the place of the image.
"""

import os
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from meshpacs.common.disk import unreadable_source
from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_COMPRESSION_RATIO, MAX_HEADER_BYTES, MIB
from meshpacs.dataset.byte_stream import InflatedWindow, file_reader
from meshpacs.dataset.header_scanner import ScannerUpToPixels
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import DEFLATED_SYNTAXES

SIZE_BYTES = 8

ZLIB_HEADERS = frozenset({b"\x78\x01", b"\x78\x5e", b"\x78\x9c", b"\x78\xda"})
"""The first bytes of a zlib stream, for each compression level (RFC 1950 2.2)."""

DEFLATE_RATIO = 1032
"""The maximum compression ratio of a deflate stream."""

META_BYTES = 16 * 1024
"""Bytes to read: enough for the file meta information that Orthanc and modalities write."""

BITS_ALLOCATED = 0x0028_0100


def content_size(head: bytes, file_size: int) -> int | None:
    """The size of the content if `head` begins a compressed Orthanc file, else None."""
    size = int.from_bytes(head[:SIZE_BYTES], "little")
    is_zlib = head[SIZE_BYTES : SIZE_BYTES + 2] in ZLIB_HEADERS
    return size if is_zlib and 0 < size <= DEFLATE_RATIO * file_size else None


def read_compressed(path: Path, size: int) -> Iterator[bytes]:
    """The content of a file, in pieces.

    Raises:
        Refused: it is damaged, grows too much, or is only the header of an image.
    """
    try:
        with path.open("rb", buffering=0) as file:
            file_size = file.seek(0, os.SEEK_END)
            if _is_only_header(file, file_size):
                raise Refused(Reason.NOT_DICOM, "It is Orthanc's copy of an image's header.")
            if size > max(MAX_HEADER_BYTES, MAX_COMPRESSION_RATIO * file_size):
                raise Refused(
                    Reason.TOO_LARGE, f"It would expand more than {MAX_COMPRESSION_RATIO} times."
                )
            yield from _inflated(file, size)
    except OSError as error:
        raise unreadable_source(error) from None


def _inflated(file: BinaryIO, size: int) -> Iterator[bytes]:
    file.seek(SIZE_BYTES)
    inflater = zlib.decompressobj()
    while not inflater.eof and size >= 0:
        data = inflater.unconsumed_tail or file.read(MIB)
        try:
            piece = inflater.decompress(data, MIB)
        except zlib.error:
            break
        if not (data or piece):
            break
        size -= len(piece)
        yield piece
    if size or not inflater.eof:
        raise Refused(
            Reason.UNREADABLE, "This compressed file is damaged.", "Copy it again from its source."
        )


def _is_only_header(file: BinaryIO, file_size: int) -> bool:
    """Whether the content describes pixels, and ends before them. Inflates only up to there.

    Raises:
        Refused: the content is no DICOM file, or its header is malformed.
    """
    start = SIZE_BYTES + 2
    window = InflatedWindow(file_reader(file, start, file_size - start), file_size - start)
    head = window.peek(META_BYTES)
    meta = read_file_meta(head, whole=len(head) < META_BYTES)
    if meta is None or meta.transfer_syntax in DEFLATED_SYNTAXES:
        return False
    window.skip(meta.offset)
    scanner = ScannerUpToPixels(window, "latin_1")
    record = scanner.run({BITS_ALLOCATED: "US"}, meta.transfer_syntax)
    return BITS_ALLOCATED in record and window.ended()
