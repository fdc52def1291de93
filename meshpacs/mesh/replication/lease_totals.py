"""`LeaseTotals`: sums over the lease table, so that statements and reports need not read all of it.

Studies with the same owner and holders have the same `Placement`, and a node has few placements.
For each one, a row has the number of its studies and their digests. Triggers list the studies whose
leases have changed, and `update` moves these from their old total to their new one.
"""

import sqlite3
from collections.abc import Collection, Iterator
from functools import lru_cache
from heapq import nlargest
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

from msgspec import msgpack

from meshpacs.common.ids import NodeId

VERSION_BYTES = 8

SCHEMA = """
CREATE TABLE IF NOT EXISTS placements (
    placement   INTEGER PRIMARY KEY,
    description BLOB    NOT NULL UNIQUE,   -- a `Placement`
    studies     INTEGER NOT NULL,
    keys        INTEGER NOT NULL,
    roots       BLOB    NOT NULL
);

-- Each study as it was added to the total of its placement.
CREATE TABLE IF NOT EXISTS summed (
    study     INTEGER PRIMARY KEY,
    placement INTEGER NOT NULL,
    key       INTEGER NOT NULL,
    roots     BLOB    NOT NULL,
    shrunk    INTEGER NOT NULL DEFAULT 0   -- this node's copy has lost instances since
);
CREATE INDEX IF NOT EXISTS summed_placement ON summed (placement);

-- Studies that have changed since.
CREATE TABLE IF NOT EXISTS unsummed (study INTEGER PRIMARY KEY);

-- The node for which the triggers were made.
CREATE TABLE IF NOT EXISTS summed_for (node BLOB NOT NULL);

CREATE INDEX IF NOT EXISTS other_leases_study ON other_leases (study_uid);
"""


class PlacedCopy(NamedTuple):
    holder: NodeId
    leaving: bool
    failed: bool
    has_all: bool
    """Whether the copy has all that this node has."""
    is_contained: bool
    """Whether this node has all that the copy has, in either version, erased instances aside.

    The counts decide. `ForgottenInstances` compares the manifests if the roots differ.
    """


class Placement(NamedTuple):
    """A study's rows in the lease table, without its UID, versions, sizes and times."""

    origin: NodeId
    coordinator: NodeId
    wanted: int
    good: int
    copies: tuple[PlacedCopy, ...]
    other_coordinators: tuple[NodeId, ...]
    """Further owners to which this node has granted a lease."""


class Total(NamedTuple):
    """One study, or the sum of several with the same placement. Sums of digests are XORs."""

    description: bytes
    studies: int
    keys: int
    """The sum of the hashes of the UIDs."""
    roots: bytes
    """For each copy of the placement, the sum of the beginnings of its roots."""

    @property
    def placement(self) -> Placement:
        return _placement(self.description)

    def versions(self) -> dict[NodeId, int]:
        """The sum of each holder's versions."""
        return {
            copy.holder: version_of(self.roots[index * VERSION_BYTES :])
            for index, copy in enumerate(self.placement.copies)
        }


class Change(NamedTuple):
    """A study's change. None stands for a study that is not listed."""

    study: int
    old: Total | None
    new: Total | None
    has_shrunk: bool
    """Whether this node's copy has lost instances in between."""


def version_of(root: bytes) -> int:
    """The first 63 bits of a study's root."""
    return int.from_bytes(root[:VERSION_BYTES]) >> 1


