"""`decisions.csv`: the owner's decisions, which an export writes and `meshpacs import` reads."""

import re
import zipfile
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from difflib import get_close_matches
from enum import StrEnum
from itertools import product
from pathlib import Path, PurePosixPath

from msgspec.structs import astuple

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.common.table_files import (
    at_line,
    not_one_column,
    plain_heading,
    read_table,
    without_apostrophes,
)

FILE = "decisions.csv"

DEPTH = 4
"""How many folders above an imported path its export's root may be: PART0001/DICOM/S…/SE…."""

README_BYTES = 4096

SNIFFED_BYTES = 64 * 1024
"""The bytes at the beginning of a table that tell whether it is one of decisions."""

WORKBOOKS = ".xlsx", ".xls", ".ods"

SUFFIXES = ".csv", ".tsv", ".txt", *WORKBOOKS
"""The file name endings of tables. Workbooks are among them so that they are reported."""

MAX_DIGITS = 16
"""The length up to which a Patient ID is sought with leading zeros."""

SPREADSHEET_DIGITS = 15
"""The digits that a spreadsheet keeps of a number. Further ones become zeros."""

SIMILAR = 0.75
"""The similarity from which a word counts as a misspelt decision: `restricted` is one."""

_OBJECTIONS = "restriction", "optout", "withdrawnconsent", "widerspruch", "sperre"
"""The letters of those decisions that protect a patient, also as German staff would write them."""

_TEXTS_OF_WORKBOOKS = "xl/sharedStrings.xml", "xl/worksheets/sheet1.xml", "content.xml"

_BINARY = re.compile(rb"(?!\xff\xfe|\xfe\xff|\xd0\xcf).{0,512}?[\1-\x08]", re.DOTALL)
"""Matches an image or a program, but neither a text in UTF-16 nor an old workbook."""

_ZEROS = ["0" * count for count in range(4)]


class Kind(StrEnum):
    RESTRICTION = "restriction"
    WITHDRAWAL = "withdrawn consent"
    OPT_OUT = "opt-out"
    CONSENT = "consent"
    LINK = "link"
    REJECTION = "rejected match"
    HOLD = "legal hold"
    UNRELEASED = "unreleased"
    UNDECIDED = "patient undecided"
    """An unreleased study that is left out when all studies are released at once."""
    NO_CONSENT = "no consent"
    """A study of a clinic that requires consents."""


OF_STUDIES = Kind.HOLD, Kind.UNRELEASED, Kind.UNDECIDED, Kind.NO_CONSENT

OF_PAIRS = Kind.LINK, Kind.REJECTION


class Decision(Frozen):
    """One row of `decisions.csv`. The field names are the column headings."""

    decision: Kind
    patient_id: str = ""
    issuer: str = ""
    implied_issuers: str = ""
    """The issuers of this row that the files need not name, separated by backslashes."""
    study_uid: str = ""
    date: str = ""
    by: str = ""
    reason: str = ""
    patient_name: str = ""
    birth_date: str = ""
    other_patient_id: str = ""
    other_issuer: str = ""
    other_patient_name: str = ""
    other_birth_date: str = ""
    other_study_uid: str = ""

    def check(self) -> None:
        """Raise `LocalFault` unless the row names the patients or the study that it is about."""
        if self.decision in OF_STUDIES:
            needed = {"study_uid": self.study_uid}
        elif self.decision in OF_PAIRS:
            needed = {"patient_id": self.patient_id or self.study_uid}
            needed["other_patient_id"] = self.other_patient_id or self.other_study_uid
        else:
            needed = {"patient_id": self.patient_id}
        for column in (column for column, value in needed.items() if not value):
            raise LocalFault(f"The cell {column} is empty.", "Fill it in, or remove the row.")


COLUMNS: tuple[str, ...] = Decision.__struct_fields__

_SPELLINGS = {
    "decision": "Decisions Entscheidung",
    "patient_id": "PatID PID MRN PatientNo PatientNumber PatientsID PatientenID Patientennummer",
    "issuer": "IssuerOfPatientID",
    "study_uid": "StudyInstanceUID",
    "patient_name": "PatientsName",
    "birth_date": "PatientBirthDate PatientsBirthDate DateOfBirth DOB Geburtsdatum",
}
"""Further headings of the columns. All are compared by their letters and digits alone."""

_HEADINGS = {plain_heading(column): column for column in COLUMNS} | {
    plain_heading(prefix + spelling): prefix + name
    for name, spellings in _SPELLINGS.items()
    for spelling in spellings.split()
    for prefix in ("", "other_")
}

_MONTH = "(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec|Mrz|Mai|Okt|Dez)"
_MANGLED = re.compile(
    rf"\d([.,]\d+)?[Ee]\+\d+|\d+[.,]0+|\d{{1,3}}(,\d{{3}}){{2,}}|#+|#[A-Z/0]+[!?]?"
    r"|\d{1,3}((\.\d{3})+,|(,\d{3})+\.)0+"
    rf"|{_MONTH}[ -]\d\d|\d\d?(-|\. ){_MONTH}"
)
"""What a spreadsheet makes of a Patient ID that it takes for a number, date or formula."""


