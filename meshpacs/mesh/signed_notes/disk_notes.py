"""`DiskNotes`: the notes whose number grows with a clinic's age, and that stay out of memory.

They are batches with their approvals and receipts, and the digests of audit logs. They are rows of
the table `notes` like all others, with further columns and an index of their subjects.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.structs import replace
from meshpacs.mesh.signed_notes import batches
from meshpacs.mesh.signed_notes.batches import KEY_BYTES
from meshpacs.mesh.signed_notes.study_notes import ERASURES, Act, InBatch, SignedNote, stored_note

ON_DISK = (Act.BATCH, Act.BATCH_APPROVE, Act.BATCH_RECEIPT, Act.RECORDED)

SCHEMA = (
    "CREATE INDEX IF NOT EXISTS notes_in_memory ON notes (number) WHERE act IS NULL",
    "CREATE INDEX IF NOT EXISTS pending_notes ON notes (number) WHERE pending",
    "CREATE INDEX IF NOT EXISTS batches ON notes (learnt_s, number, signer) WHERE studies",
    "CREATE INDEX IF NOT EXISTS counted_batches ON notes (counted_s) WHERE studies",
    # A subject is the key of a study in a batch, of a batch in an approval or receipt, or of the
    # signer of an audit log's digest.
    """CREATE TABLE IF NOT EXISTS subjects (
        subject BLOB, number INTEGER, PRIMARY KEY (subject, number)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS totals (
        signer BLOB, act TEXT, notes INTEGER, learnt_s INTEGER, PRIMARY KEY (signer, act)
    ) WITHOUT ROWID""",
)

Query = Callable[[str, Sequence[object]], list[Any]]
"""Runs a read-only SQL statement, and returns its rows."""

_SELECT = "SELECT signed, by_founder, learnt_s, over FROM notes"
_ABOUT = "JOIN subjects USING (number) WHERE subject = ? AND act = ?"


class DiskNotes:
    """The notes that are kept only in the database.

    Call methods that write from the thread of the transaction, and the others from any thread.
    """

    def __init__(self, con: sqlite3.Connection, query: Query | None = None) -> None:
        """`query` reads committed rows in any thread; without it, `con` is used."""
        self._con = con
        self._query = query or self._query_own
        for statement in SCHEMA:
            con.execute(statement)
        self.totals: dict[tuple[bytes, str], tuple[int, int]] = {}
        """By signer and act: the number of notes, and when the last one arrived."""
        self._read_totals()

    def _query_own(self, statement: str, values: Sequence[object]) -> list[Any]:
        return self._con.execute(statement, values).fetchall()

    def _read_totals(self) -> None:
        rows = self._con.execute("SELECT signer, act, notes, learnt_s FROM totals")
        self._set_totals({(signer, act): (notes, at_s) for signer, act, notes, at_s in rows})

    def _set_totals(self, totals: dict[tuple[bytes, str], tuple[int, int]]) -> None:
        self._count = sum(notes for notes, _ in totals.values())
        self.has_batches = any(act == Act.BATCH for _, act in totals)
        self.totals = totals

    # ------------------------------------------------------------ writing

    def index(self, number: int, signed: SignedNote, learnt_s: int, *, over: bool) -> None:
        """Index row `number` of the table `notes` as a note that stays on disk."""
        con = self._con
        note = signed.note
        is_batch = note.act == Act.BATCH
        is_receipt = note.act == Act.BATCH_RECEIPT
        subject = note.by if note.act == Act.RECORDED else note.about
        keys = batches.keys_of(note) if is_batch else [subject[:KEY_BYTES]]
        is_pending = over
        if note.act == Act.BATCH_APPROVE and signed.by_founder:
            con.execute("UPDATE notes SET pending = 0 WHERE digest = ? AND studies", (note.about,))
        elif is_batch and over:
            approvals = self._about(signed.digest, Act.BATCH_APPROVE, self._query_own)
            is_pending = not any(approval.by_founder for approval in approvals)
        elif is_receipt:
            former = self.batch_receipt(note.about, note.by, self._query_own)
            if former is None or _age(former) < _age(signed):
                is_pending = any(
                    act != Act.DELETED for act, _ in batches.progress_of(note).values()
                )
                replaced = former and former.digest
                con.execute("UPDATE notes SET pending = 0 WHERE digest = ?", (replaced,))
        con.execute(
            "UPDATE notes SET act = ?, signer = ?, studies = ?, pending = ? WHERE number = ?",
            (note.act, note.by, len(keys) if is_batch else 0, is_pending, number),
        )
        con.executemany(
            "INSERT OR IGNORE INTO subjects VALUES (?, ?)", ((key, number) for key in keys)
        )
        count, last_s = self.totals.get((note.by, note.act), (0, 0))
        total = count + 1, max(last_s, learnt_s)
        con.execute("REPLACE INTO totals VALUES (?, ?, ?, ?)", (note.by, note.act, *total))
        if count:
            self.totals[note.by, note.act] = total
            self._count += 1
        else:  # other threads may be iterating over the former dictionary
            self._set_totals(self.totals | {(note.by, note.act): total})

    def correct_times(self, now_s: int) -> None:
        """Reset the times in `totals` that are in the future."""
        self._con.execute("UPDATE totals SET learnt_s = ?1 WHERE learnt_s > ?1", (now_s,))
        self._read_totals()

    def counted(self, signer: bytes, after_s: int, until_s: int) -> int:
        """Count the studies in a signer's batches of this period that needed no approval."""
        query = (
            "SELECT total(studies) FROM notes WHERE studies AND counted_s > ? AND counted_s <= ?"
            " AND signer = ? AND NOT over"
        )
        return int(self._con.execute(query, (after_s, until_s, signer)).fetchone()[0])

    # ------------------------------------------------------------ reading

    def __len__(self) -> int:
        return self._count

    def _select(
        self, condition: str, *values: object, query: Query | None = None
    ) -> list[SignedNote]:
        found = []
        for packed, by_founder, learnt_s, over in (query or self._query)(
            f"{_SELECT} {condition}", values
        ):
            signed = stored_note(packed, by_founder=bool(by_founder))
            if signed.note.act == Act.BATCH:
                signed = replace(signed, batch=InBatch(signed.digest, learnt_s, bool(over)))
            found.append(signed)
        return found

    def _about(self, batch: Digest, act: Act, query: Query | None = None) -> list[SignedNote]:
        found = self._select(_ABOUT, batch[:KEY_BYTES], act, query=query)
        return [signed for signed in found if signed.note.about == batch]

    def about(self, digest: Digest, acts: Collection[Act]) -> list[SignedNote]:
        """The erasures of a study that are in batches, or the approvals of a batch."""
        if not self.has_batches:
            return []
        if Act.BATCH_APPROVE in acts:
            return self._about(digest, Act.BATCH_APPROVE)
        if not any(act in acts for act in ERASURES):
            return []
        key = digest[:KEY_BYTES]
        found = (
            batches.erasure_in(batch, batches.keys_of(batch.note).index(key), digest)
            for batch in self._select(_ABOUT, key, Act.BATCH)
        )
        return [signed for signed in found if signed.note.act in acts]

    def learnt_s(self, digest: Digest) -> int:
        """The Unix time at which this node received a note."""
        return int(self._query("SELECT learnt_s FROM notes WHERE digest = ?", (digest,))[0][0])

    def batch_receipt(
        self, batch: Digest, member: bytes, query: Query | None = None
    ) -> SignedNote | None:
        """A member's newest receipt for a batch, as it was signed."""
        found = self._select(
            f"{_ABOUT} AND signer = ?", batch[:KEY_BYTES], Act.BATCH_RECEIPT, member, query=query
        )
        return max(
            (receipt for receipt in found if receipt.note.about == batch), key=_age, default=None
        )

    def receipt(self, batch: InBatch, member: NodeId) -> SignedNote | None:
        """A member's newest receipt for a batch or one of its studies; see `receipt_in`."""
        newest = self.batch_receipt(batch.digest, member)
        return newest and batches.receipt_in(newest, batch.position)

    def batches(
        self, *, since_s: int = 0, signer: bytes | None = None, most: int = -1
    ) -> list[SignedNote]:
        """The batches that this node has received at `since_s` or later, the newest first."""
        condition = (
            "WHERE studies AND learnt_s >= ?1 AND (?2 IS NULL OR signer = ?2)"
            " ORDER BY learnt_s DESC, number DESC LIMIT ?3"
        )
        return self._select(condition, since_s, signer, most) if self.has_batches else []

    def batches_beginning(self, prefix: bytes) -> list[SignedNote]:
        """The batches whose digests have this prefix."""
        condition = "WHERE digest BETWEEN ? AND ? AND act = ?"
        return self._select(condition, prefix, prefix + b"\xff" * 32, Act.BATCH)

    def batches_of(self, keys: Iterable[bytes]) -> list[SignedNote]:
        """The batches that contain one of these studies."""
        query = f"SELECT number FROM notes {_ABOUT}"  # noqa: S608
        numbers = {number for key in keys for (number,) in self._query(query, (key, Act.BATCH))}
        return [
            batch
            for number in sorted(numbers)
            for batch in self._select("WHERE number = ?", number)
        ]

    def unfinished(self) -> list[SignedNote]:
        """The batches that lack an approval, or whose copies some member has not deleted yet."""
        pending = self._select("WHERE pending") if self.has_batches else []
        digests = (signed.digest if signed.batch else signed.note.about for signed in pending)
        return [
            batch for digest in dict.fromkeys(digests) for batch in self.batches_beginning(digest)
        ]

    def recorded(self, signer: NodeId) -> list[SignedNote]:
        """The notes in which a member has signed digests of its audit log."""
        return self._select(f"{_ABOUT} AND signer = ?", signer[:KEY_BYTES], Act.RECORDED, signer)


def _age(receipt: SignedNote) -> tuple[int, Digest]:
    return receipt.note.at_s, receipt.digest
