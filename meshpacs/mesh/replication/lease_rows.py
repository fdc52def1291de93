"""`LeaseRows`: the rows of the `LeaseTable`, and what follows from them for each study.

Derived are its newest version, its coordinator (column `decider`) and the copies that count. These
change with its copies, its owner, and the members that are gone.
"""

import hashlib
import sqlite3
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_NAMED_HOLDERS
from meshpacs.mesh.protocol.messages import LeasedStudy
from meshpacs.mesh.replication.lease_schema import RESTRICTED, SCHEMA, owned_by
from meshpacs.mesh.replication.placement import coordinator_of

LEASE_S = 48 * 3600
"""The duration of a lease. It is renewed daily."""

STILL_KEPT_S = 24 * 3600
"""Minimum remaining time of the other copies' leases when one copy is removed."""

FOREVER_S = 1 << 40
"""The end of an owner's lease on its own copy: never."""

ALL_STUDIES = 1 << 40
"""A limit that exceeds any number of studies."""

StudyHolders = tuple[LeasedStudy, tuple[NodeId, ...]]
"""A study and the members that hold it."""


class _Study(NamedTuple):
    """A row of the table `studies`, with the facts that other tables have about it."""

    number: int
    uid: str
    owner: NodeId
    allowed: tuple[NodeId, ...]
    """The members that may hold the study; empty: all."""
    wanted: int
    declined: bool
    """Whether the study was deleted here, or partly erased, so that it is not fetched again."""
    absent: bool
    """Whether this owner's copy was deleted or lost."""


class _Copy(NamedTuple):
    """A row of the table `copies`. Compared as tuples, the largest has the newest version."""

    instances: int
    of_owner: bool
    root: bytes
    size: int
    holder: NodeId
    leaving: bool
    failed: bool


