"""Finds single frames in the pixels of a data set, without reading the others.

Native frames follow each other without a gap (PS3.5 8.1.1), so those with one bit for each sample
need not begin at a byte. Compressed frames have one or more fragments each (PS3.5 A.4). The Basic
or the Extended Offset Table says where they begin. Without a usable table, that follows from the
number of fragments or the first bytes of each. A video is one stream for all frames.
"""

import struct
from array import array
from collections.abc import Iterator, Sequence

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_CONVERTED_BYTES, MAX_HEADER_BYTES
from meshpacs.common.structs import Frozen, field
from meshpacs.dataset import uids
from meshpacs.dataset.attributes import first_text
from meshpacs.dataset.byte_stream import FileWindow, Read
from meshpacs.dataset.dicom_json import tag_text
from meshpacs.dataset.encoding import ITEM, SEQUENCE_END, UNDEFINED, element_header, write_element
from meshpacs.dataset.header_scanner import PIXELS, HeaderScanner, Wanted
from meshpacs.dataset.irregular_values import integer_in, numbers_in
from meshpacs.transcoding.element_writer import WORDS, in_byte_order, rewrite

EXTENDED_TABLE = 0x7FE00001

PIXEL_VRS = {0x7FE00008: b"OF", 0x7FE00009: b"OD", 0x7FE00010: b"OW"}

MAX_FRAMES = 10_000_000
"""Maximum Number of Frames in one data set. The largest slide images have a million."""

MAX_TABLE_BYTES = 8 * MAX_FRAMES

KEPT_HEADER_BYTES = 2048
"""An index keeps the elements of `DISPLAY_TAGS` in memory up to this size.

Headers with overlays or functional groups are larger.
"""

DISPLAY_TAGS = (
    *(0x0008_2144, 0x0018_0040, 0x0018_1063),  # frame rates
    0x0008_9205,  # Pixel Presentation
    *(0x0018_1164, 0x0018_2010),  # pixel spacings
    *range(0x0028_0002, 0x0028_0126),  # the pixels' format, spacing and padding
    *range(0x0028_1050, 0x0028_1225),  # window, rescaling and palettes
    *(0x0028_3000, 0x0028_3010, 0x2050_0020),  # modality, VOI and presentation LUT
    *(0x5200_9229, 0x5200_9230),  # functional groups
    *(
        overlay << 16 | element
        for overlay in range(0x6000, 0x6020, 2)
        for element in (0x10, 0x11, 0x15, 0x40, 0x50, 0x51, 0x100, 0x102, 0x3000)
    ),
)
"""The attributes that say how pixels are shown. `rendering/` gets no others."""

_DISPLAY: Wanted = {tag: {} for tag in DISPLAY_TAGS}
"""`DISPLAY_TAGS` requested as sequences, which makes the scanner's fast path stop at them."""

DESCRIPTION: Wanted = {
    0x00280002: "US",  # Samples per Pixel
    0x00280004: "CS",  # Photometric Interpretation
    0x00280006: "US",  # Planar Configuration
    0x00280008: "IS",  # Number of Frames
    0x00280010: "US",  # Rows
    0x00280011: "US",  # Columns
    0x00280100: "US",  # Bits Allocated
    0x00280101: "US",  # Bits Stored
    0x00280102: "US",  # High Bit
    0x00280103: "US",  # Pixel Representation
    0x00286010: "US",  # Representative Frame Number
}

WINDOW: Wanted = {0x00281050: "DS", 0x00281051: "DS"}
"""Window Center and Window Width."""

FIRST_BYTES = {
    **dict.fromkeys(uids.JPEGS, (b"\xff\xd8",)),
    **dict.fromkeys(uids.WAVELETS, (b"\xff\x4f", b"\0\0\0\x0cjP")),
}
"""How a compressed frame begins: with SOI of JPEG, with SOC of JPEG 2000 or its file format."""

Piece = tuple[int, int]
"""A range of bytes: its position in the data set, and its length."""