class LeaseTotals:
    """The totals of one lease table, as of the last `update`."""

    def __init__(self, con: sqlite3.Connection, node: NodeId) -> None:
        """The connection must have the tables of a `LeaseTable`."""
        self._con = con
        self._node = node
        con.executescript(f"BEGIN; {SCHEMA} COMMIT;")
        if con.execute("SELECT node FROM summed_for").fetchone() != (node,):
            con.executescript(
                f"BEGIN; {''.join(_triggers(node))}"  # noqa: S608
                " INSERT OR IGNORE INTO unsummed SELECT study FROM studies; DELETE FROM summed_for;"
                f" INSERT INTO summed_for VALUES (x'{node.hex()}'); COMMIT;"
            )

    def all(self) -> list[Total]:
        """The total of each placement."""
        rows = self._con.execute("SELECT description, studies, keys, roots FROM placements")
        return list(map(Total._make, rows))

    def of_study(self, study: int) -> Total | None:
        """The study with this row number."""
        row = self._con.execute(
            "SELECT description, 1, key, summed.roots FROM summed JOIN placements USING (placement)"
            " WHERE study = ?",
            (study,),
        ).fetchone()
        return None if row is None else Total._make(row)

    def study_uids(self, total: Total) -> list[str]:
        """The studies of a total."""
        rows = self._con.execute(
            "SELECT study_uid FROM placements JOIN summed USING (placement)"
            " JOIN studies USING (study) WHERE description = ?",
            (total.description,),
        )
        return [uid for (uid,) in rows]

    def newest(self, totals: Collection[Total], most: int) -> list[tuple[str, Total]]:
        """Up to `most` studies of these totals, each with its total, the last recorded first."""
        found = (
            (study, study_uid, total)
            for total in totals
            for study, study_uid in self._con.execute(
                "SELECT study, study_uid FROM placements CROSS JOIN summed USING (placement)"
                " CROSS JOIN studies USING (study) WHERE description = ?"
                " ORDER BY summed.study DESC LIMIT ?",
                (total.description, min(most, total.studies)),
            )
        )
        return [(study_uid, total) for _, study_uid, total in nlargest(most, found)]

    def is_current(self) -> bool:
        return self._con.execute("SELECT 1 FROM unsummed").fetchone() is None

    def update(self, most: int) -> list[Change]:
        """Sum up to `most` changed studies again, and return their changes."""
        rows = self._con.execute(
            "SELECT study, shrunk, description, 1, key, summed.roots FROM unsummed"
            " LEFT JOIN summed USING (study) LEFT JOIN placements USING (placement)"
            " ORDER BY study LIMIT ?",
            (most,),
        ).fetchall()
        if not rows:
            return []
        last = rows[-1][0]
        present = dict(self._read_unsummed(last))
        changes = []
        for study, shrunk, *summed in rows:
            # `shrunk` is NULL for a study that has not been summed before.
            old = None if shrunk is None else Total._make(summed)
            new = present.get(study)
            if old != new or shrunk:
                changes.append(Change(study, old, new, bool(shrunk)))
        self._save(changes)
        self._con.execute("DELETE FROM unsummed WHERE study <= ?", (last,))
        return changes

    def _read_unsummed(self, last: int) -> Iterator[tuple[int, Total]]:
        """Yield the present state of each changed study up to row `last`, as a total of one."""
        other_coordinators: dict[int, list[NodeId]] = {}
        for study, coordinator in self._con.execute(
            "SELECT study, coordinator FROM unsummed CROSS JOIN studies USING (study)"
            " CROSS JOIN other_leases USING (study_uid) WHERE study <= ? ORDER BY 1, 2",
            (last,),
        ):
            other_coordinators.setdefault(study, []).append(coordinator)
        rows = self._con.execute(
            "SELECT unsummed.study, key, origin, decider, wanted, good,"
            " its.root, its.holder, its.leaving, its.failed,"
            " (its.root = own.root OR its.held > own.held) IS TRUE,"
            " (its.root = own.root OR its.held <= own.held OR declined) IS TRUE"
            " FROM unsummed CROSS JOIN studies USING (study)"
            " LEFT JOIN copies AS own ON own.study = studies.study AND own.holder = ?"
            " LEFT JOIN copies AS its ON its.study = studies.study"
            " WHERE unsummed.study <= ? ORDER BY unsummed.study, its.holder",
            (self._node, last),
        )
        # There is a row for each copy. Its first six columns describe the study.
        for (study, key, *columns), group in groupby(rows, itemgetter(slice(6))):
            roots = b""
            copies: list[Any] = []
            for root, *copy in (row[6:] for row in group):
                if root is not None:
                    roots += root[:VERSION_BYTES]
                    copies.append(copy)
            description = msgpack.encode((*columns, copies, other_coordinators.get(study, ())))
            yield study, Total(description, 1, key, roots)

    def _save(self, changes: list[Change]) -> None:
        """Subtract each changed study from its old total, and add it to its new one."""
        moved: dict[bytes, list[tuple[int, Total]]] = {}
        for change in changes:
            for sign, study in ((-1, change.old), (1, change.new)):
                if study is not None:
                    moved.setdefault(study.description, []).append((sign, study))
        placements = {
            description: self._add(description, studies) for description, studies in moved.items()
        }
        self._con.executemany(
            "DELETE FROM summed WHERE study = ?",
            [(change.study,) for change in changes if change.old],
        )
        self._con.executemany(
            "INSERT INTO summed VALUES (?, ?, ?, ?, 0)",
            [
                (number, placements[new.description], new.keys, new.roots)
                for number, _, new, _ in changes
                if new
            ],
        )

    def _add(self, description: bytes, studies: list[tuple[int, Total]]) -> int | None:
        """Add or subtract studies, by their signs. Returns the placement's row, if it stays."""
        number, count, keys, stored = self._con.execute(
            "SELECT placement, studies, keys, roots FROM placements WHERE description = ?",
            (description,),
        ).fetchone() or (None, 0, 0, b"")
        roots = int.from_bytes(stored)
        for sign, study in studies:
            count += sign
            keys ^= study.keys
            roots ^= int.from_bytes(study.roots)
        if not count:
            self._con.execute("DELETE FROM placements WHERE placement = ?", (number,))
            return None
        return self._con.execute(
            "REPLACE INTO placements VALUES (?, ?, ?, ?, ?)",
            (number, description, count, keys, roots.to_bytes(len(study.roots))),
        ).lastrowid


