"""Tables as researchers, editors and spreadsheets save them."""

import gzip
from pathlib import Path

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs_sim.table_files import named_rows, number_rows, whole_number

CLEAN = "node,up_us\n0,5\n1,70\n"

SAVED = {
    "semicolons": "node;up_us\n0;5\n1;70\n",
    "tabs": "node\tup_us\n0\t5\n1\t70\n",
    "spaces": "node up_us\n0 5\n1 70\n",
    "quotes": '"node","up_us"\n"0","5"\n"1","70"\n',
    "space after separators": "node, up_us\n0, 5\n1, 70\n",
    "separators at the end": "node,up_us,\n0,5,\n1,70,\n,,\n",
    "separator note": "sep=;\nnode;up_us\n0;5\n1;70\n",
    "title and empty rows": "Online times,\n,\nnode,up_us\n\n0,5\n  \n1,70\n\n",
    "other order and columns": "Remarks,UP_US,Node\nfirst,5,0\n,70,1\n",
    "words as names": "Node,Up us\n0,5\n1,70\n",
    "comments": "# made by hand\nnode,up_us\n0,5 # first\n#0,6\n1,70\n",
}


def read(file: Path) -> list[dict[str, str]]:
    return [dict(cells) for _, cells in named_rows(file, ("node", "up_us"), 100)]


@pytest.mark.parametrize("name", SAVED)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_table_in_another_form_gives_the_same_rows(
    tmp_path: Path, name: str, encoding: str
) -> None:
    (tmp_path / "clean.csv").write_text(CLEAN)
    (tmp_path / "saved.csv").write_text(SAVED[name], encoding=encoding, newline="\r\n")
    assert read(tmp_path / "saved.csv") == read(tmp_path / "clean.csv")
    assert len(read(tmp_path / "clean.csv")) == 2


def test_a_compressed_table_gives_the_same_rows(tmp_path: Path) -> None:
    (tmp_path / "clean.csv").write_text(CLEAN)
    (tmp_path / "packed").write_bytes(gzip.compress(CLEAN.encode()))
    assert read(tmp_path / "packed") == read(tmp_path / "clean.csv")


@pytest.mark.parametrize(
    ("line", "cells"),
    [
        ("1 2", ["1", "2"]),
        ("1,2", ["1", "2"]),
        ("1, 2", ["1", "2"]),
        ("1;2,5", ["1", "2,5"]),
        ("\t2,5\t", ["", "2,5", ""]),
        ("1,2 45500", ["1,2", "45500"]),
        ('"1,5","2"', ["1,5", "2"]),
        ("#N/A 2", ["#N/A", "2"]),
        ("1,#BEZUG!", ["1", "#BEZUG!"]),
    ],
)
def test_numbers_are_separated_by_what_the_line_has(
    tmp_path: Path, line: str, cells: list[str]
) -> None:
    (tmp_path / "numbers").write_text(f"# nodes: 3;;\n\n{line}\n")
    comments: list[str] = []
    assert list(number_rows(tmp_path / "numbers", 100, comments.append)) == [(3, cells)]
    assert comments == ["nodes: 3"]


def test_a_table_without_the_names_of_its_columns_is_refused(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text("1,2\n" * 60)
    with pytest.raises(LocalFault, match=r"names of the columns node,up_us; .* '1,2' in line 1"):
        read(tmp_path / "t.csv")
    (tmp_path / "t.csv").write_text("")
    with pytest.raises(LocalFault, match=r"names of the columns node,up_us\."):
        read(tmp_path / "t.csv")


def test_long_lines_and_unreadable_files_are_refused(tmp_path: Path) -> None:
    (tmp_path / "t.csv").write_text(CLEAN + "1" * 101)
    with pytest.raises(LocalFault, match=r"t\.csv, line 4: has more than 100 characters"):
        read(tmp_path / "t.csv")
    with pytest.raises(LocalFault, match="cannot be read"):
        read(tmp_path / "nothing.csv")


@pytest.mark.parametrize(
    ("text", "number"),
    [
        ("12", 12),
        ("-12", -12),
        ("\N{MINUS SIGN}12", -12),
        ("12.0", 12),
        ("12,00", 12),
        ("1.8E+09", 1_800_000_000),
        ("1,8e9", 1_800_000_000),
        ("-4.550000000000000000e+04", -45_500),
        ("0.000000000000000000e+00", 0),
    ],
)
def test_whole_numbers_are_read_in_all_notations(text: str, number: int) -> None:
    assert whole_number(text, -1_000_000) == number


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "is not a whole number"),
        ("1.5", "is not a whole number"),
        ("1.25e1", "is not a whole number"),
        ("1e30", "is not a whole number"),
        ("٣", "is not a whole number"),
        ("9" * 19, "is not a whole number"),
        ("1,234", "separators between thousands"),
        ("1.234.567", "separators between thousands"),
        ("1.23457E+12", "was rounded"),
        ("-1", "is less than 0"),
    ],
)
def test_a_number_that_could_mean_another_one_is_refused(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        whole_number(text)
