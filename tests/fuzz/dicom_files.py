"""Mutated DICOM files, imported into an archive.

Samples are the files of the packages pydicom and pydicom-data. Changes are to headers, lengths,
VRs, sequences, character sets, transfer syntaxes and deflated data; or a file is put into a zip
file, or is a DICOMDIR.
"""

import io
import shutil
import struct
import zipfile
import zlib
from collections.abc import Callable, Sequence
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from random import Random
from tempfile import mkdtemp

from meshpacs.archive.archive import INDEX_FILE, Archive
from meshpacs.archive.file_import.importer import Importer
from meshpacs.archive.file_import.views import ImportStatus
from meshpacs.common.errors import Refused
from meshpacs.dataset.attributes import Level
from meshpacs.dataset.encoding import LONG_VRS, SHORT_VRS
from meshpacs.dataset.part10 import make_file_meta, read_file_meta
from meshpacs.dataset.uids import DEFLATED, EXPLICIT_BIG, EXPLICIT_LITTLE
from meshpacs.query.query import Query
from tests.fuzz.mutations import scramble
from tests.fuzz.samples import ENTRY, SampleNode, element
from tests.fuzz.targets import Target

DIRECTORY = "DICOMDIR"


class DicomFiles(Target):
    """An archive that imports mutated files, some together."""

    inputs_per_run = 20

    def __init__(self, node: SampleNode, draw: Random) -> None:
        super().__init__(node, draw)
        self._folder = Path(mkdtemp(dir=node.folder))
        self._archive = Archive.open(self._folder / "archive")

    def run(self) -> list[str]:
        """Import some files. Each must be stored, or refused with a reason."""
        folder = self._folder / "import"
        unreported = dict(self._write_file(folder, number) for number in range(self.inputs_per_run))
        # Each file is named, because an import reads a DICOMDIR only if it is named itself.
        paths = [Path(path) for path in unreported]
        outcomes = []
        self.input = b""
        try:
            for imported in Importer(self._archive, paths, workers=1):
                path = imported.name.partition("!")[0].partition(": ")[0]
                data = unreported.pop(path, b"")
                reason = f" ({imported.reason.value})" if imported.reason else ""
                outcomes.append(f"{imported.taken.value}{reason}")
                if (
                    imported.taken in {ImportStatus.STORED, ImportStatus.CONFLICT}
                    and imported.result is None
                ):
                    self.input = data
                    raise AssertionError(f"{path} is stored without a verdict")
        finally:
            self.input = self.input or next(iter(unreported.values()), b"")
            shutil.rmtree(folder)
        # A zip file without files has no outcome.
        missing = [path for path in unreported if not path.endswith(".zip")]
        assert not missing, f"no outcome for {missing}"
        return outcomes

    def _write_file(self, folder: Path, number: int) -> tuple[str, bytes]:
        """Each file has its own folder, so that a DICOMDIR can name a file beside it."""
        suffix, data = mutated_file(self.draw)
        path = folder / f"{number:02}" / (suffix if suffix == DIRECTORY else f"file{suffix}")
        path.parent.mkdir(parents=True)
        path.write_bytes(data)
        if suffix == DIRECTORY:
            (path.parent / "CT1").write_bytes(data[:1000])
        return str(path), data

    def finish(self) -> None:
        """Open the archive again, then rebuild its index: both must show the same instances."""
        self.input = b""
        before = stored_instances(self._archive)
        left = list((self._archive.folder / "arriving").iterdir())
        self._archive.close()
        assert not left, f"{len(left)} files are left in arriving/"
        with Archive.open(self._archive.folder) as archive:
            assert stored_instances(archive) == before, "a restart shows other instances"
        for path in self._archive.folder.glob(f"{INDEX_FILE}*"):
            path.unlink()
        with Archive.open(self._archive.folder) as archive:
            assert stored_instances(archive) == before, "a rebuilt index has other instances"
        shutil.rmtree(self._folder)


def stored_instances(archive: Archive) -> set[str]:
    """The SOP Instance UIDs of all instances."""
    studies = archive.search(Query(Level.STUDY, limit=1_000_000)).rows
    return {
        entry.sop_uid
        for row in studies
        for state in row.studies
        for entry in archive.study_entries(state.study_uid)
    }


# ---------------------------------------------------------------- samples


