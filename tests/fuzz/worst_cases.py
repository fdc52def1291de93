"""Input made to use as much memory or time as the limits allow, measured case by case."""

import io
import struct
import time
import tracemalloc
import zipfile
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgpack

from meshpacs.archive.file_import.media_reader import Media, UnreadableSource
from meshpacs.archive.index.instance_header import scan
from meshpacs.common.errors import MeshError
from meshpacs.common.limits import MAX_ATTRIBUTE_BYTES, MAX_CONTROL_FRAME_BYTES, MAX_FRAME_BYTES
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.uids import DEFLATED, EXPLICIT_LITTLE
from meshpacs.mesh.protocol.codec import decode
from meshpacs.mesh.transport.frames import FrameReader
from tests.fuzz.mutations import nested_lists
from tests.fuzz.samples import element

CPU_LIMIT_S = 60.0
"""Processor time for one case. The slowest takes 5 s."""

LARGEST_FRAME_MB = 160
"""An empty map is one byte in a frame, and takes 72 in memory: 64 and a reference to it."""

Case = tuple[bytes, Callable[[bytes], object]]
"""The input, and the function that reads it."""


@dataclass(frozen=True, slots=True)
class Measurement:
    """What one case has used."""

    name: str
    outcome: str
    peak_mb: float
    limit_mb: int
    cpu_s: float
    expected: bool = True
    """Whether the input was accepted, or refused with one of the product's own errors."""

    @property
    def passed(self) -> bool:
        """Whether that was so within the limits."""
        return self.expected and self.peak_mb <= self.limit_mb and self.cpu_s <= CPU_LIMIT_S

    def __str__(self) -> str:
        return (
            f"{self.name}: {self.outcome}, {self.peak_mb:.1f} of {self.limit_mb} MB, "
            f"{self.cpu_s:.2f} s"
        )


def measure(name: str) -> Measurement:
    """Read the input of one case twice, because tracing memory takes several times as long."""
    limit_mb, make = CASES[name]
    data, read = make()
    began = time.process_time()
    with suppress(Exception):  # the second time shows it
        read(data)
    cpu_s = time.process_time() - began
    tracemalloc.start()
    outcome, expected = "accepted", True
    try:
        read(data)
    except Exception as error:  # noqa: BLE001  any other error is a finding
        expected = isinstance(error, MeshError)
        outcome = type(error).__name__ if expected else repr(error)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return Measurement(name, outcome, peak / 1e6, limit_mb, cpu_s, expected)


# ---------------------------------------------------------------- frames


def _declared_frames() -> Case:
    def read(head: bytes) -> None:
        for _ in range(1000):
            list(FrameReader(MAX_FRAME_BYTES).feed(head))

    return MAX_FRAME_BYTES.to_bytes(4, "big"), read


def _unfinished_frame() -> Case:
    def read(data: bytes) -> None:
        reader = FrameReader(MAX_FRAME_BYTES)
        for at in range(0, len(data), 1000):
            list(reader.feed(data[at : at + 1000]))

    return MAX_FRAME_BYTES.to_bytes(4, "big") + bytes(MAX_FRAME_BYTES - 1), read


def _filled_frame(message_type: int, value: bytes, per_list: int, size: int) -> Case:
    """A frame full of small values, in lists as long as allowed."""
    values = b"\xdc" + struct.pack(">H", per_list) + value * per_list
    count = size // len(values)
    return bytes((message_type, 0xDC)) + struct.pack(">H", count) + values * count, decode


def _nested_maps() -> Case:
    value = b"\x80"
    for _ in range(12):
        value = b"\x81\x01\x92" + value * 2 if len(value) < 60_000 else b"\x81\x01\x91" + value
    return b"\x02" + value, decode


# ---------------------------------------------------------------- data sets


def _item(value: bytes) -> bytes:
    return struct.pack("<HHL", 0xFFFE, 0xE000, len(value)) + value


def _scanned(data: bytes, syntax: str = EXPLICIT_LITTLE) -> Case:
    return data, lambda data: scan(lambda at, n: data[at : at + n], len(data), syntax, "latin_1")


