"""Values keep their bytes in every uncompressed transfer syntax, whatever they are."""

import io
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import count

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydicom.datadict import DicomDictionary
from pydicom.dataelem import DataElement, RawDataElement
from pydicom.dataset import Dataset
from pydicom.filereader import read_dataset, read_sequence
from pydicom.tag import BaseTag

from meshpacs.archive.archive import Archive
from meshpacs.common.errors import Reason, Refused
from meshpacs.dataset.uids import (
    DEFLATED,
    EXPLICIT_BIG,
    EXPLICIT_LITTLE,
    IMPLICIT_LITTLE,
    UNCOMPRESSED_SYNTAXES,
)
from meshpacs.transcoding.element_writer import rewrite
from meshpacs.transcoding.transfer_syntax import convert
from meshpacs.transcoding.value_digest import value_digests
from tests.dataset.small_files import (
    IMPLICIT,
    ITEM_END,
    SEQUENCE_END,
    dataset,
    element,
    item,
    part10,
    stored_file,
    take,
)
from tests.transcoding.compressed_files import unparsed

WORD_BYTES = {
    "AT": 4, "FD": 8, "FL": 4, "OD": 8, "OF": 4, "OL": 4, "OV": 8, "SL": 4, "SV": 8, "UL": 4,
    "UV": 8,
}  # fmt: skip
"""Values consist of words of this size; others of two bytes."""

NUMBERS = count(1)

NOT_GENERATED = {0x0008_0005, 0x0008_0016, 0x0008_0018, 0x0020_000D, 0x0020_000E}

STANDARD = [
    (tag, vr.split(" or ")[0])
    for tag, (vr, *_) in sorted(DicomDictionary.items())
    if 8 <= tag >> 16 < 0xFFFA and tag & 0xFFFF and vr != "NONE"
    if tag not in NOT_GENERATED
]

PRIVATE = [
    (0x0009_0010, "LO"), (0x0009_1001, "OB"), (0x0009_1002, "US"), (0x0029_1008, "CS"),
    (0x0029_1010, "OB"), (0x0029_1020, "SQ"),
]  # fmt: skip

SEQUENCES = {tag for tag, vr in STANDARD + PRIVATE if vr == "SQ"}

Elements = list[tuple[int, str, "bytes | list[Elements]"]]


@st.composite
def elements(draw: st.DrawFn, depth: int = 0) -> Elements:
    """Any elements of the standard, with any bytes as values."""
    made: Elements = []
    for tag, vr in draw(st.lists(st.sampled_from(STANDARD) | st.sampled_from(PRIVATE), max_size=8)):
        if vr != "SQ":
            size = draw(st.integers(0, 6)) * WORD_BYTES.get(vr, 2)
            made.append((tag, vr, draw(st.binary(min_size=size, max_size=size))))
        elif depth < 3:
            made.append((tag, vr, draw(st.lists(elements(depth + 1), max_size=3))))
    return made


def data_set(made: Elements, *, undefined: bool) -> Dataset:
    found = Dataset()
    for tag, vr, value in made:
        if isinstance(value, bytes):
            raw = RawDataElement(BaseTag(tag), vr, len(value), value, 0, False, True)
            found[BaseTag(tag)] = raw
            continue
        items = [data_set(inner, undefined=undefined) for inner in value]
        for one in items:
            one.is_undefined_length_sequence_item = undefined
        found.add_new(tag, "SQ", items)
        found[tag].is_undefined_length = undefined
    return found


def values(found: Dataset) -> Iterator[tuple[int, object]]:
    """The bytes of all values."""
    for tag in sorted(found.keys()):
        if tag in SEQUENCES:
            yield int(tag), [list(values(inner)) for inner in items(found[tag])]
        else:
            yield int(tag), found.get_item(tag).value or b""


def items(element: DataElement) -> Iterable[Dataset]:
    """The items of a sequence, also of a private one that lost its VR in implicit VR."""
    if element.VR == "SQ":
        return element.value
    raw = element.value or b""
    return read_sequence(io.BytesIO(raw), True, True, len(raw), "latin_1")


def parsed(data: bytes | bytearray) -> list[tuple[int, object]]:
    found = read_dataset(io.BytesIO(data), is_implicit_VR=False, is_little_endian=True)
    return list(values(found))


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Archive]:
    with Archive.open(tmp_path_factory.mktemp("archive") / "a") as opened:
        yield opened


