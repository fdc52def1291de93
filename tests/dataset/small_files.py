"""Builds small DICOM files from bytes, so that tests can damage them anywhere."""

import hashlib
import struct
from collections.abc import Iterator, Mapping
from functools import cache
from importlib.util import find_spec
from pathlib import Path

from meshpacs.archive.archive import Archive
from meshpacs.archive.contents import Contents
from meshpacs.archive.index.writer import StoreResult
from meshpacs.archive.writers.instance_writer import AnnouncedInstance
from meshpacs.common.ids import Digest
from meshpacs.common.instances import Content
from meshpacs.dataset.attributes import attribute_by_keyword
from meshpacs.dataset.part10 import make_file_meta
from meshpacs.transcoding.element_writer import rewrite

CT = "1.2.840.10008.5.1.4.1.1.2"
IMPLICIT = "1.2.840.10008.1.2"
EXPLICIT = "1.2.840.10008.1.2.1"
BIG = "1.2.840.10008.1.2.2"
DEFLATED = "1.2.840.10008.1.2.1.99"
LONG = frozenset({"OB", "OW", "SQ", "UN", "UT", "UC", "UR"})
PIXELS = 0x7FE0_0010


def tag_of(keyword: str) -> int:
    found = attribute_by_keyword(keyword)
    assert found is not None, keyword
    return found.tag


def element(tag: int, vr: str, value: bytes, syntax: str = EXPLICIT, length: int = -1) -> bytes:
    """One element. `length` replaces the length in its header."""
    order = ">" if syntax == BIG else "<"
    if len(value) % 2:
        value += b"\0" if vr in {"UI", "OB", "UN"} else b" "
    said = len(value) if length < 0 else length
    group, number = tag >> 16, tag & 0xFFFF
    if syntax == IMPLICIT:
        return struct.pack("<HHL", group, number, said) + value
    head = struct.pack(f"{order}HH", group, number) + vr.encode()
    if vr in LONG:
        return head + b"\0\0" + struct.pack(f"{order}L", said) + value
    return head + struct.pack(f"{order}H", said) + value


def item(*elements: bytes, undefined: bool = False, order: str = "<") -> bytes:
    body = b"".join(elements)
    if undefined:
        end = struct.pack(f"{order}HHL", 0xFFFE, 0xE00D, 0)
        return struct.pack(f"{order}HHL", 0xFFFE, 0xE000, 0xFFFFFFFF) + body + end
    return struct.pack(f"{order}HHL", 0xFFFE, 0xE000, len(body)) + body


ITEM_END = struct.pack("<HHL", 0xFFFE, 0xE00D, 0)
SEQUENCE_END = struct.pack("<HHL", 0xFFFE, 0xE0DD, 0)


def dataset(
    sop: str = "1.2.3",
    study: str = "1.2.3.1",
    series: str = "1.2.3.1.1",
    *,
    syntax: str = EXPLICIT,
    pixels: bytes = b"\1\2\3\4",
    more: Mapping[int, tuple[str, bytes]] | None = None,
    **texts: str,
) -> bytes:
    """A data set with attributes by keyword as text, and `more` by tag with VR and bytes."""
    uids = {
        "SOPClassUID": CT, "SOPInstanceUID": sop, "StudyInstanceUID": study,
        "SeriesInstanceUID": series,
    }  # fmt: skip
    found: dict[int, tuple[str, bytes]] = {}
    for keyword, text in {**uids, "Modality": "CT", **texts}.items():
        known = attribute_by_keyword(keyword)
        assert known is not None, keyword
        found[known.tag] = (known.vr, text.encode("latin_1"))
    found.update(more or {})
    parts = [element(tag, vr, raw, syntax) for tag, (vr, raw) in sorted(found.items())]
    return b"".join(parts) + (element(PIXELS, "OW", pixels, syntax) if pixels else b"")


def without_originals(data: bytes) -> bytes:
    """A data set in explicit little endian without Original Attributes Sequence."""
    return bytes(rewrite(data, EXPLICIT, EXPLICIT, {0: {0x0400_0561: None}}))


def part10(data: bytes, syntax: str = EXPLICIT, sop: str = "1.2.3", sop_class: str = CT) -> bytes:
    return make_file_meta(sop_class, sop, syntax) + data


def instance(sop: str = "1.2.3", *, syntax: str = EXPLICIT, **what: object) -> bytes:
    """A whole file."""
    return part10(dataset(sop, syntax=syntax, **what), syntax, sop)  # type: ignore[arg-type]


def take(archive: Archive, file: bytes, *, step: int = 1 << 20, own: bool = True) -> StoreResult:
    """Store a file in the archive, in pieces of `step` bytes."""
    with archive.write_instance(own=own) as arrival:
        for start in range(0, len(file), step):
            arrival.write(memoryview(file)[start : start + step])
        return arrival.commit()


def store(archive: Archive, data: bytes, sop: str, syntax: str = EXPLICIT) -> StoreResult:
    """Store a data set without file meta information, as C-STORE does."""
    with archive.write_instance(AnnouncedInstance(CT, sop, syntax, "MODALITY")) as arrival:
        arrival.write(data)
        return arrival.commit()


def blobs(folder: Path) -> list[Path]:
    return sorted(p for name in ("blobs", "fetched") for p in (folder / name).rglob("*.dcm"))


def stored_file(archive: Archive, root: Digest, syntax: str = "") -> tuple[Path, int, Content]:
    """A content's file, the data set's offset in it, and the content."""
    found = Contents(archive)._get(root, syntax)
    return archive._storage.blobs.path(found.name), found.offset, found.content


def sha256(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


@cache
def corpus() -> tuple[Path, ...]:
    """Every test file of pydicom and pydicom-data that is installed."""
    found: list[Path] = []
    for package in ("pydicom", "data_store"):
        spec = find_spec(package)
        assert spec is not None
        assert spec.origin is not None
        folder = Path(spec.origin).parent / "data"
        found += sorted(p for p in folder.rglob("*") if p.is_file() and p.suffix[:3] != ".py")
    return tuple(found)


def fragments(data: bytes, size: int) -> Iterator[bytes]:
    for start in range(0, len(data), size):
        yield data[start : start + size]
