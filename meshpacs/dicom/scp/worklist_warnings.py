"""Reads from a scheduled step what staff must know before the examination."""

from meshpacs.common.structs import Frozen
from meshpacs.dataset.attributes import Record
from meshpacs.dicom.scp.worklist_files import Step, tag_of

NOTES = (
    "ReasonForTheRequestedProcedure", "RequestedProcedureComments", "ImagingServiceRequestComments",
    "AdditionalPatientHistory", "PatientComments",
)  # fmt: skip


class Warnings(Frozen):
    """The warnings and notes of an order, whether it came by HL7 or in a file."""

    priority: str
    """`STAT` or `HIGH`; empty for any other."""
    pregnancy: str
    """`pregnant` or `possibly_pregnant`; otherwise empty."""
    alerts: str
    """Medical Alerts, Patient State and Special Needs."""
    allergies: str
    notes: tuple[str, ...]


def warnings_of(step: Step) -> Warnings:
    def text(keyword: str, record: Record = step.record, between: str = " ") -> str:
        return between.join(
            value for value in record.get(tag_of(keyword) or 0, ()) if isinstance(value, str)
        ).strip()

    priority = text("RequestedProcedurePriority")
    notes = text("CommentsOnTheScheduledProcedureStep", step.item), *map(text, NOTES)
    return Warnings(
        priority if priority in ("STAT", "HIGH") else "",
        {"2": "possibly_pregnant", "3": "pregnant"}.get(text("PregnancyStatus"), ""),
        "; ".join(filter(None, map(text, ("MedicalAlerts", "PatientState", "SpecialNeeds")))),
        text("Allergies", between="; "),
        tuple(dict.fromkeys(filter(None, notes))),
    )
