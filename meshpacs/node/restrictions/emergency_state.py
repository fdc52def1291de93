"""`EmergencyState`: the emergency access in force. `emergencies.py` asks for it, and grants it."""

from collections.abc import Callable
from math import inf

import trio

from meshpacs.common.ids import NodeId
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Component
from meshpacs.node.restrictions.emergency_file import (
    BorrowedStudy,
    EmergencyFile,
    OpenedPatient,
    OpenEmergencies,
)
from meshpacs.node.signed_notes.store import NoteStore


class EmergencyState(Component):
    _file: EmergencyFile
    _store: NoteStore

    def __post_init__(self) -> None:
        self._changing = trio.Lock()
        self.sought_until_s = -inf
        """Until when searches are taken to be about this clinic's last request, in trio's clock."""

    def is_under_way(self) -> bool:
        """Whether this clinic has emergency access, or has just asked for it."""
        return bool(self.borrowed()) or trio.current_time() < self.sought_until_s

    def opened_to(self, node: NodeId | None) -> set[PatientId]:
        """The patients to whom a member has emergency access now."""
        opened = (opening for opening in self.opened() if opening.node == node)
        return {opening.patient for opening in opened if self._store.now_s < opening.until_s}

    def opened(self) -> tuple[OpenedPatient, ...]:
        """The patients that are open to other clinics by emergency access."""
        return self._file.now.opened

    def borrowed(self) -> tuple[BorrowedStudy, ...]:
        """The studies of other clinics that are open to this one by emergency access."""
        return self._file.now.borrowed

    async def change(self, change: Callable[[OpenEmergencies], OpenEmergencies]) -> None:
        """Change the current emergency access durably."""
        async with self._changing:
            await trio.to_thread.run_sync(self._file.write, change(self._file.now))
