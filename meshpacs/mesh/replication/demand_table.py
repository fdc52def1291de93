"""`DemandTable`: which clinics have used the studies that a node coordinates (PROTOCOL 10.10).

From that it decides how many copies each study shall have, and whose leases end when the number
falls or a holder is short of space. The tables are those of the `LeaseTable`.
"""

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from heapq import nlargest

from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.common.limits import MAX_COPIES_PER_MESSAGE, MAX_COPY_BYTES
from meshpacs.common.structs import Frozen
from meshpacs.mesh.protocol.messages import Space
from meshpacs.mesh.replication import copy_count
from meshpacs.mesh.replication.copy_count import demand
from meshpacs.mesh.replication.extra_copies import choose_giving_way, shortage
from meshpacs.mesh.replication.lease_schema import COUNTS
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs.mesh.replication.policy import POLICY, Policy, Study
from meshpacs.mesh.replication.study_ages import StudyAges

Use = tuple[str, NodeId, int]
"""Study Instance UID, the clinic that has used the study, and the day since 1970."""

# A clinic has several rows if its uses were reported out of order.
_LATEST = "SELECT study_uid, max(day) FROM retrievals WHERE {} GROUP BY study_uid, clinic"


class StudyDemand(Frozen):
    """How much a study is used."""

    study_uid: str
    demand: float
    clinics: int
    """Number of clinics that have used the study in the last `KEPT_DAYS`."""
    last_day: int


