"""Generates CT images and whole archives of them. The same seed generates the same bytes.

The files are written byte by byte (PS3.10 section 7, PS3.5 section 7.1.2, explicit VR little
endian), because pydicom would take longer than what is measured with them.
"""

import math
import multiprocessing
import random
import struct
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache
from os import cpu_count
from pathlib import Path

from meshpacs.archive.archive import Archive

CT = "1.2.840.10008.5.1.4.1.1.2"
EXPLICIT = "1.2.840.10008.1.2.1"
LONG = frozenset({"OB", "OW"})

SIDE = 512
"""Width and height in pixels: 0.5 MB, as every CT slice has."""

SMALL_SIDE = 8
"""The same for archives of many instances."""

FAMILIES = (
    "Ahrens", "Behn", "Claussen", "Dreyer", "Eggers", "Feddersen", "Goedeke", "Harms", "Iversen",
    "Jessen", "Kruse", "Lührs", "Meinert", "Nissen", "Oltmanns", "Petersen", "Quast", "Reimers",
    "Stührk", "Thomsen", "Uhlig", "Voss", "Wulff", "Zander",
)  # fmt: skip
GIVEN = (
    "Anna", "Björn", "Carla", "Dirk", "Elke", "Frauke", "Gesa", "Hauke", "Ingo", "Jonna", "Kai",
    "Lasse", "Merle", "Nils", "Okka", "Peer", "Ruth", "Sönke", "Tjark", "Ute",
)  # fmt: skip

NODE_STUDIES = 10**8
"""Distance between the study numbers of two nodes, so that they have no study in common."""


@dataclass(frozen=True, slots=True)
class Study:
    """A study of one series. All its attributes follow from its number."""

    number: int

    @property
    def uid(self) -> str:
        """The Study Instance UID."""
        return _uid(1, self.number)

    @property
    def series_uid(self) -> str:
        """The Series Instance UID of its only series."""
        return _uid(2, self.number)

    def instance_uid(self, number: int) -> str:
        """The SOP Instance UID of the image with this instance number."""
        return _uid(3, self.number * 10_000 + number)

    @property
    def accession(self) -> str:
        """The Accession Number, at most 16 characters."""
        return f"A{self.number}"

    @property
    def patient_id(self) -> str:
        """The Patient ID; each patient has one study."""
        return f"P{self.number}"

    @property
    def birth_date(self) -> str:
        """The Patient's Birth Date."""
        return f"19{self.number % 100:02}0704"

    @property
    def name(self) -> str:
        """The Patient's Name, one of 48,000."""
        draw = random.Random(self.number)
        return f"{draw.choice(FAMILIES)}{draw.randrange(100):02}^{draw.choice(GIVEN)}"


def slices(
    study: Study,
    count: int,
    *,
    side: int = SIDE,
    seed: int = 0,
    first: int = 1,
    compressible: bool = True,
) -> Iterator[bytes]:
    """The DICOM files of so many images; `first` is the instance number of the first.

    Those that are not `compressible` have random pixels, and take their whole size on any line.
    """
    draw = random.Random(f"{seed}/{study.number}")
    for number in range(first, first + count):
        pixels = _pixels(draw, side) if compressible else draw.randbytes(side * side * 2)
        yield b"".join((*_head(study, number, side, {}), pixels))


def small_image(study: Study, texts: Mapping[int, str]) -> bytes:
    """The file of a study's only image. `texts` replace its usual values, by tag."""
    phantom, _ = _phantom(SMALL_SIDE)
    pixels = phantom.to_bytes(2 * SMALL_SIDE**2, "little")
    return b"".join((*_head(study, 1, SMALL_SIDE, texts), pixels))


def _pixels(draw: random.Random, side: int) -> bytes:
    """A phantom with new noise, which lossless methods compress as they do a real head CT.

    That is 2.5 times with zlib, and 4.8 times with prediction. All pixels are one integer, with 16
    bits for each, because a loop over them would take a hundred times as long.
    """
    phantom, noisy_bits = _phantom(side)
    noise = draw.getrandbits(16 * side * side) & noisy_bits
    noise += noise >> 16  # a pixel shares noise with the next one, and with that below it
    noise += noise >> 16 * side
    return (phantom + noise).to_bytes(side * side * 2, "little")


