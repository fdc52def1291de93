"""The form of labels, and tables of them as spreadsheets save them.

A study keeps its labels if its clinic replaces it with a new version.

A table may have 67 million cells, and its labels 64 MiB as JSON: enough for 40,000 rows of an
exported `series.csv` with 50 keys.

A row that begins with `#` is a comment only if it contains no series. The command lists such lines.
"""

import re
import unicodedata
from functools import lru_cache
from pathlib import Path

from meshpacs.common import table_files
from meshpacs.common.errors import LocalFault
from meshpacs.common.limits import MAX_LABEL_CHARACTERS, MAX_LABEL_KEY_CHARACTERS, MAX_LABEL_KEYS
from meshpacs.common.structs import Frozen
from meshpacs.common.table_files import as_text, without_apostrophes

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

SERIES_HEADINGS = ("series_uid", "SeriesInstanceUID", "0020000e", "series_id", "series")

SIGNS = {
    "+": " plus ", "<": " below ", ">": " above ", "≤": " at most ", "≥": " at least ",
    "<=": " at most ", ">=": " at least ",
}  # fmt: skip
"""Words for the signs that distinguish keys.

With words, a key can name a column in any program, and is not taken for a formula.
"""

_SIGN = re.compile(r"[<>]=?|[+≤≥]|(?<=[\w(])[-–−](?!\w)|[-–−](?=\s*$)")
"""Matches a sign. A dash that joins no words counts as a minus sign, as in `ER-`."""
_NUMBER_OR_UID = re.compile(r"-?(0|[1-9]\d{0,10})(\.\d{0,10}[1-9])?|2\.25\.\d{5,}", re.ASCII)


def folded_key(text: str) -> str:
    """A key in lower case, with words for signs, and `_` for all but letters, digits and marks."""
    spelled = _SIGN.sub(lambda found: SIGNS.get(found[0], " minus "), text)
    folded = unicodedata.normalize("NFC", (spelled if re.search(r"\w", text) else "").lower())
    letters = (char if unicodedata.category(char)[0] in "LMN" else " " for char in folded)
    return "_".join("".join(letters).split())


@lru_cache(MAX_LABEL_KEYS)
def checked_key(text: str) -> str:
    """The text as a label's key. Raises `LocalFault` if it is invalid."""
    key = folded_key(text)
    if not 0 < len(key) <= MAX_LABEL_KEY_CHARACTERS:
        raise LocalFault(
            "The key of a label must have 1 to {limit} letters or digits.",
            "Write a label like side=left.",
        ).format(limit=MAX_LABEL_KEY_CHARACTERS)
    if key in COLUMNS:
        raise LocalFault(
            "The exported table already has a column {key}.", "Choose another key."
        ).format(key=key)
    return key


def checked_value(text: str) -> str:
    """The text as a label's value, on one line. Raises `LocalFault` if it is invalid."""
    value = " ".join(unicodedata.normalize("NFC", text).split())
    if re.search(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]", value):
        raise LocalFault("The value of a label has a control character.", "Remove it.")
    if len(value) > MAX_LABEL_CHARACTERS:
        raise LocalFault("The value of a label can have at most {limit} characters.").format(
            limit=MAX_LABEL_CHARACTERS
        )
    return value


def parse_label(text: str) -> tuple[str, str]:
    """Key and value of `key=value`. Raises `LocalFault`."""
    key, equals, value = text.partition("=")
    if not equals:
        raise LocalFault("A label needs a key and a value.", "Write a label like side=left.")
    return checked_key(key), checked_value(value)


def cell(text: str) -> str:
    """A text as a cell that no spreadsheet runs or changes. Plain numbers stay numbers."""
    return text if _NUMBER_OR_UID.fullmatch(text) else as_text(text)


class LabelTable(Frozen):
    labels: Labels
    ignored: tuple[str, ...]
    """Headings that are columns of `series.csv`, and therefore not labels."""
    source: table_files.TableFile


def read_table(file: Path, encoding: str = "") -> LabelTable:
    """Read a table with a column of Series Instance UIDs. Empty cells are ignored.

    Raises:
        LocalFault: it cannot be read, or is ambiguous. The message names the line.
    """
    table = table_files.read_table(file, SERIES_HEADINGS, encoding=encoding)
    column = table.column(*SERIES_HEADINGS)
    keys = list(map(folded_key, table.headings))
    _check_distinct(table, keys)
    labels = Labels()
    for row in table.rows:
        try:
            _add_row(labels, keys, column, row.cells)
        except LocalFault as fault:
            raise table_files.at_line(file, row.line, fault) from None
    if not labels:
        raise LocalFault("{file} has no label.", "Add a column for each key, such as side.").format(
            file=file
        )
    ignored = tuple(key for at, key in enumerate(keys) if key in COLUMNS and at != column)
    return LabelTable(labels, ignored, table)


def is_rewritten(text: str) -> bool:
    """Whether a key differs from the typed one in more than case and blanks."""
    return folded_key(text) != _spelling(text)


def _spelling(text: str) -> str:
    return "_".join(unicodedata.normalize("NFC", text.lower()).split())


def _check_distinct(table: table_files.TableFile, keys: list[str]) -> None:
    first: dict[str, str] = {}
    for key, heading in zip(keys, table.headings, strict=True):
        if key and _spelling(first.setdefault(key, heading)) != _spelling(heading):
            raise LocalFault(
                "{file}: the columns {one!r} and {other!r} would both be the key {key}.",
                "Rename one of them.",
            ).format(file=table.file, one=first[key], other=heading, key=key)


def _add_row(labels: Labels, keys: list[str], column: int, cells: list[str]) -> None:
    series_uid = cells[column].removeprefix("'")
    for at, (key, typed) in enumerate(zip(keys, cells, strict=True)):
        if at == column or not typed or key in COLUMNS:
            continue
        if not key:
            raise table_files.no_heading(at + 1)
        if not series_uid:
            raise LocalFault(
                "The value in column {n} has no Series Instance UID.", "Correct that."
            ).format(n=at + 1)
        plain = without_apostrophes(typed) if "'" in typed else typed
        value = checked_value(plain if plain != typed and cell(plain) == typed else typed)
        if labels.setdefault(series_uid, {}).setdefault(checked_key(key), value) != value:
            raise LocalFault(
                "This series has a second value for {key}.", "Keep one of them."
            ).format(key=key)
