"""Storage commitment (PS3.4 annex J): the requests of AEs, and their results.

`CommitmentStore` keeps the requests until they are reported, in a file of their own: unlike the
index, they cannot be rebuilt. Each is durable before its requestor gets success (PS3.4 J.3.2.2).

`CommitmentCheck` commits an instance if it is visible in this archive and not in conflict, and its
bytes were read from the disk and hashed after the request.
"""

import hashlib
import sqlite3
import zlib
from collections.abc import Callable, Sequence
from enum import StrEnum
from pathlib import Path
from typing import Any

import msgspec
import trio

from meshpacs.archive.executor import ArchiveExecutor
from meshpacs.common.backoff import Backoff
from meshpacs.common.disk import DiskFull
from meshpacs.common.errors import Damaged, MeshError, Unavailable
from meshpacs.common.ids import SECOND, Digest, Micros
from meshpacs.common.instances import InstanceReference
from meshpacs.common.limits import (
    LEAF_BYTES,
    MAX_CLOSED_COMMITMENTS,
    MAX_OPEN_COMMITMENT_INSTANCES,
    MAX_OPEN_COMMITMENTS,
    MAX_OPEN_COMMITMENTS_PER_AE,
)
from meshpacs.common.phrases import from_stored, to_stored
from meshpacs.common.structs import Frozen, replace
from meshpacs.node.core.sqlite_store import SqliteStore

RETRY_US = Backoff(60 * SECOND, 3600 * SECOND)
"""Waits between attempts to deliver a report. The longest is for a modality that is off."""

GIVE_UP_US = 24 * 3600 * SECOND
"""Time from the request to the last attempt."""

SHOWN = 50
"""Maximum requests that `status` lists. It counts all of them."""

SHOWN_GIVEN_UP_US = 7 * 24 * 3600 * SECOND
"""Time for which `status` shows a request that was given up: a week contains working days."""

SCHEMA = """
CREATE TABLE IF NOT EXISTS transactions (
    number    INTEGER PRIMARY KEY,
    title     TEXT    NOT NULL,  -- the AE title that asked
    host      TEXT    NOT NULL,  -- the address that it asked from
    called    TEXT    NOT NULL,  -- the title that it knows us by
    uid       TEXT    NOT NULL,
    asked_us  INTEGER NOT NULL,
    digest    BLOB    NOT NULL,  -- of the instances that it asked about
    instances INTEGER NOT NULL,
    names     BLOB,              -- these instances; NULL once the transaction has ended
    duplicate INTEGER NOT NULL,  -- its UID was in use for other instances
    state     TEXT    NOT NULL,  -- open, reported, given up
    attempts  INTEGER NOT NULL DEFAULT 0,
    next_us   INTEGER NOT NULL DEFAULT 0,
    what      TEXT    NOT NULL DEFAULT '',
    mend      TEXT    NOT NULL DEFAULT ''
);
CREATE INDEX IF NOT EXISTS transactions_uid ON transactions (title, uid);
CREATE INDEX IF NOT EXISTS transactions_state ON transactions (state);
"""

OPEN = "open"
REPORTED = "reported"
GIVEN_UP = "given up"


class TransactionView(Frozen):
    """One request for storage commitment that is unreported or given up."""

    calling: str
    """AE title of the requestor."""
    host: str
    transaction_uid: str
    instances: int
    asked_us: Micros
    state: str
    attempts: int
    """Attempts to deliver the report."""
    next_us: Micros
    """Time of the next attempt; 0 for at once or never."""
    what: str
    """Why the last attempt failed."""
    mend: str


class CommitmentsView(Frozen):
    """Requests for storage commitment."""

    open: int = 0
    given_up: int = 0
    transactions: tuple[TransactionView, ...] = ()
    """The oldest 50 open and given-up requests."""
    repaired: str = ""
    """The repair that was made at the last start, as a sentence; empty if there was none."""


class RequestNotAccepted(Unavailable):
    """The request cannot be accepted now: too many are open, or the disk is full."""


