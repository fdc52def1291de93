"""The file of restricted patients and of current emergency access."""

from collections.abc import Callable
from pathlib import Path

from meshpacs.common.errors import LocalFault
from meshpacs.common.ids import Micros
from meshpacs.common.json_file import JsonFile
from meshpacs.common.limits import MAX_RESTRICTED_PATIENTS
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen


class RestrictedPatient(Frozen):
    """A patient whose studies stay inside this clinic."""

    patient: PatientId
    """Without an issuer: any patient with this ID here."""
    by: str
    at_us: Micros


class OpenedPatient(Frozen):
    """A restricted patient whose studies another clinic can have in an emergency."""

    patient: PatientId
    """The Patient ID as in the table of restricted patients."""
    node: bytes
    user: str
    until_s: int


class BorrowedStudy(Frozen):
    """A restricted study of another clinic that this one can have in an emergency."""

    study_uid: str
    until_s: int


class Restricted(Frozen):
    patients: tuple[RestrictedPatient, ...] = ()
    opened: tuple[OpenedPatient, ...] = ()
    borrowed: tuple[BorrowedStudy, ...] = ()
    lifted: tuple[PatientId, ...] = ()
    """Formerly restricted patients. A note about an unlisted one shows that this file is stale."""
    searched: tuple[str, ...] = ()
    """Restricted and linked Patient IDs whose studies all members were asked for."""

    def entry(self, wanted: PatientId) -> RestrictedPatient | None:
        """The entry that a user means.

        Raises:
            LocalFault: there are several.
        """
        found = [each for each in self.patients if each.patient == wanted] or [
            each
            for each in self.patients
            if each.patient.number.casefold() == wanted.number.casefold()
            and wanted.issuer in ("", each.patient.issuer)
        ]
        if len(found) > 1:
            raise LocalFault(
                "{wanted} is the Patient ID of {n} restricted patients.",
                "`meshpacs restrict --list` shows all, with their issuers.",
            ).format(wanted=wanted, n=len(found))
        return found[0] if found else None


class RestrictionTable(JsonFile[Restricted]):
    """The open file, which the running node alone reads and writes."""

    def __init__(self, file: Path) -> None:
        super().__init__(file, Restricted, "restrict the patients again")

    def change(self, change: Callable[[Restricted], Restricted]) -> None:
        """Change the content; durable when this returns. Call it in a thread, one at a time.

        Raises:
            LocalFault: there would be too many patients.
        """
        changed = change(self.now)
        if changed == self.now:
            return
        if len(changed.patients) > max(len(self.now.patients), MAX_RESTRICTED_PATIENTS):
            raise LocalFault(
                "{n} patients are restricted, which is the limit.",
                "`meshpacs restrict --list` shows them.",
            ).format(n=len(self.now.patients))
        self.write(changed)
