"""Converts a data set to another transfer syntax, in memory and without any loss of its own.

`convert` changes byte order, VR encoding and deflate of a data set (PS3.5 annex A); every value
keeps its bytes (`element_writer.py`).

`decode` also replaces compressed pixels by decoded ones (PS3.5 8.2 and A.4, PS3.3 C.7.6.3.1). It
changes only the pixels and the attributes that describe their encoding: Photometric Interpretation,
Planar Configuration, the offset tables, and those that the stream contradicts. UIDs stay. Lossy
Image Compression (0028,2110) stays too, and is set if it is missing although the codec was lossy,
as nothing else would show that afterwards.

Colours: samples of reversible codecs keep their values, so YBR_FULL stays YBR_FULL. The transforms
of JPEG 2000 (YBR_RCT, YBR_ICT) are part of the codec and are undone. YCbCr of lossy JPEG becomes
RGB: there, too, it is a step of the codec, its chroma is halved, and most IODs allow uncompressed
colour as RGB only.

Each transfer syntax has exactly one decoder, so that the same file always gives the same image.
"""

import importlib.util
import io
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeVar

from meshpacs.common.errors import Reason, Refused
from meshpacs.common.limits import MAX_CONVERTED_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.dataset import uids
from meshpacs.dataset.encoding import UNDEFINED, element_header, write_element
from meshpacs.dataset.irregular_values import integer_in
from meshpacs.dataset.uids import syntax_keyword
from meshpacs.transcoding.element_reader import Element, ElementReader, Kind
from meshpacs.transcoding.element_writer import NewElement, rewrite, vr_of
from meshpacs.transcoding.frames import samples_of
from meshpacs.transcoding.stream_headers import (
    JPEG_LS,
    LOSSLESS,
    LOSSY_JPEG,
    MAYBE_LOSSY,
    StreamHeader,
    is_lossy,
    jpeg_2000_header,
    jpeg_header,
)

if TYPE_CHECKING:
    from pydicom.dataset import Dataset
    from pydicom.pixels.decoders.base import Decoder

Data = TypeVar("Data", bound=bytes | memoryview)


def convert(data: bytes, source: str, target: str) -> bytes | bytearray:
    """Convert a data set from one transfer syntax to another without compressed pixels.

    If both are the same, which is allowed for any transfer syntax, the values are padded to even
    length (PS3.5 7.1.1), which some receivers insist on.

    Raises:
        Refused: the data set is damaged or too large, or a transfer syntax is not supported.
    """
    if source != target and not {source, target} <= set(uids.UNCOMPRESSED_SYNTAXES):
        raise Refused(Reason.MALFORMED, f"{source} is not converted to {target}.")
    data = inflate(data, source)
    if len(data) > MAX_CONVERTED_BYTES:
        raise Refused(
            Reason.TOO_LARGE,
            f"Instances of more than {MAX_CONVERTED_BYTES} bytes are not converted.",
        )
    written = rewrite(data, source, target)
    return deflate(written) if target in uids.DEFLATED_SYNTAXES else written


def inflate(data: Data, transfer_syntax: str) -> Data | bytes:
    """Inflate a data set if it is deflated (PS3.5 A.5), at most one byte beyond the limit.

    Raises:
        Refused: it cannot be inflated, or is cut short.
    """
    if transfer_syntax not in uids.DEFLATED_SYNTAXES:
        return data
    decompressor = zlib.decompressobj(-zlib.MAX_WBITS)
    try:
        inflated = decompressor.decompress(data, MAX_CONVERTED_BYTES + 1)
    except zlib.error as error:
        raise Refused(Reason.MALFORMED, "The data set cannot be inflated.") from error
    if not decompressor.eof and len(inflated) <= MAX_CONVERTED_BYTES:
        raise Refused(Reason.TRUNCATED, "The deflated data set is cut short.")
    return inflated


def deflate(data: bytes | bytearray) -> bytes:
    """Deflate a data set, without a zlib header and with even length (PS3.5 A.5)."""
    compressor = zlib.compressobj(wbits=-zlib.MAX_WBITS)
    deflated = compressor.compress(data) + compressor.flush()
    return deflated + b"\0" * (len(deflated) % 2)


# ---------------------------------------------------------------- compressed pixels