class Frame(Frozen):
    """The location of one frame in a data set."""

    pieces: tuple[Piece, ...]
    """The ranges of the frame's bytes, in order."""
    skipped_bits: int = 0
    """Bits of the first byte, or big-endian word, that belong to the frame before."""
    bits: int = 0
    """The size in bits of a frame that is not aligned to bytes or words; otherwise 0."""
    big_endian: bytes = b""
    """VR of a value whose words have to be swapped; empty if they are little endian."""

    @property
    def size(self) -> int:
        """Number of bytes of the frame alone."""
        return -(-self.bits // 8) if self.bits else sum(length for _, length in self.pieces)

    @property
    def is_plain(self) -> bool:
        """Whether the frame's stored bytes can be sent unchanged."""
        return not self.bits and not self.big_endian

    def convert(self, stored: bytes) -> bytes:
        """Convert the frame's stored bytes into the frame alone, in little endian."""
        if self.big_endian:
            stored = bytes(in_byte_order(self.big_endian, memoryview(stored), ">", "<"))
        if not self.bits:
            return stored
        # The first pixel is in the lowest bit (PS3.5 8.1.1).
        number = int.from_bytes(stored, "little") >> self.skipped_bits
        return (number & ((1 << self.bits) - 1)).to_bytes(-(-self.bits // 8), "little")


class FrameIndex:
    """The locations of the frames of one data set. It keeps no pixels, and threads may share it."""

    def __init__(self, read: Read, size: int, transfer_syntax: str) -> None:
        """Read the header of a data set that is not deflated and has `size` bytes.

        Raises:
            Refused: it has no pixels, or is malformed.
        """
        scanner = _PixelScanner(FileWindow(read, size))
        self._record = scanner.run({**DESCRIPTION, **WINDOW}, transfer_syntax)
        if scanner.pixels is None:
            raise Refused(Reason.MALFORMED, "The instance has no pixels.", "Retrieve it whole.")
        self._syntax = transfer_syntax
        self._size = size
        self._pixels = scanner.pixels
        self.count = self._number(0x00280008, 1) or 1
        """Number of frames."""
        if not 0 < self.count <= MAX_FRAMES:
            raise Refused(Reason.MALFORMED, f"The instance's number of frames is {self.count}.")
        self.representative = min(self._number(0x00286010, 0) or (self.count + 1) // 2, self.count)
        """The Representative Frame Number, or else that of the frame in the middle."""
        self.rows = self._number(0x00280010, 0)
        self.pixels = self.rows * self._number(0x00280011, 0)
        """Number of pixels of one frame."""
        self._encapsulated = self._pixels.length == UNDEFINED
        self._starts: Sequence[int] = ()
        """Position of the first fragment of each encapsulated frame."""
        if self._encapsulated:
            self._starts = self._find_starts(read, size, scanner.table)
        self._kept_header = b""
        self.memory_bytes = 2 * KEPT_HEADER_BYTES + 8 * len(self._starts)
        """About how much memory this index takes."""

    @property
    def is_native(self) -> bool:
        """Whether the frames have equal sizes, so that `frame` reads nothing."""
        return not self._encapsulated

    @property
    def is_compressed(self) -> bool:
        """Whether the frames have to be decoded."""
        return self._encapsulated and self._syntax != uids.ENCAPSULATED_UNCOMPRESSED

    @property
    def is_video(self) -> bool:
        """Whether all frames are one stream."""
        return self._syntax in uids.VIDEOS

    @property
    def has_independent_rows(self) -> bool:
        """Whether any row can be read and shown without the others: native greys with a window.

        Without a window, black and white are the lowest and the highest value of all rows.
        """
        center, width = (numbers_in(map(str, self._record.get(tag, ()))) for tag in WINDOW)
        return (
            self.is_native
            and self._pixels.order == "<"
            and first_text(self._record, 0x00280004).startswith("MONOCHROME")
            and (self._number(0x00280002, 1), self._number(0x00280100, 0)) in ((1, 8), (1, 16))
            and bool(center and width and width[0] > 0)
        )

    def _number(self, tag: int, default: int) -> int:
        values = self._record.get(tag)
        number = integer_in(str(values[0])) if values else default
        if number is None:
            raise Refused(Reason.MALFORMED, f"{tag_text(tag)} is not a number.")
        return number

    def frame(self, read: Read, number: int) -> Frame:
        """Find a frame by its number, from 1. For a video, the frame is the whole stream.

        Raises:
            Refused: the pixels are malformed.
        """
        if not self._encapsulated:
            return self._native_frame(number - 1)
        start = self._starts[number - 1]
        end = self._starts[number] if number < len(self._starts) else None
        return Frame(tuple(self._fragments(read, start, end)))

    # ------------------------------------------------------------ native frames

    def _native_frame(self, index: int) -> Frame:
        pixels = self._pixels
        samples = self._number(0x00280002, 0) or samples_of(first_text(self._record, 0x00280004))
        sample_bits = self._number(0x00280100, 16)
        bits = self._number(0x00280010, 0) * self._number(0x00280011, 0) * samples * sample_bits
        if shares_chroma(first_text(self._record, 0x00280004), bits * self.count, pixels.length):
            bits = bits * 2 // 3
        if not bits or bits * self.count > pixels.length * 8:
            raise Refused(
                Reason.MALFORMED,
                f"Its {pixels.length} bytes of pixels do not match its rows, columns and frames.",
                "Retrieve the whole instance.",
            )
        big_endian = pixels.vr if pixels.order == ">" and pixels.vr in WORDS else b""
        unit = 8 * struct.calcsize(WORDS[big_endian]) if big_endian else 8
        first = index * bits
        after = (index + 1) * bits
        start = first // unit * unit
        end = -(-after // unit) * unit
        return Frame(
            ((pixels.start + start // 8, (end - start) // 8),),
            first - start,
            bits if (start, end) != (first, after) else 0,
            big_endian,
        )

    # ------------------------------------------------------------ compressed frames

    def _find_starts(self, read: Read, size: int, table: Piece | None) -> Sequence[int]:
        """Where each frame begins, by a table if there is a usable one."""
        basic_start = self._pixels.start + 8
        tag, length = self._item(read, self._pixels.start)
        if tag != ITEM or length > MAX_TABLE_BYTES:
            raise Refused(Reason.MALFORMED, "Its compressed pixels have no offset table.")
        first = basic_start + length
        if self.count == 1 or self.is_video:
            return (first,)
        offsets = array("Q")
        if table is not None:
            offsets = _numbers("Q", read(*table))
        if not len(offsets) and length:
            offsets = _numbers("I" if array("I").itemsize == 4 else "L", read(basic_start, length))
        if self._is_usable(read, size - first, first, offsets):
            return array("Q", (first + offset for offset in offsets))
        return self._search_starts(read, first)

    def _is_usable(self, read: Read, size: int, first: int, offsets: Sequence[int]) -> bool:
        """Whether a table can be right. Offsets of 32 bits overflow in images beyond 4 GiB."""
        return (
            len(offsets) == self.count
            and offsets[0] == 0
            and all(map(int.__lt__, offsets, offsets[1:]))
            and offsets[-1] < size
            and self._item(read, first + offsets[-1])[0] == ITEM
        )

    def _search_starts(self, read: Read, first: int) -> Sequence[int]:
        """Read the beginning of each fragment."""
        fragments = array("Q")
        starts = array("Q")
        begins = FIRST_BYTES.get(self._syntax, ())
        for start, length in self._fragments(read, first, None):
            fragments.append(start - 8)
            if begins and read(start, min(length, 8)).startswith(begins):
                starts.append(start - 8)
        for found in (fragments, starts):
            if len(found) == self.count:
                return found
        raise Refused(
            Reason.MALFORMED,
            f"Its {self.count} frames have {len(fragments)} fragments, and no table says which.",
            "Retrieve the whole instance.",
        )

    def _fragments(self, read: Read, start: int, end: int | None) -> "list[Piece]":
        """The contents of the fragments from one position to another, or to the last."""
        found: list[Piece] = []
        at = start
        while end is None or at < end:
            tag, length = self._item(read, at)
            if tag == SEQUENCE_END:
                break
            if tag != ITEM or length == UNDEFINED:
                raise Refused(Reason.MALFORMED, f"There is no fragment of pixels at byte {at}.")
            found.append((at + 8, length))
            at += 8 + length
        return found

    @staticmethod
    def _item(read: Read, at: int) -> tuple[int, int]:
        """Tag and length of an item; compressed pixels are always little endian."""
        head = read(at, 8)
        if len(head) < 8:
            raise Refused(Reason.TRUNCATED, "The data set ends within its pixels.")
        group, element, length = struct.unpack("<HHL", head)
        return group << 16 | element, length

    def single(self, frame: bytes) -> bytes:
        """Build a data set with one compressed frame and the attributes that describe it.

        It is in explicit little endian.
        """
        described = {**self._record, 0x00280008: ("1",)}
        elements = [
            write_element(tag, vr, _raw(vr, described[tag]), explicit=True)
            for tag, vr in DESCRIPTION.items()
            if isinstance(vr, str) and described.get(tag)
        ]
        return b"".join((*elements, *_encapsulated([frame])))

    def _header(self, read: Read) -> bytes:
        """The elements of `DISPLAY_TAGS`, in explicit little endian."""
        if self._kept_header:
            return self._kept_header
        scanner = _DisplayScanner(FileWindow(read, self._size))
        scanner.run(_DISPLAY, self._syntax)
        if sum(length for _, length in scanner.pieces) > MAX_HEADER_BYTES:
            what = "The attributes of its pixels are too large to render."
            raise Refused(Reason.TOO_LARGE, what, "Retrieve its frames.")
        stored = b"".join(read(*piece) for piece in scanner.pieces)
        if len(stored) > KEPT_HEADER_BYTES and self._syntax == uids.EXPLICIT_LITTLE:
            return stored  # rewriting the functional groups takes longer than rendering
        header = bytes(rewrite(stored, self._syntax, uids.EXPLICIT_LITTLE))
        if len(header) <= KEPT_HEADER_BYTES:
            self._kept_header = header
        return header

    def excerpt(self, read: Read, numbers: Sequence[int], rows: Sequence[int] = ()) -> list[bytes]:
        """Build a data set, in pieces, with only these frames and their display attributes.

        It is in explicit little endian, unless the frames are compressed. If the image
        `has_independent_rows`, `rows` may select some of them.

        Raises:
            Refused: the pixels are malformed, or too large together.
        """
        frames = [self.frame(read, number) for number in numbers]
        if rows:
            width = frames[0].size // self.rows
            starts = (frame.pieces[0][0] for frame in frames)
            frames = [Frame(tuple((at + row * width, width) for row in rows)) for at in starts]
        if (size := sum(frame.size for frame in frames)) > MAX_CONVERTED_BYTES:
            raise Refused(Reason.TOO_LARGE, f"The frames have {size} bytes.")
        stored = [
            frame.convert(b"".join(read(*piece) for piece in frame.pieces)) for frame in frames
        ]
        header = self._header(read)
        if self.is_compressed:
            return [header, *_encapsulated(stored)]
        if bits := max(frame.bits for frame in frames):  # they do not end at a byte
            numbers = [int.from_bytes(frame, "little") for frame in stored]
            together = sum(number << place * bits for place, number in enumerate(numbers))
            stored = [together.to_bytes(-(-bits * len(frames) // 8), "little")]
        tag = self._pixels.tag
        size = sum(map(len, stored))
        head = element_header(tag, size + size % 2, PIXEL_VRS[tag])
        return [header, head, *stored, b"\0" * (size % 2)]


def samples_of(interpretation: str) -> int:
    """The Samples per Pixel that a Photometric Interpretation implies."""
    return 3 if interpretation.startswith(("RGB", "YBR")) else 1


def shares_chroma(interpretation: str, full_bits: int, size_bytes: int) -> bool:
    """Whether two native pixels share their chroma: Y Y Cb Cr (PS3.3 C.7.6.3.1.2).

    Some programs decompress an image and keep its label. Its pixels then have `full_bits`, the size
    of all frames with three samples for each pixel.
    """
    return interpretation.endswith("_422") and 8 * size_bytes < full_bits


def _encapsulated(frames: Sequence[bytes]) -> Iterator[bytes]:
    """Pixel Data with one fragment for each compressed frame, in pieces (PS3.5 A.4)."""
    yield element_header(0x7FE0_0010, UNDEFINED, b"OB")
    yield element_header(ITEM, 0)  # no offset table
    for frame in frames:
        padding = b"\0" * (len(frame) % 2)
        yield element_header(ITEM, len(frame) + len(padding))
        yield frame
        yield padding
    yield element_header(SEQUENCE_END, 0)


def end_of_header(read: Read, size: int, transfer_syntax: str) -> int | None:
    """The position of the pixels' element; None if there is none, or it is not the last one.

    Raises:
        Refused: the data set is malformed.
    """
    scanner = _PixelScanner(FileWindow(read, size))
    scanner.run({}, transfer_syntax)
    pixels = scanner.pixels
    if pixels is None:
        return None
    if pixels.length == UNDEFINED:
        is_last = read(size - 8, 8) == element_header(SEQUENCE_END, 0)
    else:
        is_last = pixels.start + pixels.length == size
    return pixels.head if is_last else None


def _raw(vr: str, values: Sequence[object]) -> bytes:
    if vr == "US":
        return struct.pack("<H", int(str(values[0])))
    return "\\".join(map(str, values)).encode("ascii", "replace")


def _numbers(code: str, data: bytes) -> "array[int]":
    numbers = array(code)
    numbers.frombytes(data[: len(data) - len(data) % numbers.itemsize])
    if struct.pack("=H", 1) == b"\0\1":  # pragma: no cover  # a big-endian host
        numbers.byteswap()
    return numbers


class _Pixels(Frozen):
    """The element that has the pixels."""

    tag: int
    head: int
    """Position of the element."""
    start: int
    """Position of its value."""
    length: int
    vr: bytes
    order: str


class _PixelScanner(HeaderScanner):
    """Reads the header up to the pixels, and notes where they are."""

    default: str = "ascii"
    pixels: _Pixels | None = None
    table: Piece | None = None
    """The Extended Offset Table."""

    def _element(self, position, *, top: bool) -> bool:  # type: ignore[no-untyped-def]
        """Read one element. True at the pixels, which ends the scan."""
        at = self.window.at
        if top:
            tag, vr, length = self._header(position)
            if tag in PIXELS:
                self.pixels = _Pixels(tag, at, self.window.at, length, vr or b"OW", position.order)
                return True
            if tag == EXTENDED_TABLE and length <= MAX_TABLE_BYTES:
                self.table = self.window.at, length
            self.window.at = at
        return super()._element(position, top=top)


class _DisplayScanner(_PixelScanner):
    """Also notes where the elements of `DISPLAY_TAGS` are."""

    pieces: list[Piece] = field(default_factory=list)
    _start: int | None = None
    """The position of the last element read, if it is in `DISPLAY_TAGS` and has no known length."""

    def _read_ordinary_elements(self, position) -> None:  # type: ignore[no-untyped-def]
        if position is not self.stack[0] or self._start is None:  # else `_element` notes its end
            super()._read_ordinary_elements(position)

    def _element(self, position, *, top: bool) -> bool:  # type: ignore[no-untyped-def]
        if top:
            at = self.window.at
            if self._start is not None:
                self.pieces.append((self._start, at - self._start))
                self._start = None
            tag, _, length = self._header(position)
            if tag in _DISPLAY and length != UNDEFINED:
                self._skip(position, length)
                self.pieces.append((at, self.window.at - at))
                return False
            self._start = at if tag in _DISPLAY else None
            self.window.at = at
        return super()._element(position, top=top)