LARGEST_SAMPLE_BYTES = 96 * 1024
"""Larger files lose most of their pixel data, which would take most of the time."""


@cache
def sample_files() -> tuple[bytes, ...]:
    """Every file of pydicom and pydicom-data."""
    found: list[bytes] = []
    for package in ("pydicom", "data_store"):
        spec = find_spec(package)
        if spec is not None and spec.origin is not None:
            folder = Path(spec.origin).parent / "data"
            paths = sorted(p for p in folder.rglob("*") if p.is_file() and p.suffix[:3] != ".py")
            found += [_without_pixels(path.read_bytes()) for path in paths]
    return tuple(found)


def _without_pixels(data: bytes) -> bytes:
    """Cut the pixel data of a large file to 64 bytes."""
    at = data.rfind(b"\xe0\x7f\x10\x00", 0, LARGEST_SAMPLE_BYTES)
    if len(data) <= LARGEST_SAMPLE_BYTES or at < 0:
        return data
    explicit = data[at + 4 : at + 6] in {b"OW", b"OB"}
    length_at = at + (8 if explicit else 4)
    if explicit and data[length_at : length_at + 4] == b"\xff\xff\xff\xff":
        return data[:LARGEST_SAMPLE_BYTES]
    return data[:length_at] + struct.pack("<L", 64) + data[length_at + 4 : length_at + 68]


# ---------------------------------------------------------------- elements


LENGTHS = (0, 1, 2, 7, 8, 12, 255, 256, 65_534, 65_535, 65_536, 65_537, 2**20, 2**24, 2**31 - 1,
           2**31, 2**32 - 2, 2**32 - 1)  # fmt: skip
VRS = (*sorted(LONG_VRS | SHORT_VRS), b"ZZ", b"\0\0", b"  ", b"sq", b"UN")


def mutated_file(draw: Random) -> tuple[str, bytes]:
    """The suffix or name that the file needs, and its content."""
    data = draw.choice(sample_files())
    mutation = draw.choice(MUTATIONS)
    changed = mutation(data, draw)
    if mutation is _zip_file:
        return ".zip", changed
    if mutation is _directory:
        return DIRECTORY, changed
    return ".dcm", _any_bytes(changed, draw) if draw.random() < 0.1 else changed


def _any_bytes(data: bytes, draw: Random) -> bytes:
    return scramble(data, draw, draw.choice(sample_files()))


def _header(data: bytes, draw: Random) -> bytes:
    """Change bytes near the start, where the elements are."""
    size = min(len(data), draw.choice((200, 400, 1000, 4000)))
    return scramble(data[:size], draw, data) + data[size:]


def _data_set_offset(data: bytes) -> int:
    try:
        preface = read_file_meta(data, whole=True, directory=True)
    except Refused:
        return 0
    return preface.offset if preface else 0


def _length_field(data: bytes, at: int) -> tuple[int, int]:
    """Offset and size of the length of the element at `at`."""
    vr = data[at + 4 : at + 6]
    if vr in SHORT_VRS:
        return at + 6, 2
    return at + (8 if vr in LONG_VRS else 4), 4


def _element_offsets(data: bytes) -> list[int]:
    """Where elements begin, as far as the file can be read. Sequences are entered."""
    at = _data_set_offset(data)
    end = min(len(data), at + 20_000)
    found = []
    while at + 8 <= end:
        found.append(at)
        field, size = _length_field(data, at)
        length = int.from_bytes(data[field : field + size], "little")
        entered = data[at + 4 : at + 6] == b"SQ" or length >= len(data)
        at = field + size + (0 if entered else length)
    return found or [0]


def _lengths(data: bytes, draw: Random) -> bytes:
    """Give elements a wrong length."""
    changed = bytearray(data)
    offsets = _element_offsets(data)
    for _ in range(draw.choice((1, 1, 2, 5))):
        at, size = _length_field(data, draw.choice(offsets))
        length = int.from_bytes(data[at : at + size], "little")
        wrong = draw.choice((length + draw.choice((-2, -1, 1, 2)), len(data) - at, *LENGTHS))
        changed[at : at + size] = (wrong % 256**size).to_bytes(size, "little")
    return bytes(changed)


