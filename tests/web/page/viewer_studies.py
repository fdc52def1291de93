"""Generated studies for the tests of the viewer in Chromium."""

from itertools import count

import numpy as np
from pydicom.dataset import Dataset, FileMetaDataset
from pydicom.uid import ExplicitVRLittleEndian

CLASSES = {
    "CT": "2", "MR": "4", "DX": "1.1", "MG": "1.2", "US": "6.1", "SR": "88.11", "KO": "88.59",
    "PR": "11.1",
}  # fmt: skip
STORAGE = "1.2.840.10008.5.1.4.1.1."
AXIAL, SAGITTAL, CORONAL = [1, 0, 0, 0, 1, 0], [0, 1, 0, 0, 0, -1], [1, 0, 0, 0, 0, -1]

_numbers = count(100)


def item(**values):
    data = Dataset()
    data.update(values)
    return data


def code(value, meaning):
    return [item(CodeValue=value, CodingSchemeDesignator="DCM", CodeMeaning=meaning)]


def pixels(array, window=(128, 256)):
    """The attributes of an array's frames. A number is a small even image."""
    array = np.asarray(np.full((16, 16), array) if np.isscalar(array) else array, "<u2")
    frames = {"NumberOfFrames": len(array)} if array.ndim == 3 else {}
    return frames | {
        "Rows": array.shape[-2], "Columns": array.shape[-1], "BitsAllocated": 16, "BitsStored": 16,
        "HighBit": 15, "PixelRepresentation": 0, "SamplesPerPixel": 1, "PixelData": array.tobytes(),
        "PhotometricInterpretation": "MONOCHROME2", "WindowCenter": window[0],
        "WindowWidth": window[1],
    }  # fmt: skip


def plane(position, axes=AXIAL):
    """Pixels of a millimetre. A number is the height of an axial slice."""
    origin = [0, 0, position] if np.isscalar(position) else position
    return {
        "ImagePositionPatient": origin, "ImageOrientationPatient": axes, "PixelSpacing": [1, 1],
    }  # fmt: skip


def reference(uid, **more):
    return item(ReferencedSOPClassUID=f"{STORAGE}2", ReferencedSOPInstanceUID=uid, **more)


class Study:
    """Writes the files of a study into a folder. `patient` None: one of its own."""

    def __init__(self, folder, patient=None, **common):
        self.uid = f"1.2.826.0.1.{next(_numbers)}"
        self.folder, self._instances = folder, count(1)
        self.patient = patient or self.uid
        self.common = {
            "PatientName": f"Muster^Eva {self.patient[-3:]}", "PatientID": self.patient,
            "PatientBirthDate": "19700214", "PatientSex": "F", "StudyDate": "20260304",
            "FrameOfReferenceUID": f"{self.uid}.0",
        } | common  # fmt: skip

    def add(self, modality, series=1, **values):
        """Write an instance, and return its UID."""
        number = next(self._instances)
        data = item(
            SpecificCharacterSet="ISO_IR 192", SOPClassUID=STORAGE + CLASSES[modality],
            SOPInstanceUID=f"{self.uid}.{series}.{number}", StudyInstanceUID=self.uid,
            SeriesInstanceUID=f"{self.uid}.{series}", SeriesNumber=series, Modality=modality,
            InstanceNumber=number, **self.common,
        )  # fmt: skip
        data.update(values)
        data.file_meta = FileMetaDataset()
        data.file_meta.TransferSyntaxUID = ExplicitVRLittleEndian
        data.save_as(self.folder / f"{data.SOPInstanceUID}.dcm", enforce_file_format=True)
        return data.SOPInstanceUID

    def stack(self, modality, heights, series=1, **values):
        """Axial slices whose grey value is their height."""
        return [self.add(modality, series, **plane(z), **pixels(z), **values) for z in heights]

    def report(self, series, finding, **values):
        entry = item(
            RelationshipType="CONTAINS", ValueType="TEXT", TextValue=finding,
            ConceptNameCodeSequence=code("121071", "Finding"),
        )  # fmt: skip
        title = code("18748-4", "Diagnostic Imaging Report")
        usual = {"ConceptNameCodeSequence": title, "ContentSequence": [entry]}
        when = {"ContentDate": "20260304", "ContentTime": f"{series:02}30"}
        return self.add("SR", series, ValueType="CONTAINER", **usual | when | values)

    def key_images(self, series, uids, title=("113002", "For Referring Provider")):
        entries = [item(ValueType="IMAGE", ReferencedSOPSequence=[reference(uid)]) for uid in uids]
        return self.add("KO", series, ConceptNameCodeSequence=code(*title), ContentSequence=entries)