def find_tables(paths: Iterable[Path]) -> list[Path]:
    """Find `decisions.csv` of each export that contains these paths or is directly below them.

    Raises:
        LocalFault: an export lacks the table that its README.txt names, or is in a zip file.
    """
    folders: dict[Path, None] = {}
    for path in map(Path.resolve, paths):
        if path.suffix.lower() == ".zip" and _has_decisions(path):
            raise LocalFault(
                f"{path} has an export with decisions, such as restrictions and opt-outs.",
                "Unpack it, and import the folder.",
            )
        folders |= dict.fromkeys((path, *path.parents[: DEPTH + 1]))
        with suppress(OSError):
            folders |= dict.fromkeys(readme.parent for readme in path.glob("*/README.txt"))
    found = [folder / FILE for folder in folders if _rows_written(_readme(folder)) is not None]
    for table in (table for table in found if not table.exists()):
        raise LocalFault(
            f"{table} is missing. It has the patients' restrictions and opt-outs.",
            "Finish the export, or copy that file. To import without it, remove README.txt there.",
        )
    return found


def is_decision_table(file: Path) -> bool:
    """Whether a file is a table of decisions, even a damaged one, and not another program's.

    It is one if it has a decision beside one of the headings, or begins with one because it lacks
    them. With "decisions" in its name, its place in an export is enough. Without, words such as
    `link` count only beside the heading `decision`: they may be a patient's name.
    """
    if file.name.startswith("decisions") and is_in_export(file):
        return True
    if file.name in ("README.txt", "contents.csv", "left-out.csv") and is_in_export(file):
        return False
    cells = _first_cells(file)
    columns = {_HEADINGS.get(cell) for cell in cells} & {"decision", "patient_id", "study_uid"}
    kinds = [re.sub("[^a-z]", "", kind) for kind in Kind]
    if "impliedissuers" in cells or ("decision" in columns and not set(kinds).isdisjoint(cells)):
        return True
    is_likely = has_table_name(file)
    words = [*_OBJECTIONS, *(kinds if is_likely else ())]
    if cells[0] in words:
        return True
    cutoff = SIMILAR if is_likely or "decision" in columns else 1
    return bool(columns) and any(get_close_matches(word, cells, 1, cutoff) for word in words)


def is_in_export(file: Path) -> bool:
    """Whether a file lies beside the README.txt of an export."""
    return _rows_written(_readme(file.parent)) is not None


def has_table_name(path: Path) -> bool:
    """Whether a path is a spreadsheet's file with "decisions" in its name."""
    return path.suffix.lower() in SUFFIXES and "decisions" in path.name.lower()


def _first_cells(file: Path) -> list[str]:
    """The letters of each cell at the beginning of a table or workbook, in lower case."""
    start = b""
    with suppress(Exception), file.open("rb") as opened:  # zipfile raises many kinds
        start = opened.read(SNIFFED_BYTES)
        if start.startswith(b"PK\3\4"):
            packed = zipfile.ZipFile(opened)
            name = next(filter(packed.namelist().__contains__, _TEXTS_OF_WORKBOOKS))
            start = re.sub(rb"<[^>]*>?", b",", packed.open(name).read(SNIFFED_BYTES))
    if _BINARY.match(start):
        return [""]
    # Dropping all but ASCII letters suits any encoding, and old workbooks, which mix two.
    cells = re.split(rb"[,;|\x01-\x1f]", start.lower())
    return [re.sub(rb"[^a-z]", b"", cell).decode() for cell in cells]


def possible_originals(number: str) -> Iterator[str]:
    """Other Patient IDs of which a spreadsheet makes this one: `007`, `2024.10` or `1234`.

    It drops zeros, and groups digits: `7`, `2024.1` and `1,234`.
    """
    if found := re.fullmatch(r"(\d+)[.,](\d+)", number):
        forms = product(_ZEROS, [found[1]], ".,", [found[2]], _ZEROS)
        yield from (form for form in map("".join, forms) if form != number)
    if re.fullmatch(r"\d{1,3}([.,'\u2019\s]\d{3})+", number):
        yield (number := re.sub(r"\D", "", number))
    if number.isdecimal():
        yield from (f"{number}.0", f"{number}.00")
        yield from map(number.zfill, range(len(number) + 1, MAX_DIGITS + 1))


def _readme(folder: Path) -> bytes:
    with suppress(OSError), (folder / "README.txt").open("rb") as file:
        return file.read(README_BYTES)
    return b""


