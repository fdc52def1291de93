"""Reads tables as researchers, editors and spreadsheets save them; writes results.

Columns are separated by commas, semicolons, tabs or spaces, and cells can be quoted. `#` begins a
comment, and so does `%` at the beginning of a line. Titles above the table, empty rows, and columns
that nobody asked for are skipped. Files can be compressed with gzip, and in Windows-1252, as Excel
saves them. What could mean two things is refused, not guessed.
"""

import csv
import gzip
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from io import BufferedReader, StringIO
from pathlib import Path
from typing import cast

from meshpacs.common.errors import LocalFault
from meshpacs.common.text_files import guess_text, text_lines

MAX_TITLE_ROWS = 50
"""Maximum rows above the names of the columns."""

ENCODING_BYTES = 4_000_000
"""Bytes at the beginning of a table that tell its encoding."""

NOT_MEASURED = frozenset({"", "-", "?", "nan", "na", "n/a", "#n/a", "null", "none", "inf"})
"""Words that files have instead of a measured value, in lower case."""

Row = tuple[int, list[str]]
"""Number of the line, and cells without surrounding spaces."""

_COMMENT = re.compile(r"^%|(?:^|(?<=[\s,;\"]))#(?!N/[ADV]\b|NV\b|[¡¿]?[A-ZÀ-ÞА-Я]+(?:/0)?[!?])")
"""Matches the start of a comment, but not a spreadsheet's error value such as `#N/A` or `#REF!`."""

_SEPARATORS = ";\t,"

_SPACE_BETWEEN_NUMBERS = re.compile(r"[0-9]\s+[-0-9]")


def number_rows(
    file: Path, longest: int, on_comment: Callable[[str], None] = lambda _: None
) -> Iterator[Row]:
    """The rows of a table that has no header row. `longest` is the maximum length of a line.

    Raises:
        LocalFault: the file cannot be read, is no text, or has a longer line.
    """
    for number, text in table_lines(file, longest, on_comment):
        yield number, number_cells(text)


def number_cells(text: str) -> list[str]:
    """The cells of a line of numbers, whatever separates them."""
    if ";" in text or "," in text or '"' in text or "\t" in text:
        return split_cells(text, _separator(text))
    return text.split()


def named_rows(
    file: Path,
    columns: Sequence[str],
    longest: int,
    on_comment: Callable[[str], None] = lambda _: None,
) -> Iterator[tuple[int, Mapping[str, str]]]:
    """The rows of a table whose columns have these names, in any order; cells by name.

    Raises:
        LocalFault: the file cannot be read, is no text, or lacks a column.
    """
    places: dict[str, int] = {}
    separator: str | None = ""
    first = ""
    titles = 0
    for number, text in table_lines(file, longest, on_comment):
        if places:
            cells = split_cells(text, separator)
            cells += [""] * (max(places.values()) + 1 - len(cells))
            yield number, {name: cells[place] for name, place in places.items()}
            continue
        first = first or f"{text.strip()!r} in line {number}"
        titles += 1
        for separator in (*_SEPARATORS, None):
            names = [column_name(cell) for cell in split_cells(text, separator)]
            if set(columns) <= set(names):
                places = {name: names.index(name) for name in columns}
                break
        if titles > MAX_TITLE_ROWS:
            break
    if not places:
        found = f"; the file begins with {first[:100]}" if first else ""
        raise LocalFault(
            f"{file}: there is no line with the names of the columns {','.join(columns)}{found}.",
            "Add it above the numbers.",
        )


def whole_number(text: str, least: int = 0) -> int:
    """A whole number, also written as `12.0` or `1.8E+9`.

    Raises:
        ValueError: it is none, could mean another one, or is less than `least`; the message says
            which.
    """
    number = _whole_number(text.replace("\N{MINUS SIGN}", "-"))
    if number < least:
        raise ValueError(f"is less than {least}")
    return number


def _whole_number(text: str) -> int:
    if _WHOLE.fullmatch(text):
        return int(text)
    if point := _ZEROS.fullmatch(text):
        return int(point[1])
    if _THOUSANDS.fullmatch(text):
        raise ValueError("has separators between thousands; write only digits")
    if power := _POWER.fullmatch(text):
        digits = power[2] or ""
        exponent = int(power[3])
        # Spreadsheets and printf keep six or seven digits of a long number.
        if 5 <= len(digits) < exponent:
            raise ValueError("was rounded when the file was saved; save all digits")
        if exponent <= _MAX_EXPONENT and not digits[exponent:].strip("0"):
            return int(power[1] + digits[:exponent].ljust(exponent, "0"))
    raise ValueError("is not a whole number")


