"""`ImportedDecisions`: finds tables of decisions in an import, and sends them to the node."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from meshpacs.cli.client import Client, NodeNotRunning
from meshpacs.cli.output import Json, Lines, tally_lines
from meshpacs.common import decision_rows
from meshpacs.common.decision_rows import Decision, Kind, find_tables, read_decisions
from meshpacs.common.errors import LocalFault
from meshpacs.common.tally import NotDone, Tally
from meshpacs.node.core.home import Home
from meshpacs.node.core.view_json import to_json

AT_ONCE = 1_000
"""Maximum rows in one request."""


class ImportedDecisions:
    def __init__(self, home: Home, paths: Sequence[Path], issuer: str) -> None:
        """Read all tables. Raises `LocalFault` for a bad one, before anything is imported."""
        self._home, self._issuer = home, issuer
        candidates = [each for each in paths if _has_table_name(each)]
        is_alone = len(candidates) == len(paths)
        named = [each for each in candidates if is_alone or decision_rows.is_decision_table(each)]
        self.other_tables = [each for each in candidates if each not in named]
        """Other programs' tables, as in `import folder/*`. They are skipped like any other file."""
        self.other_paths = tuple(each for each in paths if each not in named)
        self._named = [each.resolve() for each in named]
        files = dict.fromkeys((*self._named, *find_tables(self.other_paths)))
        self._tables = {file: read_decisions(file) for file in files}
        for file, rows in self._tables.items():
            decision_rows.check_patients(file, rows)
            if file not in self._named:
                decision_rows.check_count(file, len(rows))
        self._done, self._not_done = Counter[Kind](), list[NotDone]()

    def note_skipped(self, name: str) -> None:
        """Report a table of decisions that was found only while the images were imported.

        It lies deeper in a folder than tables are looked for.
        """
        file = Path(name)
        if file.name == decision_rows.FILE and file.resolve() not in self._tables:
            with suppress(LocalFault):  # another program's table, or one in a zip file
                reason = f"{file} was found only after the images. Import it by its name."
                self._not_done.append(NotDone("", reason, len(read_decisions(file))))

    def check(self) -> None:
        """Check the decisions before any image is imported.

        Raises `LocalFault` if images would be filed under another person, or if the node is
        stopped.
        """
        for file, line, _, reason in self._posted({*Kind} if self.other_paths else (), check=True):
            if reason:
                raise LocalFault(f"Nothing was imported. {file}, line {line}: {reason}")

    def send(self, *, holds: bool) -> None:
        """Send either the legal holds or all other decisions to the node.

        Holds are sent after the images, as they need their studies. The other decisions are sent
        before them.
        """
        for file, line, row, reason in self._posted([e for e in Kind if (e is Kind.HOLD) == holds]):
            if reason:
                self._not_done.append(NotDone(row.study_uid, f"{file}, line {line}: {reason}"))
            else:
                self._done[row.decision] += 1

    def _posted(
        self, kinds: Collection[Kind], *, check: bool = False
    ) -> Iterator[tuple[Path, int, Decision, str]]:
        """Send the rows of these kinds, and yield file, line, row and reason for each.

        The reason says why the node refused the row, and is empty otherwise.
        """
        for file, table in self._tables.items():
            lines = [line for line, row in table.items() if row.decision in kinds]
            for first in range(0, len(lines), AT_ONCE):
                some = lines[first : first + AT_ONCE]
                reasons = self._post(file, [to_json(table[line]) for line in some], check=check)
                for line, reason in zip(some, reasons, strict=True):
                    yield file, line, table[line], reason

    def _post(self, file: Path, rows: list[Json], *, check: bool) -> list[str]:
        body = {"rows": rows, "issuer": self._issuer, "named": file in self._named, "check": check}
        try:
            answer = Client(self._home).post("/v1/import/decisions", body, answer_s=None)
        except NodeNotRunning:
            raise LocalFault(
                f"Only a running node can import the decisions in {file}.",
                f"Start this node, and repeat the import: `{self._home.start_command}`.",
            ) from None
        return list(answer["reasons"])

    def tally(self) -> Json:
        expected = sum(map(len, self._tables.values()))
        return dict(to_json(Tally.of(expected, self._done.total(), self._not_done, "decisions")))

    def lines(self) -> Lines:
        """Yield the closing count, and the number of imported decisions of each kind."""
        if self.tally()["expected"]:
            yield from tally_lines(self.tally(), "taken over")
        if self._done:
            yield f"Imported: {', '.join(f'{kind} ({n})' for kind, n in self._done.items())}."


def _has_table_name(path: Path) -> bool:
    """Whether a path is a CSV file with "decisions" in its name."""
    return path.suffix.lower() == ".csv" and "decisions" in path.name.lower() and path.is_file()
