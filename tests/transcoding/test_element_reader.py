"""Elements of a whole data set are read like those of its header, and damage is refused."""

import struct

import pytest

from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.uids import EXPLICIT_LITTLE
from meshpacs.transcoding.element_reader import ElementReader, Kind
from tests.dataset.small_files import PIXELS, SEQUENCE_END, element, item

NAME = element(0x0010_0010, "PN", b"Doe^Jane")
CODE = 0x0008_1032
UNDEFINED = 0xFFFF_FFFF


def read(data: bytes) -> list[int]:
    """The tags of the data set's own elements."""
    reader = ElementReader(data, EXPLICIT_LITTLE)
    tags = []
    for found in reader.elements():
        tags.append(found.tag)
        reader.skip(found)
    return tags


def test_items_and_fragments_are_read_to_their_end() -> None:
    nested = element(CODE, "SQ", item(element(CODE, "SQ", item(NAME)), undefined=True))
    pixels = element(PIXELS, "OB", item() + item(b"\1\2") + SEQUENCE_END, length=UNDEFINED)
    assert read(nested + NAME + pixels) == [CODE, 0x0010_0010, PIXELS]
    assert read(NAME + bytes(700)) == [0x0010_0010]
    reader = ElementReader(pixels, EXPLICIT_LITTLE)
    assert next(reader.elements()).kind is Kind.FRAGMENTS


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (NAME[:-1], Reason.TRUNCATED),
        (NAME + b"\x10\0\x20", Reason.TRUNCATED),
        (NAME + bytes(4) + b"\1\1", Reason.TRUNCATED),
        (element(PIXELS, "OW", b"")[:-3], Reason.TRUNCATED),
        (NAME + item(), Reason.MALFORMED),
        (element(CODE, "SQ", NAME), Reason.MALFORMED),
        (element(CODE, "SQ", item(NAME)[:-2]), Reason.MALFORMED),
        (element(CODE, "SQ", item(NAME), length=UNDEFINED), Reason.TRUNCATED),
        (element(PIXELS, "OB", NAME, length=UNDEFINED), Reason.MALFORMED),
        (element(PIXELS, "OB", item(b"\1\2")[:-1], length=UNDEFINED), Reason.TRUNCATED),
        (bytes(4) + struct.pack("<2sH", b"LO", 2) + b"ab", None),
    ],
)  # fmt: skip
def test_damage_is_refused(data: bytes, reason: Reason | None) -> None:
    if reason is None:
        assert read(data) == [0]
        return
    with pytest.raises(Refused) as caught:
        read(data)
    assert caught.value.reason is reason