MODULES = ("numpy", "imagecodecs")
"""The modules that the extra `meshpacs[pixel]` installs for decoding."""

PLUGIN = "meshpacs"
"""The name under which pydicom knows the plugin in `decoder_plugin.py`."""

PIXEL_DATA = 0x7FE00010

OVERLAY_BITS = frozenset(group << 16 | 0x0102 for group in range(0x6000, 0x6020, 2))
"""Overlay Bit Position of each overlay. It is 0 unless the overlay is within the pixels."""

FORMAT = {
    "SamplesPerPixel": 0x00280002, "BitsAllocated": 0x00280100, "BitsStored": 0x00280101,
    "HighBit": 0x00280102, "PixelRepresentation": 0x00280103,
}  # fmt: skip
"""The numbers that a compressed stream can contradict."""

NUMBER_OF_FRAMES = 0x00280008
LOSSY_IMAGE_COMPRESSION = 0x00282110
OFFSET_TABLES = (0x7FE00001, 0x7FE00002, 0x7FE00003)
"""Extended Offset Table, its lengths, and the total length of encapsulated pixels."""

FOR_DECODERS = frozenset({*range(0x00280002, 0x00280104), *OFFSET_TABLES, *OVERLAY_BITS})
"""The attributes that decoding needs: Samples per Pixel to Pixel Representation, and others."""

NOT_AS_DESCRIBED = "they are damaged, or are not what the attributes of the image say."

CheckSize = Callable[[int], None]
"""Called with the size of the pixels in bytes before they are decoded; raises `Refused`."""


def installed() -> bool:
    """Whether the decoders are installed. Imports none of them."""
    return all(importlib.util.find_spec(name) is not None for name in MODULES)


def can_render() -> bool:
    """Whether the libraries for rendering are installed too. Imports none of them."""
    return installed() and importlib.util.find_spec("PIL") is not None


def check_size(size_bytes: int) -> None:
    """Refuse pixels that are larger than any data set that is converted."""
    if size_bytes > MAX_CONVERTED_BYTES:
        raise Refused(Reason.TOO_LARGE, f"Its pixels have {size_bytes} bytes when decoded.")


def decode(
    data: bytes, source: str, target: str, check: CheckSize = check_size
) -> bytes | bytearray:
    """Convert a data set with compressed pixels to a transfer syntax without compression.

    Raises:
        Refused: the data set cannot be read or decoded. The message names no patient.
        MemoryError: there is not enough memory.
    """
    if source not in uids.DECODABLE_SYNTAXES or target not in uids.UNCOMPRESSED_SYNTAXES:
        raise Refused(Reason.MALFORMED, f"{source} is not decoded as {target}.")
    with _decoder_errors(source):
        changes: dict[int, dict[int, NewElement | None]] = {}
        reader = ElementReader(data, source)
        for image in _compressed_images(reader, reader.elements(), 0):
            item = image.parse()
            lossy = (
                not image.start and source in MAYBE_LOSSY and is_lossy(_first_frame(item), source)
            )
            changes[image.start] = _decode_pixels(item, source, check)
            if lossy:
                changes[0][LOSSY_IMAGE_COMPRESSION] = b"CS", b"01"
        written = rewrite(data, source, target, changes)
    return deflate(written) if target in uids.DEFLATED_SYNTAXES else written


def decode_frame(data: bytes, source: str, check: CheckSize = check_size) -> bytes:
    """Decode the only frame of a data set to pixels that its attributes describe.

    Its receiver has only those attributes, so unlike `decode` this keeps YCbCr, planes, and halved
    chroma. Pixels of YBR_RCT and YBR_ICT are RGB: without the codec these have no other meaning.

    Raises:
        Refused: the frame cannot be decoded. The message names no patient.
        MemoryError: there is not enough memory.
    """
    import numpy as np
    from pydicom.pixels.processing import convert_color_space

    with _decoder_errors(source):
        reader = ElementReader(data, source)
        item = next(_compressed_images(reader, reader.elements(), 0)).parse()
        complete_description(item)
        check(size := _frame_size(item))
        described = item.PhotometricInterpretation
        bits = item.BitsAllocated
        decoder, options = frame_decoder(item, source)
        if described.startswith("YBR_FULL"):
            options |= {"raw": True, "as_rgb": False}
        frame, properties = decoder.as_array(item, index=0, **options)
        if described.startswith("YBR_FULL") and properties["photometric_interpretation"] == "RGB":
            frame = convert_color_space(frame, "RGB", "YBR_FULL")
        frame = _in_allocated_bits(frame, bits, size, 1)
        if item.SamplesPerPixel == 3 and described == "YBR_FULL_422" and item.Columns % 2 == 0:
            pairs = frame.reshape(-1, 2, 3)  # to Y Y Cb Cr (PS3.3 C.7.6.3.1.2)
            chroma = (pairs[:, 0, 1:].astype(np.int32) + pairs[:, 1, 1:]) // 2
            frame = np.hstack((pairs[:, :, 0], chroma.astype(frame.dtype)))
        elif item.SamplesPerPixel > 1 and item.PlanarConfiguration == 1:
            frame = frame.transpose(2, 0, 1)
        return bytes(frame.tobytes())


