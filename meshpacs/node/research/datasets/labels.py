"""The form of labels, and tables of them as spreadsheets save them."""

import csv
import io
import re
import unicodedata
from collections.abc import Iterator
from itertools import islice, product, zip_longest
from pathlib import Path

from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_LABEL_CHARACTERS, MAX_LABEL_KEY_CHARACTERS, MAX_TYPED_BYTES
from meshpacs.common.phrases import phrase
from meshpacs.common.structs import Frozen
from meshpacs.common.text_files import encoding_of
from meshpacs.node.audit.browsing import as_text

Labels = dict[str, dict[str, str]]
"""Keys and values, by Series Instance UID."""

TECHNIQUE = {
    "modality": "00080060", "sop_class_uid": "00080016", "body_part": "00180015",
    "study_description": "00081030", "series_description": "0008103E", "series_number": "00200011",
    "shifted_study_date": "00080020", "patient_sex": "00100040", "patient_age": "00101010",
    "manufacturer": "00080070", "model": "00081090", "rows": "00280010", "columns": "00280011",
    "pixel_spacing": "00280030", "slice_thickness": "00180050", "kvp": "00180060",
    "kernel": "00181210", "field_strength": "00180087", "repetition_time": "00180080",
    "echo_time": "00180081",
}  # fmt: skip
"""The attributes in `series.csv`, with their tags."""

COLUMNS = (
    "path", "split", "patient", "patient_id", "study_uid", "series_uid", "clinic", "instances",
    *TECHNIQUE, "derived_from",
)  # fmt: skip
"""The columns of `series.csv` before those of the labels."""

SERIES_HEADINGS = ("seriesuid", "seriesinstanceuid", "0020000e", "seriesid", "series")

TITLE_ROWS = 50
"""Rows that may stand above the headings."""

_NUMBER_OR_UID = re.compile(r"-?(0|[1-9]\d{0,10})(\.\d{0,10}[1-9])?|2\.25\.\d{5,}", re.ASCII)
_ADDED_APOSTROPHES = re.compile(r"^'|(?<=[,;])'(?=[=+\-@])")


def folded_key(text: str) -> str:
    """A key in lower case, with `_` for all but letters, digits and marks."""
    folded = unicodedata.normalize("NFC", text.lower())
    letters = (each if unicodedata.category(each)[0] in "LMN" else " " for each in folded)
    return "_".join("".join(letters).split())


def checked_key(text: str) -> str:
    """The text as a label's key. Raises `LocalFault` if it is invalid."""
    key = folded_key(text)
    if not 0 < len(key) <= MAX_LABEL_KEY_CHARACTERS:
        raise LocalFault(
            "The key of a label has 1 to {limit} letters or digits.",
            "Write a label like side=left.",
        ).format(limit=MAX_LABEL_KEY_CHARACTERS)
    if key in COLUMNS:
        raise LocalFault(
            "The exported table has a column {key} already.", "Choose another key."
        ).format(key=key)
    return key


def checked_value(text: str) -> str:
    """The text as a label's value, on one line. Raises `LocalFault` if it is invalid."""
    value = " ".join(unicodedata.normalize("NFC", text).split())
    if any(unicodedata.category(each) in ("Cc", "Cs") for each in value):
        raise LocalFault("The value of a label has a control character.", "Remove it.")
    if len(value) > MAX_LABEL_CHARACTERS:
        raise LocalFault("The value of a label has at most {limit} characters.").format(
            limit=MAX_LABEL_CHARACTERS
        )
    return value


def parse_label(text: str) -> tuple[str, str]:
    """Key and value of `key=value`. Raises `LocalFault`."""
    key, equals, value = text.partition("=")
    if not equals:
        raise LocalFault("A label has a key and a value.", "Write a label like side=left.")
    return checked_key(key), checked_value(value)


def cell(text: str) -> str:
    """A cell that no spreadsheet runs or changes. Plain numbers stay numbers, for programs."""
    return text if _NUMBER_OR_UID.fullmatch(text) else as_text(text)


class LabelTable(Frozen):
    labels: Labels
    ignored: tuple[str, ...]
    """Headings that are columns of `series.csv`, and so no labels."""
    is_guessed: bool
    """The file is not in Unicode, and was read as Windows-1252."""


