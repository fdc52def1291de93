"""The tables of a review are safe to open in a spreadsheet."""

import csv

import pytest

from meshpacs.cli.review_tables import WORDS, write_tables


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("=1+1", "'=1+1"),
        ("＝1+1", "'＝1+1"),
        ("a,=1+1", "a,'=1+1"),
        ("a;@b", "a;'@b"),
        ("a;\t=1+1", "a;' =1+1"),
        ("123e45", "123e45"),
    ],
)
def test_no_text_of_an_image_becomes_a_formula(tmp_path, text, written):
    word = {"is_ticked": False, "word": "w", "patients": 1, "attribute": "a", "example": text}
    write_tables(tmp_path, {"words": [word], "series": []}, [], lambda *_: b"")
    with (tmp_path / WORDS).open(encoding="utf-8-sig", newline="") as file:
        assert [row["example"] for row in csv.DictReader(file)] == [written]
