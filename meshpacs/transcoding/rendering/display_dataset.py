"""`DisplayDataset`: a pydicom data set whose short values are quick to read.

Rendering asks for about 45 attributes, most of them absent or the same in a whole series. For a
small MR image, pydicom's lookups and conversions take half of the time.
"""

import io
import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from pydicom.charset import default_encoding
from pydicom.datadict import keyword_dict
from pydicom.dataelem import DataElement, RawDataElement, convert_raw_data_element
from pydicom.dataset import Dataset
from pydicom.filereader import data_element_generator
from pydicom.tag import Tag

from meshpacs.dataset import encoding
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.irregular_values import numbers_in

SHORT_VRS = frozenset({"CS", "SS", "US"})
"""VRs whose values depend on no other attribute, such as the character set."""

SHORT_BYTES = 64

PIXELS = Tag("PixelData")

PIXELS_HEAD = struct.Struct("<4x2s2xL")
"""The VR and the length in the header of Pixel Data."""


class DisplayDataset(Dataset):
    """A pydicom data set that is quick to read.

    Its values may be replaced, but not changed in place, because other data sets share them.
    """

    def __init__(self, data: bytes) -> None:
        """`data` is in explicit little endian. Native pixels are a view of it, not a copy."""
        elements = {element.tag: element for element in _elements(data)}
        super().__init__(elements)
        self.set_original_encoding(False, True, default_encoding)
        self._by_number = {int(tag): element for tag, element in elements.items()}

    def get(self, key: Any, default: Any = None) -> Any:
        if key in keyword_dict:
            return self.__getattr__(key) if keyword_dict[key] in self._by_number else default
        return super().get(key, default)

    def __getattr__(self, name: str) -> Any:
        raw = self._by_number.get(keyword_dict[name]) if name in keyword_dict else None
        if (
            isinstance(raw, RawDataElement)
            and raw.VR in SHORT_VRS
            and 0 < raw.length <= SHORT_BYTES
        ):
            return _value(int(raw.tag), raw.VR, raw.value)
        return super().__getattr__(name)

    def __setitem__(self, key: Any, elem: DataElement | RawDataElement) -> None:
        super().__setitem__(key, elem)
        self._by_number[int(elem.tag)] = elem


def _elements(data: bytes) -> Iterator[DataElement | RawDataElement]:
    file = io.BytesIO(data)
    yield from data_element_generator(file, False, True, _is_native_pixels)
    if len(head := file.read(PIXELS_HEAD.size)) == PIXELS_HEAD.size:
        vr, length = PIXELS_HEAD.unpack(head)
        pixels = memoryview(data)[file.tell() :][:length]
        yield DataElement(PIXELS, vr.decode(), pixels, already_converted=True)
        file.seek(length, io.SEEK_CUR)
        yield from data_element_generator(file, False, True)


def _is_native_pixels(tag: int, _vr: str | None, length: int) -> bool:
    return int(tag) == int(PIXELS) and length != encoding.UNDEFINED


@lru_cache(maxsize=1024)
def _value(tag: int, vr: str, encoded: bytes) -> Any:
    raw = RawDataElement(Tag(tag), vr, len(encoded), encoded, 0, False, True)
    return convert_raw_data_element(raw).value


def numbers_of(data: Dataset, keyword: str) -> tuple[float, ...] | None:
    """The numbers of a DS or IS attribute; None if they are not understood."""
    found: Any = data.get_item(keyword_dict[keyword])
    return _numbers(found.VR or "", found.value) if found is not None and found.value else ()


@lru_cache(maxsize=1024)
def _numbers(vr: str, encoded: bytes) -> tuple[float, ...] | None:
    values = encoding.texts(
        vr if vr in encoding.NUMBERS else "DS", encoded, "<", charset((), "ascii")
    )
    return numbers_in(map(str, values))
