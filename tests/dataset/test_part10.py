"""Files are recognised with and without file meta information (PS3.10 7.1)."""

import pytest

from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.part10 import read_file_meta
from meshpacs.dataset.uids import EXPLICIT_BIG, EXPLICIT_LITTLE, IMPLICIT_LITTLE

FILE = bytes(128) + b"DICM"


def test_a_file_that_ends_within_an_element_of_its_meta_information_is_truncated() -> None:
    with pytest.raises(Refused) as refused:
        read_file_meta(FILE + b"\2\0\1\0OB\0\0", whole=True)
    assert refused.value.reason is Reason.TRUNCATED


SEQUENCE = b"\x08\0\x51\0SQ\0\0\xff\xff\xff\xff"


@pytest.mark.parametrize(
    ("head", "syntax"),
    [
        (b"\x08\0\x12\0DA\x08\x0020240131" + SEQUENCE, EXPLICIT_LITTLE),
        (b"\x08\0\x12\0\x08\0\0\x0020240131\x08\0\x60\0\2\0\0\0CT", IMPLICIT_LITTLE),
        (b"\0\x08\0\x12DA\0\x0820240131\0\x08\0\x60CS\0\2CT", EXPLICIT_BIG),
        (SEQUENCE, None),
        (b"\x08\0\x12\0DA\xff\xff" + bytes(20), None),
        (b"\x10\0\x10\0PN\2\0AB" + bytes(20), None),
        (b"\x08\0\x12\0DA\2\0AB\x08\0\x05\0CS\0\0" + bytes(20), None),
        (b"The patient was seen on Monday, without complaints.", None),
    ],
)
def test_a_file_without_preamble_is_known_by_its_first_elements(
    head: bytes, syntax: str | None
) -> None:
    if syntax is not None:
        found = read_file_meta(head, whole=True)
        assert found is not None
        assert (found.transfer_syntax, found.offset, found.usable) == (syntax, 0, False)
        return
    with pytest.raises(Refused) as refused:
        read_file_meta(head, whole=True)
    assert refused.value.reason is Reason.NOT_DICOM