class CommitmentTransaction(Frozen):
    """One request for storage commitment, without its instances."""

    number: int
    title: str
    host: str
    called: str
    uid: str
    asked_us: Micros
    instances: int
    duplicate: bool
    state: str
    attempts: int = 0
    next_us: Micros = 0
    what: str = ""
    mend: str = ""


_COLUMNS = (
    "number, title, host, called, uid, asked_us, instances, duplicate, state, attempts, next_us,"
    " what, mend"
)


class CommitmentStore(SqliteStore):
    """The requests of one node, in an SQLite file. All methods are for trio tasks."""

    def __init__(self, path: Path, wall: Callable[[], Micros]) -> None:
        """Use `open` instead. `wall` returns Unix microseconds."""
        super().__init__(path, SCHEMA)
        self.connect()
        self._wall = wall
        self.repaired = ""
        """The repair at the start, as a sentence."""
        if self._was_damaged:
            self.repaired = (
                f"{path.name} was damaged and was replaced by an empty one; requests for "
                f"storage commitment in it are not answered. It is kept as {path.name}.damaged."
            )

    # ------------------------------------------------------------ from request to report

    async def keep(
        self,
        title: str,
        host: str,
        called: str,
        uid: str,
        references: tuple[InstanceReference, ...],
    ) -> CommitmentTransaction:
        """Store a request. It is durable when this returns.

        The same request again is the same transaction; if that one has ended, it starts again,
        since its requestor may not have received the report. Another request of the same requestor
        with the same Transaction UID is marked as a duplicate (PS3.4 J.3.2: a UID is for one
        request).

        Raises:
            RequestNotAccepted: there are too many, or the disk is full.
            Damaged, Unavailable: it cannot be stored.
        """
        now = self._wall()

        def work(con: sqlite3.Connection) -> CommitmentTransaction:
            names = msgspec.json.encode([(ref.sop_class, ref.sop_uid) for ref in references])
            digest = Digest(hashlib.sha256(names).digest())
            known = con.execute(
                f"SELECT digest, {_COLUMNS} FROM transactions WHERE title = ? AND uid = ?",  # noqa: S608
                (title, uid),
            ).fetchall()
            duplicate = bool(known)
            for known_digest, *row in known:
                if known_digest == digest:
                    same = _transaction(row)
                    if same.state == OPEN:
                        return same
                    duplicate = same.duplicate
            _check_limits(con, title, len(references))
            con.execute(
                "DELETE FROM transactions WHERE title = ? AND uid = ? AND digest = ?",
                (title, uid, digest),
            )
            new = CommitmentTransaction(
                0, title, host, called, uid, now, len(references), duplicate, OPEN
            )
            added = con.execute(
                "INSERT INTO transactions (title, host, called, uid, asked_us, digest, instances,"
                " names, duplicate, state) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                (title, host, called, uid, now, digest, len(references),
                 zlib.compress(names, 1), duplicate, OPEN),
            )  # fmt: skip
            assert added.lastrowid is not None
            return replace(new, number=added.lastrowid)

        try:
            return await self.do(work)
        except DiskFull as fault:
            raise RequestNotAccepted(fault.what, fault.mend) from fault

    async def open_requests(self) -> tuple[CommitmentTransaction, ...]:
        """All requests that are not reported yet, oldest first."""
        select = f"SELECT {_COLUMNS} FROM transactions WHERE state = ? ORDER BY number"  # noqa: S608
        return tuple(map(_transaction, await self.execute(select, OPEN)))

    async def references(
        self, transaction: CommitmentTransaction
    ) -> tuple[InstanceReference, ...] | None:
        """The instances of a request; None once it has ended."""

        def work(con: sqlite3.Connection) -> tuple[InstanceReference, ...] | None:
            row = con.execute(
                "SELECT names FROM transactions WHERE number = ?", (transaction.number,)
            ).fetchone()
            names = None if row is None else row[0]
            if names is None:
                return None
            pairs: list[tuple[str, str]] = msgspec.json.decode(zlib.decompress(names))
            return tuple(InstanceReference(sop_class, sop_uid) for sop_class, sop_uid in pairs)

        return await self.do(work)

    async def reported(self, transaction: CommitmentTransaction) -> None:
        """End a request whose requestor has acknowledged the report."""
        await self._end(transaction, REPORTED)

    async def attempt_failed(
        self, transaction: CommitmentTransaction, what: str, mend: str
    ) -> CommitmentTransaction:
        """Note that an attempt to deliver the report has failed. Schedule the next or give up."""
        now = self._wall()
        attempts = transaction.attempts + 1
        due = retry_at(attempts, transaction.asked_us, now)
        after = replace(
            transaction,
            attempts=attempts,
            next_us=due or 0,
            state=OPEN if due else GIVEN_UP,
            what=what,
            mend=mend,
        )
        if due is None:
            await self._end(after, GIVEN_UP)
        else:
            await self.do(lambda con: _update(con, after))
        return after

    def left_s(self, transaction: CommitmentTransaction) -> float:
        """Seconds until the next attempt is due; 0 or less: now."""
        return (transaction.next_us - self._wall()) / SECOND

    def until_given_up_s(self, transaction: CommitmentTransaction) -> float:
        """Seconds until the request is given up."""
        return (transaction.asked_us + GIVE_UP_US - self._wall()) / SECOND

    def age_s(self, transaction: CommitmentTransaction) -> float:
        """Seconds since the request."""
        return (self._wall() - transaction.asked_us) / SECOND

    async def waits(
        self, transaction: CommitmentTransaction, what: str, mend: str
    ) -> CommitmentTransaction:
        """Note that the administrator must act before an attempt can be made."""
        after = replace(transaction, what=what, mend=mend)
        if after == transaction:
            return transaction
        await self.do(lambda con: _update(con, after))
        return after

    async def _end(self, transaction: CommitmentTransaction, state: str) -> None:
        def work(con: sqlite3.Connection) -> None:
            _update(con, replace(transaction, state=state, next_us=0))
            con.execute(
                "UPDATE transactions SET names = NULL WHERE number = ?", (transaction.number,)
            )
            con.execute(
                "DELETE FROM transactions WHERE state != ? AND number NOT IN (SELECT number"
                " FROM transactions WHERE state != ? ORDER BY number DESC LIMIT ?)",
                (OPEN, OPEN, MAX_CLOSED_COMMITMENTS),
            )

        await self.do(work)

    async def view(self) -> CommitmentsView:
        """The requests that `status` shows."""
        since = self._wall() - SHOWN_GIVEN_UP_US

        def work(con: sqlite3.Connection) -> CommitmentsView:
            shown = f"FROM transactions WHERE state = '{OPEN}'"
            shown += f" OR (state = '{GIVEN_UP}' AND asked_us >= {since:d})"
            counted = dict(con.execute(f"SELECT state, count(*) {shown} GROUP BY state"))
            rows = con.execute(f"SELECT {_COLUMNS} {shown} ORDER BY number LIMIT {SHOWN}")
            return CommitmentsView(
                open=counted.get(OPEN, 0),
                given_up=counted.get(GIVEN_UP, 0),
                transactions=tuple(_view(_transaction(row)) for row in rows),
                repaired=self.repaired,
            )

        return await self.do(work)


