"""`NoteTable`: stores the notes about studies, and synchronizes them with peers (PROTOCOL 11.5).

Two members compare digests of groups of notes, and send each other the missing notes. As in
`exchange.py`, a conversation is a generator that yields requests, and `answer` is the other side.

The tables are in the SQLite database of an open connection. The caller manages the transactions,
and replies only after the commit: a reply tells the peer that the notes are durable here.
"""

import hashlib
import sqlite3
from bisect import insort
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from itertools import chain

from meshpacs.common.errors import PeerFault
from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.limits import MAX_NOTES_PER_MEMBER, MAX_NOTES_PER_MESSAGE
from meshpacs.mesh.protocol import messages
from meshpacs.mesh.protocol.messages import Message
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
    is_over_limit,
    nobody_left,
    spare_nothing,
    stored_note,
)

NAME_BYTES = 16
"""Length of the digest prefix that names a note in comparisons."""

GROUP_NOTES = 64
"""Approximate number of notes per group; each group is compared by one digest."""

MOST_GROUPS = 4096

MOST_ROUNDS = 3
"""Comparisons in one conversation. The other side may sign receipts for the notes that it gets."""

SCHEMA = """
CREATE TABLE IF NOT EXISTS notes (
    number     INTEGER PRIMARY KEY,
    digest     BLOB    NOT NULL UNIQUE,
    signed     BLOB    NOT NULL,
    by_founder INTEGER NOT NULL,
    learnt_s   INTEGER NOT NULL,  -- when this node got it
    counted_s  INTEGER NOT NULL,  -- the time that counts for the hourly limit of withdrawals
    over       INTEGER NOT NULL   -- an erasure or restriction beyond that limit
);

-- When this node last compared its notes with each member.
CREATE TABLE IF NOT EXISTS compared (
    node BLOB    PRIMARY KEY,
    at_s INTEGER NOT NULL
) WITHOUT ROWID;

-- For how many hours this node has run since it hid instances of a study.
CREATE TABLE IF NOT EXISTS hidden_hours (study BLOB PRIMARY KEY, hours INTEGER NOT NULL);

-- The studies behind the digests, as far as this node has had them.
CREATE TABLE IF NOT EXISTS studies (digest BLOB PRIMARY KEY, study_uid TEXT NOT NULL) WITHOUT ROWID;
"""

ReadNote = Callable[[bytes], SignedNote | None]
"""Verifies a received note; see `study_notes.read_note`."""

NoteConversation = Generator[Message, Message, tuple[SignedNote, ...]]
"""A comparison with one member. It returns the notes that were new to this node."""