@lru_cache(4096)
def _placement(description: bytes) -> Placement:
    return msgpack.decode(description, type=Placement, strict=False)  # SQLite's booleans are 0, 1


def _triggers(node: NodeId) -> Iterator[str]:
    """The statements that replace the triggers."""
    listed = "INSERT INTO unsummed VALUES ({}.study) ON CONFLICT DO NOTHING"
    listed_by_uid = (
        "INSERT INTO unsummed SELECT study FROM studies WHERE study_uid = {}.study_uid"
        " ON CONFLICT DO NOTHING"
    )
    shrunk = "UPDATE summed SET shrunk = 1 WHERE study = OLD.study"
    is_own = f"OLD.holder = x'{node.hex()}'"

    def update(table: str, *columns: str) -> str:
        differs = " OR ".join(f"OLD.{column} != NEW.{column}" for column in columns)
        return f"UPDATE OF {', '.join(columns)} ON {table} WHEN ({differs})"

    of_study = update("studies", "origin", "decider", "wanted", "declined", "good")
    of_copy = update("copies", "root", "held", "leaving", "failed")
    not_grown = f"{update('copies', 'root')} AND {is_own} AND NEW.held <= OLD.held"
    for name, event, action in (
        ("study_added", "INSERT ON studies", listed.format("NEW")),
        ("study_changed", of_study, listed.format("NEW")),
        ("study_removed", "DELETE ON studies", listed.format("OLD")),
        ("copy_added", "INSERT ON copies", listed.format("NEW")),
        ("copy_changed", of_copy, listed.format("NEW")),
        ("copy_removed", "DELETE ON copies", listed.format("OLD")),
        ("lease_added", "INSERT ON other_leases", listed_by_uid.format("NEW")),
        ("lease_removed", "DELETE ON other_leases", listed_by_uid.format("OLD")),
        ("own_shrunk", not_grown, shrunk),
        ("own_removed", f"DELETE ON copies WHEN {is_own}", shrunk),
    ):
        yield f"DROP TRIGGER IF EXISTS sum_{name};"
        yield f"CREATE TRIGGER sum_{name} AFTER {event} BEGIN {action}; END;"
