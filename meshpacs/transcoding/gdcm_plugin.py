"""Decodes JPEG and JPEG-LS frames with GDCM, as a plugin for pydicom (`Decoder.add_plugin`).

pydicom's own GDCM plugin cannot decode 12-bit lossy JPEG, because old releases of GDCM could not
(3.2.6 gives exactly the values of DCMTK), nor signed JPEG-LS with fewer bits than its container,
because it returns immutable bytes, in which pydicom then tries to correct the signs. Both plugins
refuse JPEG-LS with 6 or 7 bits, which GDCM decodes wrongly.
"""

from typing import TYPE_CHECKING, Any

from meshpacs.dataset.uids import JPEGS, SYNTAX_KEYWORDS
from meshpacs.transcoding.stream_headers import jpeg_header

if TYPE_CHECKING:
    from pydicom.pixels.decoders.base import DecodeRunner


JPEG_LS = frozenset({SYNTAX_KEYWORDS["JPEGLSLossless"], SYNTAX_KEYWORDS["JPEGLSNearLossless"]})
DECODER_DEPENDENCIES = dict.fromkeys(sorted(JPEGS), ("gdcm>=3.2",))
"""Part of pydicom's plugin interface."""

END = b"\xff\xd9"
"""The marker at the end of a JPEG stream."""


def is_available(uid: str) -> bool:
    """Part of pydicom's plugin interface. Whether GDCM is installed was checked before."""
    return uid in DECODER_DEPENDENCIES


def decode_frame(source: bytes, runner: "DecodeRunner") -> bytearray:
    """Decode one frame into a writable buffer.

    Raises:
        ValueError: GDCM cannot decode it, or would invent a part of it.
    """
    pixels = _decoded(source, runner)
    header = jpeg_header(source)
    if runner.transfer_syntax not in JPEG_LS and header and (end := source.rfind(END)) > 0:
        # If the data end early, GDCM only prints a warning, and fills the rest with medium grey.
        # Appending bytes changes the pixels of such a frame, but not those of a complete one.
        last = int.from_bytes(pixels[-2 if header.bits > 8 else -1 :], "little")
        is_grey = last % (1 << header.bits) == 1 << header.bits - 1
        if is_grey and _decoded(source[:end] + b"\x55" * 64 + END, runner) != pixels:
            raise ValueError("The stream is cut short.")
    return pixels


def _decoded(source: bytes, runner: "DecodeRunner") -> bytearray:
    import gdcm

    runner.set_option("planar_configuration", 0)  # the attribute says nothing here (PS3.5 8.2.1)
    syntax = runner.transfer_syntax
    bits = runner.bits_stored
    if syntax in JPEG_LS:
        bits = runner.get_option("jls_precision", bits)
        if bits in (6, 7):
            raise ValueError(f"JPEG-LS of {bits} bits.")
        runner.set_option("bits_allocated", 8 if bits <= 8 else 16)
    image = gdcm.Image()
    image.SetNumberOfDimensions(2)
    image.SetDimensions((runner.columns, runner.rows, 1))
    image.SetDataElement(encapsulated(gdcm, source))
    interpretation = gdcm.PhotometricInterpretation
    image.SetPhotometricInterpretation(
        interpretation(interpretation.GetPIType(str(runner.photometric_interpretation)))
    )
    transfer = gdcm.TransferSyntax
    image.SetTransferSyntax(transfer(transfer.GetTSType(str(syntax))))
    image.SetPixelFormat(
        gdcm.PixelFormat(
            runner.samples_per_pixel,
            runner.bits_allocated,
            bits,
            bits - 1,
            runner.pixel_representation,
        )
    )
    pixels = image.GetBuffer()
    if pixels is None:
        raise ValueError("GDCM gives nothing.")
    # GDCM's Python binding returns the bytes as text.
    return bytearray(pixels.encode("utf-8", "surrogateescape"))


def encapsulated(gdcm: Any, source: bytes) -> Any:
    """GDCM's element Pixel Data with one compressed frame."""
    fragment = gdcm.Fragment()
    fragment.SetByteStringValue(source)
    fragments = gdcm.SequenceOfFragments.New()
    fragments.AddFragment(fragment)
    element = gdcm.DataElement(gdcm.Tag(0x7FE0, 0x0010))
    element.SetValue(fragments.__ref__())
    return element
