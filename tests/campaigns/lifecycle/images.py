"""Tiny images, whose pixels say which image a file has."""

import io
import re
from functools import cache
from typing import NamedTuple

from pydicom.dataset import Dataset, FileDataset, FileMetaDataset
from pydicom.uid import (
    CTImageStorage,
    ExplicitVRLittleEndian,
    KeyObjectSelectionDocumentStorage,
    SecondaryCaptureImageStorage,
)

PEOPLE = {"A": ("Muster^Anna", "19700101"), "B": ("Beispiel^Bernd", "19550505")}

PATIENT_IDS = ("A1", "A2", "B1", "B2")
"""Each person has two."""

REJECTIONS = {
    "quality": ("113001", "Rejected for Quality Reasons"),
    "safety": ("113037", "Rejected for Patient Safety Reasons"),
    "worklist": ("113038", "Incorrect Modality Worklist Entry"),
}
"""Titles of rejection notes, from PS3.16 CID 7010."""

REPORT_SERIES = 4
ATTACHMENT_SERIES = 5
RESULT_SERIES = 6
NOTE_SERIES = 99

_PIXELS = re.compile(rb"<image (\d+)\.(\d+)\.(\d+)>")
_PATIENT_ID = re.compile(rb"\x10\x00\x20\x00LO\x02\x00([AB][12])")


def study_uid(study: int) -> str:
    return f"2.25.70{study}"


def other_id(patient: str) -> str:
    """The same person's other Patient ID."""
    return patient[0] + {"1": "2", "2": "1"}[patient[1]]


class Image(NamedTuple):
    study: int
    series: int
    number: int

    def __repr__(self) -> str:
        return f"{self.study}.{self.series}.{self.number}"

    @property
    def series_uid(self) -> str:
        return f"{study_uid(self.study)}.{self.series}"

    @property
    def uid(self) -> str:
        return f"{self.series_uid}.{self.number}"

    @property
    def pixels(self) -> bytes:
        return f"<image {self}>".encode().ljust(32)


class Version(NamedTuple):
    """An image, with the Patient ID in its file."""

    image: Image
    patient: str

    def __repr__(self) -> str:
        return f"{self.image} as {self.patient}"


def image_of(sop_uid: str) -> Image:
    return Image(*map(int, sop_uid.removeprefix("2.25.70").split(".")))


def images_in(data: bytes) -> set[Image]:
    """The images whose undamaged pixels are in a file."""
    return {Image(*map(int, found)) for found in _PIXELS.findall(data)}


def versions_in(file: bytes) -> set[Version]:
    """The version in a DICOM file, unless its pixels are damaged."""
    patient = _PATIENT_ID.search(file)
    return {Version(image, patient[1].decode()) for image in images_in(file) if patient}


@cache
def image_file(image: Image, patient: str) -> bytes:
    return _with_pixels(image, _instance(image, patient, CTImageStorage, "CT"))


def capture_file(image: Image, patient: str) -> bytes:
    return _with_pixels(image, _instance(image, patient, SecondaryCaptureImageStorage, "OT"))


def _with_pixels(image: Image, data: FileDataset) -> bytes:
    data.Rows = data.Columns = 4
    data.BitsAllocated = data.BitsStored = 16
    data.HighBit, data.PixelRepresentation = 15, 0
    data.SamplesPerPixel, data.PhotometricInterpretation = 1, "MONOCHROME2"
    data.PixelData = image.pixels
    return _written(data)


def rejection_note(number: int, rejected: Image, patient: str, reason: str) -> bytes:
    """A Key Object Selection document as in IHE IOCM."""
    note = Image(rejected.study, NOTE_SERIES, number)
    data = _instance(note, patient, KeyObjectSelectionDocumentStorage, "KO")
    code, meaning = REJECTIONS[reason]
    reference = _item(ReferencedSOPClassUID=CTImageStorage, ReferencedSOPInstanceUID=rejected.uid)
    data.ValueType = "CONTAINER"
    data.ConceptNameCodeSequence = _item(
        CodeValue=code, CodingSchemeDesignator="DCM", CodeMeaning=meaning
    )
    data.CurrentRequestedProcedureEvidenceSequence = _item(
        StudyInstanceUID=data.StudyInstanceUID,
        ReferencedSeriesSequence=_item(
            SeriesInstanceUID=rejected.series_uid, ReferencedSOPSequence=reference
        ),
    )
    data.ContentSequence = _item(
        RelationshipType="CONTAINS", ValueType="IMAGE", ReferencedSOPSequence=reference
    )
    return _written(data)


def _item(**values: object) -> list[Dataset]:
    item = Dataset()
    item.update(values)
    return [item]


def _instance(image: Image, patient: str, sop_class: str, modality: str) -> FileDataset:
    meta = FileMetaDataset()
    meta.TransferSyntaxUID = ExplicitVRLittleEndian
    data = FileDataset("", {}, file_meta=meta, preamble=bytes(128))
    data.SOPClassUID, data.SOPInstanceUID = sop_class, image.uid
    data.StudyInstanceUID, data.SeriesInstanceUID = study_uid(image.study), image.series_uid
    data.StudyDate, data.Modality, data.PatientID = "20240115", modality, patient
    data.PatientName, data.PatientBirthDate = PEOPLE[patient[0]]
    return data


def _written(data: FileDataset) -> bytes:
    file = io.BytesIO()
    data.save_as(file, enforce_file_format=True)
    return file.getvalue()
