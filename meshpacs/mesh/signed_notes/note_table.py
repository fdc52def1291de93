"""`NoteTable`: stores the notes about studies, within their signers' limits (PROTOCOL 11.2, 11.4).

The tables are in the SQLite database of an open connection. The caller manages the transactions.
"""

import heapq
import sqlite3
from bisect import bisect_right, insort
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from meshpacs.common import limits
from meshpacs.common.ids import HOUR_S, Digest, NodeId
from meshpacs.mesh.signed_notes import study_notes
from meshpacs.mesh.signed_notes.batches import ASKS_APPROVAL, keys_of
from meshpacs.mesh.signed_notes.disk_notes import ON_DISK, DiskNotes, Query
from meshpacs.mesh.signed_notes.study_notes import (
    AUTOMATIC,
    ERASURES,
    OPT_OUTS,
    WITHDRAWALS,
    Act,
    ErasureState,
    HasLeft,
    SignedNote,
    Spares,
    StudyNotes,
    nobody_left,
    spare_nothing,
    stored_note,
)

NAME_BYTES = 16
"""Length of the digest prefix that names a note in comparisons."""

GROWS_SINCE_S = 1_798_761_600
"""The Unix time from which the limit on a signer's notes grows: 1 January 2027."""

YEAR_S = 365 * 24 * HOUR_S

SCHEMA = """
CREATE TABLE IF NOT EXISTS notes (
    number     INTEGER PRIMARY KEY,
    digest     BLOB    NOT NULL UNIQUE,
    signed     BLOB    NOT NULL,
    by_founder INTEGER NOT NULL,
    learnt_s   INTEGER NOT NULL,  -- when this node got it
    counted_s  INTEGER NOT NULL,  -- the time that counts for the hourly limit of withdrawals
    over       INTEGER NOT NULL,  -- an erasure or restriction beyond that limit
    act        TEXT,              -- NULL for a note that is kept in memory; see disk_notes.py
    signer     BLOB,
    studies    INTEGER,           -- of a batch
    pending    INTEGER            -- a batch that needs approval; a newest receipt with copies left
);

-- When this node last compared its notes with each member.
CREATE TABLE IF NOT EXISTS compared (
    node BLOB    PRIMARY KEY,
    at_s INTEGER NOT NULL
) WITHOUT ROWID;

-- The erasures and batches that this node has signed itself, and not a thief of its key.
CREATE TABLE IF NOT EXISTS ordered_here (digest BLOB PRIMARY KEY) WITHOUT ROWID;

-- For how many hours this node has run since it hid instances of a study.
CREATE TABLE IF NOT EXISTS hidden_hours (study BLOB PRIMARY KEY, hours INTEGER NOT NULL);

-- Other signers' keys for the studies here; see study_keys.py.
CREATE TABLE IF NOT EXISTS study_keys (
    study    BLOB,
    key      BLOB,
    learnt_s INTEGER NOT NULL,
    PRIMARY KEY (study, key)
) WITHOUT ROWID;

-- The secrets of this clinic's study keys, also those from before `rekey` and of an old home.
CREATE TABLE IF NOT EXISTS key_secrets (secret BLOB PRIMARY KEY) WITHOUT ROWID;

-- The studies behind the digests, as far as this node has had them.
CREATE TABLE IF NOT EXISTS studies (digest BLOB PRIMARY KEY, study_uid TEXT NOT NULL) WITHOUT ROWID;
"""


def most_notes(now_s: int) -> int:
    """The maximum number of notes that are stored for one signer at this time."""
    grown = limits.MAX_NOTES_PER_YEAR * max(0, now_s - GROWS_SINCE_S) // YEAR_S
    return limits.MAX_NOTES_PER_MEMBER + grown


