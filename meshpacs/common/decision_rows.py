"""`decisions.csv`: the owner's decisions, which an export writes and `meshpacs import` reads."""

import re
from collections.abc import Iterable
from contextlib import suppress
from enum import StrEnum
from pathlib import Path

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen
from meshpacs.common.table_files import at_line, read_table

FILE = "decisions.csv"

DEPTH = 4
"""Folders above an imported path in which its export may begin: PART0001/DICOM/S…/SE…."""

_APOSTROPHES = re.compile(r"^'|(?<=[,;\t\r\n])'(?=[=+\-@])")
"""The apostrophes that keep a spreadsheet from interpreting a cell."""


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
    """An unreleased study that a release of all leaves out."""
    NO_CONSENT = "no consent"
    """A study of a clinic that requires consents."""


OF_STUDIES = Kind.HOLD, Kind.UNRELEASED, Kind.UNDECIDED, Kind.NO_CONSENT

OF_PAIRS = Kind.LINK, Kind.REJECTION


class Decision(Frozen):
    """A row. Field names are the headings."""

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
        """Raise `LocalFault` unless the row says whom or what it is about."""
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


def find_tables(paths: Iterable[Path]) -> list[Path]:
    """The tables of the exports that these paths are in, or have directly below them.

    Raises:
        LocalFault: an export lacks the table that its README.txt names.
    """
    folders: dict[Path, None] = {}
    for path in map(Path.resolve, paths):
        folders |= dict.fromkeys((path, *path.parents[: DEPTH + 1]))
        with suppress(OSError):
            folders |= dict.fromkeys(each.parent for each in path.glob("*/README.txt"))
    found = []
    for folder in folders:
        with suppress(OSError), (folder / "README.txt").open("rb") as file:
            if FILE.encode() in (text := file.read(4096)) and b"meshpacs" in text:
                found.append(folder / FILE)
    for table in (each for each in found if not each.exists()):
        raise LocalFault(
            f"{table} is missing. It has the patients' restrictions and opt-outs.",
            "Finish the export, or copy that file. To import without it, remove README.txt there.",
        )
    return found


def read_decisions(file: Path) -> dict[int, Decision]:
    """The rows by their lines. Only `decision` and the columns that a row needs must exist.

    Raises:
        LocalFault: the table or one of its rows cannot be read.
    """
    table, found = read_table(file, ["decision"]), {}
    names = [re.sub(r"[\s-]+", "_", each.lower()) for each in table.headings]
    for row in table.rows:
        cells = zip(names, row.cells, strict=True)
        values = {name: _APOSTROPHES.sub("", cell) for name, cell in cells if name in COLUMNS}
        word = values.pop("decision", "")
        try:
            found[row.line] = Decision(_kind(word), **values)
            found[row.line].check()
        except LocalFault as fault:
            raise at_line(file, row.line, fault) from None
    return found


def _kind(word: str) -> Kind:
    for kind in Kind:
        if re.sub(r"[\W_]", "", kind) == re.sub(r"[\W_]", "", word.lower()):
            return kind
    raise LocalFault(f"{word!r} is no decision.", f"Write one of: {', '.join(Kind)}.")
