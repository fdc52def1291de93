"""`ImportedDecisions`: finds tables of decisions in an import, and sends them to the node.

An export whose table is missing or has lost rows is refused, unless the command names the table,
too. A part of an export, such as `PART0001`, uses the export's table.
"""

import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path

from meshpacs.admin_client.transport import Client, NodeNotRunning
from meshpacs.cli.output import Json, Lines, listed, progress_text, tally_lines, warning
from meshpacs.common import decision_rows, quoting
from meshpacs.common.decision_rows import (
    OF_STUDIES,
    SUFFIXES,
    WORKBOOKS,
    Decision,
    Kind,
    find_tables,
    has_table_name,
    is_decision_table,
    possible_originals,
    read_decisions,
)
from meshpacs.common.errors import LocalFault
from meshpacs.common.tally import NotDone, Tally
from meshpacs.node.core.home import Home
from meshpacs.node.core.view_json import to_json
from meshpacs.typed.days import birth_days

AT_ONCE = 1_000
"""Maximum rows in one request."""


class ImportedDecisions:
    def __init__(self, home: Home, paths: Sequence[Path], issuer: str) -> None:
        """Read all tables. Raises `LocalFault` for a bad one, before anything is imported."""
        self._home = home
        self._issuer = issuer
        likely = {path for path in paths if _may_be_own_table(path)}
        is_alone = likely == set(paths)
        named = [
            path
            for path in filter(Path.is_file, paths)
            if is_alone
            or (path in likely and path.stem.lower() == "decisions")
            or is_decision_table(path)
        ]
        self.other_paths = tuple(path for path in paths if path not in named)
        self._named = [path.resolve() for path in named]
        files = dict.fromkeys((*self._named, *find_tables(self.other_paths)))
        self._warnings = list[str]()
        self._tables = {file: read_decisions(file, self._warnings.append) for file in files}
        for file, rows in self._tables.items():
            decision_rows.check_patients(file, rows)
            if file not in self._named:
                decision_rows.check_count(file, len(rows))
        self._done = Counter[Kind]()
        self._not_done = list[NotDone]()
        self._refused: set[tuple[Path, int]] = set()
        self.without_studies: list[Json] = []
        self._skipped = set[Path]()
        for file, rows in self._tables.items():
            self._warnings += _ambiguous_births(file, rows)
        for path in self.other_paths:  # tables with other suffixes are found only with the images
            top = path.parent if path.name.upper() == "DICOMDIR" else path
            for folder, _, names in os.walk(top):
                for name in sorted(name for name in names if name.lower().endswith(SUFFIXES)):
                    self.note_skipped(str(Path(folder, name)))
            self.note_skipped(str(path), is_named=path in likely)

    def note_skipped(self, name: str, *, is_named: bool = False) -> None:
        """Note a skipped file, if the command names it, or it seems to be a table of decisions.

        Its rows count as not done, unless it is an edited table that an export has set aside.
        A workbook is passed over if its CSV file is applied.
        """
        outer = Path(name.rpartition("!")[0])  # an import skips the parts of a workbook one by one
        file = outer if outer.suffix.lower() in WORKBOOKS and outer.is_file() else Path(name)
        if file.is_dir() or (file.suffix.lower() not in SUFFIXES and not file.is_file()):
            return
        if file.resolve() in self._tables or file.resolve() in self._skipped:
            return
        if file.suffix.lower() in WORKBOOKS and file.resolve().with_suffix(".csv") in self._tables:
            return
        is_table = file.is_file() and is_decision_table(file)
        if not (is_table or has_table_name(file) or is_named):
            return
        self._skipped.add(file.resolve())
        how = f"`meshpacs import {quoting.quote(str(file))}`"
        if not file.is_file():  # it is in a zip file
            self._warnings.append(
                f"{file} is not applied. To apply it, unpack and import it alone."
            )
            return
        if not is_table:
            self._warnings.append(
                f"{file} is not a table of decisions, and is not applied. If it should be one, "
                f"{how} says what is wrong."
            )
            return
        if file.suffix.lower() in WORKBOOKS:
            mend = "To apply it, save it as CSV, and import that file."
        else:
            mend = f"To apply it, run {how}."
        self._warnings.append(
            f"{file} is not applied, so its restrictions and opt-outs do not protect these images. "
            + mend
        )
        if not file.name.startswith("decisions-edited-"):
            rows = 1
            with suppress(LocalFault):  # the import by its name says what is wrong
                rows = len(read_decisions(file))
            self._not_done.append(NotDone("", f"{file} was not applied.", rows))

    def warnings(self) -> Lines:
        """Yield the warnings since the last call, such as one for each skipped table."""
        while self._warnings:
            yield warning(self._warnings.pop(0))

    def check(self) -> None:
        """Check all tables before any row or image is imported.

        Raises `LocalFault` if a table among the images would not be applied, if a limit would be
        exceeded, if a spreadsheet has changed a Patient ID, if images would be filed under another
        person, or if the node is stopped.
        """
        if self._not_done:
            raise LocalFault(
                "Nothing was imported, because restricted patients' images could leave the clinic.",
                "Name each table of decisions in the command, too, or move it out of the folder.",
            )
        growth: dict[str, Json] = {}
        for file, lines, answer in self._posted(set(Kind), check=True):
            for line, reason, stored, absent in zip(
                lines, answer["reasons"], answer["originals"], answer["without_studies"],
                strict=True,
            ):  # fmt: skip
                where = f"Nothing was imported. {file}, line {line}:"
                if reason and self.other_paths:
                    raise LocalFault(f"{where} {reason}")
                if real := stored or (file in self._named and self._original(absent)):
                    raise LocalFault(
                        f"{where} Its Patient ID has no study, but {real} has. A spreadsheet may "
                        "have changed it.",
                        "Format the column as text, and correct the ID. If it is right, remove the "
                        "row, and enter its decision with a command.",
                    )
            for name, usage in answer["growth"].items():
                growth.setdefault(name, usage | {"new": set()})["new"].update(usage["new"])
        for name, usage in growth.items():
            if usage["new"] and usage["count"] + len(usage["new"]) > usage["limit"]:
                raise LocalFault(
                    f"Nothing was imported. This clinic has {usage['count']} {name}, the decisions "
                    f"would add {len(usage['new'])}, and the limit is {usage['limit']}.",
                    "Remove the rows that no longer apply, or end old decisions first.",
                )

    def _original(self, numbers: Iterable[str]) -> str:
        """A Patient ID in the files to import that a spreadsheet would turn into one of these."""
        for number in numbers if self.other_paths else ():
            for original in possible_originals(number):
                if original in self._new_ids and number not in self._new_ids:
                    return original
        return ""

    @cached_property
    def _new_ids(self) -> set[str]:
        """The Patient IDs of the files to import."""
        from meshpacs.node.incoming.file_patients import patient_ids_in

        with progress_text("checking the Patient IDs of the images"):
            return patient_ids_in(self.other_paths)

    def find_ids_without_studies(self) -> None:
        """Note the Patient IDs of applied rows that have no study. Call it after the import."""
        for file, lines, answer in self._posted(set(Kind) - set(OF_STUDIES), check=True):
            self.without_studies += (
                {"file": str(file), "line": line, "patient_id": number}
                for line, numbers in zip(lines, answer["without_studies"], strict=True)
                for number in numbers
                if (file, line) not in self._refused
            )

    def send(self, *, holds: bool) -> None:
        """Send either the legal holds or all other decisions to the node.

        Holds are sent after the images, as they need their studies. The other decisions are sent
        before them.
        """
        for file, lines, answer in self._posted(
            [kind for kind in Kind if (kind is Kind.HOLD) == holds]
        ):
            for line, reason in zip(lines, answer["reasons"], strict=True):
                row = self._tables[file][line]
                if reason:
                    self._refused.add((file, line))
                    self._not_done.append(NotDone(row.study_uid, f"{file}, line {line}: {reason}"))
                else:
                    self._done[row.decision] += 1

    def _posted(
        self, kinds: Collection[Kind], *, check: bool = False
    ) -> Iterator[tuple[Path, list[int], Json]]:
        """Send the rows of these kinds, some at a time. Yields file, lines and answer."""
        for file, table in self._tables.items():
            lines = [line for line, row in table.items() if row.decision in kinds]
            for first in range(0, len(lines), AT_ONCE):
                some = lines[first : first + AT_ONCE]
                yield file, some, self._post(file, [to_json(table[at]) for at in some], check=check)

    def _post(self, file: Path, rows: list[Json], *, check: bool) -> Json:
        body = {"rows": rows, "issuer": self._issuer, "named": file in self._named, "check": check}
        try:
            return Client(self._home).post("/v1/import/decisions", body, answer_s=None)
        except NodeNotRunning:
            raise LocalFault(
                f"Only a running node can import the decisions in {file}.",
                f"Start this node, and repeat the import: `{self._home.start_command}`.",
            ) from None

    def tally(self) -> Json:
        expected = sum(map(len, self._tables.values()))
        return dict(to_json(Tally.of(expected, self._done.total(), self._not_done, "decisions")))

    def lines(self) -> Lines:
        """Yield the closing count, and the number of imported decisions of each kind."""
        if self.tally()["expected"]:
            yield from tally_lines(self.tally(), "taken over")
        if self._done:
            yield f"Imported: {', '.join(f'{kind} ({n})' for kind, n in self._done.items())}."
        if self.without_studies:
            yield warning(
                "This clinic has no study with these Patient IDs. Their decisions apply to later "
                "studies. Check them for typing errors:"
            )
            places = [
                "{patient_id} ({file}, line {line})".format_map(row) for row in self.without_studies
            ]
            yield from listed(places, err=True)


def _may_be_own_table(path: Path) -> bool:
    """Whether a path's name is that of a table, and not of a text or of an export's lists."""
    suffix = path.suffix.lower()
    if suffix not in SUFFIXES or not path.is_file():
        return False
    return has_table_name(path) or (suffix != ".txt" and not decision_rows.is_in_export(path))


def _ambiguous_births(file: Path, rows: Mapping[int, Decision]) -> Iterator[str]:
    """One warning about the birth dates in a table that can mean several days, if it has any."""
    today = datetime.now(UTC).astimezone().date()
    found = [
        (line, cell)
        for line, row in rows.items()
        for cell in (row.birth_date, row.other_birth_date)
        if len(birth_days(cell, today)) > 1
    ]
    if found:
        line, cell = found[0]
        more = f", as can {len(found) - 1} more" if len(found) > 1 else ""
        yield (
            f"{file}, line {line}: The birth date {cell!r} can mean several days{more}. With an "
            "ambiguous date, the name must confirm the Patient ID. Write dates like 1964-02-29."
        )
