"""A Patient ID together with its issuer."""

from meshpacs.common.structs import Frozen


class PatientId(Frozen, order=True):
    """A Patient ID with its issuer: two clinics may give one ID to two patients."""

    number: str
    issuer: str
    """The Issuer of Patient ID; empty if unknown."""

    def __str__(self) -> str:
        """The ID as HL7 and IHE profiles write it: 4711^^^CLINIC-NORTH."""
        return f"{self.number}^^^{self.issuer}" if self.issuer else self.number