class LeaseRows:
    """The rows and queries that the coordinator's and the holder's side share."""

    def __init__(
        self, con: sqlite3.Connection, node: NodeId, least: int, started_s: int = 0
    ) -> None:
        """`least` is the minimum number of holders of each study that this node coordinates.

        Leases from before `started_s`, this node's start, justify no removal: its home may have
        been restored from a backup, which lacks the removals that it has agreed to since.
        """
        con.executescript(SCHEMA)
        self._con = con
        self._node = node
        self._owned = owned_by(node)
        self._started_s = started_s
        self.least = least
        self._to_be_deleted: set[str] = set()
        """Own studies that need `least` copies without the one here. A restart forgets them."""
        con.execute(  # `least` may have changed
            "UPDATE studies SET lacking = max(0, max(wanted, ?1) - good)"
            " WHERE decider = ?2 AND lacking != max(0, max(wanted, ?1) - good) AND wanted >= 0"
            " AND (good < max(wanted, ?1) OR declined OR EXISTS"
            "  (SELECT 1 FROM copies WHERE copies.study = studies.study AND holder = ?2))"
            " AND EXISTS"
            " (SELECT 1 FROM copies WHERE copies.study = studies.study"
            "  AND holder NOT IN (SELECT node FROM gone))",
            (least, node),
        )

    # ------------------------------------------------------------ members

    def set_owners(
        self, successors: Mapping[NodeId, NodeId], allowed: Mapping[NodeId, Collection[NodeId]]
    ) -> bool:
        """Set each origin's successor, and the members that may hold its studies.

        Returns whether anything changed. If so, the next `set_gone` recounts the copies.
        """
        changed = False
        for table, rows in (
            ("successors", set(successors.items())),
            (
                "allowed",
                {(origin, holder) for origin, holders in allowed.items() for holder in holders},
            ),
        ):
            before = set(self._con.execute(f"SELECT * FROM {table}"))  # noqa: S608
            if before != rows:
                changed = True
                self._con.execute(f"DELETE FROM {table}")  # noqa: S608
                self._con.executemany(f"INSERT INTO {table} VALUES (?, ?)", sorted(rows))  # noqa: S608
                self._note_changed(origin for origin, _ in before ^ rows)
        return changed

    def owner_of(self, origin: NodeId) -> NodeId:
        """The member that owns the studies of an origin now."""
        found = self._con.execute("SELECT owner FROM successors WHERE origin = ?", (origin,))
        return NodeId(next(found, (origin,))[0])

    def allowed(self, origin: NodeId) -> tuple[NodeId, ...]:
        """The members that may hold the studies of an origin; empty: all."""
        rows = self._con.execute("SELECT holder FROM allowed WHERE origin = ?", (origin,))
        return tuple(NodeId(holder) for (holder,) in rows)

    def added_to(self, study_uid: str) -> NodeId | None:
        """The origin of a study that this node coordinates only because of its additions."""
        row = self._con.execute(
            "SELECT belongs_to FROM studies JOIN added_to USING (study) WHERE study_uid = ?",
            (study_uid,),
        ).fetchone()
        return None if row is None else NodeId(row[0])

    def allowed_for(self, study_uid: str, origin: NodeId) -> tuple[NodeId, ...]:
        """Like `allowed`, for one study. An addition follows the list of its study's owner."""
        if (belongs_to := self.added_to(study_uid)) is None:
            return self.allowed(origin)
        allowed = self.allowed(belongs_to)
        return (*allowed, self._node) if allowed else ()

    def set_gone(self, gone: Collection[NodeId], at_once: int = ALL_STUDIES) -> bool:
        """Set the members whose copies count as lost.

        One call recounts the copies of up to `at_once` of their studies. It returns True if it must
        be called again for the rest.
        """
        before = {node for (node,) in self._con.execute("SELECT node FROM gone")}
        changed = sorted(before.symmetric_difference(gone))
        if changed:
            self._con.execute("DELETE FROM gone")
            self._con.executemany("INSERT INTO gone VALUES (?)", [(node,) for node in sorted(gone)])
            self._note_changed(changed)
            inherited = self._con.execute("SELECT origin, owner FROM successors").fetchall()
            self._note_changed(origin for origin, owner in inherited if owner in changed)
        next_member = "SELECT node, after FROM changed_members ORDER BY node LIMIT 1"
        while (found := self._con.execute(next_member).fetchone()) is not None and at_once > 0:
            node, after = found
            numbers = [
                number
                for (number,) in self._con.execute(
                    "SELECT study FROM studies WHERE origin = ?1 AND study > ?2"
                    " UNION SELECT study FROM copies WHERE holder = ?1 AND study > ?2"
                    " ORDER BY study LIMIT ?3",
                    (node, after, at_once),
                )
            ]
            self._update(numbers)
            if len(numbers) < at_once:
                self._con.execute("DELETE FROM changed_members WHERE node = ?", (node,))
            else:
                self._con.execute(
                    "UPDATE changed_members SET after = ? WHERE node = ?", (numbers[-1], node)
                )
            at_once -= len(numbers)
        return found is not None

    def _note_changed(self, members: Iterable[NodeId]) -> None:
        self._con.executemany(
            "INSERT OR REPLACE INTO changed_members VALUES (?, 0)", [(node,) for node in members]
        )

    # ------------------------------------------------------------ leases

    def forget_lost(self, now_s: int) -> None:
        """Forget copies of others that were neither renewed nor released for two days.

        Leases beyond the maximum duration, which come from a wrong clock, are shortened.
        """
        self._con.execute(
            "UPDATE copies SET until_s = ?1 WHERE leaving AND until_s > ?1", (now_s + LEASE_S,)
        )
        lost = self._con.execute(
            "DELETE FROM copies WHERE +holder != ? AND leaving AND until_s < ? RETURNING study",
            (self._node, now_s - 2 * STILL_KEPT_S),
        ).fetchall()
        self._update(dict.fromkeys(number for (number,) in lost))

    def digests(self, holder: NodeId, to: NodeId, groups: int) -> tuple[bytes, ...]:
        """One digest for each of 2^n groups of a holder's leases for a coordinator."""
        hashes = [hashlib.sha256() for _ in range(groups)]
        for key, study_uid, root, other in self._con.execute(
            "SELECT key, study_uid, copies.root, others.holder"  # noqa: S608
            f" FROM {self._leases_of(holder)} JOIN copies AS others USING (study)"
            " WHERE copies.holder = ? AND decider = ? AND NOT copies.leaving AND NOT others.leaving"
            " ORDER BY study_uid, others.holder",
            (holder, to),
        ):
            hashes[key & groups - 1].update(study_uid.encode() + b"\0" + root + other)
        return tuple(hasher.digest()[:8] for hasher in hashes)

    def _leases_of(self, holder: NodeId) -> str:
        """The SQL join of `copies` and `studies` for a holder, with the smaller side first.

        For this node that is `studies`, because most of its copies are of its own studies.
        """
        tables = ["copies", "studies"]
        if holder == self._node:
            tables.reverse()
        return " CROSS JOIN ".join(tables) + " USING (study)"

    def _leased(
        self, holder: NodeId, to: NodeId, group: tuple[int, int]
    ) -> list[tuple[int, LeasedStudy]]:
        number, count = group
        rows = self._con.execute(
            "SELECT study, study_uid, origin, copies.root, held, size"  # noqa: S608
            f" FROM {self._leases_of(holder)}"
            " WHERE holder = ? AND decider = ? AND NOT leaving AND key & ? = ? ORDER BY study_uid",
            (holder, to, count - 1, number),
        )
        return [(study, LeasedStudy(*leased)) for study, *leased in rows]

    def named_holders(self, study_uid: str) -> tuple[NodeId, ...]:
        """The holders of a study, as this node names them to others."""
        rows = self._con.execute(
            "SELECT holder FROM copies JOIN studies USING (study)"
            " WHERE study_uid = ? AND NOT leaving ORDER BY holder",
            (study_uid,),
        )
        return tuple(NodeId(holder) for (holder,) in rows)

    # ------------------------------------------------------------ rows

    def _number(self, study_uid: str) -> int | None:
        found = self._con.execute(
            "SELECT study FROM studies WHERE study_uid = ?", (study_uid,)
        ).fetchone()
        return None if found is None else found[0]

    def _save_study(self, study: LeasedStudy, now_s: int) -> int:
        (number,) = self._con.execute(
            "INSERT INTO studies (study_uid, key, origin, decider, root, instances, bytes,"
            " changed_s) VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
            " ON CONFLICT (study_uid) DO UPDATE SET changed_s = excluded.changed_s RETURNING study",
            (study.study_uid, _key(study.study_uid), study.origin, study.origin, study.root,
             study.instances, study.bytes, now_s),
        ).fetchone()  # fmt: skip
        assert isinstance(number, int)
        return number

    def _save_copy(
        self,
        number: int,
        holder: NodeId,
        study: LeasedStudy,
        until_s: int,
        *,
        leaving: bool = False,
    ) -> None:
        self._con.execute(
            "INSERT INTO copies VALUES (?, ?, ?, ?, ?, ?, ?, 0) ON CONFLICT DO UPDATE SET"
            " root = excluded.root, held = excluded.held, size = excluded.size,"
            " until_s = excluded.until_s, leaving = excluded.leaving",
            (number, holder, study.root, study.instances, study.bytes, until_s, leaving),
        )
        if holder == self._node:
            self._con.execute("DELETE FROM absent WHERE study = ?", (number,))

    def _add_holders(self, number: int, holders: Iterable[NodeId]) -> None:
        """Add holders that other members have named. This node has no lease from them yet.

        An origin that has its study does not count them until it has asked them for a lease: they
        hold it for another owner, perhaps in another version.
        """
        self._con.executemany(
            "INSERT OR IGNORE INTO copies"
            " SELECT study, ?1, root, instances, bytes, 0, origin = ?4 AND EXISTS"
            " (SELECT 1 FROM copies WHERE study = ?2 AND holder = ?4), 0"
            " FROM studies WHERE study = ?2"
            " AND (SELECT count(*) FROM copies WHERE study = ?2) < ?3",
            [
                (holder, number, MAX_NAMED_HOLDERS, self._node)
                for holder in holders
                if holder != self._node
            ],
        )

    def _remove_copy(self, number: int, holder: NodeId) -> None:
        self._con.execute("DELETE FROM copies WHERE study = ? AND holder = ?", (number, holder))

    def _remove_study(self, number: int | None) -> None:
        for table in ("copies", "absent", "studies"):
            self._con.execute(f"DELETE FROM {table} WHERE study = ?", (number,))  # noqa: S608

    def _update(self, numbers: Iterable[int]) -> None:
        """Recompute the newest version, coordinator and lacking copies of these studies.

        Studies that this node neither holds nor coordinates are removed. So are studies without
        copies, except those that this node owns and has deleted or lost.
        """
        gone = {NodeId(node) for (node,) in self._con.execute("SELECT node FROM gone")}
        owners: dict[NodeId, tuple[NodeId, tuple[NodeId, ...]]] = {}
        for number in numbers:
            study_uid, origin, wanted, declined, absent, is_added = self._con.execute(
                "SELECT study_uid, origin, wanted, declined, study IN absent,"
                " study IN (SELECT study FROM added_to) FROM studies WHERE study = ?",
                (number,),
            ).fetchone()
            if origin not in owners:
                owners[origin] = self.owner_of(origin), self.allowed(origin)
            owner, allowed = owners[origin]
            if is_added:
                allowed = self.allowed_for(study_uid, origin)
            study = _Study(number, study_uid, owner, allowed, wanted, declined, absent)
            self._update_study(study, gone)

    def _update_study(self, study: _Study, gone: Collection[NodeId]) -> None:
        rows = self._con.execute(
            "SELECT held, holder = ?2, root, size, holder, leaving, failed"
            " FROM copies WHERE study = ?1",
            (study.number, study.owner),
        )
        copies = {copy.holder: copy for copy in map(_Copy._make, rows)}
        if not copies:
            if study.owner == self._node and (study.absent or study.declined):
                # An owner remembers a deleted or lost study even if nobody holds it.
                self._con.execute(
                    "UPDATE studies SET decider = ?, good = 0, lacking = 0 WHERE study = ?",
                    (study.owner, study.number),
                )
            else:
                self._remove_study(study.number)
            return

        present = [copy for copy in copies.values() if copy.holder not in gone]
        staying = [copy.holder for copy in present if not copy.leaving]
        coordinator = coordinator_of(study.uid, study.owner, staying or copies, gone)
        is_coordinator = coordinator == self._node
        is_here = self._node in copies
        if not (is_here or is_coordinator):
            self._remove_study(study.number)
            return
        if is_coordinator:  # a coordinator keeps its own copy
            self._con.execute(
                "UPDATE copies SET leaving = 0 WHERE study = ? AND holder = ?",
                (study.number, self._node),
            )

        newest, good = self._count_copies(study, copies, present, is_coordinator=is_coordinator)
        # If this node is retired, it counts as gone, but can still send its copy.
        has_source = bool(present) or is_here
        lacking = 0
        if is_coordinator and has_source:
            lacking = self._count_lacking(study, good, is_here=is_here)
        self._con.execute(
            "UPDATE studies SET decider = ?, root = ?, instances = ?, bytes = ?, good = ?,"
            " lacking = ? WHERE study = ?",
            (coordinator, newest.root, newest.instances, newest.size, good, lacking, study.number),
        )

    def _count_copies(
        self,
        study: _Study,
        copies: Mapping[NodeId, _Copy],
        present: Collection[_Copy],
        *,
        is_coordinator: bool,
    ) -> tuple[_Copy, int]:
        """Return a copy with the study's newest version, and the number of copies that count.

        `present` are the copies of the members that are not gone.
        """
        # A newer version that was lost, or that nobody could deliver, does not matter any more.
        deliverable = [copy for copy in present if not copy.failed]
        newest = max(deliverable or copies.values())
        # If this owner has erased a part, its version is the newest. Larger copies still count.
        has_shrunk = study.owner == self._node and self._node in copies and study.declined
        if has_shrunk:
            newest = copies[self._node]
        good = 0
        for copy in deliverable:
            has_all = copy.root == newest.root or (has_shrunk and copy.instances > newest.instances)
            stays = not copy.leaving or (is_coordinator and copy.holder == self._node)
            is_allowed = not study.allowed or copy.holder in study.allowed
            if has_all and stays and is_allowed:
                good += 1
        return newest, good

    def _count_lacking(self, study: _Study, good: int, *, is_here: bool) -> int:
        """How many more copies are to be made of a study that this node coordinates."""
        if study.wanted == RESTRICTED:
            return 0
        least = self.least + 1 if is_here and study.uid in self._to_be_deleted else self.least
        lacking = max(study.wanted, least) - good
        # An owner fetches its lost copy back even if the others have enough copies.
        must_fetch_back = study.owner == self._node and not is_here and not study.declined
        if must_fetch_back:
            return max(1, lacking)
        return max(0, lacking)


def _key(study_uid: str) -> int:
    return int.from_bytes(hashlib.sha256(study_uid.encode()).digest()[:4], "big")
