"""Data sets with the same values have the same digest, however they are encoded."""

import pytest
from hypothesis import given, settings

from meshpacs.dataset.uids import EXPLICIT_LITTLE, IMPLICIT_LITTLE, UNCOMPRESSED_SYNTAXES
from meshpacs.transcoding.transfer_syntax import convert
from meshpacs.transcoding.value_digest import value_digests
from tests.dataset.small_files import IMPLICIT, SEQUENCE_END, dataset, element, item
from tests.transcoding.compressed_files import image, unparsed
from tests.transcoding.test_element_writer import Elements, data_set, elements

PRIVATE = 0x2001_105F


@pytest.mark.expensive
@settings(max_examples=100, deadline=None)
@given(made=elements())
@pytest.mark.filterwarnings("ignore")  # what pydicom says of such values
def test_encoding_does_not_count(made: Elements) -> None:
    lengths, delimiters = (unparsed(data_set(made, undefined=u)) for u in (False, True))
    digest = value_digests(lengths, EXPLICIT_LITTLE)
    assert value_digests(delimiters, EXPLICIT_LITTLE) == digest
    for syntax in UNCOMPRESSED_SYNTAXES:
        assert value_digests(convert(lengths, EXPLICIT_LITTLE, syntax), syntax) == digest, syntax


def test_every_value_counts() -> None:
    digests = {
        frozenset(value_digests(data, EXPLICIT_LITTLE).items())
        for data in (
            dataset(),
            dataset(pixels=b"\1\2\3\5"),
            dataset(PatientName="Doe"),
            dataset(more={PRIVATE: ("SQ", b"")}),
            dataset(more={PRIVATE: ("SQ", item())}),
            dataset(more={PRIVATE: ("SQ", item(element(0x0008_0100, "SH", b"A")))}),
            dataset(more={PRIVATE: ("SQ", item(element(0x0008_0100, "SH", b"B")))}),
            unparsed(image([b"ab", b"cd"])),
            unparsed(image([b"ab", b"ce"])),
        )
    }
    assert len(digests) == 9


def test_padding_group_lengths_and_vrs_do_not_count() -> None:
    same = [
        dataset(PatientName="Doe"),
        dataset(PatientName="Doe\0"),
        dataset(PatientName="Doe", more={0x0010_0000: ("UL", b"\1\0\0\0")}),
        dataset(PatientName="Doe") + element(0xFFFC_FFFC, "OB", bytes(10)),
    ]
    assert len({repr(sorted(value_digests(data, EXPLICIT_LITTLE).items())) for data in same}) == 1


def test_a_private_sequence_equals_itself_without_vr() -> None:
    explicit = item(element(0x0008_0100, "SH", b"A"), undefined=True) + SEQUENCE_END
    implicit = item(element(0x0008_0100, "SH", b"A", IMPLICIT))
    with_vr = dataset(more={PRIVATE: ("SQ", explicit)})
    unknown = dataset(more={PRIVATE: ("UN", implicit)})
    without = dataset(syntax=IMPLICIT, more={PRIVATE: ("UN", implicit)})
    digest = value_digests(with_vr, EXPLICIT_LITTLE)
    assert value_digests(unknown, EXPLICIT_LITTLE) == digest
    assert value_digests(without, IMPLICIT_LITTLE) == digest


def test_the_offset_table_of_compressed_pixels_does_not_count() -> None:
    with_table, without = unparsed(image([b"ab"])), unparsed(image([b"ab"]))
    table = item(b"\0\0\0\0")
    assert table in with_table
    without = without.replace(table, item())
    assert value_digests(with_table, EXPLICIT_LITTLE) == value_digests(without, EXPLICIT_LITTLE)