class DemandTable:
    """The recorded uses of studies, and the number of copies that follows from them."""

    def __init__(
        self, con: sqlite3.Connection, node: NodeId, table: LeaseTable, policy: Policy = POLICY
    ) -> None:
        """`table` must use the same database connection."""
        self._con = con
        self._node = node
        self._table = table
        self._policy = policy
        self._reported = copy_count.DailyLimit()
        self.ages = StudyAges(con, node)

    def note_uses(
        self,
        reporter: NodeId,
        uses: Sequence[Use],
        cached: Iterable[tuple[str, int]],
        most: int,
        today: int,
    ) -> bool:
        """Note uses, up to the reporter's daily limit; returns whether copies are needed now.

        `cached` says how many instances of these studies the reporter has. `most` is the maximum
        number of copies. Uses of unknown and restricted studies never count.
        """
        if reporter != self._node:
            uses = uses[: self._reported.take(reporter, today, len(uses))]
        noted: dict[str, None] = {}
        for study_uid, clinic, day in uses:
            is_recent = today - copy_count.KEPT_DAYS <= day <= today + 1
            if not is_recent or self._wanted(study_uid) is None:
                continue
            use = study_uid, clinic, day
            # Only a clinic's latest use counts.
            self._con.execute("INSERT OR IGNORE INTO retrievals VALUES (?, ?, ?)", use)
            self._con.execute(
                "DELETE FROM retrievals WHERE study_uid = ? AND clinic = ? AND day < ?", use
            )
            self.ages.note_use(study_uid, day)
            noted[study_uid] = None
        self._con.executemany(
            "INSERT OR REPLACE INTO cached_at VALUES (?, ?, ?)",
            [(uid, reporter, instances) for uid, instances in cached if uid in noted],
        )
        increases = [self.decide(study_uid, most, today) for study_uid in noted]
        return any(increases)

    def resume(self, study_uid: str, most: int, today: int) -> None:
        """Recompute the wanted number of copies after a restriction or erasure has ended.

        Each clinic that had hidden its copy gives it a lease, even if it was only cached. So the
        study is marked as one that may have surplus leases.
        """
        self.decide(study_uid, most, today)
        self.end_unwanted(study_uid)

    def end_unwanted(self, study_uid: str) -> None:
        """Let a study's leases beyond the wanted number end, even if no holder lacks space."""
        self._con.execute("INSERT OR IGNORE INTO lowered VALUES (?)", (study_uid,))

    def forget_cached(self, member: NodeId, study_uids: Iterable[str]) -> None:
        """Note that a member drops its cached copies."""
        self._con.executemany(
            "DELETE FROM cached_at WHERE study_uid = ? AND clinic = ?",
            [(study_uid, member) for study_uid in study_uids],
        )

    def update_wanted(self, most: int, today: int) -> None:
        """Recompute the wanted copies of all studies, as their uses have aged. Call it daily."""
        self.expire(most, today)
        for (study_uid,) in self._con.execute(
            "SELECT study_uid FROM studies WHERE wanted > 0"
            " UNION SELECT study_uid FROM retrievals GROUP BY 1 HAVING count(*) > 1"
        ).fetchall():
            self.decide(study_uid, most, today)

    def decide_after(self, study_uid: str, *, count: int, most: int, today: int) -> str | None:
        """Decide about the next `count` studies by UID; return the last, or None if none is left.

        Unlike `update_wanted` this includes unused studies, of which a user's policy may want more.
        """
        rows = self._con.execute(
            "SELECT study_uid FROM studies WHERE study_uid > ? ORDER BY 1 LIMIT ?",
            (study_uid, count),
        ).fetchall()
        for (uid,) in rows:
            self.decide(uid, most, today)
        return rows[-1][0] if len(rows) == count else None

    def expire(self, most: int, today: int) -> None:
        """Forget old uses, and update the list of studies with surplus leases."""
        self._con.execute(  # a later day than tomorrow comes from a wrong clock
            "DELETE FROM retrievals WHERE day NOT BETWEEN ? AND ?"
            " OR study_uid NOT IN (SELECT study_uid FROM studies)",
            (today - copy_count.KEPT_DAYS, today + 1),
        )
        self._con.execute(
            "DELETE FROM cached_at WHERE NOT EXISTS (SELECT 1 FROM retrievals"
            " WHERE (study_uid, clinic) = (cached_at.study_uid, cached_at.clinic))"
        )
        self._con.execute(
            "DELETE FROM lowered WHERE NOT EXISTS (SELECT 1 FROM studies"
            " WHERE study_uid = lowered.study_uid AND good > max(wanted, ?))",
            (self._table.least,),
        )
        self._con.execute(  # a holder renews a surplus lease again if its release was refused
            "INSERT OR IGNORE INTO lowered SELECT study_uid"
            " FROM ages CROSS JOIN studies USING (study) WHERE moves > 0 AND good > ?",
            (most,),
        )

    def _wanted(self, study_uid: str) -> tuple[int, NodeId] | None:
        """A study's `wanted` and its coordinator; None if it is unknown or restricted."""
        found = self._con.execute(
            "SELECT wanted, decider FROM studies WHERE study_uid = ? AND wanted >= 0", (study_uid,)
        ).fetchone()
        return None if found is None else (found[0], NodeId(found[1]))

    def decide(self, study_uid: str, most: int, today: int) -> bool:
        """Set the number of clinics that should hold a study; return whether it has risen.

        Only the study's coordinator decides. `most` is the maximum number of copies.
        """
        row = self._wanted(study_uid)
        if row is None:
            return False
        stored_before, coordinator = row
        if coordinator != self._node:
            return False
        study = self.study(study_uid, most, today)
        wanted = study.limited(self._policy.wanted_copies(study))
        # 0 stands for `least`, so that the study follows if that setting is lowered.
        stored = wanted if wanted > self._table.least else 0
        if stored != stored_before:
            self._table.set_wanted(study_uid, stored)
        if wanted < study.wanted:
            self.end_unwanted(study_uid)
        return wanted > study.wanted

    def study(self, study_uid: str, most: int, today: int) -> Study:
        """Describe a listed study for the `Policy`. Without a date, its last change counts."""
        number, wanted, day = self._con.execute(
            "SELECT study, wanted, ifnull(day, changed_s / ?) FROM studies"
            " LEFT JOIN ages USING (study) WHERE study_uid = ?",
            (DAY_S, study_uid),
        ).fetchone()
        uses = [day for _, day in self._con.execute(_LATEST.format("study_uid = ?"), (study_uid,))]
        holders = self._con.execute(
            f"SELECT holder FROM studies JOIN copies USING (study) WHERE study = ? AND {COUNTS}",  # noqa: S608
            (number,),
        )
        return Study(
            uid=study_uid,
            demand=demand(today - used for used in uses),
            wanted=max(wanted, self._table.least),
            least=self._table.least,
            most=most,
            age_days=max(0, today - max([day, *uses])),
            holders=tuple(NodeId(holder) for (holder,) in holders),
        )

    def note_space(self, member: NodeId, space: Space) -> None:
        """Record whether extra copies must give way at a member, for its next renewal."""
        missing = 0 if space.failing else shortage(space.offered_bytes, space.used_bytes)
        if missing:
            self._con.execute(
                "INSERT INTO shortages VALUES (?1, ?2)"
                " ON CONFLICT DO UPDATE SET bytes = ?2 WHERE bytes != ?2",
                (member, min(missing, MAX_COPY_BYTES)),
            )
        else:
            self._con.execute("DELETE FROM shortages WHERE node = ?", (member,))

    def surplus(self, holder: NodeId, hours: Mapping[NodeId, int]) -> tuple[str, ...]:
        """The studies whose leases this holder is to end, as demand has fallen or it lacks space.

        `hours` has the usual hours of this node, and of the members that can end surplus leases.
        """
        # A holder that makes room by age names its own excess, which `_displaced` handles.
        shortages = dict(
            self._con.execute(
                "SELECT node, bytes FROM shortages"
                " WHERE node NOT IN (SELECT node FROM always_on WHERE by_age)"
            )
        )
        study_uids = [
            study_uid
            for (study_uid,) in self._con.execute(
                "SELECT study_uid FROM lowered"
                " CROSS JOIN studies USING (study_uid) CROSS JOIN copies USING (study)"
                " WHERE holder = ?2 AND decider = ?3 AND good > max(wanted, ?1) LIMIT ?4",
                (self._table.least, holder, self._node, MAX_COPIES_PER_MESSAGE),
            ).fetchall()
            if holder in self._ending(study_uid, hours, shortages)
        ]
        study_uids += self._displaced(holder, hours, shortages)
        if holder in shortages and holder in hours:
            study_uids += self._giving_way(holder, hours, shortages)
        return tuple(dict.fromkeys(study_uids))[:MAX_COPIES_PER_MESSAGE]

    def _displaced(
        self, holder: NodeId, hours: Mapping[NodeId, int], short: Collection[NodeId]
    ) -> list[str]:
        """The copies that make way at an always-on holder, and that are no longer needed."""
        rows = self._con.execute(
            f"SELECT study_uid, {COUNTS} AS counts FROM displaced"  # noqa: S608
            " CROSS JOIN studies USING (study) CROSS JOIN copies USING (study, holder)"
            " WHERE holder = ?2 AND decider = ?3 AND NOT leaving AND good - counts >= ?1 LIMIT ?4",
            (self._table.least, holder, self._node, MAX_COPIES_PER_MESSAGE),
        ).fetchall()
        return [
            uid for uid, counts in rows if not counts or holder in self._ending(uid, hours, short)
        ]

    def _giving_way(
        self, holder: NodeId, hours: Mapping[NodeId, int], shortages: Mapping[NodeId, int]
    ) -> Iterator[str]:
        """Extra copies that cover a holder's shortage: unwanted ones first, then the oldest.

        Copies whose leases are ending already count towards it. A copy that does not count, such
        as an outdated one, is extra as soon as `least` others do.
        """
        missing_bytes = shortages[holder]
        for study_uid, size, leaving, counts in self._con.execute(
            f"SELECT study_uid, size, leaving, {COUNTS} AS counts"  # noqa: S608
            " FROM copies CROSS JOIN studies USING (study)"
            " WHERE holder = ?2 AND decider = ?3 AND good - counts >= ?1"
            " ORDER BY leaving DESC, good - counts - max(wanted, ?1) DESC, changed_s, study",
            (self._table.least, holder, self._node),
        ).fetchall():
            if missing_bytes <= 0:
                return
            if leaving:
                missing_bytes -= size
            elif not counts or holder in self._ending(study_uid, hours, shortages):
                missing_bytes -= size
                yield study_uid

    def _ending(
        self, study_uid: str, hours: Mapping[NodeId, int], short: Collection[NodeId]
    ) -> list[NodeId]:
        """The holders of a study whose leases can end together, so that `least` copies stay.

        Every holder gets the same answer, so two that renew at once do not rely on each other.
        Displaced copies come first, then those of holders that are `short` of space. The node's
        policy cannot keep either.
        """
        # `extra` copies exceed `least`, and end only for lack of space. `unwanted` ones exceed a
        # number that was lowered, and end in any case.
        number, extra, unwanted = self._con.execute(
            "SELECT study, good - ?1,"
            " CASE WHEN study_uid IN lowered THEN good - max(wanted, ?1) ELSE 0 END"
            " FROM studies WHERE study_uid = ?2",
            (self._table.least, study_uid),
        ).fetchone()
        counted = self._con.execute(
            "SELECT holder, holder IN (SELECT clinic FROM cached_at WHERE study_uid = ?3)"  # noqa: S608
            f" FROM copies JOIN studies USING (study) WHERE study = ?1 AND holder != ?2"
            f" AND {COUNTS}",
            (number, self._node, study_uid),
        ).fetchall()
        holders = {holder: hours[holder] for holder, _ in counted if holder in hours}
        users = [holder for holder, is_user in counted if is_user]
        own_hours = hours.get(self._node, 0)
        rows = self._con.execute("SELECT holder FROM displaced WHERE study = ?", (number,))
        displaced = [holder for (holder,) in rows]
        ending = choose_giving_way(holders, displaced, own_hours, users, extra)
        others = {holder: hours[holder] for holder in holders if holder not in ending}
        ending += choose_giving_way(others, short, own_hours, users, extra - len(ending))
        if unwanted > len(ending):
            others = {holder: hours[holder] for holder in holders if holder not in ending}
            ending += self._policy.choose_surplus(others, own_hours, users, unwanted - len(ending))
        return ending

    def most_used(self, count: int, today: int, only: str = "") -> list[StudyDemand]:
        """The most used of the studies that this node coordinates, or `only` one of them."""
        days: dict[str, list[int]] = {}
        condition = (
            "EXISTS (SELECT 1 FROM studies"
            " WHERE study_uid = retrievals.study_uid AND decider = ? AND wanted >= 0)"
        )
        values: list[object] = [self._node]
        if only:
            condition = f"study_uid = ? AND {condition}"
            values.insert(0, only)
        for study_uid, day in self._con.execute(_LATEST.format(condition), values):
            days.setdefault(study_uid, []).append(day)
        studies = (_demand(study_uid, use_days, today) for study_uid, use_days in days.items())
        return nlargest(count, studies, key=lambda study: study.demand)


def _demand(study_uid: str, days: Sequence[int], today: int) -> StudyDemand:
    return StudyDemand(
        study_uid, demand(today - day for day in days), len(days), max(days, default=0)
    )