def _deflate_bomb() -> Case:
    compressor = zlib.compressobj(9, wbits=-15)
    stream = compressor.compress(b"\x09\0\x10\x10UT\0\0" + struct.pack("<L", 2**32 - 2))
    stream += b"".join(compressor.compress(bytes(1 << 20)) for _ in range(256))
    return _scanned(stream + compressor.flush(), DEFLATED)


def _elements_in_unknown() -> Case:
    inside = _item(struct.pack("<HHL", 9, 0x1010, 0) * 131_000)
    return _scanned(element(0x0009_1010, b"UN", inside) * 40)


def _items(inside: bytes) -> Case:
    """512 items in Request Attributes Sequence."""
    return _scanned(element(0x0040_0275, b"SQ", _item(inside) * 512))


# ---------------------------------------------------------------- zip files


def _zip_file(method: int, megabytes: int, count: int) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", method) as packed:
        for number in range(count):
            with packed.open(f"{number}", "w") as file:
                for _ in range(megabytes):
                    file.write(bytes(1 << 20))
    return buffer.getvalue()


def _overlapping_files() -> bytes:
    """One file of 60 MB that the central directory names 30,000 times."""
    raw = _zip_file(zipfile.ZIP_DEFLATED, 60, 1)
    at = raw.index(b"PK\1\2")
    entry, end = raw[at:-22], bytearray(raw[-22:])
    struct.pack_into("<HHL", end, 8, 30_000, 30_000, len(entry) * 30_000)
    return raw[:at] + entry * 30_000 + bytes(end)


def _read_zip_file(data: bytes) -> None:
    with TemporaryDirectory(prefix="meshpacs-fuzz-") as folder:
        path = Path(folder) / "bomb.zip"
        path.write_bytes(data)
        with Media() as media:
            for found in media.find([path]):
                if isinstance(found, UnreadableSource):
                    raise found.fault
                for _ in found.chunks():
                    pass


CASES: dict[str, tuple[int, Callable[[], Case]]] = {
    "a thousand frames declared and not sent": (1, _declared_frames),
    "a frame of 2 MiB in pieces, its last byte missing": (8, _unfinished_frame),
    "a control frame of empty maps": (
        LARGEST_FRAME_MB // 4, partial(_filled_frame, 2, b"\x80", 65_535, MAX_CONTROL_FRAME_BYTES)
    ),
    "a bulk frame of empty maps": (
        LARGEST_FRAME_MB, partial(_filled_frame, 2, b"\x80", 65_535, MAX_FRAME_BYTES)
    ),
    "a bulk frame of texts of one character": (
        LARGEST_FRAME_MB, partial(_filled_frame, 16, b"\xa2\xc3\xa9", 21_000, MAX_FRAME_BYTES)
    ),
    "lists nested a thousand deep": (
        1, lambda: (b"\x02" + msgpack.packb(nested_lists(1020)), decode)
    ),
    "maps in maps": (64, _nested_maps),
    "a deflate bomb of 256 MiB": (8, _deflate_bomb),
    "more elements than are scanned": (
        8, lambda: _scanned(struct.pack("<HH2sH", 9, 0x1010, b"LO", 0) * 4_100_000)
    ),
    "the same in values of unknown VR": (8, _elements_in_unknown),
    "a quarter of a million empty items": (
        8, lambda: _items(element(0x0032_1064, b"SQ", _item(b"") * 512))
    ),
    "32 MiB of long values in items": (
        8, lambda: _items(element(0x0040_0007, b"UT", b"x" * (MAX_ATTRIBUTE_BYTES - 8)))
    ),
    "64 KiB of second bytes that look like delimiters": (
        4, lambda: (b"\x1b" + b"\x81\\" * (MAX_ATTRIBUTE_BYTES // 2 - 1),
                    charset(("GBK",), "latin_1").text)
    ),
    "a zip of 300 files of 1 MB in 1 KB each": (
        32, lambda: (_zip_file(zipfile.ZIP_DEFLATED, 1, 300), _read_zip_file)
    ),
    "a zip of one file named 30,000 times": (64, lambda: (_overlapping_files(), _read_zip_file)),
    "a zip in bzip2 of 60 MB in 60 bytes": (
        16, lambda: (_zip_file(zipfile.ZIP_BZIP2, 60, 1), _read_zip_file)
    ),
}  # fmt: skip
"""By name: the limit in megabytes, and the function that creates the input."""
