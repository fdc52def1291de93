"""Tables of labels are read as spreadsheets save them."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.node.research.datasets.labels import cell, parse_label, read_table

TABLE = "series_uid,side,Größe\n1.2.1,left,groß\n1.2.2,right,\n"
LABELS = {"1.2.1": {"side": "left", "größe": "groß"}, "1.2.2": {"side": "right"}}


def read(tmp_path, content, encoding=""):
    file = tmp_path / "labels.csv"
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    return read_table(file, encoding)


@pytest.mark.parametrize(
    "content",
    [
        TABLE.encode("utf-8-sig"),
        TABLE.replace(",", "\t").replace("\n", "\r\n").encode("utf-16"),
        TABLE.replace("\n", "\r"),
        "sep=;\n" + TABLE.replace(",", ";"),
        "Our labels,,\n,,\n" + TABLE + ",,\n\n" + TABLE,
        TABLE.replace("series_uid,side", '"Series Instance UID", SIDE ').replace("\n", ",,\n"),
    ],
)
def test_each_way_of_saving_gives_the_same_labels(tmp_path, content):
    table = read(tmp_path, content)
    assert (table.labels, table.is_guessed) == (LABELS, False)


def test_a_guessed_encoding_is_reported_and_can_be_overruled(tmp_path):
    table = read(tmp_path, TABLE.encode("cp1252"))
    assert (table.labels, table.is_guessed) == (LABELS, True)
    table = read(tmp_path, "series,side\n1.2,слева".encode("cp1251"), "cp1251")
    assert (table.labels, table.is_guessed) == ({"1.2": {"side": "слева"}}, False)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("uid,side\n1.2,left", "no row of headings"),
        (TABLE + "1.2.1,right", "line 4: This series has a second value for side"),
        (TABLE + "1.2.3,left,1,5", "line 4: The value in column 4 has no heading"),
        (TABLE + ",left", "line 4: The value in column 2 has no Series Instance UID"),
        (TABLE + "1.2.3," + "x" * 1001, "line 4: The value of a label"),
        (TABLE + '1.2.3,"left\n1.2.4,right\n', "line 4: unexpected end"),
        ("series_uid,modality\n1.2,CT", "has no label"),
        (b"PK\x03\x04", "workbook"),
    ],
)
def test_an_ambiguous_table_is_refused_with_its_line(tmp_path, content, message):
    with pytest.raises(LocalFault, match=message):
        read(tmp_path, content)


@pytest.mark.parametrize("value", ["=1+1", "-x", "007", "1-2", "1.10", "'a", "a;=b", "1e5"])
def test_a_cell_stays_text_and_is_read_back_as_it_was(tmp_path, value):
    assert cell(value) != value
    assert read(tmp_path, f'series,a\n1.2,"{cell(value)}"').labels == {"1.2": {"a": value}}


@pytest.mark.parametrize("value", ["-1", "0.625", "left", "2.25.123456789012345678901234567890"])
def test_programs_read_numbers_words_and_uids_without_an_apostrophe(value):
    assert cell(value) == value


@pytest.mark.parametrize("text", ["left", "=left", "Split=test", "a=\x1b[2J", "x" * 65 + "=1"])
def test_a_label_needs_a_key_of_its_own_and_a_plain_value(text):
    with pytest.raises(LocalFault):
        parse_label(text)
