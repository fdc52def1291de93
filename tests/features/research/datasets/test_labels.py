"""Tables of labels are read as spreadsheets save them."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.features.research.datasets.labels import cell, parse_label, read_table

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
    assert (table.labels, table.source.is_guessed) == (LABELS, False)


def test_a_guessed_encoding_is_reported_and_can_be_overruled(tmp_path):
    table = read(tmp_path, TABLE.encode("cp1252"))
    assert (table.labels, table.source.is_guessed) == (LABELS, True)
    table = read(tmp_path, "series,side\n1.2,слева".encode("cp1251"), "cp1251")
    assert (table.labels, table.source.is_guessed) == ({"1.2": {"side": "слева"}}, False)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("uid,side\n1.2,left", "no header row"),
        (TABLE + "1.2.1,right", "line 4: This series has a second value for side"),
        (TABLE + "1.2.3,left,1,5", "line 4: The value in column 4 has no heading"),
        (TABLE + ",left", "line 4: The value in column 2 has no Series Instance UID"),
        (TABLE + "1.2.3," + "x" * 1001, "line 4: The value of a label"),
        (TABLE + '1.2.3,"left\n1.2.4,right\n', "line 4: A quotation mark is not closed"),
        (TABLE + '1.2.3,"left\n1.2.4,right,5"\n', "line 4: A quotation mark is not closed"),
        ('a,series_uid\n"left,1.2.3\n5",1.2.4\n', "line 2: A quotation mark is not closed"),
        ("series_uid,a,Series UID\n1.2,x,1.3", "needs one column series_uid, and has 2"),
        ("series_uid,cells %,cells #\n1.2,5,", "'cells %' and 'cells #' would both be the key"),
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


@pytest.mark.parametrize(
    ("typed", "key"),
    [
        ("ER+", "er_plus"), ("ER-", "er_minus"), ("ER –", "er_minus"), ("ER (-)", "er_minus"),
        ("ER-/PR+", "er_minus_pr_plus"), ("age>60", "age_above_60"), ("age<=60", "age_at_most_60"),
        ("follow-up", "follow_up"), ("size - mm", "size_mm"),
    ],
)  # fmt: skip
def test_signs_tell_keys_apart_and_hyphens_do_not(tmp_path, typed, key):
    assert read(tmp_path, f"series_uid,{typed}\n1.2,x").labels == {"1.2": {key: "x"}}
    assert parse_label(f"{key}=x") == (key, "x")


def test_a_row_that_begins_with_a_hash_is_a_comment_only_without_a_series(tmp_path):
    table = read(tmp_path, "finding,series_uid\n# radius,1.2\n# by Eva, in May\n# the end")
    assert (table.labels, table.source.comments) == ({"1.2": {"finding": "# radius"}}, [3, 4])
    table = read(tmp_path, "series_uid,finding\n#1.2,none\n1.3,#")
    assert (table.labels, table.source.comments) == ({"1.3": {"finding": "#"}}, [2])


def test_a_quoted_cell_may_have_several_lines(tmp_path):
    table = read(tmp_path, 'series_uid,note\n1.2,"left, 5 mm\nright, 7 mm"')
    assert table.labels == {"1.2": {"note": "left, 5 mm right, 7 mm"}}
