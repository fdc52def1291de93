"""The file of current emergency access to restricted studies."""

from meshpacs.common.json_file import JsonFile
from meshpacs.common.patient_id import PatientId
from meshpacs.common.structs import Frozen


class OpenedPatient(Frozen):
    """A restricted patient whose studies are open to another clinic by emergency access."""

    patient: PatientId
    """The Patient ID as in the table of restricted patients."""
    node: bytes
    user: str
    until_s: int


class BorrowedStudy(Frozen):
    """A restricted study of another clinic that is open to this one by emergency access."""

    study_uid: str
    until_s: int


class OpenEmergencies(Frozen):
    opened: tuple[OpenedPatient, ...] = ()
    borrowed: tuple[BorrowedStudy, ...] = ()


EmergencyFile = JsonFile[OpenEmergencies]