def _representations(data: bytes, draw: Random) -> bytes:
    """Give elements another VR, or an unknown one."""
    changed = bytearray(data)
    offsets = _element_offsets(data)
    for _ in range(draw.choice((1, 3, 20))):
        at = draw.choice(offsets)
        changed[at + 4 : at + 6] = draw.choice(VRS)
    return bytes(changed)


def _sequences(data: bytes, draw: Random) -> bytes:
    """Insert nested sequences with defined, undefined and wrong lengths."""
    inside = draw.randbytes(draw.choice((0, 8, 30)))
    explicit = draw.random() < 0.6
    for _ in range(draw.choice((1, 2, 31, 32, 33, 40, 500))):
        inside = _sequence(inside, draw, explicit=explicit)
    at = draw.choice(_element_offsets(data))
    return data[:at] + inside + data[at:]


def _sequence(inside: bytes, draw: Random, *, explicit: bool) -> bytes:
    """A Referenced Image Sequence (0008,1140), which any data set may have. 3 % are damaged."""
    defined = draw.random() < 0.5
    length = len(inside) if draw.random() < 0.97 else draw.choice(LENGTHS)
    item = b"\xfe\xff\x00\xe0" + struct.pack("<L", length if defined else 2**32 - 1) + inside
    if not defined and draw.random() < 0.97:
        item += b"\xfe\xff\x0d\xe0\0\0\0\0"
    if len(item) < 5000 and draw.random() < 0.2:
        item *= 2
    vr = (draw.choice((b"SQ", b"SQ", b"SQ", b"UN", b"OB")) + b"\0\0") if explicit else b""
    if draw.random() < 0.5:
        return b"\x08\x00\x40\x11" + vr + struct.pack("<L", len(item)) + item
    end = b"\xfe\xff\xdd\xe0\0\0\0\0" if draw.random() < 0.97 else b""
    return b"\x08\x00\x40\x11" + vr + b"\xff\xff\xff\xff" + item + end


# ---------------------------------------------------------------- texts


CHARSETS = (
    b"", b"ISO_IR 100", b"ISO_IR 192", b"GB18030", b"GBK", b"ISO_IR 13", b"ISO_IR 166",
    b"\\ISO 2022 IR 87", b"ISO 2022 IR 13\\ISO 2022 IR 87\\ISO 2022 IR 159", b"\\ISO 2022 IR 149",
    b"\\ISO 2022 IR 58", b"ISO_IR 999", b"UTF-8", b"\\\\\\", b"\xff\xfe", b"ISO_IR 192\\" * 60,
)  # fmt: skip
ESCAPES = (b"\x1b", b"\x1b$B", b"\x1b$(D", b"\x1b$)C", b"\x1b$)A", b"\x1b(J", b"\x1b(B", b"\x1b-F",
           b"\x1b)I", b"\x1b%G")  # fmt: skip


def _characters(data: bytes, draw: Random) -> bytes:
    """Insert a character set and texts that do not conform to it."""
    elements = [element(0x0008_0005, b"CS", draw.choice(CHARSETS))]
    for tag, vr in (
        (0x0008_0081, b"ST"), (0x0008_1030, b"LO"), (0x0010_0010, b"PN"), (0x0010_0020, b"LO"),
        (0x0010_0030, b"DA"), (0x0020_0013, b"IS"),
    ):  # fmt: skip
        if draw.random() < 0.5:
            elements.append(element(tag, vr, _text(draw)))
    offsets = _element_offsets(data)
    at = offsets[min(len(offsets) - 1, draw.choice((0, 1, 3, 10)))]
    return data[:at] + b"".join(elements) + data[at:]


def _text(draw: Random) -> bytes:
    size = draw.choice((0, 3, 20, 200, 3000, 32_000))
    text = b""
    while len(text) < size:
        text += draw.choice(
            (draw.choice(ESCAPES), draw.randbytes(9), b"^", b"=", b"\\", b"\x81\\" * 50, b"\0",
             b"abc" * 30, b"\xff" * 40, "\u6885".encode(), b"99999999999999999999", b"-")
        )  # fmt: skip
    return text[:size]


# ---------------------------------------------------------------- transfer syntaxes and containers