class NoteTable:
    """The notes that one node knows. Only one thread at a time may call methods that write."""

    def __init__(
        self,
        con: sqlite3.Connection,
        spares: Spares = spare_nothing,
        has_left: HasLeft = nobody_left,
        query: Query | None = None,
    ) -> None:
        """Load the stored notes. The arguments are as in `StudyNotes` and `DiskNotes`."""
        con.executescript(SCHEMA)
        self._con = con
        self._arguments = spares, has_left, query
        self._learnt: dict[Digest, int] = {}
        """When this node received each note that is in memory."""
        self._last_learnt_s = 0
        self._counted: dict[bytes, list[int]] = {}
        """By member, the sorted times of its withdrawals that needed no founder's approval."""
        self._signed: dict[bytes, int] = {}
        """Number of each signer's notes in memory."""
        self._refused: dict[Digest, None] = {}
        """Notes beyond the limit of their signers. They count as known in comparisons, so that
        other members do not send them again and again."""
        self._groups: list[bytes] = []
        """The cached result of `groups`, which is valid until a note is added."""
        self.revision = object()
        """Replaced whenever a note is added, except for the daily digests of audit logs."""
        # One transaction: signed notes whose act was unknown on arrival are indexed here.
        con.execute("SAVEPOINT loading")
        self.disk = DiskNotes(con, query)
        self.notes = StudyNotes(spares, has_left, self.disk)
        rows = con.execute(
            "SELECT number, signed, by_founder, learnt_s, counted_s, over FROM notes"
            " WHERE act IS NULL ORDER BY number"
        )
        for number, packed, by_founder, learnt_s, counted_s, was_over in rows.fetchall():
            signed = stored_note(packed, by_founder=bool(by_founder))
            over = bool(was_over)
            if signed.note.act == Act.BATCH:  # the hourly limit was not applied to it then
                over = self._is_over(signed, counted_s)
                con.execute("UPDATE notes SET over = ? WHERE number = ?", (over, number))
            self._remember(number, signed, learnt_s, counted_s, over=over)
        con.execute("RELEASE loading")
        self._compared: dict[bytes, int] = dict(con.execute("SELECT node, at_s FROM compared"))
        self._ordered_here = {digest for (digest,) in con.execute("SELECT * FROM ordered_here")}

    def reload(self) -> None:
        """Reload the notes from the database after a failed transaction.

        Other threads see either the former notes or all that are stored.
        """
        vars(self).update(vars(NoteTable(self._con, *self._arguments)))

    def _remember(
        self, number: int, signed: SignedNote, learnt_s: int, counted_s: int, *, over: bool
    ) -> None:
        note = signed.note
        if note.act in ON_DISK:
            self.disk.index(number, signed, learnt_s, over=over)
            return
        self._learnt[signed.digest] = learnt_s
        self._last_learnt_s = max(self._last_learnt_s, learnt_s)
        self._signed[note.by] = self._signed.get(note.by, 0) + 1
        if not over and self._counts(signed):
            insort(self._counted.setdefault(note.by, []), counted_s)
        self.notes.add(signed, over=over)

    def _counts(self, signed: SignedNote) -> bool:
        """Whether a new note counts towards the hourly limit.

        The notes of one erasure count once.
        """
        note = signed.note
        return note.act in WITHDRAWALS and not any(
            (erasure.note.by, erasure.note.at_s) == (note.by, note.at_s)
            and self.notes.state(erasure) is ErasureState.APPLIES
            for erasure in (
                self.notes.about(note.about, *ERASURES) if note.act == Act.WITHDRAW else ()
            )
        )

    def add(self, notes: Iterable[SignedNote], now_s: int) -> tuple[SignedNote, ...]:
        """Store notes; return those that are new.

        Notes are added in the order of their times, so the latest are those beyond the hourly
        limit. For that limit a withdrawal counts at its signed time, but not before this node's
        last comparison with its signer: a thief of the key cannot backdate it.
        """
        added = []
        for signed in sorted(notes, key=lambda signed: signed.note.at_s):
            note = signed.note
            if signed.digest in self._refused or self.has(signed.digest):
                continue
            self._groups = []
            if self.signed_by(note.by) >= most_notes(now_s):
                if len(self._refused) < limits.MAX_NOTES_PER_MEMBER:
                    self._refused[signed.digest] = None
                continue
            counted_s = min(now_s, max(note.at_s, self.compared_s(note.by)))
            over = self._is_over(signed, counted_s)
            ((number,),) = self._con.execute(
                "INSERT INTO notes (digest, signed, by_founder, learnt_s, counted_s, over)"
                " VALUES (?, ?, ?, ?, ?, ?) RETURNING number",
                (signed.digest, signed.packed, signed.by_founder, now_s, counted_s, over),
            )
            self._remember(number, signed, now_s, counted_s, over=over)
            added.append(signed)
            if note.act != Act.RECORDED:
                self.revision = object()
        return tuple(added)

    def _is_over(self, signed: SignedNote, counted_s: int) -> bool:
        note = signed.note
        if note.act == Act.BATCH:
            is_within = len(keys_of(note)) <= self.allowance(note.by, counted_s)
            return note.about == ASKS_APPROVAL or not is_within
        return self._counts(signed) and not self.allowance(note.by, counted_s)

    def allowance(self, by: bytes, at_s: int) -> int:
        """How many more studies a signer can withdraw at this time without a founder's approval."""
        times = self._counted.get(by, ())
        after_s = at_s - HOUR_S
        within = bisect_right(times, at_s) - bisect_right(times, after_s)
        return max(0, study_notes.ERASURES_AN_HOUR - within - self.disk.counted(by, after_s, at_s))

    def note_ordered_here(self, signed: SignedNote) -> None:
        """Note that a command at this node has made a note, if that is an erasure."""
        if signed.note.act in (*ERASURES, Act.BATCH):
            self._con.execute("INSERT OR IGNORE INTO ordered_here VALUES (?)", (signed.digest,))
            self._ordered_here.add(signed.digest)

    def is_ordered_here(self, erasure: SignedNote) -> bool:
        return (erasure.batch.digest if erasure.batch else erasure.digest) in self._ordered_here

    def signed_by(self, by: bytes) -> int:
        """The number of a signer's notes."""
        on_disk = (self.disk.totals.get((by, act), (0, 0))[0] for act in ON_DISK)
        return self._signed.get(by, 0) + sum(on_disk)

    def count(self, acts: Collection[Act]) -> int:
        """The number of notes with these acts."""
        on_disk = (notes for (_, act), (notes, _) in self.disk.totals.items() if act in acts)
        return sum(len(self.notes.all(act)) for act in acts) + sum(on_disk)

    def can_sign(self, by: bytes, act: Act, now_s: int) -> bool:
        """Whether a signer is below its limit of notes. A tenth is reserved for users' actions."""
        most = most_notes(now_s)
        if act in OPT_OUTS:  # they may be many, and must leave room for erasures and their receipts
            most -= most // 4
        return self.signed_by(by) < (most - most // 10 if act in AUTOMATIC else most)

    def learnt_s(self, signed: SignedNote) -> int:
        """Unix time at which this node received a stored note."""
        if signed.batch:
            return signed.batch.learnt_s
        if signed.note.act in ON_DISK:
            return self.disk.learnt_s(signed.digest)
        return self._learnt[signed.digest]

    @property
    def last_learnt_s(self) -> int:
        """Unix time at which this node received its last note."""
        return max((self._last_learnt_s, *(at_s for _, at_s in self.disk.totals.values())))

    def correct_times(self, now_s: int) -> None:
        """Reset reception times that are in the future, because this node's clock was ahead."""
        query = "UPDATE notes SET learnt_s = ?1 WHERE learnt_s > ?1 RETURNING digest"
        late = self._con.execute(query, (now_s,))
        self._learnt |= {digest: now_s for (digest,) in late if digest in self._learnt}
        self._last_learnt_s = min(self._last_learnt_s, now_s)
        self.disk.correct_times(now_s)

    def compared_s(self, node: bytes) -> int:
        """When this node last had all notes that a member had; 0 for never."""
        return self._compared.get(node, 0)

    def compare_again(self, now_s: int) -> None:
        """Backdate this second's comparisons, so that none seems to cover a note written now."""
        for node in [node for node, at_s in self._compared.items() if at_s >= now_s]:
            self.set_compared(NodeId(node), now_s - 1)

    def set_compared(self, node: NodeId, now_s: int) -> None:
        """Note that this node and a member have the same notes."""
        self._con.execute("INSERT OR REPLACE INTO compared VALUES (?, ?)", (node, now_s))
        self._compared[node] = now_s

    def count_hour(self, studies: Iterable[Digest]) -> None:
        """Note that these studies have been hidden for another hour."""
        self._con.executemany(
            "INSERT INTO hidden_hours VALUES (?, 1) ON CONFLICT DO UPDATE SET hours = hours + 1",
            [(study,) for study in studies],
        )

    def hidden_hours(self, study: Digest) -> int:
        """The number of hours that this node has run since it hid instances of a study."""
        query = "SELECT coalesce(max(hours), 0) FROM hidden_hours WHERE study = ?"
        return int(self._con.execute(query, (study,)).fetchone()[0])

    def reset_hours(self, study: Digest) -> None:
        """Restart a study's count of hidden hours, because further instances were hidden."""
        self._con.execute("DELETE FROM hidden_hours WHERE study = ?", (study,))

    def name_studies(self, study_uids: Mapping[Digest, str]) -> None:
        """Store Study Instance UIDs by digest, so that users can see what a note is about."""
        self._con.executemany("INSERT OR IGNORE INTO studies VALUES (?, ?)", study_uids.items())

    def study_uids(self, digests: Iterable[bytes]) -> dict[Digest, str]:
        """The known Study Instance UIDs of these digests, or of these keys of a batch."""
        query = "SELECT study_uid FROM studies WHERE digest BETWEEN ? AND ? LIMIT 1"
        return {
            Digest(digest): study_uid
            for digest in digests
            for (study_uid,) in self._con.execute(query, (digest, digest.ljust(32, b"\xff")))
            if digest
        }

    # ------------------------------------------------------------ for comparisons

    def groups(self, count: int) -> list[bytes]:
        """The sorted and joined names of all notes, by group. `count` is a power of 2."""
        if len(self._groups) != count:
            groups = [bytearray() for _ in range(count)]
            stored = self._con.execute("SELECT digest FROM notes ORDER BY digest")
            for (digest,) in heapq.merge(stored, sorted((digest,) for digest in self._refused)):
                groups[int.from_bytes(digest[:4], "big") & count - 1] += digest[:NAME_BYTES]
            self._groups = list(map(bytes, groups))
        return self._groups

    def _rows(self, column: str, names: Iterable[bytes]) -> Iterator[tuple[Any, bytes]]:
        query = f"SELECT {column}, ?1 FROM notes WHERE digest BETWEEN ?1 AND ?2"  # noqa: S608
        for name in names:
            if len(name) == NAME_BYTES:
                yield from self._con.execute(query, (name, name + b"\xff" * NAME_BYTES))

    def in_order(self, names: Iterable[bytes]) -> list[bytes]:
        """Sort the names of stored notes by the order in which the notes arrived.

        Notes are sent in this order, so that members agree on which exceed the hourly limit.
        """
        return [name for _, name in sorted(self._rows("number", set(names)))]

    def packed(self, names: Iterable[bytes]) -> list[bytes]:
        """The notes with these names, as they were signed."""
        return [signed for signed, _ in self._rows("signed", names)]

    def has(self, digest: Digest) -> bool:
        """Whether a note is stored."""
        return bool(self.in_order([digest[:NAME_BYTES]]))
