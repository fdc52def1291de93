"""`CopyStore`: the file `copies.sqlite`, with the tables of leases, offers and demand.

A damaged file is renamed, and the tables are filled again from the archive.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable
from math import inf
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from meshpacs.common.ids import Digest, NodeId
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import Space
from meshpacs.mesh.replication.accepted_offers import AcceptedOffers
from meshpacs.mesh.replication.demand_table import DemandTable
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs.mesh.replication.move_table import MoveTable
from meshpacs.mesh.replication.own_offers import OwnOffers
from meshpacs.mesh.replication.policy import POLICY, Policy
from meshpacs.mesh.replication.shared_studies import SharedStudies
from meshpacs.node.core.config import Config
from meshpacs.node.core.sqlite_store import SqliteStore

T = TypeVar("T")

SCHEMA = """
-- Studies that a user here has fetched. They stay, as cached copies, when their leases end.
CREATE TABLE IF NOT EXISTS fetched (study_uid TEXT PRIMARY KEY) WITHOUT ROWID;

-- Studies that a user here has deleted. This node takes no copies of them.
CREATE TABLE IF NOT EXISTS deleted (study_uid TEXT PRIMARY KEY) WITHOUT ROWID;

-- Released copies whose data is being deleted.
CREATE TABLE IF NOT EXISTS removals (study_uid TEXT PRIMARY KEY) WITHOUT ROWID;

-- When a holder last proved that it has a copy; for this node, when it last read it.
CREATE TABLE IF NOT EXISTS proofs (
    study_uid TEXT    NOT NULL,
    holder    BLOB    NOT NULL,
    proved_s  INTEGER NOT NULL,
    PRIMARY KEY (study_uid, holder)
) WITHOUT ROWID;

-- The last use of each study by a user here.
CREATE TABLE IF NOT EXISTS uses (
    study_uid TEXT    PRIMARY KEY,
    used_s    INTEGER NOT NULL,
    instances INTEGER NOT NULL             -- that were here then
) WITHOUT ROWID;

-- Uses that a member has not heard of, which may coordinate the study.
CREATE TABLE IF NOT EXISTS unreported (
    member    BLOB    NOT NULL,
    study_uid TEXT    NOT NULL,
    clinic    BLOB    NOT NULL,
    day       INTEGER NOT NULL,
    instances INTEGER NOT NULL,            -- that the clinic has; 0: none, or not known
    PRIMARY KEY (member, study_uid, clinic)
) WITHOUT ROWID;

-- Fetched studies that had no lease when they were last looked at: others', or deleted own ones.
CREATE TABLE IF NOT EXISTS cache (
    study_uid TEXT    PRIMARY KEY,
    instances INTEGER NOT NULL,
    bytes     INTEGER NOT NULL,
    since_s   INTEGER NOT NULL             -- its last change; if unknown, its place in their order
) WITHOUT ROWID;

-- Studies that were written onto portable disks, so that a second disk gets others.
CREATE TABLE IF NOT EXISTS on_disks (
    study_uid TEXT    NOT NULL,
    receiver  BLOB    NOT NULL,
    folder    TEXT    NOT NULL,            -- its name on the disk
    written_s INTEGER NOT NULL,
    PRIMARY KEY (study_uid, receiver)
) WITHOUT ROWID;

-- What the service remembers, as JSON.
CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
"""


ON_THE_WAY_S = 30 * 86_400
"""Seconds after which a portable disk counts as lost, and its studies go onto other disks."""


class OwnCopy(Frozen):
    """This node's copy of a study."""

    root: Digest
    instances: int
    origin: NodeId
    decider: NodeId
    leaving: bool
    """Whether the copy's lease is no longer renewed, so that the copy can be evicted."""


ASKED_AT_ONCE = 2000
"""Old studies about whose moves a user's policy is asked in one transaction."""


