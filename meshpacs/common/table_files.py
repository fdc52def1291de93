"""Tables for spreadsheets: writes CSV safely, reads it as they save it, and keeps edited files.

Commas, semicolons, tabs or vertical bars separate cells. Titles above the headings, empty rows and
repeated headings are skipped. A table that could be read in two ways is refused with its line.
"""

import csv
import io
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import count, islice, product
from pathlib import Path

from meshpacs.common.disk import replace_file
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_TABLE_BYTES, MAX_TABLE_CELLS
from meshpacs.common.structs import Frozen
from meshpacs.common.text_files import encoding_of, guess_text, read_bytes

TITLE_ROWS = 50
"""Rows that may stand above the headings."""

_ID = re.compile(r"(?!#)\S*\d\S*")
"""Matches a cell that can identify a row, such as a UID.

This distinguishes a row from other text.
"""

_NUMBER = re.compile(
    r"0\d+|\d{12,}|[\d.,]+e[+-]?\d+|\d+([.,/:-]\d+){1,2}|\d{1,3}(\.\d{3})+", re.IGNORECASE
)
"""Texts that a spreadsheet would change into a number or date."""

_FORMULA = re.compile(r"\s*[=+\-@＝＋－＠]|[\t\r\n']")
"""The beginning of a text that a spreadsheet would run (CWE-1236)."""

_INNER_FORMULA = re.compile(r"(?<=[,;\t\r\n])(?=[=+\-@])|(?<=;)(?= +[=+\-@])")
"""Where a formula begins for a spreadsheet that splits lines at another delimiter."""

_APOSTROPHES = re.compile(r"^'|(?<=[,;\t\r\n])'(?=[=+\-@])|(?<=;)'(?= +[=+\-@])")


class Row(Frozen):
    line: int
    cells: list[str]
    """One cell for each heading, without surrounding spaces."""


class TableFile(Frozen):
    """The contents of a CSV file."""

    file: Path
    headings: list[str]
    rows: list[Row]
    comments: list[int]
    """The numbers of the lines that begin with # and have no id, and so are not rows."""
    is_guessed: bool
    """The file is not in Unicode, and was read as Windows-1252."""

    def column(self, *names: str) -> int:
        """Find the column of the first of these headings that exists.

        Only letters and digits are compared.

        Raises:
            LocalFault: there is none, or there are two.
        """
        plain = list(map(plain_heading, self.headings))
        name = next((name for name in names if plain_heading(name) in plain), names[0])
        if (found := plain.count(plain_heading(name))) != 1:
            raise not_one_column(self.file, name, found)
        return plain.index(plain_heading(name))

    def guessed_example(self, texts: Iterable[str]) -> str:
        """The first of these texts of the table that a wrong guess would change; empty if none."""
        return next((text for text in texts if self.is_guessed and not text.isascii()), "")


def read_table(
    file: Path, ids: Sequence[str], *, encoding: str = "", errors: str = "strict"
) -> TableFile:
    """Read a table whose rows are identified by a column with one of the headings `ids`.

    `errors` is as in `bytes.decode`: "replace" suits a caller that reads only cells in ASCII.

    Raises:
        LocalFault: it is missing, cannot be read, is too large, or is ambiguous.
    """
    text, is_guessed = _decode(read_bytes(file, MAX_TABLE_BYTES), file, encoding, errors)
    text = text.lstrip("\ufeff").rstrip("\x1a")
    above, delimiter = _find_headings(text, ids, file)
    records = islice(_records(text, delimiter, file), above, None)
    table = TableFile(file, next(records)[1], [], [], is_guessed)
    width = len(table.headings)
    column = table.column(*ids)
    filled = [(line, cells) for line, cells in records if any(cells)]
    if len(filled) * width > MAX_TABLE_CELLS:
        raise LocalFault(
            "{file} is too large: it has {rows} rows and {columns} columns.",
            "Remove the empty columns, also from the header row, or split the table.",
        ).format(file=file, rows=len(filled), columns=width)
    for line, cells in filled:
        cells.extend([""] * (width - len(cells)))
        if _is_repeated(cells, table.headings):
            continue
        if cells[0].startswith("#") and not _ID.fullmatch(cells[column]):
            table.comments.append(line)
        elif _has_rows(cells, delimiter, column):
            raise at_line(file, line, _open_quote())
        elif any(cells[width:]):
            number = next(at for at, cell in enumerate(cells, 1) if cell and at > width)
            raise at_line(file, line, no_heading(number))
        else:
            del cells[width:]
            table.rows.append(Row(line, cells))
    return table


