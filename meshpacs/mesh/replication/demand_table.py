"""`DemandTable`: which clinics have used the studies that a node coordinates (PROTOCOL 10.10).

From that it decides how many copies each study shall have, and whose leases end when the number
falls. The tables are those of the `LeaseTable`.
"""

import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from heapq import nlargest

from meshpacs.common.ids import NodeId
from meshpacs.common.limits import MAX_COPIES_PER_MESSAGE
from meshpacs.common.structs import Frozen
from meshpacs.mesh.replication import copy_count
from meshpacs.mesh.replication.copy_count import demand
from meshpacs.mesh.replication.lease_schema import EXCLUDED
from meshpacs.mesh.replication.lease_table import LeaseTable
from meshpacs.mesh.replication.policy import POLICY, Policy, Study

Use = tuple[str, NodeId, int]
"""Study Instance UID, the clinic that has used the study, and the day since 1970."""

# Release 0.2.0 has a row for each day on which a clinic has retrieved a study.
_LATEST = "SELECT study_uid, max(day) FROM retrievals WHERE {} GROUP BY study_uid, clinic"


class StudyDemand(Frozen):
    """How much a study is used."""

    study_uid: str
    demand: float
    clinics: int
    """Number of clinics that have used the study in the last `KEPT_DAYS`."""
    last_day: int


class DemandTable:
    """The uses that one node knows of."""

    def __init__(
        self, con: sqlite3.Connection, node: NodeId, table: LeaseTable, policy: Policy = POLICY
    ) -> None:
        """`table` uses the same connection."""
        self._con = con
        self._node = node
        self._table = table
        self._policy = policy
        self._reported = copy_count.DailyLimit()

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
            if (
                not today - copy_count.KEPT_DAYS <= day <= today + 1
                or self._wanted(study_uid) is None
            ):
                continue
            use = study_uid, clinic, day
            self._con.execute("INSERT OR IGNORE INTO retrievals VALUES (?, ?, ?)", use)
            self._con.execute(
                "DELETE FROM retrievals WHERE study_uid = ? AND clinic = ? AND day < ?", use
            )
            noted[study_uid] = None
        self._con.executemany(
            "INSERT OR REPLACE INTO cached_at VALUES (?, ?, ?)",
            [(uid, reporter, instances) for uid, instances in cached if uid in noted],
        )
        return any([self.decide(study_uid, most, today) for study_uid in noted])  # noqa: C419

    def resume(self, study_uid: str, most: int, today: int) -> None:
        """Recompute the wanted number of copies after a restriction or erasure has ended.

        Each clinic that had hidden its copy gives it a lease, also if it was only cached.
        """
        self.decide(study_uid, most, today)
        self._con.execute("INSERT OR IGNORE INTO lowered VALUES (?)", (study_uid,))

    def forget_cached(self, member: NodeId, study_uids: Iterable[str]) -> None:
        """Note that a member drops its cached copies."""
        self._con.executemany(
            "DELETE FROM cached_at WHERE study_uid = ? AND clinic = ?",
            [(study_uid, member) for study_uid in study_uids],
        )

    def update_wanted(self, most: int, today: int) -> None:
        """Recompute the wanted copies of all studies, as their uses have aged; once a day."""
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
        for (study_uid,) in self._con.execute(
            "SELECT study_uid FROM studies WHERE wanted > 0"
            " UNION SELECT study_uid FROM retrievals GROUP BY 1 HAVING count(*) > 1"
        ).fetchall():
            self.decide(study_uid, most, today)

    def _wanted(self, study_uid: str) -> tuple[int, NodeId] | None:
        """A study's `wanted` and its coordinator; None if it is unknown or restricted."""
        found = self._con.execute(
            "SELECT wanted, decider FROM studies WHERE study_uid = ? AND wanted >= 0", (study_uid,)
        ).fetchone()
        return None if found is None else (found[0], NodeId(found[1]))

    def decide(self, study_uid: str, most: int, today: int) -> bool:
        """Set how many clinics shall hold a study; returns whether the number has risen."""
        found, least = self._wanted(study_uid), self._table.least
        if found is None or found[1] != self._node:
            return False
        before = max(found[0], least)
        uses = self._con.execute(_LATEST.format("study_uid = ?"), (study_uid,))
        study = Study(study_uid, demand(today - day for _, day in uses), before, least, most)
        wanted = study.limited(self._policy.wanted_copies(study))
        stored = wanted if wanted > least else 0  # so that it follows a lower `least`
        if stored != found[0]:
            self._table.set_wanted(study_uid, stored)
        if wanted < before:
            self._con.execute("INSERT OR IGNORE INTO lowered VALUES (?)", (study_uid,))
        return wanted > before

    def surplus(self, holder: NodeId, hours: Mapping[NodeId, int]) -> tuple[str, ...]:
        """The studies whose leases this holder may end, because their demand has fallen.

        `hours` has the usual hours of this node, and of the members that can be told so.
        """
        found = []
        for study_uid, number, count in self._con.execute(
            "SELECT study_uid, study, good - max(wanted, ?1) FROM lowered"
            " CROSS JOIN studies USING (study_uid) CROSS JOIN copies USING (study)"
            " WHERE holder = ?2 AND decider = ?3 AND good > max(wanted, ?1) LIMIT ?4",
            (self._table.least, holder, self._node, MAX_COPIES_PER_MESSAGE),
        ).fetchall():
            counted = self._con.execute(
                "SELECT holder, holder IN (SELECT clinic FROM cached_at WHERE study_uid = ?3)"  # noqa: S608
                " FROM copies JOIN studies USING (study) WHERE study = ?1 AND holder != ?2"
                " AND copies.root = studies.root AND NOT leaving AND NOT failed"
                f" AND holder NOT IN gone AND NOT {EXCLUDED}",
                (number, self._node, study_uid),
            ).fetchall()
            holders = {one: hours[one] for one, _ in counted if one in hours}
            users = [one for one, is_user in counted if is_user]
            if holder in self._policy.choose_surplus(
                holders, hours.get(self._node, 0), users, count
            ):
                found.append(study_uid)
        return tuple(found)

    def most_used(self, count: int, today: int, only: str = "") -> list[StudyDemand]:
        """The most used of the studies that this node coordinates, or `only` one of them."""
        days: dict[str, list[int]] = {}
        coordinated = (
            "EXISTS (SELECT 1 FROM studies"
            " WHERE study_uid = retrievals.study_uid AND decider = ? AND wanted >= 0)"
        )
        which, values = (f"study_uid = ? AND {coordinated}", [only]) if only else (coordinated, [])
        for study_uid, day in self._con.execute(_LATEST.format(which), (*values, self._node)):
            days.setdefault(study_uid, []).append(day)
        found = (_demand(study_uid, some, today) for study_uid, some in days.items())
        return nlargest(count, found, key=lambda each: each.demand)


def _demand(study_uid: str, days: Sequence[int], today: int) -> StudyDemand:
    return StudyDemand(
        study_uid, demand(today - day for day in days), len(days), max(days, default=0)
    )
