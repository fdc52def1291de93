"""Whoever receives a corrected image gets the new values, and all others unchanged."""

import io

import pydicom
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshpacs.dataset.uids import EXPLICIT_LITTLE, UNCOMPRESSED_SYNTAXES
from meshpacs.transcoding.corrections import (
    corrected,
    is_same_image,
    merged,
    new_values,
    texts_beyond_ascii,
)
from meshpacs.transcoding.transfer_syntax import convert
from meshpacs.transcoding.value_digest import value_digests
from tests.dataset.small_files import SEQUENCE_END, dataset, element, item, part10
from tests.transcoding.compressed_files import image, unparsed
from tests.transcoding.test_element_writer import Elements, data_set, elements

CHARSET = 0x0008_0005
REQUEST = 0x0040_0275
PATIENT = 0x0010_0010


def differing(one: bytes, other: bytes) -> set[int]:
    first, second = value_digests(one, EXPLICIT_LITTLE), value_digests(other, EXPLICIT_LITTLE)
    return {tag for tag in first | second if first.get(tag) != second.get(tag)}


def parsed(data: bytes | bytearray, syntax: str = EXPLICIT_LITTLE) -> pydicom.Dataset:
    return pydicom.dcmread(io.BytesIO(part10(bytes(data), syntax)))


def request(number: str, *, undefined: bool = False) -> tuple[str, bytes]:
    items = item(element(0x0008_0050, "SH", number.encode()), undefined=undefined)
    return "SQ", items + (SEQUENCE_END if undefined else b"")


@pytest.mark.parametrize("syntax", UNCOMPRESSED_SYNTAXES)
def test_a_correction_turns_the_first_image_into_the_second(syntax: str) -> None:
    old = dataset(PatientName="Mutser^Eva", StudyDescription="Knee", more={REQUEST: request("1")})
    new = dataset(PatientName="Muster^Eva", PatientID="7", more={REQUEST: request("2")})
    tags = differing(old, new)
    assert is_same_image(tags)
    correction = new_values(convert(new, EXPLICIT_LITTLE, syntax), syntax, tags, "latin_1")
    stored = bytes(convert(old, EXPLICIT_LITTLE, syntax))
    result = convert(
        bytes(corrected(stored, syntax, correction, "latin_1")), syntax, EXPLICIT_LITTLE
    )
    empty = element(0x0008_1030, "LO", b"")  # the second image lacks the description
    assert value_digests(result, EXPLICIT_LITTLE) == value_digests(new + empty, EXPLICIT_LITTLE)


@pytest.mark.parametrize(
    ("declared", "institution", "name", "becomes"),
    [
        ("ISO_IR 100", "Köln".encode("latin_1"), "Müller^Eva", "ISO_IR 100"),
        ("ISO_IR 100", "Köln".encode("latin_1"), "Нowak^Eva", "ISO_IR 192"),
        ("ISO_IR 192", "Köln".encode(), "Нowak^Eva", "ISO_IR 192"),
        ("", "Köln".encode("latin_1"), "Muster^Eva", None),
        ("", "Köln".encode("latin_1"), "Müller^Eva", "ISO_IR 192"),
    ],
)
def test_text_keeps_its_character_set_unless_that_lacks_a_character(
    declared: str, institution: bytes, name: str, becomes: str | None
) -> None:
    charset = {CHARSET: ("CS", declared.encode())} if declared else {}
    old = dataset(more={**charset, 0x0008_0080: ("LO", institution), PATIENT: ("PN", b"A")})
    new = dataset(more={CHARSET: ("CS", b"ISO_IR 192"), PATIENT: ("PN", name.encode())})
    correction = new_values(new, EXPLICIT_LITTLE, {PATIENT}, "latin_1")
    result = parsed(corrected(old, EXPLICIT_LITTLE, correction, "latin_1"))
    assert result.get("SpecificCharacterSet") == becomes
    assert result.PatientName == name
    if becomes:
        assert result.InstitutionName == "Köln"
    else:
        assert institution in corrected(old, EXPLICIT_LITTLE, correction, "latin_1")