def _syntaxes(data: bytes, draw: Random) -> bytes:
    """Declare another transfer syntax, or none that exists."""
    syntax = draw.choice(
        (EXPLICIT_LITTLE, EXPLICIT_BIG, DEFLATED, "1.2.840.10008.1.2", "1.2.840.113619.5.2",
         "1.2.840.10008.1.2.4.50", "1..2", "../../x", "1" * 65, "", "1.2.840.10008.1.3.10")
    )  # fmt: skip
    sop_class = draw.choice((ENTRY.sop_class, "1.2.840.10008.1.3.10"))
    sop_uid = draw.choice(("1.2.3", "", "..", "a/b", "x" * 64))
    return make_file_meta(sop_class, sop_uid, syntax) + data[_data_set_offset(data) :]


def _deflated(data: bytes, draw: Random) -> bytes:
    """Deflate the data set, then damage the stream; or let it expand to up to a gigabyte."""
    kind = draw.randrange(8)
    inside = (_sequences(data, draw) if kind == 1 else data)[_data_set_offset(data) :]
    compressor = zlib.compressobj(draw.choice((1, 9)) if kind else 1, wbits=-15)
    stream = compressor.compress(inside)
    if kind == 0:
        megabytes = draw.choice((1, 64, 128, 1024))
        stream += compressor.compress(b"\x10\0\x00\x40UT\0\0" + struct.pack("<L", megabytes << 20))
        stream += b"".join(compressor.compress(bytes(1 << 20)) for _ in range(megabytes))
    stream += compressor.flush()
    if kind == 2:
        stream = stream[: draw.randrange(len(stream) + 1)]
    elif kind in {3, 4}:
        stream = scramble(stream, draw)
    elif kind == 5:
        stream += draw.randbytes(draw.choice((1, 100, 70_000)))
    return make_file_meta(ENTRY.sop_class, "1.2.3", DEFLATED) + stream


def _zip_file(data: bytes, draw: Random) -> bytes:
    """A zip file of some samples, damaged at its start, its end or anywhere."""
    buffer = io.BytesIO()
    method = draw.choice(
        (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA)
    )
    with zipfile.ZipFile(buffer, "w", method) as packed:
        for number in range(draw.choice((0, 1, 1, 3))):
            name = draw.choice(
                ("a.dcm", "../up.dcm", "/outside/x", "a/" * 50 + "x", "\x1b[2J", "C:\\x", "п")
            )
            with packed.open(f"{name}{number}", "w") as file:
                file.write((draw.choice(sample_files()) if number else data)[:LARGEST_SAMPLE_BYTES])
                if method and draw.random() < 0.05:
                    for _ in range(draw.choice((4, 65))):
                        file.write(bytes(1 << 20))
    raw = buffer.getvalue()
    match draw.randrange(4):
        case 0:
            return raw
        case 1:
            return scramble(raw, draw)
        case 2:
            at = max(0, len(raw) - draw.choice((22, 100, 200)))
            return raw[:at] + scramble(raw[at:], draw)
        case _:
            return scramble(raw[:60], draw) + raw[60:]


FILE_IDS = (
    b"CT1", b"ct1", b"..", b"..\\..\\OUTSIDE\\CT1", b"/outside/CT1", b"A\0B", b"X" * 300,
    b"\\".join([b"A"] * 500), b"C:\\X", b"", b"\\", b"\xff\xfe", b".", b"CT1\\CT1",
)  # fmt: skip


def _directory(data: bytes, draw: Random) -> bytes:
    """A DICOMDIR that names missing or forbidden files in Referenced File ID (0004,1500)."""
    directories = [file for file in sample_files() if b"1.2.840.10008.1.3.10" in file[:400]]
    data = draw.choice(directories or [data])
    at = 0
    while draw.random() < 0.9 and (at := data.find(b"\x04\0\0\x15CS", at + 1)) >= 0:
        if draw.random() < 0.2:
            size = int.from_bytes(data[at + 6 : at + 8], "little")
            file_id = element(0x0004_1500, b"CS", draw.choice(FILE_IDS))
            data = data[:at] + file_id + data[at + 8 + size :]
    return _lengths(data, draw) if draw.random() < 0.4 else data


MUTATIONS: Sequence[Callable[[bytes, Random], bytes]] = (
    _any_bytes, _header, _header, _lengths, _lengths, _representations, _sequences, _sequences,
    _characters, _characters, _deflated, _syntaxes, _zip_file, _directory,
)  # fmt: skip
