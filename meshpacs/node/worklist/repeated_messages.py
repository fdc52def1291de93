"""`RepeatedMessages`: recognizes messages of practice software that come again, or late."""

import msgspec

from meshpacs.common.ids import Micros
from meshpacs.common.structs import Component, Frozen
from meshpacs.node.worklist.practice_file import KEPT_S, PracticeFile, Source, name_for


class EndedReport(Frozen):
    """A report that its sender has withdrawn or replaced. It may still arrive, or be waiting."""

    names: list[str]
    """The digests of its document number and its order numbers; empty for those not given."""
    details: list[str]
    """Likewise for the values that tell the examinations of an order apart."""
    signed_us: Micros
    sent_us: Micros
    is_withdrawn: bool
    study: str = ""
    """The digest of the study in which a report without a number was withdrawn, if it had one."""


class RepeatedMessages(Component):
    """The tables `handled`, `updates`, `reports` and `ended`."""

    _file: PracticeFile

    async def was_handled(self, digest: bytes) -> bool:
        return bool(await self._file.rows("SELECT 1 FROM handled WHERE digest = ?", digest))

    async def note_handled(self, *digests: bytes) -> None:
        """Remember a message. Call it after its effect, which a crash may therefore repeat."""
        rows = [(digest, self._file.now_s() + KEPT_S) for digest in digests]
        await self._file.execute_many("REPLACE INTO handled VALUES (?, ?)", rows)

    async def forget_handled(self, *digests: bytes) -> None:
        await self._file.execute_many("DELETE FROM handled WHERE digest = ?", zip(digests))

    async def note_update(self, source: Source, patient_id: str, sent_s: float) -> bool:
        """Remember when a patient's data was sent. False if its sender has sent later data."""
        statement = (
            "INSERT INTO updates VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE"
            " SET expires_s = ?2, sent_s = ?3 WHERE sent_s <= ?3 RETURNING 1"
        )
        row = name_for(source, patient_id), self._file.now_s() + KEPT_S, sent_s
        return bool(await self._file.execute(statement, *row))

    async def note_study(self, name: str, study_uid: str) -> None:
        """Remember the study of a report, under a name that its later versions will have, too."""
        row = name, self._file.now_s() + KEPT_S, study_uid
        await self._file.execute("REPLACE INTO reports VALUES (?, ?, ?)", *row)

    async def noted_study(self, *names: str) -> str:
        """The study of the first of these reports that has one; empty if none has."""
        for name in filter(None, names):
            for (uid,) in await self._file.rows(
                "SELECT study_uid FROM reports WHERE name = ?", name
            ):
                return str(uid)
        return ""

    async def note_ended(self, patient_id: str, report: EndedReport) -> None:
        row = name_for(patient_id), self._file.now_s() + KEPT_S, msgspec.json.encode(report)
        await self._file.execute("INSERT INTO ended VALUES (?, ?, ?)", *row)

    async def ended(self, patient_id: str) -> list[EndedReport]:
        return await self._file.select(EndedReport, "ended WHERE digest = ?", name_for(patient_id))