@pytest.mark.parametrize("syntax", UNCOMPRESSED_SYNTAXES)
def test_text_beyond_ascii_is_read_in_the_character_set_of_its_item(syntax: str) -> None:
    inner = item(element(CHARSET, "CS", b"ISO_IR 192"), element(0x0008_0050, "SH", "Köln".encode()))
    texts = {0x0010_1010: ("AS", b"050Y"), PATIENT: ("PN", b"M\xfcller"), REQUEST: ("SQ", inner)}
    data = dataset(more={CHARSET: ("CS", b"ISO_IR 100"), **texts}, pixels=b"\xff\xff")
    found = texts_beyond_ascii(convert(data, EXPLICIT_LITTLE, syntax), syntax, "ascii")
    assert found == {PATIENT: "Müller", REQUEST: "Köln"}


def test_a_sequence_before_the_character_set_does_no_harm() -> None:
    old = dataset(PatientName="A", more={0x0001_0001: ("SQ", item())})
    correction = new_values(dataset(PatientName="B"), EXPLICIT_LITTLE, {PATIENT}, "latin_1")
    assert parsed(corrected(old, EXPLICIT_LITTLE, correction, "latin_1")).PatientName == "B"


def test_compressed_pixels_stay_as_they_are() -> None:
    old, syntax = unparsed(image([b"ab", b"cd"])), "1.2.840.10008.1.2.4.70"
    correction = new_values(dataset(PatientName="Doe"), EXPLICIT_LITTLE, {PATIENT}, "latin_1")
    before = value_digests(old, syntax)
    after = value_digests(corrected(old, syntax, correction, "latin_1"), syntax)
    assert {tag for tag in before | after if before.get(tag) != after.get(tag)} == {PATIENT}


@pytest.mark.expensive
@settings(max_examples=30, deadline=None)
@given(made=elements(), syntax=st.sampled_from(UNCOMPRESSED_SYNTAXES))
@pytest.mark.filterwarnings("ignore")  # what pydicom says of such values
def test_all_other_values_keep_their_bytes(made: Elements, syntax: str) -> None:
    old = bytes(convert(unparsed(data_set(made, undefined=False)), EXPLICIT_LITTLE, syntax))
    correction = new_values(dataset(PatientName="Doe"), EXPLICIT_LITTLE, {PATIENT}, "latin_1")
    before = value_digests(old, syntax)
    after = value_digests(corrected(old, syntax, correction, "latin_1"), syntax)
    assert {tag for tag in before | after if before.get(tag) != after.get(tag)} <= {PATIENT}


def test_a_newer_correction_replaces_only_what_it_has() -> None:
    tags = {PATIENT, 0x0010_0020, REQUEST}
    data = dataset(PatientName="Doe", PatientID="7", more={REQUEST: request("1", undefined=True)})
    first = new_values(data, EXPLICIT_LITTLE, tags, "latin_1")
    assert merged(first, first) == first
    newer = new_values(dataset(PatientName="Roe"), EXPLICIT_LITTLE, {PATIENT}, "latin_1")
    both = parsed(corrected(dataset(), EXPLICIT_LITTLE, merged(first, newer), "latin_1"))
    assert (both.PatientName, both.PatientID) == ("Roe", "7")
    assert both.RequestAttributesSequence[0].AccessionNumber == "1"


@pytest.mark.parametrize(
    ("tag", "same"),
    [
        (PATIENT, True),
        (0x0008_103E, True),
        (0x0008_0013, True),
        (0x7FE0_0010, False),
        (0x0020_000E, False),
        (0x0018_1000, False),
        (0x0028_1050, False),
    ],
)
def test_images_that_differ_in_more_than_their_description_are_two(tag: int, same: bool) -> None:
    assert is_same_image({PATIENT, tag}) is same
