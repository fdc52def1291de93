"""`AcceptedOffers`: accepts or refuses the offers of members, and queues the studies to copy.

It counts the space that copies for others take. A study stays accepted until its copy has a lease,
so that copying continues after a crash. The tables are in the database of the `LeaseTable`.
"""

import sqlite3
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Any

from meshpacs.common.backoff import Backoff
from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_ACCEPTED_PER_MEMBER
from meshpacs.common.structs import Frozen, replace
from meshpacs.mesh.protocol.messages import LeasedStudy, OfferAnswer
from meshpacs.mesh.replication.lease_schema import owned_by
from meshpacs.mesh.replication.lease_table import LeaseTable, StudyHolders
from meshpacs.mesh.replication.own_offers import ASK_AGAIN_S, DELIVER_S, OwnOffers

RETRY_S = Backoff(15, ASK_AGAIN_S)
"""Seconds until a failed copy is retried."""

AWAITED_S = 3 * 24 * 3600
"""Seconds for which space is claimed for a refused study. Each repeated offer renews the claim."""

ID_BYTES = 32

SCHEMA = """
-- Studies that this node has accepted and not copied yet.
CREATE TABLE IF NOT EXISTS accepted (
    study_uid TEXT    PRIMARY KEY,
    offerer   BLOB    NOT NULL,
    origin    BLOB    NOT NULL,
    root      BLOB    NOT NULL,
    instances INTEGER NOT NULL,
    bytes     INTEGER NOT NULL,
    holders   BLOB    NOT NULL,            -- their ids in a row
    offered_s INTEGER NOT NULL,
    place     INTEGER NOT NULL,            -- in the offer
    attempts  INTEGER NOT NULL DEFAULT 0,
    due_s     INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- The largest study that was refused for lack of space, and that fits once extra copies are gone.
CREATE TABLE IF NOT EXISTS awaited (bytes INTEGER NOT NULL, refused_s INTEGER NOT NULL);
"""


_KEPT = """
-- Size of the copies that this node keeps for others. To add up 50,000 of them takes 35 ms.
CREATE TEMP TABLE IF NOT EXISTS kept_for_others (bytes INTEGER NOT NULL);

CREATE TEMP TRIGGER IF NOT EXISTS kept_more AFTER INSERT ON copies
    WHEN NEW.holder = {node} AND NOT (SELECT {owned} FROM studies WHERE study = NEW.study)
    BEGIN UPDATE kept_for_others SET bytes = bytes + NEW.size; END;
CREATE TEMP TRIGGER IF NOT EXISTS kept_changed AFTER UPDATE OF size ON copies
    WHEN NEW.holder = {node} AND NOT (SELECT {owned} FROM studies WHERE study = NEW.study)
    BEGIN UPDATE kept_for_others SET bytes = bytes + NEW.size - OLD.size; END;
CREATE TEMP TRIGGER IF NOT EXISTS kept_less AFTER DELETE ON copies
    WHEN OLD.holder = {node} AND NOT (SELECT {owned} FROM studies WHERE study = OLD.study)
    BEGIN UPDATE kept_for_others SET bytes = bytes - OLD.size; END;
"""

_ACCEPTED = (
    "SELECT study_uid, origin, root, instances, bytes, offerer, holders, offered_s, attempts"
    " FROM accepted"
)


class AcceptedStudy(Frozen):
    """A study that this node has accepted and not copied yet."""

    study: LeasedStudy
    offerer: NodeId
    holders: tuple[NodeId, ...]
    offered_s: int
    attempts: int