def _check_limits(con: sqlite3.Connection, title: str, references: int) -> None:
    (count, instances, of_one) = con.execute(
        "SELECT count(*), coalesce(sum(instances), 0), coalesce(sum(title = ?), 0)"
        " FROM transactions WHERE state = ?",
        (title, OPEN),
    ).fetchone()
    if of_one >= MAX_OPEN_COMMITMENTS_PER_AE:
        raise RequestNotAccepted(
            "{title} has {of_one} requests for storage commitment that are not reported yet.",
            "`meshpacs status` says why its reports cannot be delivered.",
        ).format(title=title, of_one=of_one)
    if count >= MAX_OPEN_COMMITMENTS or instances + references > MAX_OPEN_COMMITMENT_INSTANCES:
        raise RequestNotAccepted(
            "{count} requests for storage commitment are not reported yet.",
            "`meshpacs status` says why their reports cannot be delivered.",
        ).format(count=count)


def _update(con: sqlite3.Connection, transaction: CommitmentTransaction) -> None:
    con.execute(
        "UPDATE transactions SET state = ?, attempts = ?, next_us = ?, what = ?, mend = ?"
        " WHERE number = ?",
        (
            transaction.state,
            transaction.attempts,
            transaction.next_us,
            to_stored(transaction.what),
            to_stored(transaction.mend),
            transaction.number,
        ),
    )