_MAX_EXPONENT = 17
_WHOLE = re.compile(r"[-+]?[0-9]{1,18}")
_ZEROS = re.compile(r"([-+]?[0-9]{1,18})[.,]0{1,2}")
_THOUSANDS = re.compile(r"[-+]?[0-9]{1,3}(?:[.,'’\s][0-9]{3})+")
_POWER = re.compile(r"([-+]?[0-9])(?:[.,]([0-9]{1,20}))?[eE]\+?([0-9]{1,3})")


def table_lines(
    file: Path, longest: int, on_comment: Callable[[str], None] = lambda _: None
) -> Iterator[tuple[int, str]]:
    """The lines that are not empty, each with its number, without comments.

    Raises:
        LocalFault: the file cannot be read, is no text, or has a line longer than `longest`.
    """
    number = 0
    try:
        with _opened(file) as raw, text_lines(raw, str(file)) as text:
            if is_legacy(file):
                text.reconfigure(encoding="cp1252", errors="replace")
            while line := text.readline(longest + 1):
                number += 1
                if len(line) > longest:
                    raise LocalFault(
                        f"{file}, line {number}: has more than {longest:,} characters.",
                        "Name another file.",
                    )
                if ("#" in line or line[0] == "%") and (comment := _comment_in(line)):
                    on_comment(line[comment.end() :].strip(' \t\r\n,;"'))
                    line = line[: comment.start()]
                if line.strip(' \t\r\n,;"') and not _is_separator_note(number, line):
                    yield number, line.rstrip("\r\n")
    except (OSError, EOFError, zlib.error) as error:
        raise LocalFault(f"{file} cannot be read: {error}.") from error


def is_legacy(file: Path) -> bool:
    """Whether a table is not Unicode, and is read as Windows-1252."""
    start = file_bytes(file, ENCODING_BYTES)
    if len(start) == ENCODING_BYTES:
        start = start.rstrip(bytes(range(128, 256)))  # the last character may be cut off
    return guess_text(start, str(file)).is_legacy


def _comment_in(line: str) -> re.Match[str] | None:
    """The start of a line's comment. Within a quoted cell, `#` begins one only at its start.

    A name such as `Site #1` has no comment: spreadsheets do not quote it.
    """
    for found in _COMMENT.finditer(line):
        before = line[: found.start()]
        if before.rstrip(" ")[-1:].isalpha() and line[found.end() :][:1].isdigit():
            continue
        if before.count('"') % 2 == 0 or not before.rpartition('"')[2].strip():
            return found
    return None


def file_bytes(file: Path, limit: int) -> bytes:
    """The first `limit` bytes of a file, unpacked if it is compressed.

    Raises:
        LocalFault: the file cannot be read.
    """
    try:
        with _opened(file) as raw:
            return raw.read(limit)
    except (OSError, EOFError, zlib.error) as error:
        raise LocalFault(f"{file} cannot be read: {error}.") from error


def _opened(file: Path) -> BufferedReader:
    raw = file.open("rb")
    if raw.peek(2)[:2] != b"\x1f\x8b":
        return raw
    raw.close()
    return BufferedReader(cast("BufferedReader", gzip.open(file)))


def _is_separator_note(number: int, line: str) -> bool:
    """Whether this is the line `sep=;`, by which spreadsheets know the separator."""
    return number == 1 and line.strip(' \t\r\n"').lower() in {"sep=,", "sep=;", "sep="}


def _separator(text: str) -> str | None:
    """The separator of a row of numbers; None for spaces."""
    for separator in ";\t":
        if separator in text:
            return separator
    return "," if "," in text and not _SPACE_BETWEEN_NUMBERS.search(text) else None


def split_cells(text: str, separator: str | None) -> list[str]:
    """The cells of a line, without their quotes. The separator None stands for spaces."""
    if separator is None:
        if '"' not in text:
            return text.split()
        text, separator = " ".join(text.split()), " "
    if '"' in text:
        cells = next(csv.reader([text], delimiter=separator, skipinitialspace=True))
        return [cell.strip() for cell in cells]
    return [cell.strip() for cell in text.split(separator)]


def column_name(cell: str) -> str:
    """Normalise the name of a column: lower case, with underscores between its words."""
    return "_".join(cell.lower().replace("_", " ").split())


def to_csv(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> bytes:
    """The content of a CSV file."""
    buffer = StringIO()
    csv.writer(buffer, lineterminator="\n").writerows([columns, *rows])
    return buffer.getvalue().encode()


@contextmanager
def writing(path: Path | str, remedy: str = "Name another --out.") -> Iterator[None]:
    """Report a failure to write a file or folder as a `LocalFault`."""
    try:
        yield
    except OSError as error:
        raise LocalFault(f"{path} cannot be written: {error}.", remedy) from error