@cache
def _phantom(side: int) -> tuple[int, int]:
    """The pixels of a head in air, and for each the bits that are noise."""

    def pixel(x: float, y: float) -> tuple[int, int]:
        if math.hypot(x, y) > 1:  # outside the field of view
            return 0, 0
        if (radius := math.hypot(x / 0.7, y / 0.85)) > 1:
            return 20, 0b11
        skull = 1200 * math.exp(-(((radius - 0.9) / 0.05) ** 2))
        return round(1000 + 100 * math.cos(9 * x) * math.cos(7 * y) + skull), 0b111

    def mirrored(quarter: list[list[int]]) -> int:
        rows = [struct.pack(f"<{side}H", *reversed(row), *row) for row in quarter]
        return int.from_bytes(b"".join((*reversed(rows), *rows)), "little")

    places = [(2 * at + 1) / side for at in range(side // 2)]
    pixels = [[pixel(x, y) for x in places] for y in places]
    values, bits = (mirrored([[each[part] for each in row] for row in pixels]) for part in (0, 1))
    return values, bits


def data_set(file: bytes) -> bytes:
    """The data set of a DICOM file, after the file meta information (PS3.10 section 7.1)."""
    (length,) = struct.unpack_from("<L", file, 140)
    return file[144 + length :]


def write_slices(
    study: Study, count: int, folder: Path, *, seed: int = 0, compressible: bool = True
) -> int:
    """Write files into a new folder, and return their total size."""
    folder.mkdir(parents=True)
    size = 0
    files = slices(study, count, seed=seed, compressible=compressible)
    for number, content in enumerate(files, start=1):
        (folder / f"{number:05}.dcm").write_bytes(content)
        size += len(content)
    return size


def _head(study: Study, number: int, side: int, texts: Mapping[int, str]) -> Iterator[bytes]:
    """All bytes before the pixels."""
    sop = study.instance_uid(number)
    meta = b"".join(
        (
            _element(0x0002_0001, "OB", b"\0\1"),
            _element(0x0002_0002, "UI", CT.encode()),
            _element(0x0002_0003, "UI", sop.encode()),
            _element(0x0002_0010, "UI", EXPLICIT.encode()),
            _element(0x0002_0012, "UI", b"2.25.31"),
        )
    )
    yield bytes(128) + b"DICM" + _element(0x0002_0000, "UL", struct.pack("<L", len(meta))) + meta
    day = f"202{study.number % 6}{study.number % 12 + 1:02}{study.number % 28 + 1:02}"
    for tag, vr, text in (
        (0x0008_0005, "CS", "ISO_IR 192"),
        (0x0008_0008, "CS", "ORIGINAL\\PRIMARY\\AXIAL"),
        (0x0008_0016, "UI", CT),
        (0x0008_0018, "UI", sop),
        (0x0008_0020, "DA", day),
        (0x0008_0021, "DA", day),
        (0x0008_0030, "TM", "101500"),
        (0x0008_0050, "SH", study.accession),
        (0x0008_0060, "CS", "CT"),
        (0x0008_0070, "LO", "Nobody"),
        (0x0008_0080, "LO", "Clinic of the benchmark"),
        (0x0008_0090, "PN", "Behn^Elke"),
        (0x0008_1030, "LO", "Thorax"),
        (0x0008_103E, "LO", "Axial 1.0 mm"),
        (0x0010_0010, "PN", study.name),
        (0x0010_0020, "LO", study.patient_id),
        (0x0010_0030, "DA", study.birth_date),
        (0x0010_0040, "CS", "O"),
        (0x0018_0015, "CS", "CHEST"),
        (0x0018_0050, "DS", "1.0"),
        (0x0018_0060, "DS", "120"),
        (0x0020_000D, "UI", study.uid),
        (0x0020_000E, "UI", study.series_uid),
        (0x0020_0010, "SH", "1"),
        (0x0020_0011, "IS", "1"),
        (0x0020_0013, "IS", str(number)),
        (0x0020_0032, "DS", f"-180\\-180\\{number}"),
        (0x0020_0037, "DS", "1\\0\\0\\0\\1\\0"),
        (0x0020_0052, "UI", _uid(4, study.number)),
        (0x0028_0004, "CS", "MONOCHROME2"),
    ):
        if tag == 0x0028_0004:
            yield _element(0x0028_0002, "US", struct.pack("<H", 1))
        yield _element(tag, vr, texts.get(tag, text).encode())
    for tag, value in (
        (0x0028_0010, side),
        (0x0028_0011, side),
        (0x0028_0100, 16),
        (0x0028_0101, 16),
        (0x0028_0102, 15),
        (0x0028_0103, 0),
    ):
        yield _element(tag, "US", struct.pack("<H", value))
    yield struct.pack("<HH2sHL", 0x7FE0, 0x0010, b"OW", 0, side * side * 2)


def _element(tag: int, vr: str, value: bytes) -> bytes:
    if len(value) % 2:
        value += b"\0" if vr in {"UI", "OB"} else b" "
    head = struct.pack("<HH", tag >> 16, tag & 0xFFFF) + vr.encode()
    if vr in LONG:
        return head + struct.pack("<HL", 0, len(value)) + value
    return head + struct.pack("<H", len(value)) + value


def _uid(kind: int, number: int) -> str:
    # PS3.5 B.2 expects the integer of a UUID here. These are not, but are easy to recognize.
    return f"2.25.{kind}{number:020}"


# ---------------------------------------------------------------- archives


THREADS = 4


def stock(folder: Path, first: int, studies: int, instances: int) -> int:
    """Fill an archive with small images, without waiting for the disk. Its number of instances."""

    def put(number: int) -> None:
        for content in slices(Study(number), instances, side=SMALL_SIDE):
            with archive.write_instance(came_from="bench") as arrival:
                arrival.write(content)
                arrival.commit()

    with Archive.open(folder, sync=lambda _: None) as archive:
        with ThreadPoolExecutor(THREADS) as pool:
            list(pool.map(put, range(first, first + studies)))
        return archive.counts().instances


def stock_all(folders: Sequence[Path], studies: int, instances: int) -> None:
    """Fill several archives at once, each with studies of its own."""
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(cpu_count(), mp_context=spawn) as pool:
        work = [
            pool.submit(stock, folder, number * NODE_STUDIES, studies, instances)
            for number, folder in enumerate(folders)
        ]
        for done in work:
            done.result()
