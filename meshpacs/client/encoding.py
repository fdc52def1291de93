"""Writes a pydicom data set as a DICOM file, unless its pixels or letters would change."""

from copy import deepcopy
from io import BytesIO

from pydicom import Dataset, dcmread
from pydicom.dataelem import RawDataElement
from pydicom.uid import UID, ExplicitVRLittleEndian
from pydicom.valuerep import CUSTOMIZABLE_CHARSET_VR

_ITEM_TAG = b"\xfe\xff\x00\xe0"

_SET_SYNTAX = "Set file_meta.TransferSyntaxUID to the transfer syntax of its source."

_NOT_IN_CHARSET = (
    'has letters that its character set lacks. Set SpecificCharacterSet to "ISO_IR 192".'
)
_NOT_DECODED = (
    "is still in the character set of its source. Call the source's decode() right after reading."
)


def encode(dataset: Dataset) -> bytes:
    """Write a data set, without changing it. The default is Explicit VR Little Endian.

    Raises:
        ValueError: the file would not have the data set's content.
        AttributeError, OSError, TypeError, ValueError: pydicom cannot write it at all.
    """
    dataset = deepcopy(dataset)
    dataset.ensure_file_meta()
    syntax = dataset.file_meta.setdefault("TransferSyntaxUID", ExplicitVRLittleEndian).value
    _check_syntax(dataset, UID(syntax or ""))
    file = BytesIO()
    dataset.save_as(file, enforce_file_format=True)
    file.seek(0)
    _check_letters(dataset, dcmread(file))
    return file.getvalue()


def _check_syntax(dataset: Dataset, syntax: UID) -> None:
    """Refuse a transfer syntax that the pixels do not have: pydicom only copies their bytes."""
    if not syntax.is_transfer_syntax:
        return
    is_big_endian = any(
        isinstance(element, RawDataElement) and not element.is_little_endian
        for element in dataset.elements()
    )
    pixels = dataset.get_item("PixelData").value if "PixelData" in dataset else None
    if is_big_endian and syntax.is_little_endian:
        raise ValueError(f"It is big endian, but would be written as {syntax.name}. {_SET_SYNTAX}")
    if _is_encapsulated(pixels) and not syntax.is_compressed:
        raise ValueError(
            f"Its pixels are compressed, but would be written as {syntax.name}. {_SET_SYNTAX}"
        )


def _is_encapsulated(pixels: object) -> bool:
    """Whether pixel data begins with an offset table and a fragment (PS3.5 A.4)."""
    if not isinstance(pixels, bytes) or not pixels.startswith(_ITEM_TAG):
        return False
    table_length = int.from_bytes(pixels[4:8], "little")
    return pixels.startswith(_ITEM_TAG, 8 + table_length)


def _check_letters(dataset: Dataset, written: Dataset) -> None:
    """Refuse letters that would change.

    pydicom writes question marks for those that the character set lacks. In a sequence, it copies
    the bytes of a text that it has not decoded yet, even into another character set.
    """
    has_same_charset = dataset.original_character_set == written.original_character_set
    for unparsed in dataset.elements():
        is_copied = isinstance(unparsed, RawDataElement)
        if is_copied and has_same_charset:
            continue
        tag = unparsed.tag
        element = dataset[tag]
        if element.VR == "SQ" and written[tag].VR == "SQ":
            for item, written_item in zip(element.value, written[tag].value, strict=True):
                _check_letters(item, written_item)
        elif element.VR in CUSTOMIZABLE_CHARSET_VR and (letters := _non_ascii(element.value)):
            is_text = written[tag].VR in CUSTOMIZABLE_CHARSET_VR  # an implicit VR may be unknown
            if is_text and _non_ascii(written[tag].value) != letters:
                cause = _NOT_DECODED if is_copied else _NOT_IN_CHARSET
                raise ValueError(f"{element.keyword or tag} {cause}")


def _non_ascii(value: object) -> list[str]:
    return [letter for letter in str(value) if not letter.isascii()]