def _rows_written(readme: bytes) -> int | None:
    """The number of rows in `decisions.csv` according to an export's README.txt.

    Returns 0 if the README does not say, and None if it does not belong to an export.
    """
    if FILE.encode() not in readme or b"meshpacs" not in readme:
        return None
    found = re.search(rb"^decisions\.csv .* Rows: (\d{1,9})", readme, re.MULTILINE)
    return int(found[1]) if found else 0


def _has_decisions(zip_file: Path) -> bool:
    # The import names the cause if the zip file cannot be read.
    with suppress(Exception), zipfile.ZipFile(zip_file) as packed:
        for name in map(PurePosixPath, packed.namelist()):
            if name.name == FILE:
                with packed.open(str(name.with_name("README.txt"))) as file:
                    if _rows_written(file.read(README_BYTES)):
                        return True
    return False


def check_count(file: Path, rows: int) -> None:
    """Raise `LocalFault` if the table of an export has fewer rows than the export has written."""
    if rows < (written := _rows_written(_readme(file.parent)) or 0):
        raise LocalFault(
            f"{file} has lost rows: the export wrote {written}, and it now has {rows}.",
            "Copy it again. If rows were removed on purpose, name the table beside the folder.",
        )


def check_patients(file: Path, rows: Mapping[int, Decision]) -> None:
    """Compare Patient IDs with the export's contents.csv: spreadsheets turn `007` into `7`.

    Raises:
        LocalFault: a row names a study, and another Patient ID than the study has.
    """
    exported: dict[str, set[str]] = {}
    with suppress(LocalFault):  # a user's own table has no such list beside it
        contents = read_table(file.with_name("contents.csv"), ["study_uid"], errors="replace")
        study = contents.column("study_uid")
        patient = contents.column("patient_id")
        for entry in contents.rows:
            number = without_apostrophes(entry.cells[patient])
            exported.setdefault(entry.cells[study], set()).add(number)
    for line, row in rows.items():
        if row.decision in OF_PAIRS:  # they name the patients as these were at the decision
            continue
        numbers = exported.get(row.study_uid, {row.patient_id})
        if row.patient_id and row.patient_id not in numbers:
            what = f"The Patient ID is {row.patient_id}, but {min(numbers)} in contents.csv."
            mend = "A spreadsheet may have changed one. Correct it, or empty the cell study_uid."
            raise at_line(file, line, LocalFault(what, mend))


def read_decisions(
    file: Path, warn: Callable[[str], object] = lambda _: None
) -> dict[int, Decision]:
    """Read the rows of a table, keyed by line number.

    Only the column `decision` and the columns that a row needs must exist. `warn` is told if
    letters may be misread.

    Raises:
        LocalFault: the table or one of its rows cannot be read.
    """
    table = read_table(file, ["decision", "decisions", "entscheidung"])
    found = {}
    names = [_HEADINGS.get(plain_heading(heading), "") for heading in table.headings]
    for name in filter(None, names):
        if (count := names.count(name)) > 1:
            raise not_one_column(file, name, count)
    places = [at for at, name in enumerate(names) if name.endswith("patient_id")]
    numbers = (row.cells[at] for row in table.rows for at in places)
    long = {number for number in numbers if number.isdecimal() and number[SPREADSHEET_DIGITS:]}
    rounded = set() if any(number[SPREADSHEET_DIGITS:].strip("0") for number in long) else long
    for row in table.rows:
        cells = {name: cell for name, cell in zip(names, row.cells, strict=True) if name}
        values = {name: _plain_cell(cell) for name, cell in cells.items()}
        word = values.pop("decision", "")
        try:
            for column in ("patient_id", "other_patient_id"):
                _check_not_mangled(cells.get(column, ""), rounded)
            found[row.line] = Decision(_kind(word), **values)
            found[row.line].check()
        except LocalFault as fault:
            raise at_line(file, row.line, fault) from None
    texts = (text for decision in found.values() for text in astuple(decision))
    if example := table.guessed_example(texts):
        warn(
            f'{file} is read as Windows-1252. If "{example}" is wrong, save it as CSV in UTF-8, '
            "and import it again."
        )
    return found


def _plain_cell(cell: str) -> str:
    """A cell without what keeps a spreadsheet from interpreting it: apostrophes, or `="007"`."""
    formula = re.fullmatch('="([^"]*)"', cell)
    return formula[1] if formula else without_apostrophes(cell)


def _check_not_mangled(cell: str, rounded: Container[str]) -> None:
    if _MANGLED.fullmatch(cell) or cell in rounded:
        raise LocalFault(
            f"A spreadsheet seems to have turned the Patient ID into {cell}.",
            "Format its column as text, and type it again. If it is right, put an apostrophe "
            "before it.",
        )


def _kind(word: str) -> Kind:
    for kind in Kind:
        if re.sub(r"[\W_]", "", kind) == re.sub(r"[\W_]", "", word.lower()):
            return kind
    raise LocalFault(
        f"{word!r} is not a known kind of decision.", f"Write one of: {', '.join(Kind)}."
    )