@pytest.mark.expensive
@settings(max_examples=100, deadline=None, suppress_health_check=list(HealthCheck))
@given(made=elements(), undefined=st.booleans())
@pytest.mark.filterwarnings("ignore")  # what pydicom says of such values
def test_whatever_is_stored_keeps_every_byte_in_every_transfer_syntax_and_back(
    archive: Archive, made: Elements, undefined: bool
) -> None:
    whole = data_set(made, undefined=undefined)
    whole.SOPClassUID, whole.SOPInstanceUID = "1.2.840.10008.5.1.4.1.1.7", f"2.25.{next(NUMBERS)}"
    whole.StudyInstanceUID, whole.SeriesInstanceUID = "1.2.3", "1.2.3.4"
    sent = unparsed(whole)
    entry = take(archive, part10(sent)).entry
    path, offset, _ = stored_file(archive, entry.root, EXPLICIT_LITTLE)
    stored = path.read_bytes()[offset:]
    assert stored == sent
    for syntax in UNCOMPRESSED_SYNTAXES:
        there = convert(stored, EXPLICIT_LITTLE, syntax)
        assert parsed(convert(there, syntax, EXPLICIT_LITTLE)) == parsed(sent), syntax


def test_text_keeps_its_bytes_whatever_its_character_set_is() -> None:
    names = {b"ISO_IR 13": "山田^太郎".encode("shift_jis"), b"ISO_IR 192": b"M\xfcller^J\xf6rg "}
    for terms, name in names.items():
        sent = dataset(
            syntax=IMPLICIT, more={0x0008_0005: ("CS", terms), 0x0010_0010: ("PN", name)}
        )
        assert element(0x0010_0010, "PN", name) in convert(sent, IMPLICIT_LITTLE, EXPLICIT_LITTLE)


def test_what_is_wrongly_written_is_written_rightly() -> None:
    code = element(0x0008_0100, "SH", b"T-D1100")
    delimited = item(code + ITEM_END) + SEQUENCE_END
    sent = dataset(more={0x2001_105F: ("SQ", delimited), 0x0028_0120: ("  ", b"\2\1")})
    written = rewrite(sent, EXPLICIT_LITTLE, EXPLICIT_LITTLE)
    assert element(0x2001_105F, "SQ", item(code)) in written
    assert element(0x0028_0120, "US", b"\2\1") in written


def test_a_value_of_odd_length_is_padded() -> None:
    sent = dataset(pixels=b"") + struct.pack("<HH2sHL", 0x7FE0, 0x10, b"OB", 0, 3) + b"\1\2\3"
    assert convert(sent, EXPLICIT_LITTLE, EXPLICIT_LITTLE).endswith(b"\4\0\0\0\1\2\3\0")
    assert len(convert(sent, EXPLICIT_LITTLE, DEFLATED)) % 2 == 0


def test_a_curve_in_implicit_vr_gets_words() -> None:
    sent = dataset(syntax=IMPLICIT, pixels=b"", more={0x5000_3000: ("OW", b"\1\2\3\4")})
    assert convert(sent, IMPLICIT_LITTLE, EXPLICIT_BIG).endswith(b"OW\0\0\0\0\0\4\2\1\4\3")


def test_a_long_value_of_a_short_vr_becomes_un() -> None:
    """Explicit VR has 16 bits for the length of LO (PS3.5 6.2.2)."""
    sent = dataset(syntax=IMPLICIT, pixels=b"", more={0x0009_0010: ("LO", b"x" * 70_000)})
    assert element(0x0009_0010, "UN", b"x" * 70_000) in convert(
        sent, IMPLICIT_LITTLE, EXPLICIT_LITTLE
    )


def test_too_many_nested_sequences_are_refused() -> None:
    value = b""
    for _ in range(1000):
        value = item(element(0x0040_A730, "SQ", value))
    with pytest.raises(Refused) as caught:
        convert(element(0x0040_A730, "SQ", value), EXPLICIT_LITTLE, IMPLICIT_LITTLE)
    assert caught.value.reason is Reason.TOO_DEEP


@pytest.mark.expensive
@settings(max_examples=300, deadline=None)
@given(data=st.data())
def test_damaged_data_is_converted_or_refused(data: st.DataObject) -> None:
    source = data.draw(st.sampled_from(UNCOMPRESSED_SYNTAXES[:3]))
    code = element(0x0008_0100, "SH", b"T-D1100", source)
    order = ">" if source == EXPLICIT_BIG else "<"
    more = {0x0008_1032: ("SQ", item(code, order=order)), 0x2001_105F: ("UN", item(code))}
    raw = bytearray(dataset(syntax=source, more=more))
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(raw) - 1))
        raw[at : at + data.draw(st.integers(0, 3))] = data.draw(st.binary(max_size=4))
    for work in (
        lambda: convert(bytes(raw), source, EXPLICIT_BIG),
        lambda: value_digests(raw, source),
    ):
        with suppress(Refused):
            work()
