"""Values are read by their VR, and elements written (PS3.5 6.2 and 7)."""

import pytest

from meshpacs.common.limits import MAX_VALUE_CHARACTERS
from meshpacs.dataset.attributes import Value
from meshpacs.dataset.character_sets import charset
from meshpacs.dataset.encoding import texts, write_element

LATIN = charset(("ISO_IR 100",), "latin_1")


@pytest.mark.parametrize(
    ("vr", "raw", "value"),
    [
        ("AT", b"\x10\0\x20\0\x28\0\x10\0\x01", ("00100020", "00280010")),
        ("US", b"\x01\0\x02\0\x03", ("1", "2")),
        ("FL", b"\xcd\xcc\xcc\x3d", ("0.100000001",)),
        ("FD", b"\x9a\x99\x99\x99\x99\x99\xb9\x3f", ("0.1",)),
        ("CS", b"CT\\MR ", ("CT", "MR")),
        ("LT", b" two\\words \0", (" two\\words",)),
        ("ST", b"  ", ()),
        ("UI", b"1.2\0", ("1.2",)),
        ("SH", b"M\xfcller", ("Müller",)),
        ("CS", b"M\xfc", ("Mü",)),
    ],
)
def test_a_value_is_read_by_its_vr(vr: str, raw: bytes, value: Value) -> None:
    assert texts(vr, raw, "<", LATIN) == value


def test_number_and_length_of_values_are_limited() -> None:
    raw = b"a" * (MAX_VALUE_CHARACTERS + 1)
    assert texts("UT", raw, "<", LATIN) == ("a" * MAX_VALUE_CHARACTERS,)
    assert texts("UT", raw, "<", LATIN, longest=len(raw)) == (raw.decode(),)
    assert texts("US", b"\1\0\2\0", "<", LATIN, most=1) == ("1",)


@pytest.mark.parametrize(
    ("vr", "explicit", "written"),
    [
        ("UI", True, b"\x08\x00\x18\x00UI\x04\x001.2\0"),
        ("LO", True, b"\x08\x00\x18\x00LO\x04\x001.2 "),
        ("OB", True, b"\x08\x00\x18\x00OB\x00\x00\x04\x00\x00\x001.2\0"),
        ("LO", False, b"\x08\x00\x18\x00\x04\x00\x00\x001.2 "),
    ],
)
def test_an_element_has_even_length_and_the_header_of_its_vr(
    vr: str, explicit: bool, written: bytes
) -> None:
    assert write_element(0x0008_0018, vr, b"1.2", explicit=explicit) == written
