"""`StudyAges`: the date and the last use of each study that a node owns.

The later of the two is the study's *day*, from which its age counts. So an imported archive is old,
and a popular study stays young. Days are counted from 1970. The tables are those of the
`LeaseTable`.
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping

from meshpacs.common.ids import DAY_S, NodeId
from meshpacs.mesh.replication.always_on import LEAVING
from meshpacs.mesh.replication.lease_schema import COUNTS, listed, owned_by

ARRIVING_S = 3600
"""Seconds after its last change in which a study that waits for its copy is not called missing."""


class StudyAges:
    """The ages of one node's own studies."""

    def __init__(self, con: sqlite3.Connection, node: NodeId) -> None:
        self._con = con
        self._owned = owned_by(node)

    def undated(self) -> list[str]:
        """The own studies without a date, such as those taken over from a former owner."""
        rows = self._con.execute(
            f"SELECT study_uid FROM studies WHERE {self._owned}"  # noqa: S608
            " AND study NOT IN (SELECT study FROM ages)"
            " AND study NOT IN (SELECT study FROM added_to)"
        )
        return [study_uid for (study_uid,) in rows]

    def note_dates(self, dates: Mapping[str, int | None]) -> None:
        """Record the dates of own studies. With None, a study is as old as its last change."""
        self._con.executemany(
            "INSERT INTO ages (study, date_day, used_day)"
            " SELECT study, max(?3, ifnull(?2, changed_s / ?4)),"
            "  (SELECT ifnull(max(day), 0) FROM retrievals WHERE study_uid = ?1)"
            " FROM studies WHERE study_uid = ?1"
            " ON CONFLICT DO UPDATE SET date_day = excluded.date_day"
            " WHERE date_day != excluded.date_day AND ?2 IS NOT NULL",
            [(study_uid, day, LEAVING + 1, DAY_S) for study_uid, day in dates.items()],
        )

    def note_use(self, study_uid: str, day: int) -> None:
        """Record a use. The study no longer makes way, and may move again."""
        for (number,) in self._con.execute(
            "UPDATE ages SET used_day = ?2, moves = 0 WHERE used_day < ?2"
            " AND study = (SELECT study FROM studies WHERE study_uid = ?1) RETURNING study",
            (study_uid, day),
        ).fetchall():
            self._con.execute("DELETE FROM displaced WHERE study = ?", (number,))

    def day(self, study_uid: str) -> int | None:
        """The day from which a study's age counts; None if the study has no date here."""
        rows = self._con.execute(
            "SELECT day FROM studies JOIN ages USING (study) WHERE study_uid = ?", (study_uid,)
        )
        return next((int(day) for (day,) in rows), None)

    def days_and_arrivals(self) -> dict[str, tuple[int, int]]:
        """The `day` of each own study, and the day on which its last instance has arrived."""
        rows = self._con.execute(
            "SELECT study_uid, day, changed_s / ? FROM ages JOIN studies USING (study)", (DAY_S,)
        )
        return {uid: (day, arrival) for uid, day, arrival in rows}

    def dates(self, study_uids: Iterable[str]) -> dict[str, int]:
        """The day of each study's date, or of its receipt if that is earlier, as far as known."""
        select = "SELECT date_day FROM studies JOIN ages USING (study) WHERE study_uid = ?"
        return {uid: day for uid in study_uids for (day,) in self._con.execute(select, (uid,))}

    def missing_at(self, holders: Collection[NodeId], now_s: int) -> tuple[int, int]:
        """The latest day and the bytes of the unrestricted studies that none of `holders` keeps."""
        day, size = self._con.execute(
            "SELECT ifnull(max(day), 0), ifnull(sum(bytes), 0)"  # noqa: S608
            " FROM ages CROSS JOIN studies USING (study)"
            " WHERE wanted >= 0 AND good > 0 AND NOT (lacking AND changed_s > ?) AND NOT EXISTS"
            " (SELECT 1 FROM copies WHERE copies.study = studies.study"
            f"  AND holder IN {listed(holders)} AND {COUNTS})",
            (now_s - ARRIVING_S,),
        ).fetchone()
        return day, size