class CopyStore(SqliteStore):
    """The open file. Use its synchronous methods and its tables only through `do` or `call`."""

    def __init__(
        self, path: Path, node: NodeId, least: int, started_s: int, policy: Policy = POLICY
    ) -> None:
        """Use `open` instead. `least` and `started_s` are passed to `LeaseTable`."""
        super().__init__(path, SCHEMA)
        con = self._con = self.connect()
        self._node = node
        self.policy = policy
        self.has_own_policy = policy is not POLICY
        self.table = LeaseTable(con, node, least, started_s)
        self.offers = OwnOffers(con, node, self.table, policy)
        self.accepted = AcceptedOffers(con, node, self.table, self.offers)
        self.demand = DemandTable(con, node, self.table, policy)
        most_asked = ASKED_AT_ONCE if self.has_own_policy else inf
        self.moves = MoveTable(
            con, node, self.table, self.offers, self.demand, policy, most_asked=most_asked
        )
        self.shared = SharedStudies(con, node, self.table)
        self.dropping: set[str] = set()
        """Cached copies whose data is being deleted."""
        self.resumed: set[str] = set()
        """Studies whose restriction or erasure has just ended."""

    async def do(self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run work in one transaction, which also updates the totals of the leases."""

        def with_totals(con: sqlite3.Connection) -> T:
            changes = con.total_changes
            result = work(con)
            if con.total_changes != changes:
                self.shared.keep_up()
            return result

        return await super().do(with_totals)

    async def complete_totals(self) -> None:
        """Sum the leases that `do` has left, as after an update. Other work runs in between."""
        while not await super().do(lambda _: self.shared.keep_up()):
            pass

    def fact(self, name: str, default: Any) -> Any:
        """The value last stored under this key."""
        row = self._con.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
        return default if row is None else msgspec.json.decode(row[0])

    def keep_fact(self, name: str, value: object) -> None:
        """Store a JSON-serializable value under a key."""
        self._con.execute(
            "INSERT OR REPLACE INTO facts VALUES (?, ?)", (name, msgspec.json.encode(value))
        )

    def note_space(self, member: NodeId, space: Space) -> None:
        """Record the space that a member has reported, for extra copies and for moves."""
        self.demand.note_space(member, space)
        self.moves.displaced.note_space(member, space)

    # ------------------------------------------------------------ this node's archive

    def own_copy(self, study_uid: str) -> OwnCopy | None:
        """The record of this node's copy of a study."""
        row = self._con.execute(
            "SELECT copies.root, held, origin, decider, leaving"
            " FROM copies JOIN studies USING (study)"
            " WHERE study_uid = ? AND holder = ?",
            (study_uid, self._node),
        ).fetchone()
        return None if row is None else OwnCopy(row[0], row[1], row[2], row[3], bool(row[4]))

    def copies_of(self, study_uid: str, root: Digest) -> int:
        """How many clinics hold a study in this state, this one included."""
        row = self._con.execute(
            "SELECT good FROM studies WHERE study_uid = ? AND root = ?", (study_uid, root)
        ).fetchone()
        return 0 if row is None else int(row[0])

    def uncopied(self) -> int:
        """How many studies that need a second copy are only here."""
        lacking = "SELECT count(*) FROM studies WHERE lacking > 0 AND good = 1 AND ? > 1"
        return int(self._con.execute(lacking, (self.table.least,)).fetchone()[0])

    def unable_to_hold(self, study_uid: str) -> set[NodeId]:
        """The members that have refused a study, or have failed its storage proof."""
        rows = self._con.execute(
            "SELECT holder FROM offers WHERE study_uid = ?1 AND refused UNION"
            " SELECT holder FROM studies JOIN copies USING (study) WHERE study_uid = ?1 AND failed",
            (study_uid,),
        )
        return {NodeId(holder) for (holder,) in rows}

    def has_extra_copies(self) -> bool:
        """Whether this node keeps a copy for others of a study that has more than it needs."""
        return any(
            total.placement.coordinator != self._node and total.placement.good > self.table.least
            for total in self.shared.totals()
        )

    def copying(self) -> list[NodeId]:
        """The members that have an open offer of such a study."""
        rows = self._con.execute(
            "SELECT DISTINCT holder FROM offers JOIN studies USING (study_uid)"
            " WHERE NOT refused AND lacking > 0 AND good = 1"
        )
        return [NodeId(node) for (node,) in rows]

    def knows(self, study_uid: str) -> bool:
        """Whether the lease table lists the study."""
        row = self._con.execute("SELECT 1 FROM studies WHERE study_uid = ?", (study_uid,))
        return row.fetchone() is not None

    def coordinator(self, study_uid: str) -> NodeId | None:
        """The coordinator of a listed study."""
        rows = self._con.execute("SELECT decider FROM studies WHERE study_uid = ?", (study_uid,))
        return next((NodeId(node) for (node,) in rows), None)

    def studies_from(self, origins: Iterable[NodeId]) -> set[str]:
        """The listed studies of the given origins. An addition makes no study this node's."""
        studies = (
            "SELECT study_uid FROM studies WHERE origin = ?1"
            " AND study NOT IN (SELECT study FROM added_to)"
            " UNION SELECT study_uid FROM added_to JOIN studies USING (study) WHERE belongs_to = ?1"
        )
        return {uid for origin in origins for (uid,) in self._con.execute(studies, (origin,))}

    def is_held_elsewhere(self, study_uid: str) -> bool:
        """Whether another member's copy of the study is listed."""
        row = self._con.execute(
            "SELECT 1 FROM copies JOIN studies USING (study) WHERE study_uid = ? AND holder != ?",
            (study_uid, self._node),
        )
        return row.fetchone() is not None

    def own_studies(self, after: str, most: int) -> dict[str, int]:
        """Instance counts of the listed studies that are here, sorted by UID, after `after`."""
        rows = self._con.execute(
            "SELECT study_uid, held FROM studies CROSS JOIN copies USING (study)"
            " WHERE holder = ? AND study_uid > ? ORDER BY study_uid LIMIT ?",
            (self._node, after, most),
        )
        return dict(rows)

    def differing_copies(self) -> list[tuple[NodeId, str, Digest]]:
        """Holder, study UID and root of the copies of own studies that differ from the one here."""
        return self._con.execute(
            "SELECT theirs.holder, study_uid, theirs.root"
            " FROM studies JOIN copies ours USING (study) JOIN copies theirs USING (study)"
            " WHERE origin = ?1 AND ours.holder = ?1 AND theirs.root != ours.root",
            (self._node,),
        ).fetchall()

    def partners(self) -> tuple[NodeId, ...]:
        """The members with listed copies, and the owners of listed studies."""
        rows = self._con.execute(
            "SELECT holder FROM copies UNION SELECT origin FROM studies"
            " UNION SELECT owner FROM successors ORDER BY 1"
        )
        return tuple(NodeId(node) for (node,) in rows)

    def note_fetched(self, study_uid: str) -> None:
        """Record that a local user has fetched the study."""
        self._con.execute("INSERT OR IGNORE INTO fetched VALUES (?)", (study_uid,))
        self._con.execute("DELETE FROM deleted WHERE study_uid = ?", (study_uid,))

    def forget_own(
        self, study_uid: str, *, declined: bool = False, cached_at: Iterable[NodeId] = ()
    ) -> NodeId | None:
        """Record that this node's copy is lost; return its coordinator if that is another member.

        The options are those of `LeaseTable.forget_own`.
        """
        row = self._con.execute(
            "SELECT decider FROM studies WHERE study_uid = ? AND decider != ?",
            (study_uid, self._node),
        ).fetchone()
        self.table.forget_own(study_uid, declined=declined, cached_at=cached_at)
        return None if row is None else NodeId(row[0])

    def note_deleted(self, study_uid: str, holders: Collection[NodeId] | None) -> NodeId | None:
        """Record that a local user deleted the study; return the member that counts on this copy.

        `holders` have it, too. If there are none, the user has given the study up.
        """
        coordinator = self.forget_own(study_uid, declined=True, cached_at=holders or ())
        if holders is not None and not holders:
            self.table.forget_study(study_uid)
        self.accepted.drop_accepted(study_uid)
        self._con.execute("INSERT OR IGNORE INTO deleted VALUES (?)", (study_uid,))
        self._con.execute("DELETE FROM fetched WHERE study_uid = ?", (study_uid,))
        return coordinator

    def undo_deletion(self, study_uid: str) -> None:
        """Have an own study fetched back that a user has deleted."""
        self.note_fetched(study_uid)
        self.forget_own(study_uid)

    def keep_deleted(self, study_uid: str) -> None:
        """Do not fetch a deleted study back that is listed again, as after a stopped erasure."""
        is_listed_here = self.is_absent(study_uid) or self.own_copy(study_uid) is not None
        if self.is_deleted(study_uid) and not is_listed_here:
            self.forget_own(study_uid, declined=True)

    def is_absent(self, study_uid: str) -> bool:
        """Whether this is an own study whose copy here was deleted or lost."""
        row = self._con.execute(
            "SELECT 1 FROM studies JOIN absent USING (study) WHERE study_uid = ?", (study_uid,)
        )
        return row.fetchone() is not None

    def set_restricted(self, study_uid: str, *, restricted: bool) -> None:
        """Note whether this node has restricted a study."""
        if self.table.set_restricted(study_uid, restricted=restricted):
            self.resumed.add(study_uid)

    def forget_study(self, study_uid: str) -> None:
        """Stop holding, offering and accepting a study, unless somebody stores it again."""
        self.table.forget_study(study_uid)
        self.accepted.drop_accepted(study_uid)
        self._con.execute("DELETE FROM offers WHERE study_uid = ?", (study_uid,))

    def is_deleted(self, study_uid: str) -> bool:
        """Whether a user here has deleted the study, and nobody has fetched it since."""
        row = self._con.execute("SELECT 1 FROM deleted WHERE study_uid = ?", (study_uid,))
        return row.fetchone() is not None

    # ------------------------------------------------------------ portable disks

    def note_on_disk(self, study_uid: str, receiver: NodeId, folder: str, now_s: int) -> None:
        """Record that a study was written for a member into a folder on a portable disk."""
        self._con.execute(
            "INSERT OR REPLACE INTO on_disks VALUES (?, ?, ?, ?)",
            (study_uid, receiver, folder, now_s),
        )

    def on_other_disks(self, receiver: NodeId, folder: str, now_s: int) -> frozenset[str]:
        """Studies that are on the way to a member on other disks than the one with this folder."""
        self._con.execute(
            "DELETE FROM on_disks WHERE written_s NOT BETWEEN ? AND ?",
            (now_s - ON_THE_WAY_S, now_s),
        )
        rows = self._con.execute(
            "SELECT study_uid FROM on_disks WHERE receiver = ? AND folder != ?", (receiver, folder)
        )
        return frozenset(study_uid for (study_uid,) in rows)

    # ------------------------------------------------------------ removed copies

    def begin_removal(self, study_uid: str) -> None:
        """Record that the data of a released copy must be deleted."""
        self._con.execute("INSERT OR IGNORE INTO removals VALUES (?)", (study_uid,))

    def removals(self) -> list[tuple[str, bool]]:
        """Released copies to be deleted, and whether a user here has fetched the study."""
        rows = self._con.execute(
            "SELECT study_uid, study_uid IN (SELECT study_uid FROM fetched) FROM removals"
        )
        return [(study_uid, bool(fetched)) for study_uid, fetched in rows]

    def is_removed(self, study_uid: str) -> bool:
        """Whether the study's data is being deleted."""
        row = self._con.execute("SELECT 1 FROM removals WHERE study_uid = ?", (study_uid,))
        return row.fetchone() is not None or study_uid in self.dropping

    def end_removal(self, study_uid: str) -> None:
        """Record that the removal of a released copy is done, or was dropped."""
        self._con.execute("DELETE FROM removals WHERE study_uid = ?", (study_uid,))


def most_copies(config: Config) -> int:
    """How many clinics may hold a popular study. With `copies.least = 1` no study is replicated."""
    return config.copies_most if config.copies_least > 1 else 1