class AcceptedOffers:
    """The offers that this node has accepted and not copied yet."""

    def __init__(
        self, con: sqlite3.Connection, node: NodeId, table: LeaseTable, own_offers: OwnOffers
    ) -> None:
        """`table` and `own_offers` must use the same database connection."""
        con.executescript(SCHEMA + _KEPT.format(node=f"x'{node.hex()}'", owned=owned_by(node)))
        self._con = con
        self._node = node
        self._table = table
        self._own_offers = own_offers
        self.count_kept()

    def count_kept(self) -> None:
        """Recompute the size of the copies kept for others, because studies have changed owners."""
        self._con.execute("DELETE FROM kept_for_others")
        self._con.execute(
            "INSERT INTO kept_for_others SELECT coalesce(sum(size), 0) FROM studies"  # noqa: S608
            f" JOIN copies USING (study) WHERE holder = ? AND NOT {owned_by(self._node)}",
            (self._node,),
        )

    def held_bytes(self) -> int:
        """Size of the copies that this node keeps for others, or has accepted."""
        (size,) = self._con.execute("SELECT bytes FROM kept_for_others").fetchone()
        return int(size) + self.coming_bytes()

    def awaited_bytes(self, now_s: int) -> int:
        """The space that this node claims for a study that it had to refuse.

        It reports this space as used, so that coordinators end their extra copies here.
        """
        (size,) = self._con.execute(
            "SELECT coalesce(max(bytes), 0) FROM awaited WHERE refused_s BETWEEN ? AND ?",
            (now_s - AWAITED_S, now_s),
        ).fetchone()
        return int(size)

    def _await_space(self, sizes: Collection[int], free_bytes: int, now_s: int) -> None:
        """Claim space for the largest of these refused studies that extra copies keep out.

        Only coordinators know their `least`, so any third copy may be an extra one.
        """
        (extra_bytes,) = self._con.execute(
            "SELECT coalesce(sum(size), 0) FROM copies JOIN studies USING (study)"
            " WHERE holder = ?1 AND decider != ?1 AND (leaving OR ?2 <"
            " (SELECT count(*) FROM copies AS others WHERE others.study = studies.study))",
            (self._node, min(2, self._table.least)),
        ).fetchone()
        size = max((size for size in sizes if size <= free_bytes + extra_bytes), default=0)
        if size and size >= self.awaited_bytes(now_s):
            self._con.execute("DELETE FROM awaited")
            self._con.execute("INSERT INTO awaited VALUES (?, ?)", (size, now_s))

    def coming_bytes(self) -> int:
        """Bytes that the accepted studies will add to the copies kept for others."""
        (size,) = self._con.execute(
            "SELECT coalesce(sum(max(0, accepted.bytes - coalesce(size, 0))), 0) FROM accepted"
            " LEFT JOIN studies USING (study_uid)"
            " LEFT JOIN copies ON copies.study = studies.study AND holder = ?1 WHERE offerer != ?1",
            (self._node,),
        ).fetchone()
        return int(size)

    def _known_bytes(self, study_uid: str) -> int:
        """One study's share of `held_bytes`."""
        (size,) = self._con.execute(
            "SELECT max(coalesce((SELECT bytes FROM accepted WHERE study_uid = ?1), 0),"
            " coalesce((SELECT size FROM copies JOIN studies USING (study)"
            "  WHERE study_uid = ?1 AND holder = ?2), 0))",
            (study_uid, self._node),
        ).fetchone()
        return int(size)

    def reserve(self, study_uid: str, size: int, offered_bytes: int) -> bool:
        """Note the size of an accepted study before it is copied; returns whether there is space.

        The study may have grown since it was offered, or its offerer was wrong.
        """
        accepted = self.get(study_uid)
        if accepted is None or accepted.offerer == self._node:  # it repairs its own copy
            return True
        added_bytes = size - self._known_bytes(study_uid)
        if added_bytes > max(0, offered_bytes - self.held_bytes()):
            return False
        if added_bytes > 0:
            self._con.execute(
                "UPDATE accepted SET bytes = ? WHERE study_uid = ?", (size, study_uid)
            )
        return True

    def answer_offers(
        self,
        offerer: NodeId,
        offers: Sequence[StudyHolders],
        offered_bytes: int,
        now_s: int,
        refused: Mapping[str, OfferAnswer] = MappingProxyType({}),
    ) -> tuple[OfferAnswer, ...]:
        """Answer offers: accept the new or grown studies that fit into the offered space.

        `offerer` is this node itself if its own copy is damaged. `refused` has the answer for
        studies that must not be copied now.
        """
        free_bytes = offered_bytes - self.held_bytes()
        (waiting,) = self._con.execute(
            "SELECT count(*) FROM accepted WHERE offerer = ?", (offerer,)
        ).fetchone()
        answers = []
        too_large = []
        for place, offer in enumerate(offers):
            study, _ = offer
            copy = self._con.execute(
                "SELECT copies.root, leaving FROM copies JOIN studies USING (study)"
                " WHERE study_uid = ? AND holder = ?",
                (study.study_uid, self._node),
            ).fetchone()
            added_bytes = max(0, study.bytes - self._known_bytes(study.study_uid))
            is_new = self.get(study.study_uid) is None
            lacks_space = added_bytes > max(0, free_bytes)
            is_queue_full = is_new and waiting >= MAX_ACCEPTED_PER_MEMBER
            allowed = self._table.allowed(study.origin)
            if allowed and self._node not in allowed:
                answers.append(OfferAnswer.REFUSED)
            elif copy == (study.root, 0):  # this version is here, and its lease is not ending
                self._table.lease_version(offerer, study)
                answers.append(OfferAnswer.HELD)
            elif study.study_uid in refused:
                answers.append(refused[study.study_uid])
            elif offerer != self._node and (lacks_space or is_queue_full):
                answers.append(OfferAnswer.NO_SPACE)
                if lacks_space:
                    too_large.append(added_bytes)
            else:
                free_bytes -= added_bytes
                if is_new:
                    waiting += 1
                self.accept(offer, offerer, place, now_s)
                # A study of this size has fitted, so a claim for no more than that has ended.
                self._con.execute("DELETE FROM awaited WHERE bytes <= ?", (added_bytes,))
                answers.append(OfferAnswer.ACCEPTED)
        if too_large:
            self._await_space(too_large, free_bytes, now_s)
        return tuple(answers)

    def accept(self, offer: StudyHolders, offerer: NodeId, place: int, now_s: int) -> None:
        """Accept a study, or the newer version of one that is accepted."""
        study, holders = offer
        self._con.execute(
            "INSERT INTO accepted VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, 0, 0)"
            " ON CONFLICT DO UPDATE SET offerer = excluded.offerer, root = excluded.root,"
            " instances = excluded.instances, bytes = excluded.bytes, holders = excluded.holders",
            (study.study_uid, offerer, study.origin, study.root, study.instances, study.bytes,
             b"".join(holders), now_s, place),
        )  # fmt: skip

    def next_accepted(self, most: int, now_s: int) -> tuple[AcceptedStudy, ...]:
        """The accepted studies to copy now: those with the fewest holders, then the newest."""
        rows = self._con.execute(
            f"{_ACCEPTED} WHERE due_s NOT BETWEEN ? AND ?"  # later only if the clock was wrong
            " ORDER BY length(holders), offered_s DESC, place LIMIT ?",
            (now_s + 1, now_s + ASK_AGAIN_S, most),
        )
        return tuple(_accepted(row) for row in rows)

    def due_copies(self, now_s: int) -> list[AcceptedStudy]:
        """The accepted studies in the order in which their copies begin: failed ones last."""
        due = self.next_accepted(MAX_ACCEPTED_PER_MEMBER, now_s)
        return sorted(due, key=lambda accepted: accepted.attempts)

    def get(self, study_uid: str) -> AcceptedStudy | None:
        """An accepted study, as it was offered last."""
        row = self._con.execute(f"{_ACCEPTED} WHERE study_uid = ?", (study_uid,)).fetchone()
        return None if row is None else _accepted(row)

    def copy_made(self, done: AcceptedStudy, held: LeasedStudy, now_s: int) -> None:
        """Give a complete copy a lease. A newer version of the study stays accepted.

        `held` is the version in the archive, which may have more instances than the accepted one.
        """
        has_grown = held.instances > done.study.instances
        copy = held if has_grown else replace(done.study, bytes=held.bytes)
        self._table.hold_offered(copy, done.offerer, done.holders, now_s)
        self._con.execute(
            "DELETE FROM accepted WHERE study_uid = ? AND root = ?",
            (done.study.study_uid, done.study.root),
        )
        # This node has offered the study to itself if it has repaired its own copy.
        self._own_offers.offers_fulfilled(self._node, [done.study.study_uid])

    def copy_failed(self, failed: AcceptedStudy, now_s: int) -> bool:
        """Note a failed attempt; returns whether the copy is given up."""
        uid = failed.study.study_uid
        if now_s - failed.offered_s > DELIVER_S:
            if failed.offerer == self._node:  # its holders do not serve their copies
                self._table.note_undelivered(uid, now_s)
            self.drop_accepted(uid)
            return True
        wait_s = RETRY_S.pause(failed.attempts)
        self._con.execute(
            "UPDATE accepted SET attempts = attempts + 1, due_s = ? WHERE study_uid = ?",
            (now_s + wait_s, uid),
        )
        return False

    def forget_failures(self, holder: NodeId) -> None:
        """Treat the accepted studies that this member holds as untried, because it is back."""
        self._con.execute(
            "UPDATE accepted SET attempts = 0, due_s = 0 WHERE attempts AND instr(holders, ?)",
            (holder,),
        )

    def drop_excluded(self) -> None:
        """Drop the accepted studies whose owners no longer allow this node to hold them."""
        self._con.execute(
            "DELETE FROM accepted WHERE origin IN"
            " (SELECT origin FROM allowed EXCEPT SELECT origin FROM allowed WHERE holder = ?)",
            (self._node,),
        )

    def drop_accepted(self, study_uid: str) -> None:
        """Drop an accepted study, so that it is not copied."""
        self._con.execute("DELETE FROM accepted WHERE study_uid = ?", (study_uid,))


def _accepted(row: Sequence[Any]) -> AcceptedStudy:
    *study, offerer, holders, offered_s, attempts = row
    ids = (holders[at : at + ID_BYTES] for at in range(0, len(holders), ID_BYTES))
    return AcceptedStudy(
        LeasedStudy(*study), NodeId(offerer), tuple(map(NodeId, ids)), offered_s, attempts
    )
