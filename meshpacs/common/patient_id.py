"""A Patient ID together with its issuer."""

from meshpacs.common.errors import LocalFault
from meshpacs.common.structs import Frozen


class PatientId(Frozen, order=True):
    """A Patient ID with its issuer: two clinics may give one ID to two patients."""

    number: str
    issuer: str
    """The Issuer of Patient ID; empty if unknown."""

    def __str__(self) -> str:
        """The ID as HL7 and IHE profiles write it: 4711^^^CLINIC-NORTH."""
        return f"{self.number}^^^{self.issuer}" if self.issuer else self.number


def parse_patient_id(text: str, default_issuer: str = "") -> PatientId:
    """Read `4711^^^CLINIC-NORTH` (HL7 data type CX), or a Patient ID alone.

    Of an issuer with a universal id (`NAME&1.2.3&ISO`) the name is used if there is one.

    Raises:
        LocalFault: there is no Patient ID.
    """
    patient_id, _, rest = text.partition("^^^")
    names = rest.partition("^")[0].split("&")
    issuer = next((name.strip() for name in names if name.strip()), "")
    if not patient_id.strip() or not text.isprintable():
        raise LocalFault("There is no Patient ID.", "Write it like 4711^^^CLINIC-NORTH.")
    return PatientId(patient_id.strip(), issuer or default_issuer)


def may_be(found: PatientId, wanted: PatientId) -> bool:
    """Whether a Patient ID is the wanted one, as far as both issuers are known."""
    return found.number == wanted.number and (
        not (found.issuer and wanted.issuer) or found.issuer == wanted.issuer
    )
