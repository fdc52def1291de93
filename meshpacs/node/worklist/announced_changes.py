"""`AnnouncedChanges`: stores practice software's changes of patients, and proposals from them."""

from collections.abc import Collection

import msgspec
import trio

from meshpacs.common.ids import DAY_S
from meshpacs.common.structs import Component, Frozen
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.practice_file import KEPT_S, OLD_ID, PracticeFile, Source, name_for

UNSEEN_S = 3 * DAY_S
"""Seconds for which the new ID of a patient whom this clinic has never seen waits for images."""


class Announcement(Frozen, kw_only=True):
    """A change of a patient as the practice software has sent it."""

    name: str
    source: Source
    received_s: float
    old: StudyPatient
    new: StudyPatient
    values: dict[str, str]
    """The new values, by the fields of a worklist entry."""
    is_merge: bool
    former: frozenset[StudyPatient]
    """The patient as studies, orders and entries had them then."""
    corrections: frozenset[str]
    """The corrections of those studies until then. Any other one ends it for its study."""
    studies: frozenset[str]
    """The stored and the ordered studies that had the former Patient ID then."""


class Proposal(Frozen):
    """A change of a patient in the practice software, which staff may apply to the studies."""

    name: str
    source: Source
    kind: str
    """`correction`, or `link` for a merge, which also links the Patient IDs."""
    received_s: float
    old: StudyPatient
    """The patient as the studies have them."""
    old_sex: str
    new: StudyPatient
    new_sex: str
    study_uids: tuple[str, ...] = ()
    """The studies that it would change."""


class AnnouncedChanges(Component):
    """The tables `new_ids`, `announcements` and `proposals`."""

    _file: PracticeFile

    def __post_init__(self) -> None:
        self.proposing = trio.Lock()
        """Held from deriving proposals until they are stored."""

    async def note_new_id(self, source: Source, old: str, new: str, sent_s: float) -> None:
        """Remember that a sender has replaced a Patient ID. Its messages may still have either."""
        statement = (
            "INSERT INTO new_ids VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE"
            " SET expires_s = ?2, patient_id = ?3, sent_s = ?4 WHERE sent_s <= ?4"
        )
        row = name_for("new ID", source, old), self._file.now_s() + KEPT_S, new, sent_s
        await self._file.execute(statement, *row)

    async def later_ids(self, source: Source, patient_id: str, after_s: float = 0) -> list[str]:
        """The IDs that a sender has given a patient after this time, one after the other."""
        select = "SELECT patient_id, sent_s FROM new_ids WHERE name = ? AND sent_s > ?"
        found: list[str] = []
        while patient_id not in found[:-1] and (
            rows := await self._file.rows(select, name_for("new ID", source, patient_id), after_s)
        ):
            patient_id, sent_s = rows[0]
            after_s = after_s and sent_s
            found.append(patient_id)
        return found

    async def was_given(self, patient_id: str, after_s: float) -> bool:
        """Whether a patient has got this ID by a message that was sent after this time."""
        select = "SELECT 1 FROM new_ids WHERE patient_id = ? AND sent_s > ?"
        return bool(await self._file.rows(select, patient_id, after_s))

    async def announce(self, new: Announcement, *, is_seen: bool) -> None:
        kept_s = KEPT_S if is_seen else UNSEEN_S
        row = new.name, new.received_s + kept_s, msgspec.json.encode(new)
        insert = "REPLACE INTO announcements VALUES (?, ?, ?, ?, ?)"
        await self._file.execute(insert, *row, new.old.number, new.new.number)

    async def keep_announcements(self, needed: Collection[Announcement]) -> None:
        """Keep announcements for the full time, since a study of their patient has arrived."""
        if rows := [
            (change.received_s + KEPT_S, change.name) for change in needed if not change.former
        ]:
            update = "UPDATE announcements SET expires_s = ?1 WHERE name = ?2 AND expires_s < ?1"
            await self._file.execute_many(update, rows)

    async def announcements(self, patient_id: str, after: str = "") -> list[Announcement]:
        """The changes of the patients with an ID, since the announcement with the name `after`."""
        since = "SELECT total(rowid) FROM announcements WHERE name = ?"
        source = f"announcements WHERE old_id = ? AND rowid > ({since})"
        return await self._file.select(Announcement, source, patient_id, after)

    async def announcements_naming(self, patient_id: str) -> list[Announcement]:
        """The changes from or to a Patient ID."""
        source = "announcements WHERE old_id = ?1 OR new_id = ?1"
        return await self._file.select(Announcement, source, patient_id)

    async def announced_ids(self) -> set[str]:
        return {
            old_id
            for (old_id,) in await self._file.rows("SELECT DISTINCT old_id FROM announcements")
        }

    async def forget_change(self, source: Source, patient_id: str, until_s: float) -> None:
        """Remove the changes of a patient that were announced until a time."""
        select = "SELECT name FROM new_ids WHERE name = ? AND sent_s <= ?"
        rows = await self._file.rows(select, name_for("new ID", source, patient_id), until_s)
        earlier = [
            change.name
            for change in await self.announcements(patient_id)
            if change.received_s <= until_s
        ]
        await self._file.remove([*earlier, *(name for (name,) in rows)])

    async def set_proposals(self, patient_id: str, proposals: Collection[Proposal]) -> None:
        """Replace the proposals for a Patient ID."""
        stored = await self._file.select(Proposal, f"proposals WHERE {OLD_ID} = ?", patient_id)
        for new in (proposal for proposal in proposals if proposal not in stored):
            row = new.name, msgspec.json.encode(new)
            await self._file.execute("REPLACE INTO proposals VALUES (?, NULL, ?)", *row)
        await self._file.remove(
            {proposal.name for proposal in stored} - {proposal.name for proposal in proposals}
        )

    async def proposals(self) -> list[Proposal]:
        return await self._file.select(Proposal, "proposals")
