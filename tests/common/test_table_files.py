"""A table is limited by its cells, and not only by its bytes; its texts stay texts."""

import pytest

from meshpacs.common.errors import LocalFault
from meshpacs.common.table_files import as_text, read_table, without_apostrophes


def test_a_small_file_with_too_many_rows_times_columns_is_refused(tmp_path):
    file = tmp_path / "wide.csv"
    file.write_text("id,note" + "," * 16_000 + "\n" + "1,a\n" * 5_000)
    with pytest.raises(LocalFault, match=r"wide\.csv is too large: it has 5.?000 rows"):
        read_table(file, ["id"])


def test_empty_rows_do_not_count(tmp_path):
    file = tmp_path / "wide.csv"
    file.write_text("id,note" + "," * 16_000 + "\n" * 5_000 + "1,a\n")
    (row,) = read_table(file, ["id"]).rows
    assert (row.line, row.cells) == (5_001, ["1", "a", *[""] * 16_000])


@pytest.mark.parametrize("cell", ["007", "1e5", " =1", "＠a", "'a", "a,-1", "a\n=1", "=a; +1"])
def test_the_apostrophes_that_protect_a_cell_can_be_removed_again(cell):
    assert as_text(cell) != cell
    assert without_apostrophes(as_text(cell)) == cell