def retry_at(attempts: int, asked_us: Micros, now: Micros) -> Micros | None:
    """When the next attempt is due after this many have failed; None if the request is given up."""
    last = asked_us + GIVE_UP_US
    if now >= last:
        return None
    return min(now + RETRY_US.pause(attempts - 1), last)


def _transaction(row: Sequence[Any]) -> CommitmentTransaction:
    transaction = CommitmentTransaction(*row)
    what = from_stored(transaction.what)
    mend = from_stored(transaction.mend)
    return replace(transaction, duplicate=bool(transaction.duplicate), what=what, mend=mend)


def _view(transaction: CommitmentTransaction) -> TransactionView:
    return TransactionView(
        calling=transaction.title,
        host=transaction.host,
        transaction_uid=transaction.uid,
        instances=transaction.instances,
        asked_us=transaction.asked_us,
        state=transaction.state,
        attempts=transaction.attempts,
        next_us=transaction.next_us,
        what=transaction.what,
        mend=transaction.mend,
    )


class CommitmentResult(StrEnum):
    """The answer for one instance of a request."""

    COMMITTED = "committed"
    """The requestor may delete its own copy."""
    ABSENT = "absent"
    """The instance is not here, or can no longer be read."""
    OTHER_CLASS = "other class"
    """The instance is here with another SOP class."""
    IN_CONFLICT = "in conflict"
    """The instance arrived with two contents, and which one is right is not decided."""
    NO_ROOM = "no room"
    """The instance is not here, and a new C-STORE would fail: the disk is full."""
    FAILED = "failed"
    """The answer is not known, because the disk is failing."""


_READING = trio.CapacityLimiter(2)
"""Instances reread at once, for all requests. Few, as stores and retrievals are more urgent."""


class CommitmentCheck:
    """Checks whether this node can commit to an instance."""

    def __init__(self, executor: ArchiveExecutor) -> None:
        self._executor = executor

    async def commitment_result(
        self, reference: InstanceReference, *, reread: bool
    ) -> CommitmentResult:
        """Look up the instance and, if `reread`, hash its bytes on the disk.

        Without `reread`, bytes that were read since the node started are not read again: if they
        were damaged, the instance is no longer in the index.
        """
        async with _READING:
            return await self._executor.read(lambda: self._check(reference, reread=reread))

    def _check(self, reference: InstanceReference, *, reread: bool) -> CommitmentResult:
        archive = self._executor.archive
        try:
            found = archive.instance(reference.sop_uid)
            if found.in_conflict:
                while archive.versions.correct_resent_studies():
                    pass
                found = archive.instance(reference.sop_uid)
            if found.in_conflict:
                # Nobody knows which of the contents the requestor has.
                return CommitmentResult.IN_CONFLICT
            if found.entry is None:
                return self._absent()
            if found.entry.sop_class != reference.sop_class:
                return CommitmentResult.OTHER_CLASS
            if reread:
                archive.verify(found.entry.root, found.entry.transfer_syntax)
        except Damaged:
            return CommitmentResult.ABSENT
        except MeshError:
            return CommitmentResult.FAILED
        return CommitmentResult.COMMITTED

    def _absent(self) -> CommitmentResult:
        try:
            self._executor.archive.disk.require_space(LEAF_BYTES, "an instance")
        except DiskFull:
            return CommitmentResult.NO_ROOM
        return CommitmentResult.ABSENT
