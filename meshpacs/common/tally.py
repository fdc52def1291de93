"""`Tally`: the closing count of a job that moves many images, such as a backup or a migration.

A job takes `expected` from a source other than the loop that does its work, such as the index or a
listing. `Tally.of` also lists the items that were not done and have no reason, so the counts always
add up. Field names are JSON keys, below the key `tally` of the job's result.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Literal, Self

from meshpacs.common.limits import MAX_TALLY_ROWS
from meshpacs.common.structs import Frozen, replace

Unit = Literal["images", "studies", "files", "decisions"]

SINGULAR = {"images": "image", "studies": "study", "files": "file", "decisions": "decision"}

UNEXPLAINED = "Not done, for an unknown reason. Repeat the command."


class NotDone(Frozen):
    """Items of one study that a job has not done, for one reason."""

    study_uid: str
    """The study's UID; empty if the study is unknown, or if the row stands for many studies."""
    reason: str
    count: int = 1
    item: str = ""
    """The SOP Instance UID or the file, if the row is about a single item."""
    is_fault: bool = True
    """False for items that are left out on purpose, such as erased ones."""


class Tally(Frozen):
    """The closing count of a job: `expected` equals `done` plus the counts of `not_done`."""

    unit: Unit = "images"
    expected: int = 0
    done: int = 0
    not_done: tuple[NotDone, ...] = ()
    """The items that were not done, faults first."""
    complete: bool = True
    """Whether there is no fault. Otherwise, the command exits with 1."""

    @classmethod
    def of(
        cls, expected: int, done: int, not_done: Iterable[NotDone] = (), unit: Unit = "images"
    ) -> Self:
        """Build the closing count.

        If items have arrived since `expected` was counted, it is raised to include them.
        """
        rows = sorted((row for row in not_done if row.count), key=_order)
        rest = Counter[NotDone]()
        for row in rows[MAX_TALLY_ROWS:]:
            rest[NotDone("", row.reason, is_fault=row.is_fault)] += row.count
        rows[MAX_TALLY_ROWS:] = (replace(row, count=count) for row, count in rest.items())
        explained = done + sum(row.count for row in rows)
        if explained < expected:
            rows.insert(0, NotDone("", UNEXPLAINED, expected - explained))
        complete = not any(row.is_fault for row in rows)
        return cls(unit, max(expected, explained), done, tuple(rows), complete)

    def summary(self, verb: str) -> str:
        """Sum the count up in one sentence, in which `verb` says what was done.

        For example: `6 images expected: 4 exported, 1 left out, 1 failed.`
        """
        failed = sum(row.count for row in self.not_done if row.is_fault)
        others = {"left out": self.expected - self.done - failed, "failed": failed}
        parts = [f"{self.done} {verb}", *(f"{n} {word}" for word, n in others.items() if n)]
        return f"{self._amount(self.expected)} expected: {', '.join(parts)}."

    def describe(self, row: NotDone) -> str:
        """Describe one row, as in `Study 1.2.3, image 1.2.3.4: The file is damaged.`"""
        parts = [f"Study {row.study_uid}"] if row.study_uid else []
        if row.item:
            parts.append(f"{'file' if self.unit == 'files' else 'image'} {row.item}")
        elif not parts or self.unit in ("images", "files"):
            parts.append(self._amount(row.count))
        return f"{', '.join(parts)}: {row.reason}"

    def _amount(self, count: int) -> str:
        return f"{count} {SINGULAR[self.unit] if count == 1 else self.unit}"


def _order(row: NotDone) -> tuple[bool, str, str]:
    return not row.is_fault, row.study_uid, row.item