def at_line(file: Path, line: int, fault: LocalFault) -> LocalFault:
    """Add the file and line to an error about a row."""
    return LocalFault("{file}, line {line}: {cause}", fault.mend).format(
        file=file, line=line, cause=fault.what
    )


def not_one_column(file: Path, name: str, count: int) -> LocalFault:
    return LocalFault(
        "{file} needs one column {name}, and has {n}.", "Correct its header row."
    ).format(file=file, name=name, n=count)


def no_heading(column: int) -> LocalFault:
    """The error for a value in a column without a name. Columns count from 1."""
    return LocalFault(
        "The value in column {n} has no heading.",
        "Add one, or put quotation marks around a text with a comma.",
    ).format(n=column)


def set_aside(file: Path) -> str:
    """Rename a file that a user has edited, before it is written anew. Returns its new name."""
    names = (f"{file.stem}-edited-{number}{file.suffix}" for number in count(1))
    name = next(name for name in names if not os.path.lexists(file.with_name(name)))
    replace_file(file, file.with_name(name))
    return name


def plain_heading(heading: str) -> str:
    """The letters and digits of a heading, in lower case."""
    return "".join(filter(str.isalnum, heading.lower()))


def _is_repeated(cells: Sequence[str], headings: Sequence[str]) -> bool:
    return all(plain_heading(a) == plain_heading(b) for a, b in zip(cells, headings, strict=False))


def _has_rows(cells: Sequence[str], delimiter: str, column: int) -> bool:
    """Whether one CSV record has swallowed several rows.

    That happens when a stray quotation mark closes an open one.
    """
    rows = [line.split(delimiter) for line in delimiter.join(cells).split("\n")]
    ids = (row[column].strip() for row in rows if len(row) > max(column, 1))
    return len(rows) > 1 and sum(bool(_ID.fullmatch(text)) for text in ids) > 1


def _open_quote() -> LocalFault:
    return LocalFault(
        "A quotation mark is not closed at the end of its cell.", "Close it, or remove it."
    )


def _decode(raw: bytes, file: Path, encoding: str, errors: str) -> tuple[str, bool]:
    """The text, and whether its encoding is guessed."""
    unicode = encoding_of(raw, str(file))
    if encoding or errors != "strict":
        with suppress(UnicodeError, LookupError):
            return raw.decode(encoding or unicode, errors), False
    elif (guess := guess_text(raw, str(file))).is_valid:
        return guess.text, guess.is_legacy
    raise LocalFault(
        "{file} cannot be read as {encoding}.",
        "Save it as CSV in UTF-8, or name its encoding, as in --encoding cp1251.",
    ).format(file=file, encoding=encoding or "Unicode")


def _find_headings(text: str, ids: Sequence[str], file: Path) -> tuple[int, str]:
    """The number of rows above the headings, and the delimiter."""
    for name, delimiter in product(ids, "\t;,|"):
        records = islice(_records(text, delimiter, file, strict=False), TITLE_ROWS)
        for above, (_, cells) in enumerate(records):
            if (
                plain_heading(name) in (plain := list(map(plain_heading, cells)))
                and sum(map(bool, plain)) > 1
            ):
                return above, delimiter
    raise LocalFault(
        "{file} has no header row.", "It needs the column {name}, and at least one more."
    ).format(file=file, name=ids[0])


def _records(
    text: str, delimiter: str, file: Path, *, strict: bool = True
) -> Iterator[tuple[int, list[str]]]:
    """Yield the CSV records with their line numbers.

    An unclosed quotation mark is an error if `strict` is set; otherwise it swallows all further
    records.
    """
    lines = io.StringIO(text, newline=None)
    line = 1
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True, strict=strict)
    try:
        for cells in reader:
            yield line, [cell.strip() for cell in cells]
            line = reader.line_num + 1
    except csv.Error as error:
        if strict:
            raise at_line(file, line, _open_quote()) from error


def csv_text(rows: Iterable[Sequence[str]], delimiter: str) -> str:
    """Rows as CSV. Text that a spreadsheet would interpret gets a leading apostrophe."""
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter, quoting=csv.QUOTE_ALL).writerows(
        map(as_text, row) for row in rows
    )
    return text.getvalue()


def as_text(cell: str) -> str:
    """A cell with the apostrophes that keep a spreadsheet from interpreting it."""
    return f"'{cell}" if _NUMBER.fullmatch(cell) else without_formulas(cell)


def without_formulas(cell: str) -> str:
    """A cell with the apostrophes that keep a spreadsheet from running it."""
    prefix = "'" if _FORMULA.match(cell) else ""
    return prefix + _INNER_FORMULA.sub("'", cell)


def without_apostrophes(cell: str) -> str:
    """The reverse of `as_text`."""
    return _APOSTROPHES.sub("", cell)
