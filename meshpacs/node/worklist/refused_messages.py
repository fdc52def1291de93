"""`RefusedMessages`: keeps unusable messages of practice software until staff retry them."""

from collections.abc import Awaitable, Callable
from sqlite3 import Connection

import msgspec
import trio

from meshpacs.common import limits
from meshpacs.common.errors import LocalFault, MeshError
from meshpacs.common.phrases import from_stored, joined, to_stored
from meshpacs.common.structs import Component, Frozen, replace
from meshpacs.node.patients.views import StudyPatient
from meshpacs.node.worklist.practice_file import PracticeFile, Source, name_for


class RefusedMessage(Frozen):
    """A message that could not be used, and waits for staff."""

    name: str
    source: Source
    kind: str
    reason: str
    received_s: float
    patients: tuple[StudyPatient, ...]
    """The patients that the message names; empty if they could not be read."""
    study_uid: str
    status: str = ""
    """The status of a report."""
    summary: str = ""
    """A report's numbers and service, and the beginning of its text, to choose its study by."""
    departments: tuple[str, ...] = ()
    """The codes in OBR-24. A decision about one of them retries the message."""
    only: tuple[str, ...] = ()
    """If the message was accepted: the digests of those of its orders that were not applied."""
    accession: str = ""
    """A report's accession number, or else its order number."""

    @property
    def is_report(self) -> bool:
        return self.kind.startswith(("ORU", "MDM"))


class RefusedMessages(Component):
    """The table `refused`."""

    _file: PracticeFile

    def __post_init__(self) -> None:
        self.retries: dict[str, Callable[[RefusedMessage, bytes, str], Awaitable[None]]] = {}
        """For each format, the function that applies a refused message, or raises `LocalFault`.

        Its last argument is the study that staff have chosen for a report, or "".
        """

    async def refuse(
        self,
        source: Source,
        kind: str,
        data: bytes,
        fault: MeshError,
        patients: tuple[StudyPatient, ...] = (),
    ) -> bool:
        """Like `keep`, for a message that has just arrived."""
        message = RefusedMessage(name_for(data), source, kind, "", self._file.now_s(), patients, "")
        return await self.keep(message, data, fault)

    async def keep(self, message: RefusedMessage, data: bytes, fault: MeshError) -> bool:
        """Keep a message for staff, only once if it is repeated. False: too many are waiting."""
        name = message.name
        refused = replace(message, reason=_reason(fault))

        def work(con: Connection) -> bool:
            others = "SELECT count(*), total(length(data)) FROM refused WHERE name != ?"
            count, size = con.execute(others, (name,)).fetchone()
            if count >= limits.MAX_REFUSED_MESSAGES or size + len(data) > limits.MAX_REFUSED_BYTES:
                return False
            row = name, msgspec.json.encode(refused), data
            con.execute("INSERT OR IGNORE INTO refused VALUES (?, NULL, ?, ?)", row)
            return True

        return await self._file.do(work)

    async def waiting(self) -> list[RefusedMessage]:
        """The waiting messages, the oldest first."""
        found = await self._file.select(RefusedMessage, "refused")
        return [replace(message, reason=from_stored(message.reason)) for message in found]

    async def patients(self, patient_id: str) -> set[StudyPatient]:
        """The patients with an ID in the waiting messages, except in reports."""
        found = []
        quoted = msgspec.json.encode(patient_id)
        for table in ("refused", "counted"):
            found += await self._file.select(
                RefusedMessage, f"{table} WHERE instr(document, ?)", quoted
            )
        return {
            p
            for message in found
            for p in message.patients
            if p.number == patient_id and not message.is_report
        }

    async def is_waiting(self, name: str) -> bool:
        return bool(await self._file.rows("SELECT 1 FROM refused WHERE name = ?", name))

    async def retry(self, name: str, study_uid: str = "") -> None:
        """Apply a refused message, and remove it. Staff may choose the study of a report.

        Raises:
            LocalFault: it is not waiting, or is refused again. Without a chosen study, it then
                waits with this reason.
        """
        rows = await self._file.rows("SELECT document, data FROM refused WHERE name = ?", name)
        if not rows:
            raise not_waiting()
        refused = msgspec.json.decode(rows[0][0], type=RefusedMessage)
        try:
            await self.retries[refused.source.format](refused, rows[0][1], study_uid)
        except LocalFault as fault:
            if study_uid:
                raise
            document = msgspec.json.encode(replace(refused, reason=_reason(fault)))
            with trio.CancelScope(shield=True):
                await self._file.rows(
                    "UPDATE refused SET document = ? WHERE name = ?", document, name
                )
            raise
        await self._file.remove([name])


def not_waiting() -> LocalFault:
    return LocalFault("No such message is waiting.", "Somebody may have dealt with it already.")


def _reason(fault: MeshError) -> str:
    return to_stored(joined(fault.what, fault.mend))
