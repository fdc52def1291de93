"""`Measurements`: keeps each user's measurements as they are made, beside the drafts.

They are not part of a draft's text: measuring leaves a study unread, and needs no right to report.
"""

import sqlite3
from collections.abc import Awaitable, Callable, Collection

from msgspec import json

from meshpacs.common.limits import MAX_KEPT_MEASUREMENTS
from meshpacs.common.structs import Component, replace
from meshpacs.features.reports.marks import Measurement
from meshpacs.features.reports.store import ReportStore, StudyOrigin
from meshpacs.node.core.hooks import MovedInstances


class Measurements(Component):
    _store: ReportStore
    _origin: Callable[[str], Awaitable[StudyOrigin]]
    """Finds a study's origin, and refuses a study that may not be read."""
    _erased: Callable[[str, Collection[str]], Awaitable[Collection[str]]]
    """Finds the erased ones among some images of a study."""

    async def of(self, study_uid: str, user: str) -> list[Measurement]:
        """A user's measurements. Those of an erased image are hidden for as long as it is."""
        rest = "measurements WHERE study_uid = ? AND user = ? ORDER BY rowid"
        rows = await self._store.select("content", rest, study_uid, user)
        kept = [json.decode(content, type=Measurement) for (content,) in rows]
        erased = await self._erased(study_uid, {mark.image for mark in kept}) if kept else ()
        return [mark for mark in kept if mark.image not in erased]

    async def follow_move(self, moved: MovedInstances) -> None:
        """Give all users' measurements of moved images to the study that now has these."""
        if not await self._store.measured(moved.source):
            return
        origin = await self._origin(moved.target)

        def work(con: sqlite3.Connection) -> None:
            select = "SELECT rowid, content FROM measurements WHERE study_uid = ?"
            for rowid, content in con.execute(select, (moved.source,)).fetchall():
                measurement = json.decode(content, type=Measurement)
                if image := moved.new_uids.get(measurement.image):
                    con.execute(
                        "UPDATE OR REPLACE measurements"
                        " SET study_uid = ?, origin = ?, erased = ?, content = ? WHERE rowid = ?",
                        (*origin, json.encode(replace(measurement, image=image)), rowid),
                    )

        await self._store.do(work)

    async def change(
        self, study_uid: str, user: str, made: Collection[Measurement], removed: Collection[str]
    ) -> None:
        """Add, replace and remove measurements durably. At the limit, the oldest ones go."""
        known = await self._store.measured(study_uid)
        origin = known[0] if known else await self._origin(study_uid)

        def work(con: sqlite3.Connection) -> None:
            con.executemany(
                "DELETE FROM measurements WHERE study_uid = ? AND user = ? AND id = ?",
                ((study_uid, user, mark_id) for mark_id in removed),
            )
            con.executemany(
                "INSERT INTO measurements VALUES (?1, ?2, ?3, ?4, ?5, ?6)"
                " ON CONFLICT DO UPDATE SET content = ?6",
                ((mark.id, user, *origin, json.encode(mark)) for mark in made),
            )
            con.execute(
                "DELETE FROM measurements WHERE rowid IN"
                " (SELECT rowid FROM measurements ORDER BY rowid DESC LIMIT -1 OFFSET ?)",
                (MAX_KEPT_MEASUREMENTS,),
            )

        await self._store.do(work)