@contextmanager
def _decoder_errors(source: str) -> Iterator[None]:
    """Raise the errors of libraries as `Refused`. Their messages may contain a patient's data."""
    try:
        yield
    except (Refused, MemoryError):
        raise
    except Exception as error:
        what = f"Its {syntax_keyword(source)} pixels cannot be decoded: {NOT_AS_DESCRIBED}"
        raise Refused(Reason.MALFORMED, what) from error


def complete_description(item: "Dataset") -> None:
    """Add the pixel attributes that devices omit, as far as the other attributes imply them.

    Raises:
        Refused: one is missing that nothing implies.
    """
    for name in ("Rows", "Columns", "Bits Allocated"):
        if not item.get(name.replace(" ", "")):
            raise Refused(Reason.MALFORMED, f"The image lacks the attribute {name}.")
    samples = item.get("SamplesPerPixel") or samples_of(item.get("PhotometricInterpretation") or "")
    implied = {
        "SamplesPerPixel": samples,
        "PhotometricInterpretation": "MONOCHROME2" if samples == 1 else "RGB",
        "BitsStored": item.BitsAllocated,
        "PixelRepresentation": 0,
        "PlanarConfiguration": 0,
    }
    for keyword, value in implied.items():
        if item.get(keyword) in (None, ""):
            setattr(item, keyword, value)


class _Image(Frozen):
    """Compressed pixels, and the elements beside them that describe them."""

    start: int
    """Position of the data set or item that has them."""
    elements: bytes
    """The describing elements, in explicit little endian."""
    pixels: memoryview

    def parse(self) -> "Dataset":
        from pydicom.filereader import read_dataset

        head = element_header(PIXEL_DATA, UNDEFINED, b"OB")
        whole = io.BytesIO(b"".join((self.elements, head, self.pixels)))
        item = read_dataset(whole, is_implicit_VR=False, is_little_endian=True)
        if NUMBER_OF_FRAMES in item:
            item.NumberOfFrames = _frame_count(item)  # pydicom is less tolerant
        return item


def _compressed_images(
    reader: ElementReader, elements: Iterator[Element], start: int
) -> Iterator[_Image]:
    """The compressed pixels of a data set and all its items: an icon may be compressed, too.

    Native pixels have a defined length (PS3.5 A.4).
    """
    beside: list[bytes] = []
    for element in elements:
        if element.kind is Kind.ITEMS:
            for item in reader.items(element):
                yield from _compressed_images(reader, item.elements, item.start)
        elif element.tag == PIXEL_DATA and element.kind is Kind.FRAGMENTS:
            first = reader.at
            reader.skip(element)
            yield _Image(start, b"".join(beside), reader.read_since(first))
        elif element.tag in FOR_DECODERS:
            vr = element.vr.decode("ascii") or vr_of(element.tag)
            beside.append(write_element(element.tag, vr, bytes(element.value), explicit=True))


def _first_frame(item: "Dataset") -> bytes:
    from pydicom.encaps import get_frame

    table = item.get("ExtendedOffsetTable")
    lengths = item.get("ExtendedOffsetTableLengths")
    return get_frame(
        item[PIXEL_DATA].value,
        0,
        number_of_frames=_frame_count(item),
        extended_offsets=(table, lengths) if table and lengths else None,
    )