class NoteTable:
    """The notes that one node knows. Only one thread at a time may call methods that write."""

    def __init__(
        self,
        con: sqlite3.Connection,
        spares: Spares = spare_nothing,
        has_left: HasLeft = nobody_left,
    ) -> None:
        """Load the stored notes. `spares` and `has_left` are as in `StudyNotes`."""
        con.executescript(SCHEMA)
        self._con = con
        self._rules = spares, has_left
        self.notes = StudyNotes(spares, has_left)
        self._learnt: dict[Digest, int] = {}
        self.last_learnt_s = 0
        self._counted: dict[bytes, list[int]] = {}
        """By member, the sorted times of its withdrawals that needed no founder's approval."""
        self._signed: dict[bytes, int] = {}
        """Number of notes of each signer."""
        self._refused: dict[Digest, None] = {}
        """Notes beyond the limit of their signers. They count as known in comparisons, so that
        other members do not send them again and again."""
        self._compared_digests: list[list[Digest]] = [[] for _ in range(256)]
        """The digests of stored and refused notes, sorted, by first byte: sorting 400,000 at once
        would block all threads for 0.2 s."""
        rows = con.execute(
            "SELECT signed, by_founder, learnt_s, counted_s, over FROM notes ORDER BY number"
        )
        for packed, by_founder, learnt_s, counted_s, over in rows.fetchall():
            signed = stored_note(packed, by_founder=bool(by_founder))
            self._remember(signed, learnt_s, counted_s, over=bool(over))
        self._compared: dict[bytes, int] = dict(con.execute("SELECT node, at_s FROM compared"))

    def reload(self) -> None:
        """Reload the notes from the database after a failed transaction.

        Other threads see either the former notes or all that are stored.
        """
        vars(self).update(vars(NoteTable(self._con, *self._rules)))

    def _remember(self, signed: SignedNote, learnt_s: int, counted_s: int, *, over: bool) -> None:
        note = signed.note
        self._learnt[signed.digest] = learnt_s
        self.last_learnt_s = max(self.last_learnt_s, learnt_s)
        insort(self._compared_digests[signed.digest[0]], signed.digest)
        self._signed[note.by] = self._signed.get(note.by, 0) + 1
        if not over and self._counts(signed):
            insort(self._counted.setdefault(note.by, []), counted_s)
        self.notes.add(signed, over=over)

    def _counts(self, signed: SignedNote) -> bool:
        """Whether a new note counts for the hourly limit. Those of one erasure count once."""
        note = signed.note
        return note.act in WITHDRAWALS and not any(
            (each.note.by, each.note.at_s) == (note.by, note.at_s)
            and self.notes.state(each) is ErasureState.APPLIES
            for each in (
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
            if signed.digest in self.notes or signed.digest in self._refused:
                continue
            if self._signed.get(note.by, 0) >= MAX_NOTES_PER_MEMBER:
                if len(self._refused) < MAX_NOTES_PER_MEMBER:
                    self._refused[signed.digest] = None
                    insort(self._compared_digests[signed.digest[0]], signed.digest)
                continue
            counted_s = min(now_s, max(note.at_s, self.compared_s(note.by)))
            counted = self._counted.get(note.by, ())
            over = self._counts(signed) and is_over_limit(counted_s, counted)
            self._con.execute(
                "INSERT INTO notes (digest, signed, by_founder, learnt_s, counted_s, over)"
                " VALUES (?, ?, ?, ?, ?, ?)",
                (signed.digest, signed.packed, signed.by_founder, now_s, counted_s, over),
            )
            self._remember(signed, now_s, counted_s, over=over)
            added.append(signed)
        return tuple(added)

    def can_sign(self, by: bytes, act: Act) -> bool:
        """Whether a signer is below its limit of notes. A tenth is reserved for users' actions."""
        most = MAX_NOTES_PER_MEMBER
        if act in OPT_OUTS:  # they may be many, and must leave room for erasures and their receipts
            most -= most // 4
        return self._signed.get(by, 0) < (most - most // 10 if act in AUTOMATIC else most)

    def learnt_s(self, signed: SignedNote) -> int:
        """Unix time at which this node received a stored note."""
        return self._learnt[signed.digest]

    def correct_times(self, now_s: int) -> None:
        """Reset reception times that are in the future, because this node's clock was ahead."""
        query = "UPDATE notes SET learnt_s = ?1 WHERE learnt_s > ?1 RETURNING digest"
        self._learnt |= {digest: now_s for (digest,) in self._con.execute(query, (now_s,))}
        self.last_learnt_s = min(self.last_learnt_s, now_s)

    def compared_s(self, node: bytes) -> int:
        """When this node last had all notes of a member; 0: never."""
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
        """For how many hours this node has run since it hid instances of a study."""
        query = "SELECT coalesce(max(hours), 0) FROM hidden_hours WHERE study = ?"
        return int(self._con.execute(query, (study,)).fetchone()[0])

    def reset_hours(self, study: Digest) -> None:
        """Restart a study's count of hidden hours, because further instances were hidden."""
        self._con.execute("DELETE FROM hidden_hours WHERE study = ?", (study,))

    def name_study(self, digest: Digest, study_uid: str) -> None:
        """Store the Study Instance UID for a digest, so that users can see what a note is about."""
        self._con.execute("INSERT OR IGNORE INTO studies VALUES (?, ?)", (digest, study_uid))

    def study_uids(self) -> dict[Digest, str]:
        """The Study Instance UIDs that this node knows, by digest."""
        rows = self._con.execute("SELECT digest, study_uid FROM studies").fetchall()
        return {Digest(digest): study_uid for digest, study_uid in rows}

    # ------------------------------------------------------------ comparison

    def _groups(self, count: int) -> list[list[bytes]]:
        """The sorted names of all notes, by group. `count` is a power of 2."""
        groups: list[list[bytes]] = [[] for _ in range(count)]
        for digest in chain.from_iterable(self._compared_digests):
            groups[int.from_bytes(digest[:4], "big") & count - 1].append(digest[:NAME_BYTES])
        return groups

    def digests(self) -> tuple[bytes, ...]:
        """One digest for each group of notes."""
        count = 1
        while count * GROUP_NOTES < len(self._learnt) and count < MOST_GROUPS:
            count *= 2
        return tuple(_group_digest(names) for names in self._groups(count))

    def differences(self, digests: Sequence[bytes]) -> tuple[tuple[int, bytes], ...]:
        """The groups whose digests differ from the peer's: index and concatenated note names."""
        return tuple(
            (number, b"".join(names))
            for number, names in enumerate(self._groups(len(digests)))
            if _group_digest(names) != digests[number]
        )

    def lacking(
        self, count: int, theirs: Iterable[tuple[int, bytes]]
    ) -> tuple[list[bytes], list[bytes]]:
        """Compare the peer's note names; return the notes that it lacks, and the names to fetch."""
        groups = self._groups(count)
        lacked: list[bytes] = []
        wanted: list[bytes] = []
        for number, joined in theirs:
            if number >= count or len(joined) % NAME_BYTES:
                raise PeerFault("A list of notes is invalid.")
            names = {joined[at : at + NAME_BYTES] for at in range(0, len(joined), NAME_BYTES)}
            wanted += sorted(names.difference(groups[number]))
            lacked += [name for name in groups[number] if name not in names]
        return self.packed(lacked), wanted

    def packed(self, names: Collection[bytes]) -> list[bytes]:
        """The notes with these names, as they were signed."""
        wanted = set(names)
        found = (self.notes.get(d) for d in self._learnt if d[:NAME_BYTES] in wanted)
        return [signed.packed for signed in found if signed is not None]


def _group_digest(names: Sequence[bytes]) -> bytes:
    return hashlib.sha256(b"".join(names)).digest()[:8] if names else b""


def compare_notes(table: NoteTable, read: ReadNote, now_s: int) -> NoteConversation:
    """Get the notes that this node lacks, and send those that the other side lacks."""
    added: tuple[SignedNote, ...] = ()
    for _ in range(MOST_ROUNDS):
        digests = table.digests()
        names = yield messages.CompareNotes(digests)
        if not isinstance(names, messages.NoteNames):
            raise _unexpected(names)
        if not names.groups:
            return added
        lacked, wanted = table.lacking(len(digests), names.groups)
        sent, known = bool(lacked), len(added)
        while lacked or wanted:
            most = MAX_NOTES_PER_MESSAGE
            missing = yield messages.ExchangeNotes(tuple(lacked[:most]), tuple(wanted[:most]))
            if not isinstance(missing, messages.MissingNotes):
                raise _unexpected(missing)
            added += table.add(_verified(missing.notes, read), now_s)
            del lacked[:most], wanted[:most]
        if not sent and len(added) == known:
            break  # the peer has refused these notes and knows only their names
    yield messages.CompareNotes(table.digests())  # lets the peer see that both are in sync
    return added


def answer(
    table: NoteTable, read: ReadNote, message: Message, now_s: int
) -> tuple[Message, tuple[SignedNote, ...]]:
    """Answer a request about notes; also return the notes that were new to this node.

    Raises:
        PeerFault: it is not such a request, or invalid.
    """
    match message:
        case messages.CompareNotes(digests):
            if not 0 < len(digests) <= MOST_GROUPS or len(digests) & len(digests) - 1:
                raise PeerFault("The number of groups of notes is invalid.")
            return messages.NoteNames(table.differences(digests)), ()
        case messages.ExchangeNotes(notes, wanted):
            if max(len(notes), len(wanted)) > MAX_NOTES_PER_MESSAGE:
                raise PeerFault("A message has too many notes.")
            missing = messages.MissingNotes(tuple(table.packed(wanted)))
            return missing, table.add(_verified(notes, read), now_s)
        case _:
            raise _unexpected(message)


def _verified(notes: Iterable[bytes], read: ReadNote) -> list[SignedNote]:
    return [signed for signed in map(read, notes) if signed is not None]


def _unexpected(message: Message) -> PeerFault:
    return PeerFault(f"A {type(message).__name__} came instead of notes.")