def read_table(file: Path, encoding: str = "") -> LabelTable:
    """Read a table with a column of Series Instance UIDs. Empty cells say nothing.

    Raises:
        LocalFault: it cannot be read, or is ambiguous. The message names the line.
    """
    text, is_guessed = _read_text(file, encoding)
    headings, column, rows = _find_headings(text, file)
    labels = Labels()
    for line, row in rows:
        if not any(row) or row[0].startswith("#") or list(map(folded_key, row)) == headings:
            continue
        try:
            _add_row(labels, headings, column, row)
        except LocalFault as fault:
            raise LocalFault("{file}, line {line}: {cause}", fault.mend).format(
                file=file, line=line, cause=fault.what
            ) from None
    if not labels:
        raise LocalFault("{file} has no label.", "Add a column for each key, such as side.").format(
            file=file
        )
    ignored = tuple(key for at, key in enumerate(headings) if key in COLUMNS and at != column)
    return LabelTable(labels, ignored, is_guessed)


def _add_row(labels: Labels, headings: list[str], column: int, row: list[str]) -> None:
    series_uid = row[column].removeprefix("'") if column < len(row) else ""
    for at, (key, typed) in enumerate(zip_longest(headings, row, fillvalue="")):
        if at == column or not typed or key in COLUMNS:
            continue
        if not key or not series_uid:
            lacking = phrase("Series Instance UID") if key else phrase("heading")
            raise LocalFault("The value in column {n} has no {lacking}.", "Correct that.").format(
                n=at + 1, lacking=lacking
            )
        plain = _ADDED_APOSTROPHES.sub("", typed)
        value = checked_value(plain if cell(plain) == typed else typed)
        if labels.setdefault(series_uid, {}).setdefault(checked_key(key), value) != value:
            raise LocalFault(
                "This series has a second value for {key}.", "Keep one of them."
            ).format(key=key)


def _read_text(file: Path, encoding: str) -> tuple[str, bool]:
    try:
        with file.open("rb") as opened:
            raw = opened.read(MAX_TYPED_BYTES + 1)
    except OSError as error:
        raise LocalFault("{file} cannot be read: {cause}.").format(
            file=file, cause=error.strerror
        ) from error
    if len(raw) > MAX_TYPED_BYTES:
        raise LocalFault("{file} has more than {limit:,} bytes.", "Split it.").format(
            file=file, limit=MAX_TYPED_BYTES
        )
    unicode = encoding_of(raw, str(file))
    # Western Excel saves "CSV" in Windows-1252.
    guesses = ["cp1252"] * (unicode == "utf-8-sig" and not raw.startswith(b"\xef\xbb\xbf"))
    for each in [encoding] if encoding else [unicode, *guesses]:
        try:
            return raw.decode(each).lstrip("\ufeff").rstrip("\x1a"), each != (encoding or unicode)
        except (UnicodeError, LookupError):
            continue
    raise LocalFault(
        "{file} cannot be read as {encoding}.",
        "Save it as CSV in UTF-8, or name its encoding, as in --encoding cp1251.",
    ).format(file=file, encoding=encoding or "Unicode")


def _find_headings(text: str, file: Path) -> tuple[list[str], int, Iterator[tuple[int, list[str]]]]:
    """The keys of all columns, the column of the series, and the rows below them."""
    for name, delimiter in product(SERIES_HEADINGS, "\t;,|"):
        for above, (_, row) in enumerate(islice(_rows(text, delimiter, file), TITLE_ROWS), 1):
            keys = list(map(folded_key, row))
            joined = [key.replace("_", "") for key in keys]
            if name in joined and sum(map(bool, keys)) > 1:
                rows = _rows(text, delimiter, file, strict=True)
                return keys, joined.index(name), islice(rows, above, None)
    raise LocalFault(
        "{file} has no row of headings.", "It needs the column series_uid, and one for each key."
    ).format(file=file)


def _rows(
    text: str, delimiter: str, file: Path, *, strict: bool = False
) -> Iterator[tuple[int, list[str]]]:
    """Numbered CSV rows. Unless `strict`, an open quotation mark swallows all further rows."""
    lines, line = io.StringIO(text, newline=None), 1
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True, strict=strict)
    try:
        for row in reader:
            yield line, [each.strip() for each in row]
            line = reader.line_num + 1
    except csv.Error as error:
        if strict:
            raise LocalFault("{file}, line {line}: {error}.", "Check its quotes.").format(
                file=file, line=line, error=error
            ) from error