def _frame_count(item: "Dataset") -> int:
    """Raises `ValueError` if Number of Frames is not understood."""
    value = getattr(item.get_item(NUMBER_OF_FRAMES), "value", None) or ""
    text = value.decode("ascii").strip("\0 ") if isinstance(value, bytes) else str(value)
    if (count := integer_in(text or "1")) is None:
        raise ValueError("no number")
    return count or 1


def _decode_pixels(item: "Dataset", source: str, check: CheckSize) -> dict[int, NewElement | None]:
    """Decode encapsulated pixels. Returns the elements that change, by tag, with VR and value."""
    complete_description(item)
    described = {keyword: item.get(keyword) for keyword in FORMAT}
    decoder, options = frame_decoder(item, source)
    size = _frame_size(item)
    count = _frame_count(item)
    bits = item.BitsAllocated
    samples = item.SamplesPerPixel
    check(size * count)
    pixels = bytearray(size * count + size * count % 2)
    number = 0
    fits = item.BitsStored > described["BitsStored"]
    for number, frame in enumerate(_frames(item, decoder, options), 1):
        if number > count:
            raise Refused(Reason.MALFORMED, f"It has more than its {count} frames.")
        native = _in_allocated_bits(frame, bits, size, number)
        memoryview(pixels)[size * (number - 1) : size * number] = native.ravel().view("u1")
        fits = fits and has_at_most(frame, described["BitsStored"], source)
    if number != count:
        raise Refused(Reason.TRUNCATED, f"It has {number} of its {count} frames.")
    if fits and bits == described["BitsAllocated"]:  # many encoders only round the bits up
        item.BitsStored = described["BitsStored"]
        item.HighBit = described["HighBit"]
    changes: dict[int, NewElement | None] = dict.fromkeys(OFFSET_TABLES)
    changes[PIXEL_DATA] = b"OB" if bits == 8 else b"OW", pixels
    changes[0x00280004] = b"CS", item.PhotometricInterpretation.encode("ascii")
    if samples > 1:
        changes[0x00280006] = b"US", b"\0\0"  # Planar Configuration
    for keyword, tag in FORMAT.items():
        if (value := item.get(keyword)) != described[keyword]:
            changes[tag] = b"US", int(value).to_bytes(2, "little")
    return changes


def has_at_most(frame: Any, bits: int, source: str) -> bool:
    """Whether all samples of a decoded frame fit into so many bits.

    JPEG and JPEG-LS have no sign, so a negative value may lack the bits above its own.
    """
    lowest, highest = int(frame.min()), int(frame.max())
    if frame.dtype.kind != "i" or (source in uids.JPEGS and lowest >= 0):
        return highest < 1 << bits
    return -(1 << bits - 1) <= lowest and highest < 1 << bits - 1


def _frame_size(item: "Dataset") -> int:
    """Bytes of a decoded frame, by a complete description."""
    bits = item.BitsAllocated
    if bits not in (8, 16, 32):
        raise Refused(Reason.MALFORMED, f"Bits Allocated of {bits} are not decoded.")
    return int(item.Rows * item.Columns * item.SamplesPerPixel * (bits // 8))


def _in_allocated_bits(frame: Any, bits: int, size: int, number: int) -> Any:
    """A decoded frame with little-endian samples of `bits`, which must have `size` bytes."""
    if (decoded_bits := frame.dtype.itemsize * 8) > bits:
        what = f"Frame {number} has {decoded_bits} bits a sample where Bits Allocated is {bits}."
        raise Refused(Reason.MALFORMED, what)
    native = frame.astype(f"<{frame.dtype.kind}{bits // 8}", copy=False)
    if native.nbytes != size:
        raise Refused(Reason.MALFORMED, f"Frame {number} has {native.nbytes} bytes, not {size}.")
    return native


def _frames(item: "Dataset", decoder: "Decoder", options: dict[str, Any]) -> Iterator[Any]:
    """Decode each frame to an array, then set the item's Photometric Interpretation accordingly."""
    interpretation = ""
    for frame, properties in decoder.iter_array(item, **options):
        if interpretation not in ("", properties["photometric_interpretation"]):
            raise Refused(Reason.MALFORMED, "Its frames are of different kinds of colour.")
        interpretation = str(properties["photometric_interpretation"])
        yield frame
    # Decoders give chroma in full resolution, even where the codec has halved it.
    interpretation = "YBR_FULL" if interpretation == "YBR_FULL_422" else interpretation
    if interpretation != item.PhotometricInterpretation:
        item.PhotometricInterpretation = interpretation


def frame_decoder(item: "Dataset", source: str) -> tuple["Decoder", dict[str, Any]]:
    """Return pydicom's decoder for an image, and the options for its methods.

    The image's description must be complete. It is changed to agree with the first frame's stream.
    """
    from pydicom.pixels.decoders.base import get_decoder
    from pydicom.uid import UID

    decoder = get_decoder(UID(source))
    if decoder.is_encapsulated and PLUGIN not in decoder.available_plugins:
        decoder.add_plugin(PLUGIN, ("meshpacs.transcoding.decoder_plugin", "decode_frame"))
    lossy_jpeg = source in LOSSY_JPEG
    return decoder, {
        "raw": not lossy_jpeg,
        "as_rgb": lossy_jpeg,
        "correct_unused_bits": False,  # some files have overlays in the bits above Bits Stored
        "decoding_plugin": PLUGIN,
        **_follow_stream(item, source),
    }


def _follow_stream(item: "Dataset", source: str) -> dict[str, int]:
    """Let a stream decide the samples, bits, sign and colours (PS3.5 8.2.1, 8.2.3, 8.2.4).

    Returns further options for the decoder.

    Raises:
        ValueError: the stream has another size than the image.
    """
    if source not in uids.JPEGS and source not in uids.WAVELETS:
        return {}
    stream = (jpeg_header if source in uids.JPEGS else jpeg_2000_header)(_first_frame(item))
    if stream is None:
        return {}  # the decoder will say what is wrong
    if (stream.rows or item.Rows, stream.columns) != (item.Rows, item.Columns):
        raise ValueError("another size")
    if stream.samples != item.SamplesPerPixel and stream.samples in (1, 3):
        item.SamplesPerPixel = stream.samples
        item.PhotometricInterpretation = "RGB" if stream.samples == 3 else "MONOCHROME2"
    if stream.samples == 3 and stream.is_transformed is not None and source in LOSSY_JPEG:
        is_ycbcr = item.PhotometricInterpretation.startswith("YBR_FULL")
        if is_ycbcr != stream.is_transformed:
            item.PhotometricInterpretation = "YBR_FULL" if stream.is_transformed else "RGB"
    elif stream.samples == 3 and stream.is_transformed and source in uids.WAVELETS:
        item.PhotometricInterpretation = "RGB"  # the decoder reverts the transform
    return _follow_bits(item, stream)


def _follow_bits(item: "Dataset", stream: StreamHeader) -> dict[str, int]:
    """Like `_follow_stream`, for bits and sign.

    Some encoders are given all allocated bits. So Bits Stored stays in lossless JPEG, where that is
    usual, and if an overlay is in the unused bits. Unsigned JPEG 2000 with all stored bits keeps
    Pixel Representation: its encoder was given the bits of signed values.
    """
    has_overlay = any(item[tag].value for tag in item.keys() & OVERLAY_BITS)
    has_all_bits = stream.marker == LOSSLESS or has_overlay
    if stream.bits > (item.BitsAllocated if has_all_bits else item.BitsStored):
        item.BitsStored = stream.bits
        item.HighBit = stream.bits - 1
        if stream.bits > item.BitsAllocated:
            item.BitsAllocated = 16 if stream.bits <= 16 else 32
    elif (
        stream.bits <= (stored := item.BitsStored) and item.get("HighBit", stored - 1) != stored - 1
    ):
        item.HighBit = stored - 1  # its values begin at bit 0
    if stream.is_signed:
        item.PixelRepresentation = 1
    if not stream.marker:
        is_narrow = stream.bits < item.BitsStored
        return {"planar_configuration": 0, "apply_j2k_sign_correction": not is_narrow}
    if stream.marker == JPEG_LS:
        return {}
    if stream.bits == 8 < item.BitsAllocated:
        is_signed = item.PixelRepresentation and item.BitsStored <= 8
        return {"bits_allocated": 8, "bits_stored": 8, "pixel_representation": int(is_signed)}
    # The sign is that of the stream's highest bit, if it has more bits than are stored.
    return {"bits_stored": max(stream.bits, item.BitsStored), "correct_unused_bits": True}
